"""The observers of this process, and those of the blocks that a caller is within.

Invariants: an observer's exception never reaches the call. An observer's own calls are not observed, and do not count
as mistakes of a transaction's function.
"""

from __future__ import annotations

import logging
import sys
import traceback
from collections.abc import Callable, Hashable
from contextlib import suppress
from contextvars import ContextVar
from typing import Final, TypeVar

from flotta._core.transactions.running_functions import outside_transaction
from flotta._interruptions import is_from_outside
from flotta._observers.call_info import CallInfo

T = TypeVar("T")
OnEnd = Callable[[CallInfo], object]
_LOG: Final = logging.getLogger("flotta")
_CALL_LOG: Final = logging.getLogger("flotta.calls")
_IN_OBSERVER: Final = ContextVar("flotta_in_observer", default=False)


class Observer:
    """`begin` gets the call's operation and target, and returns the function that gets the whole record."""

    def __init__(self, begin: Callable[[CallInfo], OnEnd], *, wants_keys: bool) -> None:
        self.begin = begin
        self.wants_keys = wants_keys


PROCESS_OBSERVERS: Final[dict[Hashable, Observer]] = {}  # other threads change it, so readers take a copy
BLOCK_OBSERVERS: Final[ContextVar[tuple[Observer, ...]]] = ContextVar("flotta_observers", default=())


def _log_call(call: CallInfo) -> None:
    _CALL_LOG.debug("%s", str(call))


_LOG_OBSERVER: Final = Observer(lambda _: _log_call, wants_keys=False)


def is_observed() -> bool:
    """The only work that a call without observers does for them."""
    if PROCESS_OBSERVERS or BLOCK_OBSERVERS.get():
        return True
    return _is_logging()


def _is_logging() -> bool:
    """An inherited level does not count: a root handler that stores its records in Flotta would log its own calls."""
    return logging.NOTSET < _CALL_LOG.level <= logging.DEBUG


def current_observers() -> list[Observer]:
    if _IN_OBSERVER.get():
        return []
    observers = [*PROCESS_OBSERVERS.copy().values(), *BLOCK_OBSERVERS.get()]
    if _is_logging():
        observers.append(_LOG_OBSERVER)
    return observers


def notify(function: Callable[[CallInfo], T], call: CallInfo) -> T | None:
    """None if the function has failed. A time limit that strikes inside it is meant for the call, and propagates."""
    try:
        _IN_OBSERVER.set(True)
        with outside_transaction():
            return function(call)
    except Exception as error:
        if is_from_outside(error):
            raise
        _report_failure(error)
        return None
    finally:
        _IN_OBSERVER.set(False)


def _report_failure(error: Exception) -> None:
    """Omits the chain of exceptions, which has the message of the call's own error."""
    text = "an observer of calls failed:\n" + "".join(traceback.format_exception(error, chain=False))
    try:
        _LOG.error("%s", text.rstrip())
    except Exception as log_error:  # the observer that failed may be a handler of the log
        if is_from_outside(log_error):
            raise
        with suppress(AttributeError, OSError, ValueError):  # without standard error, there is nowhere to report it
            sys.stderr.write(text)
