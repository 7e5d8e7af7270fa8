"""Recognises exceptions that interrupt code from outside: signals, time limits and cancellations.

Python does not mark them, and libraries use ordinary classes for them, such as Celery's SoftTimeLimitExceeded. So they
are recognised by their tracebacks. The client must never answer one with a retry.

docs/reference/transactions.md promises both that they propagate, and that `transact` reruns a function that raised
because of stale rows. They strike inside the program's own function, which the SDK cannot shield, so only frames and
bytecode distinguish the two. `test_transaction_outcomes.py` raises each kind. Likewise, docs/reference/workers.md
promises that a job's own `sys.exit(0)` acknowledges it, and that a signal handler's does not.
"""

from __future__ import annotations

import dis
import inspect
import signal
import sys
import traceback
from importlib.machinery import ExtensionFileLoader
from itertools import pairwise
from types import FrameType

_RAISE = dis.opmap["RAISE_VARARGS"]
_SIGNAL_MARK = "_flotta_is_signal_exit"


def is_interruption(error: BaseException, handled: BaseException | None, *, is_cancelled: bool) -> bool:
    """Whether `error` is an interruption or a TimeoutError, contains one, or was raised in response to one. `handled`
    is the exception that was being handled before the interrupted code began; it does not count.

    A TaskGroup cancels its own block when one of its tasks fails, and then withdraws that request. So the cancellation
    behind an exception group counts only with `is_cancelled`: a request to cancel the running task is still pending."""
    pending: list[BaseException | None] = [error]
    seen = {id(handled)}
    cancelled = getattr(sys.modules.get("asyncio"), "CancelledError", ())  # blocking programs need no asyncio
    while pending:
        cause = pending.pop()
        if cause is None or id(cause) in seen:
            continue
        seen.add(id(cause))
        is_exit = not isinstance(cause, Exception | GeneratorExit | BaseExceptionGroup)
        if is_exit or isinstance(cause, TimeoutError) or is_from_outside(cause):
            return True
        context = cause.__context__
        if isinstance(cause, BaseExceptionGroup):
            pending += cause.exceptions
            if isinstance(context, cancelled) and not is_cancelled:
                context = None
        pending += (cause.__cause__, context)
    return False


def is_from_outside(error: BaseException) -> bool:
    """Whether a signal handler or another thread has raised `error` itself."""
    return is_from_signal_handler(error) or _is_injected(error)


def is_signal_exit(error: BaseException) -> bool:
    """Whether `error` is a SystemExit or KeyboardInterrupt that a signal has caused, or was raised in response to one.
    A signal handler's other exceptions, such as a timeout by SIGALRM, do not count: code may recover from them."""
    seen: set[int] = set()
    cause: BaseException | None = error
    while cause is not None and id(cause) not in seen:
        seen.add(id(cause))
        if isinstance(cause, KeyboardInterrupt) and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            return True  # that handler has no frame
        is_exit = isinstance(cause, SystemExit | KeyboardInterrupt)
        if is_exit and (hasattr(cause, _SIGNAL_MARK) or is_from_signal_handler(cause)):
            return True
        cause = cause.__context__
    return False


def remember_signal_exit(error: BaseException) -> None:
    """Keep the result of `is_signal_exit`. gevent's `Greenlet.get` raises the same object with other frames."""
    if is_signal_exit(error):
        setattr(error, _SIGNAL_MARK, True)


def is_from_signal_handler(error: BaseException) -> bool:
    """Whether a signal handler is in the traceback. Both tests are needed: a handler may have been uninstalled by now,
    and one that is still installed may have deleted its arguments."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    handlers = filter(callable, map(signal.getsignal, signal.valid_signals()))
    # A decorator's code also runs for the other functions that it wraps.
    installed = {getattr(inspect.unwrap(handler), "__code__", None) for handler in handlers}
    return any(
        (frame.f_code in installed and not _has_empty_arguments(frame)) or _has_handler_arguments(frame, caller)
        for caller, frame in pairwise(frames)
    )


def _has_empty_arguments(frame: FrameType) -> bool:
    """A program may call its signal handler itself, as `shut_down()` or `shut_down(None, None)`."""
    names, star_name, _, values = inspect.getargvalues(frame)
    if star_name and values.get(star_name) != ():
        return False
    return all(name in values and values[name] is None for name in names if name != "self")


def _has_handler_arguments(frame: FrameType, caller: FrameType) -> bool:
    """A signal handler is called with the signal's number and the interrupted frame."""
    names, star_name, _, values = inspect.getargvalues(frame)
    starred = values.get(star_name or "")
    passed = [*(values.get(name) for name in names), *(starred if isinstance(starred, tuple) else ())]
    return any(isinstance(number, int) and after is caller for number, after in pairwise(passed))


def _is_injected(error: BaseException) -> bool:
    """Whether another thread raised it with PyThreadState_SetAsyncExc. That takes a class, so the exception has no
    arguments, and no `raise` statement is at its origin. Native code raises its errors so, too. Therefore the classes
    of native modules are left out, and those with a constructor of their own, such as pydantic's ValidationError."""
    origin = error.__traceback__
    kind = type(error)
    constructor = next(base for base in kind.__mro__ if "__new__" in vars(base))
    if error.args or origin is None or _is_native(kind.__module__) or constructor.__module__ != "builtins":
        return False
    while origin.tb_next is not None:
        origin = origin.tb_next
    return _RAISE not in origin.tb_frame.f_code.co_code[origin.tb_lasti : origin.tb_lasti + 1]


def _is_native(module_name: str) -> bool:
    loader = getattr(sys.modules.get(module_name), "__loader__", None)
    return module_name in sys.builtin_module_names or isinstance(loader, ExtensionFileLoader)
