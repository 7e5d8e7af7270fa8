"""The handlers that `@queue.handler` has registered in this process. `flotta._workers` runs them."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from flotta_cluster.queue_rows import LEASE_MS_MAX, LEASE_MS_MIN

from flotta._core import arguments
from flotta._core.registrations import Registration
from flotta.errors import InvalidArgumentError
from flotta.models import Duration

CONCURRENCY_MAX = 1_000
F = TypeVar("F", bound=Callable[..., object])


@dataclass(frozen=True)
class JobHandler(Registration):
    """A function that `@queue.handler` has registered, with its options."""

    queue: Any  # a Queue or an AsyncQueue
    function: Callable[[Any], Any]
    concurrency: int
    lease_ms: int
    run_ms_max: int = 0
    on_thread_exit: Callable[[], object] | None = None

    @property
    def name(self) -> str:
        function = self.function
        return f"{function.__module__}.{getattr(function, '__qualname__', type(function).__qualname__)}"

    @property
    def runs_in_tasks(self) -> bool:
        return inspect.iscoroutinefunction(self.function)

    @property
    def has_closed_client(self) -> bool:
        return bool(self.queue._calls.connections.is_closed())

    @property
    def has_async_client(self) -> bool:
        return inspect.iscoroutinefunction(self.queue.put)


REGISTERED: list[JobHandler] = []


def handler_decorator(
    queue: Any, concurrency: int, lease_ms: Duration, run_ms_max: Duration | None
) -> Callable[[F], F]:
    concurrency = arguments.within("concurrency", concurrency, 1, CONCURRENCY_MAX)
    checked_lease_ms = arguments.duration_ms("lease_ms", lease_ms)
    arguments.within("lease_ms", checked_lease_ms, LEASE_MS_MIN, LEASE_MS_MAX)
    checked_run_ms_max = arguments.run_ms_max(run_ms_max)

    def register(function: F) -> F:
        _check_function(function)
        handler = JobHandler(queue, function, concurrency, checked_lease_ms, checked_run_ms_max)
        if handler.has_async_client and not handler.runs_in_tasks:
            raise InvalidArgumentError(f"handler {handler.name} must be an `async def`, which an AsyncClient needs")
        REGISTERED.append(handler)
        return function

    return register


def _check_function(function: Callable[..., object]) -> None:
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise InvalidArgumentError("a handler must not be a generator, because calling it would not run its code")
    try:
        inspect.signature(function, follow_wrapped=False).bind("job")
    except ValueError as error:
        problem = "a handler must be a function, and not an object such as `sync_to_async` makes"
        raise InvalidArgumentError(f"{problem}; a worker runs a plain `def` in a thread") from error
    except TypeError as error:
        raise InvalidArgumentError(f"a handler must be a function of one argument, the job: {error}") from None
