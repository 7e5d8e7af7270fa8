"""Connects the kombu transport to a Celery worker, which keeps prefetched tasks in queues of its own.

While a worker holds a task that has used over half its attempts, it takes no more from that queue. That task may be
killing workers, and others would lose attempts with it.

Invariants: a task starts only while its job is held, and the job is held until the task ends. A task without
`acks_late` starts only once. A task that has used up its deliveries is marked as failed. None of these holds for a task
with a strategy of its own, which can reach the pool without its request.
"""

from __future__ import annotations

from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from celery import Task, signals
from celery.exceptions import WorkerLostError

from flotta.contrib._celery_dispatch import DispatchGate
from flotta.contrib._celery_internals import (
    RunWatcher,
    context_of,
    enable_mingle_and_gossip,
    guard_dispatch,
    guard_start,
    has_dispatch_semaphore,
    intercept_decode_errors,
)
from flotta.contrib._celery_spans import attach_ticket
from flotta.contrib._kombu.inbox import JobInbox, JobMessage, logger

_inboxes: WeakSet[JobInbox] = WeakSet()  # those that have delivered a task
_gates: WeakKeyDictionary[Any, DispatchGate] = WeakKeyDictionary()  # by channel


def connect_worker(driver_type: str) -> None:
    """Idempotent."""
    enable_mingle_and_gossip(driver_type)
    signals.task_received.connect(_on_task_received)
    signals.worker_shutting_down.connect(_on_shutdown)
    intercept_decode_errors(_on_decode_error)


def _on_shutdown(**_: Any) -> None:
    """Runs in a signal handler. Some pools keep the worker's own shutdown waiting until a task has finished."""
    for inbox in list(_inboxes):
        inbox.stop()


def _on_task_received(sender: Any, request: Any, **_: Any) -> None:
    message = request.message
    if not isinstance(message, JobMessage):
        return
    _inboxes.add(message.inbox)
    attach_ticket(request, message.job)
    if request.task.Strategy != Task.Strategy:  # its start is invisible, so it must count as running
        return
    if message.is_exhausted:
        guard_dispatch(request, _try_start)
        _fail(request)
        return
    message.inbox.await_start(message.delivery_tag)
    RunWatcher(request, _on_run_end).install()
    guard_start(request, sender.pool, _try_start)
    if has_dispatch_semaphore(sender.controller):
        _gates.setdefault(message.channel, DispatchGate(sender.controller)).add(request)


def _on_decode_error(message: Any, error: Exception) -> None:
    if isinstance(message, JobMessage):
        _finish(message, f"a worker could not decode it: {error!r}")


def _on_run_end(request: Any, unfinished: str) -> None:
    """With `acks_late`, Celery settles the message. But by default it also acknowledges one whose process was lost."""
    if not request.task.acks_late or (unfinished and request.acknowledged):
        if unfinished:
            logger.error("task %s[%s] is now a dead job: %s", request.name, request.id, unfinished)
        _finish(request.message, unfinished)
    _leave_gate(request)


def _leave_gate(request: Any) -> None:
    if gate := _gates.get(request.message.channel):
        gate.note_end(request)


def _finish(message: JobMessage, error: str) -> None:
    message.inbox.finish(message.delivery_tag, error)
    message.channel.resume()


def _try_start(request: Any) -> bool:
    message = request.message
    if message.inbox.start(message.delivery_tag, runs_once=not request.task.acks_late):
        return True
    if not message.is_exhausted:
        logger.info("task %s[%s] is not started here, and will be delivered again", request.name, request.id)
    _leave_gate(request)
    return False


def _fail(request: Any) -> None:
    """Store the failure first, so that a crash in between leaves no dead job with a pending result."""
    message = request.message
    reason = "every delivery ended without a result, because its worker was lost or requeued it"
    logger.error("task %s[%s] is now a dead job: %s", request.name, request.id, reason)
    try:
        request.task.backend.mark_as_failure(
            request.id, WorkerLostError(reason), request=context_of(request), store_result=request.store_errors
        )
    finally:
        _finish(message, reason)
