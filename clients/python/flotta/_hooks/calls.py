"""Calls handlers and the registered hooks. Their exceptions propagate: a worker logs them, and a test fails."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from functools import partial
from typing import Any

from flotta._hooks.async_blocks import RunOnLoop, call_inside
from flotta._hooks.registry import HOOKS, Hook, iterate_hooks
from flotta._hooks.returned_work import await_work, finish_work
from flotta._interruptions import is_signal_exit
from flotta.errors import InvalidArgumentError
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
        _call_handler(handler, job, run)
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


def _call_handler(handler: Callable[[Any], object], job: object, run: RunOnLoop) -> None:
    try:
        if (result := handler(job)) is not None:
            finish_work(result, "the handler", run)
    except SystemExit as error:
        if not _is_success(error):
            raise


async def _await_handler(handler: Callable[[Any], Awaitable[object]], job: object) -> None:
    try:
        if (result := await handler(job)) is not None:
            await await_work(result, "the handler")
    except SystemExit as error:
        if not _is_success(error):
            raise


def _is_success(error: SystemExit) -> bool:
    """Hooks must not see such an exit: they would roll back the work of a job that is then acknowledged.

    Under gevent and in tests, a job runs in the main thread, so a signal handler can exit in the middle of it."""
    return error.code in (0, None) and not is_signal_exit(error)


def _call(hook: Hook, run: RunOnLoop, *arguments: object) -> None:
    finish_work(hook.call(*arguments), f"hook {_name_of(hook.function)}", run)


def _no_manager_error(hook: Hook, result: object) -> InvalidArgumentError:
    name = _name_of(hook.function)
    kind = type(result).__name__
    return InvalidArgumentError(f"around_job hook {name} returned {kind}; it must yield, or return a context manager")


def _name_of(function: object) -> str:
    return getattr(function, "__qualname__", type(function).__qualname__)
