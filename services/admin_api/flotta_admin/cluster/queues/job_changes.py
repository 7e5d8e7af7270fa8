"""Redrives and deletes the same jobs as the SDK would. A change of many jobs runs in steps, until a deadline.

Invariants: each step is one transaction, which holds only while its markers are unchanged. So stopping is safe at any
point, and running again continues the work. A change is finished only once every range was read to its end.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple

from flotta.models import JobState
from flotta_cluster.errors import PreconditionFailed, ServiceError, Unavailable
from flotta_cluster.queues.queue_txns import cancel_txn, redrive_txn
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from tenacity import AsyncRetrying, RetryError, TryAgain, retry_if_exception_type, stop_after_attempt

from flotta_admin.cluster.queues.markers import MarkedJob, MarkerPage, OpenQueue, with_prefix

LARGE_JOBS_PER_COMMIT: Final = 7  # a transaction may read 64 MiB, including the bodies that it deletes
REDRIVE_ATTEMPTS: Final = 5  # a take may move the marker, or give its group to another job

_Pages = AsyncIterator[MarkerPage]
_TxnBuilder = Callable[[list[MarkedJob]], Awaitable[Txn]]


class BulkProgress(NamedTuple):
    """How many jobs a bulk change has changed, and whether it is finished."""

    changed: int  # jobs
    is_finished: bool
    error: ServiceError | None = None  # that stopped it; after a Timeout, one more step may have been applied


class _OutOfTime(Exception):
    """The deadline has passed, and jobs are left to look at."""


class BulkChange:
    """One redrive or purge of many jobs. `is_late` says whether its deadline has passed."""

    def __init__(self, queue: OpenQueue, is_late: Callable[[], bool]) -> None:
        self._queue = queue
        self._is_late = is_late
        self._changed = 0

    async def redrive(self) -> BulkProgress:
        return await self._run(_dead_pages(self._queue), ("dead",), partial(_redrive_txn, self._queue))

    async def purge_dead(self) -> BulkProgress:
        return await self._run(_dead_pages(self._queue), ("dead",), self._cancel_txn)

    async def purge_queued(self) -> BulkProgress:
        keys = self._queue.keys
        ranges = [self._queue.blocked_pages()]
        ranges += [self._queue.pages(with_prefix(prefix)) for prefix in (keys.held(), keys.waiting(), keys.ready())]
        return await self._run(ranges, ("ready", "delayed", "blocked"), self._cancel_txn)

    async def _run(self, ranges: list[_Pages], states: tuple[JobState, ...], build: _TxnBuilder) -> BulkProgress:
        try:
            for pages in ranges:
                async for page in pages:
                    await self._change([job for job in page.jobs if job.state in states], build)
                    if page.has_more:
                        self._check_time()
        except _OutOfTime:
            return BulkProgress(self._changed, is_finished=False)
        except ServiceError as error:
            return BulkProgress(self._changed, is_finished=False, error=error)
        return BulkProgress(self._changed, is_finished=True)

    async def _change(self, jobs: list[MarkedJob], build: _TxnBuilder) -> None:
        """Only the shard knows the sizes of the bodies, so smaller steps follow its refusal."""
        try:
            await self._commit_unchanged(jobs, build)
        except PreconditionFailed:
            if len(jobs) <= LARGE_JOBS_PER_COMMIT:
                raise
            for start in range(0, len(jobs), LARGE_JOBS_PER_COMMIT):
                await self._commit_unchanged(jobs[start : start + LARGE_JOBS_PER_COMMIT], build)

    async def _commit_unchanged(self, jobs: list[MarkedJob], build: _TxnBuilder) -> None:
        while jobs:
            self._check_time()
            if await self._queue.commit(await build(jobs)):
                self._changed += len(jobs)
                return
            stored = await self._queue.read(job.row.key for job in jobs)
            jobs = [
                job._replace(row=row) for job in jobs if (row := stored.get(job.row.key)) and self._is_same(job, row)
            ]

    def _is_same(self, job: MarkedJob, row: KeyValue) -> bool:
        """A worker rewrites a dead marker when its hooks have run."""
        return bool(row.version == job.row.version or row.key.startswith(self._queue.keys.dead()))

    def _check_time(self) -> None:
        if self._is_late():
            raise _OutOfTime

    async def _cancel_txn(self, jobs: list[MarkedJob]) -> Txn:
        keys = self._queue.keys
        dedup_rows = await self._queue.read(keys.dedup(job.marker.dedup) for job in jobs if job.marker.dedup)
        return cancel_txn(keys, [job.row for job in jobs], dedup_rows.values(), await self._queue.group_rows(jobs))


async def redrive_job(queue: OpenQueue, job_id: str) -> bool:
    """Whether the job was dead, and is now ready."""
    retrying = AsyncRetrying(retry=retry_if_exception_type(TryAgain), stop=stop_after_attempt(REDRIVE_ATTEMPTS))
    try:
        async for attempt in retrying:
            with attempt:
                job = await _find_dead_job(queue, job_id)
                if job is not None and not await queue.commit(await _redrive_txn(queue, [job])):
                    raise TryAgain
    except RetryError:
        raise Unavailable(f"Job {job_id} kept changing, so it was not redriven. Try again.") from None
    return job is not None


async def _find_dead_job(queue: OpenQueue, job_id: str) -> MarkedJob | None:
    for prefix in (queue.keys.held(), queue.keys.dead(job_id)):
        async for page in queue.pages(with_prefix(prefix)):
            for job in page.jobs:
                if job.id == job_id and job.state == "dead":
                    return job
    return None


def _dead_pages(queue: OpenQueue) -> list[_Pages]:
    return [queue.pages(with_prefix(prefix)) for prefix in (queue.keys.held(), queue.keys.dead())]


async def _redrive_txn(queue: OpenQueue, jobs: list[MarkedJob]) -> Txn:
    return redrive_txn(queue.keys, [job.row for job in jobs], await queue.group_rows(jobs))
