"""Calls the registered hooks. Their exceptions propagate: a worker logs them, and a test fails."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from functools import partial
from typing import Any

from flotta._core.caller_warnings import warn
from flotta._core.function_inspection import is_body_of
from flotta._hooks.async_blocks import RunOnLoop, call_inside
from flotta._hooks.registry import HOOKS, Hook, iterate_hooks
from flotta._interruptions import is_signal_exit
from flotta._warning_types import WarningCode
from flotta.errors import FlottaWarning, InvalidArgumentError
from flotta.models import JobInfo


def run_start_hooks(run: RunOnLoop) -> None:
    """Stops at the first that raises."""
    for hook in iterate_hooks(HOOKS.start):
        _call(hook, run)


def run_stop_hooks(run: RunOnLoop) -> None:
    """All run, even if one raises."""
    with ExitStack() as stack:
        for hook in HOOKS.stop:
            stack.callback(_call, hook, run)


def run_dead_hooks(queue: str, job: JobInfo[Any], run: RunOnLoop) -> None:
    """All run, even if one raises."""
    with ExitStack() as stack:
        for hook in reversed(HOOKS.dead):
            stack.callback(_call, hook, run, queue, job)


def call_with_hooks(handler: Callable[[Any], object], job: object, run: RunOnLoop) -> None:
    """Call a synchronous handler in this thread."""
    _call_nested(iterate_hooks(HOOKS.around_job), handler, job, run)


async def await_with_hooks(handler: Callable[[Any], Awaitable[object]], job: object) -> None:
    """Call an asynchronous handler in this task."""
    if HOOKS.around_job:
        await _await_nested(handler, job)
    else:
        await _await_handler(handler, job)


async def _await_nested(handler: Callable[[Any], Awaitable[object]], job: object) -> None:
    async with AsyncExitStack() as stack:
        for hook in iterate_hooks(HOOKS.around_job):
            manager = hook.call(job)
            if isinstance(manager, AbstractAsyncContextManager):
                await stack.enter_async_context(manager)
            elif isinstance(manager, AbstractContextManager):
                stack.enter_context(manager)
            else:
                raise _no_manager_error(hook, manager)
        await _await_handler(handler, job)


def _call_nested(hooks: Iterator[Hook], handler: Callable[[Any], object], job: object, run: RunOnLoop) -> None:
    hook = next(hooks, None)
    if hook is None:
        _call_handler(handler, job)
        return
    manager = hook.call(job)
    call_rest = partial(_call_nested, hooks, handler, job, run)
    if isinstance(manager, AbstractContextManager):
        with manager:
            call_rest()
    elif isinstance(manager, AbstractAsyncContextManager):
        call_inside(manager, call_rest, run)
    else:
        raise _no_manager_error(hook, manager)


def _call_handler(handler: Callable[[Any], object], job: object) -> None:
    try:
        if (result := handler(job)) is not None:
            _refuse_awaitable(result)
            _refuse_generator(result, handler, job)
    except SystemExit as error:
        if not _is_success(error):
            raise


async def _await_handler(handler: Callable[[Any], Awaitable[object]], job: object) -> None:
    try:
        if (result := await handler(job)) is not None:
            _refuse_coroutine(result, handler, job)
            _refuse_generator(result, handler, job)
    except SystemExit as error:
        if not _is_success(error):
            raise


def _is_success(error: SystemExit) -> bool:
    """Hooks must not see such an exit: they would roll back the work of a job that is then acknowledged.

    Under gevent and in tests, a job runs in the main thread, so a signal handler can exit in the middle of it."""
    return error.code in (0, None) and not is_signal_exit(error)


def _call(hook: Hook, run: RunOnLoop, *arguments: object) -> None:
    result = hook.call(*arguments)
    if inspect.isawaitable(result):
        run(_wait_for(result))
    elif _is_unfinished_generator(result):
        warn(
            FlottaWarning(
                f"hook {_name_of(hook.function)} returned a generator, whose code has not run; remove its `yield`",
                code=WarningCode.RETURNED_GENERATOR,
            )
        )


async def _wait_for(result: Awaitable[object]) -> None:
    await result


def _refuse_awaitable(result: object) -> None:
    """An `async def` behind a decorator that hides it has not run, so its job must not be acknowledged."""
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise InvalidArgumentError("the handler returned an awaitable; make its outermost function an `async def`")


def _refuse_coroutine(result: object, handler: object, job: object) -> None:
    """An asynchronous decorator has omitted its `await`. A returned task runs, so it may be meant."""
    if inspect.iscoroutine(result) and inspect.getcoroutinestate(result) == inspect.CORO_CREATED:
        result.close()
        if result.__qualname__ == _name_of(getattr(job, "ack", None)):  # no work is missing: the worker does that
            return
        raise InvalidArgumentError("the handler returned a coroutine, whose code has not run; `await` it")
    if asyncio.isfuture(result) and not result.done():
        problem = f"handler {_name_of(handler)} returned a running task, and its job is acknowledged without it"
        warn(FlottaWarning(f"{problem}; `await` it", code=WarningCode.RETURNED_TASK))


def _refuse_generator(result: object, handler: object, job: object) -> None:
    """A generator that was not given the job may be only the result of a handler that has done its work."""
    if not _is_unfinished_generator(result):
        return
    problem = "the handler returned a generator, whose code has not run; remove its `yield`, or iterate over it"
    if is_body_of(result, job):
        raise InvalidArgumentError(problem)
    warn(FlottaWarning(f"{_name_of(handler)}: {problem}", code=WarningCode.RETURNED_GENERATOR))


def _is_unfinished_generator(result: object) -> bool:
    """A generator expression does not count: the function that has returned it has run."""
    if inspect.isgenerator(result):
        return result.__name__ != "<genexpr>" and inspect.getgeneratorstate(result) != inspect.GEN_CLOSED
    return inspect.isasyncgen(result) and result.__name__ != "<genexpr>"


def _no_manager_error(hook: Hook, result: object) -> InvalidArgumentError:
    name = _name_of(hook.function)
    kind = type(result).__name__
    return InvalidArgumentError(f"around_job hook {name} returned {kind}; it must yield, or return a context manager")


def _name_of(function: object) -> str:
    return getattr(function, "__qualname__", type(function).__qualname__)
