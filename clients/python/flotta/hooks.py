"""Decorators for code that a worker runs besides its handlers. Each takes a `def` or an `async def`, and leaves it
unchanged. Hooks apply to all queues. What a start, stop or dead hook returns is treated as a handler's result is: an
awaitable is awaited, and a generator is an error."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import asynccontextmanager, contextmanager
from typing import Any, TypeVar

from flotta._hooks.registry import HOOKS, Hook, check_parameters, check_plain_hook
from flotta.errors import InvalidArgumentError
from flotta.models import JobInfo

__all__ = ["around_job", "on_dead", "on_start", "on_stop", "remove"]

_ProcessHook = TypeVar("_ProcessHook", bound=Callable[[], object])
_JobHook = TypeVar("_JobHook", bound=Callable[[Any], object])
_DeadHook = TypeVar("_DeadHook", bound=Callable[[str, JobInfo[Any]], object])


def on_start(function: _ProcessHook) -> _ProcessHook:
    """Call `function()` in each process that runs jobs, before its first job. If it raises, the process takes none."""
    check_plain_hook("on_start", function)
    HOOKS.start.append(Hook(function, function))
    return function


def on_stop(function: _ProcessHook) -> _ProcessHook:
    """Call `function()` after a process's last job, unless the process is killed. The last one registered runs
    first.

    Its errors are only logged. A process is killed if these hooks and its exit take over 10 s.
    """
    check_plain_hook("on_stop", function)
    HOOKS.stop.append(Hook(function, function))
    return function


def around_job(function: _JobHook) -> _JobHook:
    """Run each handler inside `with function(job)`. The function yields once, or returns a context manager; either may
    be asynchronous, whatever the handler is. The first one registered is the outermost.

    If the hook raises an exception, the job is retried. If it suppresses the handler's, the job is acknowledged.

    A job that cannot be decoded reaches neither its handler nor this hook. A timeout in a hook cannot interrupt a `def`
    handler: use `run_ms_max`.

    A handler sees the context variables that this hook sets. A `def` handler has no others, so keep what `on_start`
    creates in global variables. An `async def` handler also gets a copy of those that your module set at import, so its
    jobs share any mutable value among them, such as Sentry's scope.
    """
    check_parameters("around_job", function, "job")
    hook: Callable[[Any], Any] = function
    if inspect.iscoroutinefunction(hook):
        raise InvalidArgumentError("an around_job hook that is an `async def` must yield once")
    if inspect.isgeneratorfunction(hook):
        hook = contextmanager(hook)
    elif inspect.isasyncgenfunction(hook):
        hook = asynccontextmanager(hook)
    HOOKS.around_job.append(Hook(function, hook))
    return function


def on_dead(function: _DeadHook) -> _DeadHook:
    """Call `function(queue, job)`, with the queue's name and a JobInfo, after a worker has made a job dead.

    If the job's lease ends during its last attempt, or its worker dies before these hooks have run, a worker of the
    queue calls them about `lease_ms` later. That takes a second longer for every 500 dead jobs in the queue.

    These hooks run for one job at a time, for up to 60 s, and their errors are only logged. While 100 dead jobs wait
    for them, the worker takes no new jobs. If a process dies during them, or an outage outlasts the lease, they run
    again in another, so they can see a job twice.
    """
    check_plain_hook("on_dead", function, "queue", "job")
    HOOKS.dead.append(Hook(function, function))
    return function


def remove(function: Callable[..., object]) -> None:
    """Remove every hook that was registered with `function`. Jobs that have started still finish inside it.

    Raises InvalidArgumentError if there is none.
    """
    matches = [(hooks, hook) for hooks in HOOKS.by_kind().values() for hook in hooks if hook.function == function]
    if not matches:
        raise InvalidArgumentError(f"function {function!r} is not a registered hook")
    for hooks, hook in matches:
        hooks.remove(hook)
