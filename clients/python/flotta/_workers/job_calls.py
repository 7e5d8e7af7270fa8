"""Calls a handler with one job in a runner, and decides what becomes of the job.

The job is an ordinary one, whose keeper has no heartbeat. So its methods and `t.ack` commit directly, under the
supervisor's lease. A decision that has not been committed when the handler returns goes to the supervisor.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import traceback
from collections.abc import MutableSequence
from typing import Any

from flotta_cluster.queue_txns import FINISHED
from flotta_proto.flotta.queues_pb2 import Marker, TakenJob

from flotta._async.queues.job_keeper import AsyncJobKeeper
from flotta._async.queues.jobs import AsyncJob
from flotta._core.lock_lease import now_s
from flotta._core.queues.handlers import JobHandler
from flotta._core.queues.job_lease import ConsumerLease
from flotta._sync.queues.job_keeper import JobKeeper
from flotta._sync.queues.jobs import Job
from flotta._workers.logs import log_job
from flotta._workers.messages import Finished, JobDelivery
from flotta.errors import DecodeError, InvalidArgumentError


class _SharedLease(ConsumerLease):
    """Its deadline is in shared memory, so it is current right after a job has held the GIL."""

    def __init__(self, name: str, deadlines_s: MutableSequence[float], slot: int) -> None:
        super().__init__(name, 0.0)
        self._deadlines_s = deadlines_s
        self._slot = slot

    def is_valid(self, now_s: float) -> bool:
        return not self.is_lost and now_s < self._deadlines_s[self._slot]


class JobCaller:
    """All threads or tasks of a handler share one."""

    def __init__(self, handler: JobHandler, lease_deadlines_s: MutableSequence[float]) -> None:
        self._handler = handler
        self._lease_deadlines_s = lease_deadlines_s
        self._queue = handler.queue._spec
        self._job_class: Any = AsyncJob if handler.has_async_client else Job
        keeper_class = AsyncJobKeeper if handler.has_async_client else JobKeeper
        self._keeper = keeper_class(handler.queue._calls, self._queue, handler.lease_ms, 0)
        self._keeper.process = os.getpid()

    def call(self, delivery: JobDelivery) -> Finished:
        job = self._receive(delivery)
        try:
            if self._decode(job, delivery.body):
                _refuse_awaitable(self._handler.function(job))
        except BaseException as error:  # signals go to the main thread, so even SystemExit is the handler's own
            return self._conclude(delivery, job, error)
        return self._conclude(delivery, job, None)

    async def call_in_task(self, delivery: JobDelivery) -> Finished:
        job = self._receive(delivery)
        run_ms_max = self._handler.run_ms_max
        time_limit = asyncio.timeout(run_ms_max / 1000 if run_ms_max else None)
        try:
            async with time_limit:
                if self._decode(job, delivery.body):
                    await self._handler.function(job)
        except BaseException as error:
            if time_limit.expired() and isinstance(error, TimeoutError):
                error.args = (f"it ran longer than {run_ms_max} ms",)
            return self._conclude(delivery, job, error)
        return self._conclude(delivery, job, None)

    def _receive(self, delivery: JobDelivery) -> Any:
        lease = _SharedLease(delivery.lease_name, self._lease_deadlines_s, delivery.slot)
        taken = TakenJob(id=delivery.job_id, token=delivery.token, marker=Marker.FromString(delivery.marker))
        with self._keeper.lock:
            hold = self._keeper.ledger.receive(lease, taken)
        assert hold is not None  # this ledger looks for no orphans
        hold.started_s = now_s()
        return self._job_class(self._keeper, hold)

    def _decode(self, job: Any, body: bytes) -> bool:
        try:
            job.value = self._queue.decode(job.id, body)
        except DecodeError as error:
            job._hold.decision = self._keeper.buried(str(error), job._hold)
            return False
        return True

    def _conclude(self, delivery: JobDelivery, job: Any, error: BaseException | None) -> Finished:
        keeper = self._keeper
        if keeper.is_inherited:
            _exit_forked_process(error)
        hold = job._hold
        reason = job._find_unfinished_work() if error is None else _describe(error)
        with keeper.lock:
            is_settled = (hold.key, hold.version) not in keeper.ledger.holds
            if hold.decision is None:
                hold.decision = keeper.retried(reason, None, hold) if reason else FINISHED
            keeper.ledger.remove(hold, is_lost=False)
        log_job(self._queue, hold, hold.decision, now_s() - hold.started_s, reason, error)
        decision = None if is_settled else hold.decision
        return Finished(delivery.slot, decision, hold.is_in_doubt or hold.sends > 0)


def _describe(error: BaseException) -> str:
    return "".join(traceback.format_exception_only(error)).strip()


def _refuse_awaitable(result: object) -> None:
    """An `async def` behind a decorator that hides it has not run, so its job must not be acknowledged."""
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise InvalidArgumentError("the handler returned an awaitable; make its outermost function an `async def`")


def _exit_forked_process(error: BaseException | None) -> None:
    """A process that the handler has forked must not report on its parent's job."""
    if isinstance(error, SystemExit) and isinstance(error.code, int | None):
        os._exit(error.code or 0)
    if error is not None:
        traceback.print_exception(error)
        os._exit(1)
    os._exit(0)
