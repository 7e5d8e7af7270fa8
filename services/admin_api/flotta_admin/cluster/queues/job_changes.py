"""Redrives and deletes jobs with the SDK. A change of many jobs runs in steps, until a deadline.

Each step is one transaction, which holds only while its markers are unchanged. So stopping is safe at any point, and
running again continues the work.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from flotta import AsyncQueue
from flotta._async.queues.queue_calls import commit_unchanged
from flotta._async.queues.queues import stepwise_queue
from flotta.models import Entry
from flotta_cluster.errors import ServiceError

from flotta_admin.cluster.queues.sdk_calls import OpenQueue

BulkChange = Callable[[AsyncQueue[bytes]], Awaitable[int]]


class BulkProgress(NamedTuple):
    """How many jobs a bulk change has changed, and whether it is finished."""

    changed: int  # jobs
    is_finished: bool
    error: ServiceError | None = None  # that stopped it; after a Timeout, one more step may have been applied


class _OutOfTime(Exception):
    """The deadline has passed, and jobs are left to change."""


async def change_jobs(queue: OpenQueue, change: BulkChange, is_late: Callable[[], bool]) -> BulkProgress:
    """Run a change until it is finished, fails, or `is_late` says that its deadline has passed."""
    changed = 0

    async def commit_step(*arguments: Any) -> list[Entry]:
        nonlocal changed
        if is_late():
            raise _OutOfTime
        rows: list[Entry] = await commit_unchanged(*arguments)
        changed += len(rows)
        return rows

    try:
        with queue.sdk_calls() as calls:
            await change(stepwise_queue(calls, queue.name, commit_step))
    except _OutOfTime:
        return BulkProgress(changed, is_finished=False)
    except ServiceError as error:
        return BulkProgress(changed, is_finished=False, error=error)
    return BulkProgress(changed, is_finished=True)


async def redrive_job(queue: OpenQueue, job_id: str) -> bool:
    """Whether the job was dead, and is now ready."""
    with queue.sdk_calls() as calls:
        return bool(await stepwise_queue(calls, queue.name, commit_unchanged).redrive(job_id))
