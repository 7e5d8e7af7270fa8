"""Calls the registered hooks. Their exceptions propagate: a worker logs them, and a test fails."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from functools import partial
from typing import Any

from flotta._hooks.async_blocks import RunOnLoop, call_inside
from flotta._hooks.registry import HOOKS
from flotta.errors import InvalidArgumentError
from flotta.models import JobInfo


def run_start_hooks(run: RunOnLoop) -> None:
    """Stops at the first that raises."""
    for hook in HOOKS.start:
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
            stack.callback(_call, partial(hook, queue, job), run)


def call_with_hooks(handler: Callable[[Any], object], job: object, run: RunOnLoop) -> None:
    """Call a synchronous handler in this thread."""
    _call_from(0, handler, job, run)


async def await_with_hooks(handler: Callable[[Any], Awaitable[object]], job: object) -> None:
    """Call an asynchronous handler in this task."""
    if not HOOKS.around_job:
        await _await_handler(handler, job)
        return
    async with AsyncExitStack() as stack:
        for hook in HOOKS.around_job:
            manager = hook(job)
            if isinstance(manager, AbstractAsyncContextManager):
                await stack.enter_async_context(manager)
            elif isinstance(manager, AbstractContextManager):
                stack.enter_context(manager)
            else:
                raise _no_manager_error(hook, manager)
        await _await_handler(handler, job)


def _call_from(index: int, handler: Callable[[Any], object], job: object, run: RunOnLoop) -> None:
    if index == len(HOOKS.around_job):
        _call_handler(handler, job)
        return
    hook = HOOKS.around_job[index]
    manager = hook(job)
    call_rest = partial(_call_from, index + 1, handler, job, run)
    if isinstance(manager, AbstractContextManager):
        with manager:
            call_rest()
    elif isinstance(manager, AbstractAsyncContextManager):
        call_inside(manager, call_rest, run)
    else:
        raise _no_manager_error(hook, manager)


def _call_handler(handler: Callable[[Any], object], job: object) -> None:
    try:
        _refuse_awaitable(handler(job))
    except SystemExit as error:
        if not _is_success(error):
            raise


async def _await_handler(handler: Callable[[Any], Awaitable[object]], job: object) -> None:
    try:
        await handler(job)
    except SystemExit as error:
        if not _is_success(error):
            raise


def _is_success(error: SystemExit) -> bool:
    """Hooks must not see such an exit: they would roll back the work of a job that is then acknowledged."""
    return error.code in (0, None)


def _call(hook: Callable[[], object], run: RunOnLoop) -> None:
    result = hook()
    if inspect.isawaitable(result):
        run(_wait_for(result))


async def _wait_for(result: Awaitable[object]) -> None:
    await result


def _refuse_awaitable(result: object) -> None:
    """An `async def` behind a decorator that hides it has not run, so its job must not be acknowledged."""
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise InvalidArgumentError("the handler returned an awaitable; make its outermost function an `async def`")


def _no_manager_error(hook: object, result: object) -> InvalidArgumentError:
    name = getattr(hook, "__qualname__", type(hook).__qualname__)
    kind = type(result).__name__
    return InvalidArgumentError(f"around_job hook {name} returned {kind}; it must yield, or return a context manager")
