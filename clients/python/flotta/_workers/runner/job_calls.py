"""Calls a handler with one job in a runner, and decides what becomes of the job.

The job is an ordinary one, whose keeper has no heartbeat. So its methods and `t.ack` commit directly, under the
supervisor's lease. A decision that has not been committed when the handler returns goes to the supervisor.
"""

from __future__ import annotations

import asyncio
import os
import traceback
from contextvars import Context
from typing import NamedTuple

from flotta_cluster.queues.queue_txns import FINISHED
from flotta_proto.flotta.queues_pb2 import Marker, TakenJob

from flotta._async.calls import AsyncCalls
from flotta._async.queues import job_values as async_values
from flotta._async.queues import jobs as async_jobs
from flotta._async.queues.job_keeper import AsyncJobKeeper
from flotta._core.lock_lease import now_s
from flotta._core.queues.handlers import JobHandler
from flotta._core.queues.job_lease import ConsumerLease, JobHold
from flotta._hooks.async_blocks import RunOnLoop
from flotta._hooks.django_connections import await_as_request, call_as_request
from flotta._hooks.registry import HOOKS
from flotta._interruptions import is_signal_exit
from flotta._observers.observed_jobs import observe_job
from flotta._sync.queues import job_values as sync_values
from flotta._sync.queues import jobs as sync_jobs
from flotta._sync.queues.job_keeper import JobKeeper
from flotta._workers.lease_deadlines import LeaseDeadlines
from flotta._workers.logs import log_job
from flotta._workers.messages import Finished, JobDelivery
from flotta._workers.runner.descriptions import calls_of, spec_of


class _SharedLease(ConsumerLease):
    """The lease of a job in a runner, whose deadline is in shared memory."""

    def __init__(self, name: str, deadlines: LeaseDeadlines, slot: int) -> None:
        super().__init__(name, 0.0)
        self._deadlines = deadlines
        self._slot = slot

    def is_valid(self, now_s: float) -> bool:
        return not self.is_lost and now_s < self._deadlines.seconds_by_slot[self._slot]


class _ReceivedJob(NamedTuple):
    """A job that a runner has received, and its slot."""

    slot: int
    hold: JobHold
    job: sync_jobs.Job[object] | async_jobs.AsyncJob[object]

    def find_unfinished_work(self) -> str:
        if isinstance(self.job, sync_jobs.Job):
            return sync_jobs.find_unfinished_work(self.job)
        return async_jobs.find_unfinished_work(self.job)


class JobCaller:
    """Calls a handler with a job, and decides what becomes of the job. All threads or tasks of a handler share one."""

    def __init__(self, handler: JobHandler, deadlines: LeaseDeadlines, run_on_loop: RunOnLoop) -> None:
        self._handler = handler
        self._deadlines = deadlines
        self._run_on_loop = run_on_loop
        self._queue = spec_of(handler)
        self._keeper = _new_keeper(handler)
        self._keeper.process = os.getpid()

    def note_stopping(self) -> None:
        self._keeper.is_stopping = True

    def call(self, delivery: JobDelivery) -> Finished:
        """The job starts with an empty context, as a new thread does. Copies of one would share its mutable values,
        such as Sentry's scope."""
        return Context().run(self._call, delivery)

    async def call_in_task(self, delivery: JobDelivery) -> Finished:
        received = self._receive(delivery)
        run_ms_max = self._handler.run_ms_max
        time_limit = asyncio.timeout(run_ms_max / 1000 if run_ms_max else None)
        try:
            with observe_job(received.job):  # outside the time limit, so that it sees an error and no cancellation
                async with time_limit:
                    if isinstance(received.job, sync_jobs.Job):
                        sync_values.decode_job(received.job, self._queue, delivery.body)
                    else:
                        await async_values.decode_job(received.job, self._queue, delivery.body)
                    await await_as_request(self._handler.function, received.job)
        except BaseException as error:
            if time_limit.expired() and isinstance(error, TimeoutError):
                error.args = (f"it ran longer than {run_ms_max} ms",)
            return self._conclude(received, error, was_cancelled=time_limit.expired())
        return self._conclude(received, None, was_cancelled=time_limit.expired())

    def _call(self, delivery: JobDelivery) -> Finished:
        received = self._receive(delivery)
        assert isinstance(received.job, sync_jobs.Job)  # an AsyncClient's handler runs in tasks
        try:
            with observe_job(received.job):
                sync_values.decode_job(received.job, self._queue, delivery.body)
                call_as_request(self._call_function, received.job, self._run_on_loop)
        except BaseException as error:
            return self._conclude(received, error)
        return self._conclude(received, None)

    def _call_function(self, job: object) -> object:
        """A forked process exits here, before the hooks could commit or close its parent's connections."""
        try:
            result = self._handler.function(job)
        except BaseException as error:
            if self._keeper.is_inherited:
                _exit_forked_process(error)
            raise
        if self._keeper.is_inherited:
            _exit_forked_process(None)
        return result

    def _receive(self, delivery: JobDelivery) -> _ReceivedJob:
        keeper = self._keeper
        keeper.has_dead_hooks = bool(HOOKS.dead)
        lease = _SharedLease(delivery.lease_name, self._deadlines, delivery.slot)
        taken = TakenJob(id=delivery.job_id, token=delivery.token, marker=Marker.FromString(delivery.marker))
        with keeper.lock:
            hold = keeper.ledger.receive(lease, taken)
        assert hold is not None  # this ledger looks for no orphans
        hold.started_s = now_s()
        if isinstance(keeper, JobKeeper):
            return _ReceivedJob(delivery.slot, hold, sync_jobs.Job(keeper, hold))
        return _ReceivedJob(delivery.slot, hold, async_jobs.AsyncJob(keeper, hold))

    def _conclude(
        self, received: _ReceivedJob, error: BaseException | None, *, was_cancelled: bool = False
    ) -> Finished:
        keeper = self._keeper
        if keeper.is_inherited:
            _exit_forked_process(error)
        hold = received.hold
        reason = received.find_unfinished_work() if error is None else _describe(error)
        was_interrupted = error is not None and is_signal_exit(error)
        if was_interrupted:
            reason = f"a signal interrupted it: {reason}"
        with keeper.lock:
            is_settled = (hold.key, hold.version) not in keeper.ledger.holds
            if hold.decision is None:
                hold.decision = keeper.retried(reason, None, hold) if reason else FINISHED
            keeper.ledger.remove(hold, is_lost=False)
        log_job(self._queue, hold, hold.decision, now_s() - hold.started_s, reason, error)
        may_be_settled = hold.is_in_doubt or hold.sends > 0
        needs_new_process = was_cancelled or was_interrupted
        return Finished(received.slot, hold.decision, is_settled, hold.is_lost, may_be_settled, needs_new_process)


def _new_keeper(handler: JobHandler) -> JobKeeper | AsyncJobKeeper:
    calls = calls_of(handler)
    if isinstance(calls, AsyncCalls):
        return AsyncJobKeeper(calls, spec_of(handler), handler.lease_ms, 0)
    return JobKeeper(calls, spec_of(handler), handler.lease_ms, 0)


def _describe(error: BaseException) -> str:
    return "".join(traceback.format_exception_only(error)).strip()


def _exit_forked_process(error: BaseException | None) -> None:
    """A process that the handler has forked must not report on its parent's job."""
    if isinstance(error, SystemExit) and isinstance(error.code, int | None):
        os._exit(error.code or 0)
    if error is not None:
        traceback.print_exception(error)
        os._exit(1)
    os._exit(0)
