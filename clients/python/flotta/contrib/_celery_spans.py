"""Gives each run of a Celery task the span of a job, in the process that runs it.

The job's ticket reaches the pool in the request's properties. Celery would copy a header into the task's retries.
"""

from __future__ import annotations

import sys
from typing import Any, Final

from celery import signals, states

from flotta._observers.observed_jobs import RunTicket, ticket_of
from flotta.contrib._celery_internals import call_first, call_last

_TICKET: Final = "flotta_job"
_RUN: Final = "_flotta_run"
_FAILED_STATES: Final = (states.FAILURE, states.RETRY, states.REJECTED)  # the result is then the exception


def attach_ticket(request: Any, job: object) -> None:
    """Also with tracing off, because a pool's processes may turn it on for themselves."""
    request.request_dict["properties"][_TICKET] = tuple(ticket_of(job))


def connect_task_signals() -> None:
    """Idempotent. The span encloses those of other receivers, because spans must end in reverse order."""
    signals.task_prerun.connect(_begin_run, weak=False)
    signals.task_postrun.connect(_end_run, weak=False)
    call_first(signals.task_prerun, _begin_run)


def _begin_run(task: Any, **_: Any) -> None:
    if ticket := (task.request.properties or {}).get(_TICKET):
        call_last(signals.task_postrun, _end_run)
        setattr(task.request, _RUN, RunTicket(*ticket).trace_run().__enter__())


def _end_run(task: Any, state: str | None, retval: Any, **_: Any) -> None:
    run = vars(task.request).pop(_RUN, None)
    if run is None:
        return
    error = None
    if state is None:  # a BaseException is on its way through Celery
        error = sys.exc_info()[0]
    elif state in _FAILED_STATES:
        error = type(retval)
    run.__exit__(error)
