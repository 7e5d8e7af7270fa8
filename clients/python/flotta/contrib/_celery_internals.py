"""The broker's patches of a Celery worker, and its use of private names.

docs/reference/celery.md promises that a worker does not start a prefetched task whose lease has ended. The URL is all
the setup, and Celery has no such hook. It ignores the exceptions of signal receivers, a revocation would also discard
the next delivery, and `Task.Request` belongs to the application. So one method of each request is wrapped.

`test_celery_internals.py` runs these against the installed Celery.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from celery.exceptions import TaskRevokedError
from celery.worker import state
from celery.worker.consumer import Gossip, Mingle

THREAD_POOL = "celery.concurrency.thread"
GEVENT_POOL = "celery.concurrency.gevent"
MayStart = Callable[[Any], bool]  # takes the request


def enable_mingle_and_gossip(driver_type: str) -> None:
    """Both boot steps run only with the brokers that they list. Mingle passes revocations on to new workers."""
    Mingle.compatible_transports.add(driver_type)
    Gossip.compatible_transports.add(driver_type)


def context_of(request: Any) -> Any:
    """The context that a backend needs to call the task's error callbacks, and to fail its chord."""
    return request._context


def guard_dispatch(request: Any, may_start: MayStart) -> None:
    """Ask `may_start` before the task is passed to the pool."""
    _guard(request, "execute_using_pool", TaskRevokedError, may_start)


def guard_start(request: Any, pool: object, may_start: MayStart) -> None:
    """Ask `may_start` as late as the pool allows."""
    # These two pools accept tasks that they cannot start yet, and call `on_accepted` just before they do.
    pool_modules = {kind.__module__ for kind in type(pool).__mro__}
    if THREAD_POOL in pool_modules:
        _guard(request, "on_accepted", TaskRevokedError, may_start)
    elif GEVENT_POOL in pool_modules:
        from greenlet import GreenletExit  # ends a greenlet without a traceback

        _guard(request, "on_accepted", GreenletExit, may_start)
    else:
        guard_dispatch(request, may_start)


def _guard(request: Any, method: str, refusal: type[BaseException], may_start: MayStart) -> None:
    def start(*arguments: Any, **options: Any) -> Any:
        delattr(request, method)  # uncovers the method of its class, and ends the reference cycle
        if not may_start(request):
            state.task_ready(request)
            raise refusal(request.id)
        return getattr(request, method)(*arguments, **options)

    setattr(request, method, start)
