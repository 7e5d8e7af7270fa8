"""Gives each run of a Celery task the span of a job, in the process that runs it.

The job's ticket reaches the pool in the request's properties. Celery would copy a header into the task's retries.
"""

from __future__ import annotations

import sys
from typing import Any, Final

from celery import signals, states

from flotta._observers.observed_jobs import RunTicket, ticket_of
from flotta._observers.registry import when_tracing

_TICKET: Final = "flotta_job"
_FAILED_STATES: Final = (states.FAILURE, states.RETRY, states.REJECTED)  # the result is then the exception


class _Ticket(tuple[Any, ...]):
    """The fields of a `RunTicket`. Unpickling this class makes a spawned process of the pool import this module."""

    __slots__ = ()


def attach_ticket(request: Any, job: object) -> None:
    """Also with tracing off, because a pool's processes may turn it on for themselves."""
    request.request_dict["properties"][_TICKET] = _Ticket(ticket_of(job))


def _connect_task_signals() -> None:
    """Idempotent."""
    signals.task_prerun.connect(_begin_run, weak=False)


def _begin_run(task: Any, **_: Any) -> None:
    """Celery calls receivers in the order in which they were connected. So one that is connected for this run alone
    comes last, and another instrumentation cannot make the span current again after its end."""
    request = task.request
    ticket = (request.properties or {}).get(_TICKET)
    if not ticket:
        return
    run = RunTicket(*ticket).trace_run().__enter__()

    def end_run(state: str | None, retval: Any, **_: Any) -> None:
        if task.request is request:  # other threads and greenlets run the same task
            signals.task_postrun.disconnect(end_run, sender=task)
            run.__exit__(_error_of(state, retval))

    signals.task_postrun.connect(end_run, sender=task, weak=False)


def _error_of(state: str | None, result: Any) -> type[BaseException] | None:
    if state is None:  # a BaseException is on its way through Celery
        return sys.exc_info()[0]
    return type(result) if state in _FAILED_STATES else None


when_tracing(_connect_task_signals)
