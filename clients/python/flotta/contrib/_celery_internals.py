"""The broker's patches of a Celery worker, and its use of private names.

docs/reference/celery.md promises that a worker does not start a prefetched task whose lease has ended. The URL is all
the setup, and Celery has no such hook. It ignores the exceptions of signal receivers, a revocation would also discard
the next delivery, and `Task.Request` belongs to the application. So methods of each request are wrapped. That
is also the only way for the worker's main process to learn how a run has ended.

`test_celery_internals.py` runs these against the installed Celery.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from billiard.einfo import ExceptionWithTraceback
from celery.exceptions import Reject, TaskRevokedError, TimeLimitExceeded
from celery.worker import state
from celery.worker.consumer import Consumer, Gossip, Mingle

THREAD_POOL = "celery.concurrency.thread"
GEVENT_POOL = "celery.concurrency.gevent"
CANCELLED = "it was interrupted by a shutdown of its worker"
_KILLED_GREENLET = (False, None, None)  # the result that the green pools report for one
# Celery has found a stored success, sent a retry, or settled the message itself.
_OUTCOME_EVENTS = frozenset({"task-succeeded", "task-retried", "task-rejected"})
MayStart = Callable[[Any], bool]  # takes the request


def enable_mingle_and_gossip(driver_type: str) -> None:
    """Both boot steps run only with the brokers that they list. Mingle passes revocations on to new workers."""
    Mingle.compatible_transports.add(driver_type)
    Gossip.compatible_transports.add(driver_type)


@cache
def intercept_decode_errors(receive: Callable[[Any, Exception], None]) -> None:
    """Pass `receive` each message that a worker cannot decode, before Celery acknowledges it. There is no signal."""
    log_and_acknowledge = Consumer.on_decode_error

    def on_decode_error(consumer: Any, message: Any, error: Exception) -> None:
        receive(message, error)
        log_and_acknowledge(consumer, message, error)

    Consumer.on_decode_error = on_decode_error


def context_of(request: Any) -> Any:
    """The context that a backend needs to call the task's error callbacks, and to fail its chord."""
    return request._context


def guard_dispatch(request: Any, may_start: MayStart) -> None:
    """Ask `may_start` before the task is passed to the pool."""
    _guard(request, "execute_using_pool", TaskRevokedError, may_start)


def has_dispatch_semaphore(worker: Any) -> bool:
    """Whether the worker's event loop passes tasks to a prefork pool."""
    return worker.semaphore is not None and bool(worker.pool.uses_semaphore)


def intercept_dispatch(request: Any, receive: Callable[[Any], None]) -> None:
    """Pass the request to `receive` instead of the pool, until `dispatch_request`. Call it after `guard_dispatch`."""
    guarded = request.execute_using_pool

    def intercept(*_: Any, **__: Any) -> None:
        request.execute_using_pool = guarded
        receive(request)

    request.execute_using_pool = intercept


def dispatch_request(worker: Any, request: Any) -> None:
    """If the task does not run, this returns its permit to the worker's semaphore."""
    worker._process_task(request)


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


class RunWatcher:
    """Calls `on_end` once, when a request's run is over, with the request and the reason why its work is unfinished.

    The reason is empty if the task has returned or raised, was revoked, or has reached its time limit.
    """

    _WATCHED = ("on_success", "on_failure", "on_timeout", "send_event")

    def __init__(self, request: Any, on_end: Callable[[Any, str], None]) -> None:
        self._request = request
        self._on_end = on_end
        self._methods = {name: getattr(request, name) for name in self._WATCHED}
        self._has_outcome = False
        self._is_cancelled = False
        self._is_revoked = False
        self._has_ended = False

    def install(self) -> None:
        for name in self._WATCHED:
            setattr(self._request, name, getattr(self, name))

    def on_success(self, result: Any, **options: Any) -> None:
        """Pools also call it for a task that has failed, exited or been cancelled."""
        if self._is_cancelled and result == _KILLED_GREENLET:  # Celery would acknowledge it
            self._end(CANCELLED)
            return
        try:
            self._methods["on_success"](result, **options)
        except BaseException:
            self._end("it exited without a result")
            raise
        self._end("")

    def on_failure(self, exc_info: Any, *arguments: Any, **options: Any) -> None:
        reason = self._reason_of_failure(exc_info.exception, has_task_raised=options.get("return_ok", False))
        try:
            self._methods["on_failure"](exc_info, *arguments, **options)
        finally:
            self._end("" if self._has_outcome else reason)

    def on_timeout(self, soft: bool, timeout: float) -> None:
        try:
            self._methods["on_timeout"](soft, timeout)
        finally:
            if not soft:
                self._end("")

    def send_event(self, type: str, **fields: Any) -> None:
        """Requests call it also while events are off."""
        self._has_outcome |= type in _OUTCOME_EVENTS
        self._is_cancelled |= type == "task-cancelled"
        self._is_revoked |= type == "task-revoked"
        if type == "task-revoked" and not fields["terminated"]:  # it never reaches the pool
            self._end("")
        self._methods["send_event"](type, **fields)

    def _reason_of_failure(self, error: BaseException, *, has_task_raised: bool) -> str:
        if isinstance(error, ExceptionWithTraceback):
            error = error.exc
        if self._is_cancelled:
            return CANCELLED
        if self._is_revoked or isinstance(error, TimeLimitExceeded):
            return ""
        if isinstance(error, Reject):  # also if `Task.retry` could not send the retry
            return f"it was rejected: {error.reason!r}"
        return "" if has_task_raised else f"its process was lost: {error!r}"

    def _end(self, reason: str) -> None:
        if self._has_ended:
            return
        self._has_ended = True
        for name in self._WATCHED:
            delattr(self._request, name)  # ends the reference cycle
        self._on_end(self._request, reason)
