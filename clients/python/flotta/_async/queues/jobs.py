"""A job that a consumer has taken."""

from __future__ import annotations

import logging
import traceback
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Generic, Self

from flotta_cluster.queue_rows import DELAY_MS_MAX, priority_of, tick_ms_of
from flotta_cluster.queues.queue_txns import FINISHED, NextMarker

from flotta._async.open_calls import OpenCalls, tracked
from flotta._async.outside_checks import check_call
from flotta._async.queues.job_keeper import AsyncJobKeeper
from flotta._core import arguments
from flotta._core.lock_lease import now_s
from flotta._core.queues.job_lease import AckBatch, JobHold, JobOutcome, outcome_of
from flotta._observers.observed_jobs import observe_job
from flotta._observers.registry import is_observed
from flotta.models import Duration, V

_LOG = logging.getLogger("flotta")


class AsyncJob(Generic[V]):
    """One delivery of a job, with its `id`, `value`, `priority` and `group`, which is empty if it has none. `attempt`
    counts from 1 to `attempts_max`. `token` is a fencing token: it is greater than that of every earlier delivery.
    `is_recovered` is True if the job's last consumer lost its lease, perhaps because this job crashed it.
    `tick_ms` is the time for which a schedule has added the job, in milliseconds since 1970, and otherwise 0.
    `queue` is the name of its queue.

    `async with job` acknowledges the job when the block ends. If the block raises an Exception, that is logged and
    suppressed, and the job is retried with backoff. After an interrupt or a cancellation, which propagates, the job is
    retried at once. A lost lease or an outage at the end of the block is only logged.

    You can also settle the job with one of its methods; only the first call counts. They raise LeaseLostError if the
    job is no longer held. A job that is garbage-collected before it is settled is retried.
    """

    value: V
    _batch: AckBatch | None = None
    _on_suppressed: Callable[[Exception], object] | None = None  # gets what a `with` statement suppresses
    _observed_runs: tuple[AbstractContextManager[object, None], ...] = ()  # one for each open `with` statement

    def __init__(self, keeper: AsyncJobKeeper, hold: JobHold) -> None:
        self._keeper = keeper
        self._hold = hold
        self._open_calls: OpenCalls = {}
        self.id = hold.id
        self.queue = keeper.queue.name
        self.token = hold.version
        self.priority = priority_of(hold.id)
        self.group = hold.marker.group
        self.tick_ms = tick_ms_of(hold.id)
        self.attempt = hold.marker.attempts
        self.attempts_max = hold.marker.attempts_max
        self.is_recovered = hold.marker.recovered
        hold.job = weakref.ref(self)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of queue {self._keeper.queue.name!r}, attempt {self.attempt}>"

    @property
    def is_held(self) -> bool:
        """Whether this consumer still holds the job. Becomes False before another consumer can take it."""
        return self._hold.decision is None and self._hold.lease.is_valid(now_s()) and not self._keeper.is_inherited

    @property
    def is_stopping(self) -> bool:
        """Whether its worker or consumer has been asked to stop. A long job can then save its progress and `release`
        itself."""
        return self._keeper.is_stopping

    @property
    def traceparent(self) -> str:
        """The W3C trace context of the span that sent the job. Empty if its producer had tracing off.

        It is also empty for a schedule's jobs, and if the table's `value_bytes_max` leaves no room for 57 more bytes
        beside the job's `dedup` key.
        """
        return self._hold.marker.traceparent

    async def ack(self) -> None:
        """Delete the job, because it is done."""
        await self._settle("job.ack", lambda _: FINISHED)

    @tracked
    async def retry(self, *, delay_ms: Duration | None = None, error: str = "") -> None:
        """Run the job again after `delay_ms`; None uses the queue's backoff. After its last attempt, it is dead."""
        await self._settle("job.retry", self._keeper.retry_with(error, delay_ms))

    @tracked
    async def release(self) -> None:
        """Make the job ready again, without counting this attempt."""
        await self._settle("job.release", self._keeper.released)

    @tracked
    async def snooze(self, delay_ms: Duration) -> None:
        """Run the job again after `delay_ms`, without counting this attempt."""
        delay = arguments.delay_ms("delay_ms", delay_ms, DELAY_MS_MAX)
        await self._settle("job.snooze", partial(self._keeper.snoozed, delay))

    @tracked
    async def bury(self, *, error: str = "") -> None:
        """Make the job dead, without further attempts."""
        await self._settle("job.bury", partial(self._keeper.buried, str(error)))

    async def __aenter__(self) -> Self:
        await check_call("job.ack", self._keeper.calls)  # which the end of the block does
        if is_observed():
            run = observe_job(self)
            run.__enter__()
            self._observed_runs += (run,)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _trace: object) -> bool:
        if self._observed_runs:
            run = self._observed_runs[-1]
            self._observed_runs = self._observed_runs[:-1]
            run.__exit__(kind, error, None)
        if self._keeper.is_inherited:
            return False
        if isinstance(error, Exception):
            _LOG.error("%r failed", self, exc_info=error)
            if self._on_suppressed is not None:
                self._on_suppressed(error)
            await self._retry_or_log(_describe(error), None)
            return True
        if error is not None:
            await self._retry_or_log(_describe(error), 0)
        elif reason := self._find_unfinished_work():
            if not self._hold.is_in_doubt:  # the program has seen that error
                _LOG.error("%r failed: %s", self, reason)
            await self._retry_or_log(reason, None)
        else:
            await self._ack_or_log()
        return False

    def _find_unfinished_work(self) -> str:
        """Why the job must not be acknowledged although its code has returned; empty if it may be."""
        if self._hold.is_in_doubt:  # an acknowledgement could overtake the transaction, and so discard its writes
            return "its transaction did not commit"
        if self._hold.decision is None and (calls := list(self._open_calls.values())):
            return f"its call of {calls[0].name}() was not awaited"
        return ""

    def _predict_outcome(self, *, has_raised: bool) -> JobOutcome:
        """When its code has ended. Unless that has settled the job, the worker or the `with` statement does so next."""
        hold = self._hold
        decision = hold.decision
        if decision is None:
            has_failed = has_raised or self._find_unfinished_work()
            decision = self._keeper.retried("", 0, hold) if has_failed else FINISHED
        return outcome_of(self._keeper.queue.keys, hold, decision)

    async def _retry_or_log(self, reason: str, delay_ms: int | None) -> None:
        await self._keeper.settle_or_log([self._hold], partial(self._keeper.retried, reason, delay_ms))

    async def _ack_or_log(self) -> None:
        keeper = self._keeper
        with keeper.lock:
            holds = [self._hold] if self._batch is None else self._batch.add(self._hold, now_s())
        await keeper.settle_or_log(holds, lambda _: FINISHED)
        if lost := ", ".join(hold.id for hold in holds if hold.is_lost):
            _LOG.warning("jobs of queue %r finished too late, and may run again: %s", keeper.queue.name, lost)

    async def _settle(self, operation: str, decision: Callable[[JobHold], NextMarker]) -> None:
        await check_call(operation, self._keeper.calls)
        await self._keeper.settle([self._hold], decision)
        if self._hold.is_lost or self._keeper.is_inherited:
            raise self._keeper.lost_error(self._hold)


def keeper_of(job: AsyncJob[V]) -> AsyncJobKeeper:
    """Internal accessors are functions, because the class's members are public API."""
    return job._keeper


def hold_of(job: AsyncJob[V]) -> JobHold:
    return job._hold


def find_unfinished_work(job: AsyncJob[V]) -> str:
    """For workers, which settle a job themselves."""
    return job._find_unfinished_work()


def detach_hold(job: AsyncJob[V]) -> JobHold:
    """For a job that runs in another process. It stays held when this object is garbage-collected."""
    job._hold.job = None
    return job._hold


def _describe(error: BaseException) -> str:
    return "".join(traceback.format_exception_only(error)).strip()
