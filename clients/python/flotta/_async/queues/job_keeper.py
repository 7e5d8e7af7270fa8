"""Keeps a consumer's jobs: renews its lease, and commits the decision about each job.

Invariants:
- No job stays held by accident. The heartbeat returns those that the program never got, has dropped or runs for too
  long, and resends decisions after an outage or an interrupt.
- Renewals wait for none of that work, and touch no row that a transaction locks.
- `is_held` never counts on an extended lease, because a delayed renewal can shorten it again.
- The heartbeat runs only while the consumer takes or holds jobs. A forked process sends nothing for its parent.
"""

from __future__ import annotations

import logging
import math
import os
import secrets
import socket
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from flotta_cluster.queue_rows import DELAY_MS_MAX, LEASE_MS_MIN
from flotta_cluster.queues.consumer_names import consumer_name, is_shared_lease
from flotta_cluster.queues.queue_txns import NextMarker, failed, move_txn, recovered, released, snoozed, with_hooks_due
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.commits.shared_commits import commit_with_others
from flotta._async.commits.transactions import commit, touch
from flotta._async.primitives import Background, Event
from flotta._async.queues.queue_calls import Commit, commit_unchanged, in_commits, scan_rows, with_table
from flotta._core import arguments
from flotta._core.expiry import Expiry
from flotta._core.lock_lease import TRUSTED_SHARE, now_s
from flotta._core.queues.job_lease import (
    ConsumerLease,
    JobHold,
    JobLedger,
    extended_lease_ms,
    shorten_markers,
)
from flotta._core.queues.queue_spec import QueueSpec
from flotta._core.request_ids import WriteIds
from flotta._core.requests.attempts import jitter
from flotta._core.requests.flow_window import JOBS, FlowKey, flow_key
from flotta._core.requests.retries import CLUSTER_FAILURES
from flotta.errors import FlottaError, LeaseLostError, NoTableError, OutcomeUnknownError, PayloadTooLargeError
from flotta.models import Consistency, Duration, Entry

TICK_S = 1.0
RENEWAL_TIMEOUT_MS_MAX = 3_000  # then another gateway is tried
RENEWAL_SHARE = 0.3  # of a lease; with the wait for a tick, about a third
STALL_SHARE = 0.5  # of a lease; a heartbeat that is this late may have lost it

_LOG = logging.getLogger("flotta")


def new_lease_name(started_ms: int) -> str:
    return consumer_name(secrets.token_hex(8), socket.gethostname(), os.getpid(), started_ms)


class AsyncJobKeeper:
    """Keeps a consumer's jobs: renews its lease, and commits the decision about each job."""

    def __init__(self, calls: AsyncCalls, queue: QueueSpec, lease_ms: int, run_ms_max: int) -> None:
        ids = calls.ids or WriteIds()
        self.calls = AsyncCalls(calls.connections, calls.timeout_ms, ids, table=calls.table)
        self.queue = queue
        self._keys = queue.keys
        self.lease_ms = lease_ms
        self.run_ms_max = run_ms_max
        self._started_ms = int(time.time() * 1000)
        self.lock = threading.RLock()  # for all below; never held during a request
        self.ledger = JobLedger(queue.keys)
        self.lease: ConsumerLease | None = None
        self.lender: AsyncJobKeeper | None = None  # of the jobs that it holds under a shared lease (`job_lender.py`)
        self.stuck_lease: ConsumerLease | None = None  # a shared one, with a job that only its end can return
        self.process = 0
        self.may_create_table = True
        self.may_extend_lease = True  # jobs run in this process, so they can block its renewals
        self.may_have_orphans = False
        self.has_dead_hooks = False
        self.is_stopping = False
        self._flow: FlowKey | None = None  # that admitted it; renewals stay out of it, so they wait for no producer
        self._needed_until_s = 0.0
        self._renewal_due_s = 0.0
        self._heartbeat: Background | None = None
        self._cleanup: Background | None = None
        self._closed = Event()
        self._open_consumers: dict[object, Any] = {}

    @property
    def is_inherited(self) -> bool:
        return self.process != os.getpid()

    def lost_error(self, hold: JobHold) -> LeaseLostError:
        name = f"job {hold.id} of queue {self.queue.name!r}"
        if self.is_inherited:
            return LeaseLostError(f"{name} belongs to the parent process")
        return LeaseLostError(f"{name} is no longer held: it is already settled, or another consumer may run it")

    def keep_alive(self, consumer: object, duration_s: float) -> None:
        """Run the heartbeat for at least this long. Meanwhile, closing the client closes `consumer`."""
        with self.lock:
            self._needed_until_s = now_s() + duration_s
            if self._heartbeat is None or self._heartbeat.is_done():
                self._open_consumers = self.calls.cluster.job_queues.consumers
                self._open_consumers[self] = consumer
                self._heartbeat = Background(self._beat, self._closed.set)

    def has_valid_lease(self) -> bool:
        return self.lease is not None and self.lease.is_valid(now_s())

    async def lease_for_take(self) -> ConsumerLease:
        """A lease of the usual length, which has not expired as far as the cluster has reported."""
        lease = self._live_lease()
        if lease is not None and lease.extended_ms:
            await self._end_extension(lease)
        elif lease is not None and not lease.is_valid(now_s()):
            await self._renew(lease, None)
        if lease is None or lease.is_lost:
            lease = await self._register(new_lease_name(self._started_ms))
        return lease

    async def prepare_delivery(self, first: JobHold) -> None:
        """Renew the lease of a take's jobs if it is in doubt. Extend it for a recovered job that is held alone."""
        lease = first.lease
        with self.lock:
            if self.may_extend_lease and first.marker.recovered and self.ledger.is_only_job(first):
                lease.extended_ms = extended_lease_ms(self.lease_ms, first.marker)
        if not lease.is_lost and (lease.extended_ms or not lease.is_valid(now_s())):
            await self._renew_or_log(lease)

    def released(self, hold: JobHold) -> NextMarker:
        return released(self._keys, hold.id, hold.marker)

    def snoozed(self, delay_ms: int, hold: JobHold) -> NextMarker:
        return snoozed(self._keys, hold.id, hold.marker, delay_ms)

    def retry_with(self, error: str, delay_ms: Duration | None) -> Callable[[JobHold], NextMarker]:
        """Validate the program's arguments of a retry, and bind them to `retried`."""
        delay = None if delay_ms is None else arguments.delay_ms("delay_ms", delay_ms, DELAY_MS_MAX)
        return partial(self.retried, str(error), delay)

    def retried(self, error: str, delay_ms: int | None, hold: JobHold) -> NextMarker:
        if hold.started_s == math.inf:
            return self.released(hold)
        if delay_ms is None:
            delay_ms = self.queue.retry_delay_ms(hold.marker.attempts, jitter())
        return self._failed(error, delay_ms, hold)

    def buried(self, error: str, hold: JobHold) -> NextMarker:
        return self._failed(error, None, hold)

    def _failed(self, error: str, delay_ms: int | None, hold: JobHold) -> NextMarker:
        after = failed(self._keys, hold.id, hold.marker, error, delay_ms)
        return with_hooks_due(self._keys, after) if self.has_dead_hooks else after

    async def settle(self, holds: list[JobHold], decision: Callable[[JobHold], NextMarker]) -> None:
        """Commit `decision` for each hold, or an earlier one that it has. Sets `is_lost` where that came too late."""
        if not holds or self.is_inherited:
            return
        try:
            with self.lock:
                holds = self.ledger.decide(holds, decision)
            await in_commits(holds, self._commit)
        except CLUSTER_FAILURES as error:
            outlook = "" if self._closed.is_set() else "; the consumer keeps trying until it is closed"
            raise OutcomeUnknownError(f"{error}{outlook}") from error
        finally:
            for hold in holds:
                hold.is_deferred = hold.decision is not None

    async def settle_or_log(self, holds: list[JobHold], decision: Callable[[JobHold], NextMarker]) -> None:
        try:
            await self.settle(holds, decision)
        except FlottaError as error:
            self.warn(f"cannot settle {len(holds)} of its jobs", error)

    def warn(self, problem: str, cause: object) -> None:
        _LOG.warning("a consumer of queue %r %s: %s", self.queue.name, problem, cause)

    def forget_running_jobs(self) -> None:
        """Leave the jobs that the program has received and not settled to be recovered when the lease ends.

        A shared lease does not end, so `close` writes what a recovery would."""
        with self.lock:
            for hold in list(self.ledger.holds.values()):
                if hold.decision is not None or hold.started_s == math.inf:
                    continue
                if is_shared_lease(hold.lease.name):
                    hold.decision = recovered(self._keys, hold.id, hold.marker)
                    hold.is_lost = True
                else:
                    self.ledger.remove(hold, is_lost=True)

    async def close(self) -> None:
        self._closed.set()
        with self.lock:
            lease = self._live_lease()
            self.lease = None
            holds = list(self.ledger.holds.values())
            for hold in holds:
                if hold.decision is None:
                    hold.is_lost = True
        try:
            await self.settle(holds, partial(self.retried, "its consumer was closed", 0))
            if lease is not None:
                step = pb.Step(delete=pb.DeleteStep(key=self._keys.lease(lease.name)))
                await commit(self.calls, pb.Txn(success=[step]), self.calls.continued(self._flow).attempts(None))
        except FlottaError as error:
            self.warn("leaves its lease to expire", error)
        self._open_consumers.pop(self, None)
        for background in (self._heartbeat, self._cleanup):
            if background is not None:
                await background.stop()

    async def _commit(self, holds: list[JobHold]) -> None:
        try:
            committed = set(await self._send_decisions(holds))
        except CLUSTER_FAILURES:
            raise
        except FlottaError as error:
            self._note_refusal(holds, error)
            raise
        with self.lock:
            for hold in holds:
                self.ledger.note_answer(hold, hold in committed, now_s())

    async def _send_decisions(self, holds: list[JobHold]) -> list[JobHold]:
        """Returns the holds that were settled. Markers are shortened until the table's value limit admits them."""

        async def build(holds: list[JobHold]) -> pb.Txn:
            moves = [(hold.key, hold.version, hold.decision) for hold in holds if hold.decision]
            return move_txn(self._keys, moves)

        commit_rows: Commit = commit
        if all(hold.is_plain_ack for hold in holds):
            commit_rows = partial(commit_with_others, (self.queue.name, "ack"))
        calls = self.calls.continued(self._flow)
        attempts = calls.attempts(None)
        while True:
            try:
                return await commit_unchanged(calls, holds, build, attempts, commit_rows=commit_rows)
            except PayloadTooLargeError:
                with self.lock:
                    if not shorten_markers(holds):
                        raise

    def _note_refusal(self, holds: list[JobHold], error: FlottaError) -> None:
        with self.lock:
            for hold in holds:
                if isinstance(error, PayloadTooLargeError):  # no retry can succeed, so the cluster must recover it
                    self._leave_to_recovery(hold)
                if isinstance(error, NoTableError) or not hold.lease.is_valid(now_s()):
                    self.ledger.remove(hold, is_lost=True)

    def _leave_to_recovery(self, hold: JobHold) -> None:
        if is_shared_lease(hold.lease.name):  # other consumers still run jobs under it
            (self.lender or self).stuck_lease = hold.lease
            self.ledger.remove(hold, is_lost=True)
        else:
            hold.lease.is_lost = True

    def _live_lease(self) -> ConsumerLease | None:
        lease = self.lease
        return None if lease is None or lease.is_lost else lease

    async def _register(self, name: str) -> ConsumerLease:
        lease = ConsumerLease(name, 0.0)
        attempts = self.calls.attempts(None)
        cluster = self.calls.cluster
        if cluster.is_busy():  # new consumers take turns with producers, who would otherwise crowd them out
            await cluster.admission.admit(flow_key(self.calls.table, JOBS), attempts, line="consumers")
            attempts.has_begun = True  # takes and acknowledgements follow, so this tolerates no longer delay than those
        self._flow = attempts.flow
        txn = pb.Txn(success=[Expiry(self.lease_ms).put_step(self._keys.lease(name), b"")])

        async def write() -> None:
            sent_s = now_s()
            await commit(self.calls, txn, attempts)
            self._confirm(lease, sent_s)

        if self.may_create_table:
            await with_table(self.calls, attempts, write)
        else:
            await write()
        self.lease = lease
        self.may_create_table = False
        return lease

    async def _beat(self) -> None:
        tick_s = min(TICK_S, self.lease_ms / 6000)
        while True:
            due_s = now_s() + tick_s
            is_closed = await self._closed.wait(tick_s)
            if self.is_inherited:  # a forked child inherits greenlets
                return
            self._report_stall(due_s)
            if is_closed or self._stop_if_idle():
                return
            self._retry_neglected_jobs()
            self._start_cleanup()
            lease = self._live_lease()
            if lease is not None and self._is_renewal_due(lease):
                due_s = now_s() + self._renewal_timeout_ms() / 1000
                await self._renew_or_log(lease)
                self._report_stall(due_s)

    def _is_renewal_due(self, lease: ConsumerLease) -> bool:
        """It is due at once if the job of an extension is settled, or statistics would count an idle consumer."""
        with self.lock:
            if lease.extended_ms and not self.ledger.holds:
                lease.extended_ms = 0
                return True
        return now_s() >= self._renewal_due_s

    def _report_stall(self, due_s: float) -> None:
        late_s = now_s() - due_s
        if late_s * 1000 > self.lease_ms * STALL_SHARE:
            cause = "code held the GIL or blocked the event loop, or the process was paused"
            advice = f"set lease_ms ({self.lease_ms}) to at least twice the longest such pause"
            self.warn(f"could not renew its lease for {late_s:.1f} s", f"{cause}; {advice}")

    def _stop_if_idle(self) -> bool:
        with self.lock:
            if now_s() <= self._needed_until_s or self._has_jobs():
                return False
            self._heartbeat = None
            self._open_consumers.pop(self, None)
            return True

    def _has_jobs(self) -> bool:
        return bool(self.ledger.holds or self.ledger.suspects)

    def _renewal_timeout_ms(self) -> int:
        return min(max(self.lease_ms // 3, LEASE_MS_MIN), RENEWAL_TIMEOUT_MS_MAX)

    async def _renew_or_log(self, lease: ConsumerLease) -> None:
        try:
            await self._renew(lease, self._renewal_timeout_ms())
        except Exception as error:  # also that of a token function
            if isinstance(error, NoTableError):
                lease.is_lost = True
            self.warn("cannot renew its lease", error)

    async def _end_extension(self, lease: ConsumerLease) -> None:
        extended_ms = lease.extended_ms
        lease.extended_ms = 0
        try:
            await self._renew(lease, None)
        except BaseException:
            lease.extended_ms = extended_ms  # so that the next take tries again
            raise

    async def _renew(self, lease: ConsumerLease, timeout_ms: int | None) -> None:
        sent_s = now_s()
        ttl_ms = lease.extended_ms or self.lease_ms
        if await touch(self.calls.continued(), self._keys.lease(lease.name), Expiry(ttl_ms), timeout_ms):
            self._confirm(lease, sent_s)
            self.may_have_orphans = True  # a delayed copy of a take can win jobs at any time
        else:
            lease.is_lost = True

    def _confirm(self, lease: ConsumerLease, sent_s: float) -> None:
        lease_s = self.lease_ms / 1000
        lease.valid_until_s = sent_s + lease_s * TRUSTED_SHARE
        self._renewal_due_s = sent_s + lease_s * RENEWAL_SHARE

    def _retry_neglected_jobs(self) -> None:
        with self.lock:
            for hold in list(self.ledger.holds.values()):
                if hold.decision is None and (error := self._neglect_of(hold)):
                    hold.decision = self.retried(error, None, hold)
                    hold.is_deferred = True
                    hold.is_lost = True

    def _neglect_of(self, hold: JobHold) -> str:
        """Why the program can no longer settle the job; empty if it can."""
        if hold.job is not None and hold.job() is None:
            return "it was never acknowledged"
        if 0 < self.run_ms_max < (now_s() - hold.started_s) * 1000:
            return f"it ran longer than {self.run_ms_max} ms"
        return ""

    def _deferred_holds(self) -> list[JobHold]:
        with self.lock:
            return [hold for hold in self.ledger.holds.values() if hold.is_deferred]

    def _start_cleanup(self) -> None:
        if self._cleanup is not None and not self._cleanup.is_done():
            return
        if self.may_have_orphans or self.ledger.suspects or self._deferred_holds():
            try:
                self._cleanup = Background(self._clean_up)
            except RuntimeError as error:  # no further thread can be had
                self.warn("postpones its cleanup", error)

    async def _clean_up(self) -> None:
        lease = self._live_lease()
        if lease is None:
            self.may_have_orphans = False
            self.ledger.suspects = set()
        elif self.may_have_orphans or self.ledger.suspects:
            self.may_have_orphans = False
            await self._find_orphans(lease)
        await self.settle_or_log(self._deferred_holds(), self.released)

    async def _find_orphans(self, lease: ConsumerLease) -> None:
        # This read waits for no lock. A stale marker is harmless, because its release compares the version.
        scan = scan_rows(self.calls.continued(), self._keys.held(lease.name), None, consistency=Consistency.EVENTUAL)
        try:
            listed = [row async for page in scan.pages() for row in page.entries]
        except FlottaError as error:
            self.warn("cannot list its jobs", error)
            return
        self._reconcile(lease, listed)

    def _reconcile(self, lease: ConsumerLease, listed: list[Entry]) -> None:
        with self.lock:
            self.ledger.reconcile(lease, listed)
