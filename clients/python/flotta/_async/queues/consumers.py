"""Takes the jobs of a queue by long polling. `job_keeper` keeps them afterwards.

Invariants: a consumer has one take in flight at most. It runs in the background, so its caller can be stopped,
interrupted or cancelled at any time; the jobs that it wins are then released.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, Self

from flotta_cluster.backoff import backoff
from flotta_cluster.queue_rows import LEASE_MS_MAX, LEASE_MS_MIN, TAKE_JOBS_MAX
from flotta_cluster.queues.queue_txns import FINISHED, NextMarker
from flotta_proto.flotta import queues_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.outside_checks import check_call
from flotta._async.primitives import Event, current_owner, from_any_thread, spawn
from flotta._async.queues.job_keeper import AsyncJobKeeper
from flotta._async.queues.job_polls import BUSY_POLL_MS, JobPoll, send_take
from flotta._async.queues.job_values import decode_job
from flotta._async.queues.jobs import AsyncJob
from flotta._async.queues.shared_takes import AsyncSharedTakes, Sharer, shared_takes_for
from flotta._core import arguments
from flotta._core.lock_lease import now_s
from flotta._core.queues.job_lease import AckBatch, ConsumerLease, JobHold
from flotta._core.queues.queue_spec import QueueSpec
from flotta._core.requests.attempts import Attempts, jitter
from flotta._core.requests.deadlines import Deadline
from flotta._core.requests.retries import CLUSTER_FAILURES
from flotta.errors import FlottaError, InvalidArgumentError, NoTableError, UnavailableError
from flotta.models import Duration, V

POLL_S = 20.0
END_POLL_MS = 1_000
PAUSE_S = 0.05
PAUSE_S_MAX = 1.0


class AsyncConsumer(Generic[V]):
    """A consumer, returned by `AsyncQueue.consume`. Iterate over it, or call `take`.

    It belongs to the process or event loop that first uses it, whose threads or tasks may share it. Leaving a loop
    releases the prefetched jobs; those that the loop has received stay held until they are settled.

    `ack`, `retry`, `release` and `bury` settle many jobs in few commits, and return those that were no longer held.
    After an error from them, the consumer keeps trying in the background.

    `running_max` is the queue's running limit when the consumer last got jobs, or 0 if it had none.
    """

    def __init__(
        self,
        calls: AsyncCalls,
        queue: QueueSpec,
        lease_ms: Duration,
        prefetch: int,
        run_ms_max: Duration | None,
        idle_ms: Duration | None,
    ) -> None:
        lease_ms = arguments.within("lease_ms", arguments.duration_ms("lease_ms", lease_ms), LEASE_MS_MIN, LEASE_MS_MAX)
        self.running_max = 0
        self._queue = queue
        self._keeper = AsyncJobKeeper(calls, queue, lease_ms, arguments.run_ms_max(run_ms_max))
        self._prefetch = arguments.within("prefetch", prefetch, 1, TAKE_JOBS_MAX)
        self._idle_s = _seconds("idle_ms", idle_ms)
        self._owner: object = None
        self._poll: JobPoll | None = None
        self._poller: object = None
        self._is_stopped = False
        self._is_busy = False  # the last take won jobs
        self._may_share = False  # it also found no limit and no recovered job
        self._shared_takes: AsyncSharedTakes | None = None
        self._stopped = Event()
        self._notify: Callable[[], None] | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def __aiter__(self) -> AsyncIterator[AsyncJob[V]]:
        while jobs := await self._take(self._prefetch, self._idle_s):
            batch = AckBatch(len(jobs), now_s())
            try:
                while jobs and jobs[0].is_held and not self._is_stopped:
                    jobs[0]._hold.started_s = now_s()
                    jobs[0]._batch = batch
                    yield jobs.pop(0)
            finally:
                holds = batch.close() + [job._hold for job in jobs]
                await self._keeper.settle_or_log(holds, self._keeper.released)

    async def take(self, count: int = 1, *, timeout_ms: Duration | None = None) -> list[AsyncJob[V]]:
        """Wait until a job is ready, and return up to `count` jobs. Returns an empty list once the consumer is stopped,
        or after `timeout_ms`; None waits indefinitely, and 0 does not wait.

        An outage is logged, and raises UnavailableError only if it outlasts the timeout. That can take the client's
        own timeout longer. Raises NoTableError if the queue's table has been dropped.
        """
        count = arguments.within("count", count, 1, TAKE_JOBS_MAX)
        jobs = await self._take(count, _seconds("timeout_ms", timeout_ms))
        for job in jobs:
            job._hold.started_s = now_s()
        return jobs

    async def ack(self, jobs: Iterable[AsyncJob[V]]) -> list[AsyncJob[V]]:
        """Like `AsyncJob.ack`, for many jobs."""
        return await self._settle("consumer.ack", jobs, lambda _: FINISHED)

    async def retry(
        self, jobs: Iterable[AsyncJob[V]], *, delay_ms: Duration | None = None, error: str = ""
    ) -> list[AsyncJob[V]]:
        """Like `AsyncJob.retry`, for many jobs."""
        return await self._settle("consumer.retry", jobs, self._keeper.retry_with(error, delay_ms))

    async def release(self, jobs: Iterable[AsyncJob[V]]) -> list[AsyncJob[V]]:
        """Like `AsyncJob.release`, for many jobs."""
        return await self._settle("consumer.release", jobs, self._keeper.released)

    async def bury(self, jobs: Iterable[AsyncJob[V]], *, error: str = "") -> list[AsyncJob[V]]:
        """Like `AsyncJob.bury`, for many jobs."""
        return await self._settle("consumer.bury", jobs, partial(self._keeper.buried, str(error)))

    def stop(self) -> None:
        """Take no more jobs: a loop ends after its current job. Safe in any thread and in a signal handler."""
        self._is_stopped = True
        self._keeper.is_stopping = True
        notify = self._notify
        if notify is not None and not self._keeper.is_inherited:
            notify()

    async def close(self, *, has_crashed: bool = False) -> None:
        """Stop, retry all unsettled jobs at once, and end the lease. Closing the client also does this.

        Pass `has_crashed` if one of those jobs may have broken the worker. They are then recovered as if it had been
        killed: one at a time, and with `is_recovered` set.
        """
        has_crashed = arguments.flag("has_crashed", has_crashed)
        self.stop()
        if self._owner != current_owner():
            return
        if has_crashed:
            self._keeper.forget_running_jobs()
        with Deadline(self._keeper.calls.timeout_ms):
            try:
                if (poll := self._poll) is not None:
                    await self._abandon(poll)
            finally:
                await self._close_keeper()

    async def _close_keeper(self) -> None:
        try:
            await self._keeper.close()
        finally:
            if self._shared_takes is not None:
                await self._shared_takes.remove(self._keeper)

    def _wake(self) -> None:
        self._notify = None  # it refers to this consumer, which only the garbage collector could then free
        self._stopped.set()
        if (poll := self._poll) is not None:
            poll.done_or_stopped.set()

    async def _settle(
        self, operation: str, jobs: object, decision: Callable[[JobHold], NextMarker]
    ) -> list[AsyncJob[V]]:
        await check_call(operation, self._keeper.calls)
        listed = list(jobs) if isinstance(jobs, Iterable) else None
        if listed is None or not all(isinstance(job, AsyncJob) and job._keeper is self._keeper for job in listed):
            raise InvalidArgumentError("jobs must be a list of jobs that this consumer has taken")
        await self._keeper.settle([job._hold for job in listed], decision)
        return listed if self._keeper.is_inherited else [job for job in listed if job._hold.is_lost]

    async def _give_back(self, jobs: list[AsyncJob[Any]]) -> None:
        await self._keeper.settle_or_log([job._hold for job in jobs], self._keeper.released)

    async def _take(self, count: int, wait_s: float) -> list[AsyncJob[V]]:
        await check_call("consumer.take", self._keeper.calls)
        until_s = time.monotonic() + wait_s
        failures = 0
        while not self._is_stopped:
            left_s = max(0.0, until_s - time.monotonic())
            poll = await self._poll_once(count, min(left_s, POLL_S))
            jobs = await self._decode(poll.jobs)
            if jobs and all(job.is_held for job in jobs):
                return jobs
            await self._give_back(jobs)
            left_s = until_s - time.monotonic()
            if poll.error is None:
                # Without a backoff, undecodable jobs would keep coming.
                is_overdue = not jobs and left_s <= -self._keeper.calls.timeout_ms / 1000
                if is_overdue or (left_s <= 0 and not poll.jobs):
                    break
            elif not isinstance(poll.error, CLUSTER_FAILURES):
                raise poll.error
            elif left_s <= 0:
                raise UnavailableError(f"no job was taken: {poll.error}") from poll.error
            else:
                self._keeper.warn("cannot take jobs, and keeps trying", poll.error)
                pause_s = backoff(failures, PAUSE_S, PAUSE_S_MAX, jitter())
                await self._stopped.wait(min(left_s, pause_s))
                failures += 1
        return []

    async def _decode(self, jobs: list[AsyncJob[Any]]) -> list[AsyncJob[V]]:
        """A job that does not fit is retried, because a newer version of the program may understand it."""
        decoded = []
        for job in jobs:
            try:
                await decode_job(job, self._queue, job.value)
                decoded.append(job)
            except FlottaError as error:
                self._keeper.warn("cannot decode a job", error)
                job._hold.started_s = now_s()  # so that the attempt counts
                await self._keeper.settle_or_log([job._hold], partial(self._keeper.retried, str(error), None))
        return decoded

    def _check_owner(self) -> None:
        if self._owner is None:
            self._keeper.process = os.getpid()
            self._notify = from_any_thread(self._wake)
            self._owner = current_owner()
        if self._owner != current_owner():
            raise InvalidArgumentError("the consumer belongs to another process or event loop; call consume() again")

    async def _poll_once(self, count: int, wait_s: float) -> JobPoll:
        """A finished poll, or an empty one if the consumer is stopped or other callers kept it busy."""
        self._check_owner()
        until_s = time.monotonic() + wait_s
        poll = JobPoll(self._keeper, count, until_s)
        try:
            while (other := self._start(poll)) is not poll:
                left_s = max(until_s - time.monotonic(), PAUSE_S_MAX)
                if self._is_stopped or not await other.done_or_stopped.wait(left_s):
                    return poll
            if not self._is_stopped:
                await poll.done_or_stopped.wait(math.inf)  # its requests have deadlines
        except BaseException:
            await self._abandon(poll)
            raise
        if not self._is_stopped:
            return poll
        await self._abandon(poll)
        return JobPoll(self._keeper, count, until_s)

    def _start(self, poll: JobPoll) -> JobPoll:
        """Start `poll`, unless another one is in flight. Returns the one that is."""
        keeper = self._keeper
        with keeper.lock:
            if self._poll is None and not self._is_stopped:
                request_s = poll.until_s - time.monotonic() + keeper.calls.timeout_ms / 1000
                keeper.keep_alive(self, request_s + 2 * PAUSE_S_MAX)
                poll.is_shared = self._may_share and self._share(poll)
                if not poll.is_shared:
                    self._run_alone(poll)
                self._poll = poll  # only now, so that an interrupt leaves none that never ends
            return self._poll or poll

    def _share(self, poll: JobPoll) -> bool:
        """Let the poll join the takes of other consumers, unless that could delay it beyond its end."""
        if self._shared_takes is None or self._shared_takes.is_closed:
            self._shared_takes = shared_takes_for(self._keeper)
        if self._shared_takes is None or not self._keeper.has_valid_lease():
            return False
        if poll.until_s < time.monotonic() + BUSY_POLL_MS / 1000:
            return False
        return self._shared_takes.join(Sharer(poll, self._end_shared_poll, self._run_alone))

    def _end_shared_poll(self, poll: JobPoll, response: pb.TakeResponse) -> None:
        if poll.jobs:
            self._note_response(response)
        self._end_poll(poll)

    def _run_alone(self, poll: JobPoll) -> None:
        poll.is_shared = False
        self._poller = spawn(partial(self._run, poll), partial(self._end_poll, poll))

    async def _run(self, poll: JobPoll) -> None:
        keeper = self._keeper
        with keeper.lock:
            if self._poll is not poll:  # `_start` was interrupted
                return
            keeper.ledger.begin_take()
        try:
            await self._fetch(poll)
            if poll.is_abandoned:
                await self._give_back(poll.jobs)
        except Exception as error:
            poll.error = error
            keeper.may_have_orphans = True
            if isinstance(error, NoTableError):
                keeper.lease = None
                keeper.may_create_table = True
        finally:
            self._end_poll(poll)

    def _end_poll(self, poll: JobPoll) -> None:
        if self._poll is poll:
            self._poll = None
        poll.done.set()
        poll.done_or_stopped.set()

    async def _fetch(self, poll: JobPoll) -> None:
        """Add the jobs of one take to `poll`. If the lease has expired, take again under a new one."""
        keeper = self._keeper
        for _ in range(2):
            if self._is_stopped or keeper.is_inherited:
                return
            lease = await keeper.lease_for_take()
            if poll.is_abandoned:
                return
            wait_ms = max(0, math.ceil((poll.until_s - time.monotonic()) * 1000))
            if self._is_busy:
                wait_ms = min(wait_ms, BUSY_POLL_MS)
            attempts = Attempts(wait_ms + keeper.calls.timeout_ms)
            response = await send_take(keeper, lease, poll.count, wait_ms, attempts)
            self._receive(poll, lease, response)
            if poll.jobs and not poll.is_abandoned:
                await keeper.prepare_delivery(poll.jobs[0]._hold)
            if not response.lease_lost:
                return
        raise UnavailableError("a new lease expired before its first use; lease_ms may be too short")

    def _receive(self, poll: JobPoll, lease: ConsumerLease, response: pb.TakeResponse) -> None:
        keeper = self._keeper
        with keeper.lock:
            if response.lease_lost:
                lease.is_lost = True
            for taken in response.jobs:
                if (hold := keeper.ledger.receive(lease, taken)) is not None:
                    poll.add_job(hold, taken.body)
            self._note_response(response)

    def _note_response(self, response: pb.TakeResponse) -> None:
        self._is_busy = bool(response.jobs)
        self._may_share = False
        if self._is_busy:
            self.running_max = response.running_max
            self._may_share = not (response.running_max or response.has_rate or response.jobs[0].marker.recovered)
        if not self._is_stopped:
            self._keeper.keep_alive(self, PAUSE_S_MAX)

    async def _abandon(self, poll: JobPoll) -> None:
        """End a poll, so that it wins no job for a process that is about to exit."""
        poll.is_abandoned = True
        attempts = Attempts(min(END_POLL_MS, self._keeper.calls.timeout_ms / 2))  # its jobs need the rest
        while self._poll is poll and not attempts.is_over() and not self._keeper.is_inherited:
            if not poll.is_shared and (lease := self._keeper.lease) is not None:
                with suppress(FlottaError):  # the poll then ends by itself
                    await send_take(self._keeper, lease, 0, 0, attempts)
            await poll.done.wait(PAUSE_S)  # that request may have overtaken the take
        await self._give_back(poll.jobs)


def _seconds(name: str, wait_ms: Duration | None) -> float:
    return math.inf if wait_ms is None else arguments.wait_ms(name, wait_ms) / 1000
