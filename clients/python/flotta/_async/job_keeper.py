"""Keeps a consumer's jobs: renews its lease, and commits the decision about each job.

Invariants:
- No job stays held by accident. The heartbeat returns those that the program never got, has dropped or runs for too
  long, and resends decisions after an outage or an interrupt.
- Renewals wait for none of that work, and touch no row that a transaction locks.
- The heartbeat runs only while the consumer takes or holds jobs. A forked process sends nothing for its parent.
"""

from __future__ import annotations

import logging
import math
import os
import secrets
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from flotta_cluster.backoff import backoff
from flotta_cluster.queue_rows import DELAY_MS_MAX
from flotta_cluster.queue_txns import NextMarker, failed, move_txn, released
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.primitives import Background, Event
from flotta._async.queue_calls import commit_unchanged, in_commits, scan_rows, with_table
from flotta._async.transactions import commit, touch
from flotta._core import arguments
from flotta._core.attempts import jitter
from flotta._core.job_lease import ConsumerLease, JobHold, JobLedger
from flotta._core.lock_lease import TRUSTED_SHARE, now_s
from flotta._core.queue_spec import QueueSpec
from flotta._core.request_ids import WriteIds
from flotta._core.retries import CLUSTER_FAILURES
from flotta._core.txn_accesses import put_step
from flotta.errors import FlottaError, NoTableError, OutcomeUnknownError
from flotta.models import Consistency, Duration

LEASE_MS_MIN = 500
TICK_S = 1.0
RENEWAL_TIMEOUT_MS_MAX = 3_000  # then another gateway is tried

_LOG = logging.getLogger("flotta")


class AsyncJobKeeper:
    def __init__(self, calls: AsyncCalls, queue: QueueSpec, lease_ms: int, run_ms_max: int) -> None:
        ids = calls.ids or WriteIds()
        self.calls = AsyncCalls(calls.connections, calls.timeout_ms, ids, table=calls.table)
        self.queue, self._keys = queue, queue.keys
        self._lease_ms, self._run_ms_max = lease_ms, run_ms_max
        self.lock = threading.RLock()  # for all below; never held during a request
        self.ledger = JobLedger(queue.keys)
        self.lease: ConsumerLease | None = None
        self.process = 0
        self.may_create_table = True
        self.may_have_orphans = False
        self._needed_until_s = self._renewal_due_s = 0.0
        self._heartbeat: Background | None = None
        self._cleanup: Background | None = None
        self._closed = Event()
        self._open_consumers: dict[object, Any] = {}

    @property
    def is_inherited(self) -> bool:
        return self.process != os.getpid()

    def keep_alive(self, consumer: object, duration_s: float) -> None:
        """Run the heartbeat for at least this long. Meanwhile, closing the client closes `consumer`."""
        self._open_consumers = self.calls.cluster.job_queues.consumers
        with self.lock:
            self._needed_until_s = now_s() + duration_s
            if self._heartbeat is None or self._heartbeat.is_done():
                self._open_consumers[self] = consumer
                self._heartbeat = Background(self._beat, self._closed.set)

    async def current_lease(self) -> ConsumerLease:
        if (lease := self.lease) is not None and not lease.is_lost and not lease.is_valid(now_s()):
            await self._renew(lease, None)
        if lease is None or lease.is_lost:
            lease, attempts = ConsumerLease(secrets.token_hex(12), 0.0), self.calls.attempts(None)

            async def register() -> None:
                sent_s, step = now_s(), put_step(self._keys.lease(lease.name), b"", self._lease_ms)
                await commit(self.calls, pb.Txn(success=[step]), attempts)
                self._confirm(lease, sent_s)

            await (with_table(self.calls, attempts, register) if self.may_create_table else register())
            self.lease, self.may_create_table = lease, False
        return lease

    def released(self, hold: JobHold) -> NextMarker:
        return released(self._keys, hold.id, hold.marker)

    def retry_with(self, error: str, delay_ms: Duration | None) -> Callable[[JobHold], NextMarker]:
        """`retried`, for arguments of the program."""
        delay = None if delay_ms is None else arguments.delay_ms("delay_ms", delay_ms, DELAY_MS_MAX)
        return partial(self.retried, str(error), delay)

    def retried(self, error: str, delay_ms: int | None, hold: JobHold) -> NextMarker:
        if hold.started_s == math.inf:
            return self.released(hold)
        if delay_ms is None:
            longest_ms = backoff(hold.marker.attempts - 1, self.queue.backoff_ms, self.queue.backoff_ms_max)
            delay_ms = round(longest_ms * (1 - jitter() / 4))
        return failed(self._keys, hold.id, hold.marker, error, delay_ms)

    def buried(self, error: str, hold: JobHold) -> NextMarker:
        return failed(self._keys, hold.id, hold.marker, error, None)

    async def settle(self, holds: list[JobHold], decision: Callable[[JobHold], NextMarker]) -> None:
        """Commit `decision` for each hold, or an earlier one that it has. Sets `is_lost` where that came too late."""
        if not holds or self.is_inherited:
            return
        try:
            with self.lock:
                holds = self.ledger.decide(holds, decision)
            await in_commits(holds, self._commit)
        except CLUSTER_FAILURES as error:
            raise OutcomeUnknownError(f"{error}; the consumer keeps trying until it is closed") from error
        finally:
            for hold in holds:
                hold.is_deferred = hold.decision is not None

    async def settle_or_log(self, holds: list[JobHold], decision: Callable[[JobHold], NextMarker]) -> None:
        try:
            await self.settle(holds, decision)
        except FlottaError as error:
            self.warn(f"cannot settle {len(holds)} of its jobs", error)

    def warn(self, problem: str, error: Exception) -> None:
        _LOG.warning("a consumer of queue %r %s: %s", self.queue.name, problem, error)

    async def close(self) -> None:
        self._closed.set()
        with self.lock:
            holds, lease, self.lease = list(self.ledger.holds.values()), self.lease, None
            for hold in holds:
                hold.is_lost = hold.is_lost or hold.decision is None
        try:
            await self.settle(holds, partial(self.retried, "its consumer was closed", 0))
            if lease is not None and not lease.is_lost:
                step = pb.Step(delete=pb.DeleteStep(key=self._keys.lease(lease.name)))
                await commit(self.calls, pb.Txn(success=[step]), self.calls.attempts(None))
        except FlottaError as error:
            self.warn("leaves its lease to expire", error)
        self._open_consumers.pop(self, None)
        for background in (self._heartbeat, self._cleanup):
            if background is not None:
                await background.stop()

    async def _commit(self, holds: list[JobHold]) -> None:
        async def build(holds: list[JobHold]) -> pb.Txn:
            return move_txn(self._keys, ((hold.key, hold.version, hold.decision) for hold in holds if hold.decision))

        try:
            committed = set(await commit_unchanged(self.calls, holds, build, self.calls.attempts(None)))
        except FlottaError as error:
            with self.lock:
                for hold in () if isinstance(error, CLUSTER_FAILURES) else holds:
                    if isinstance(error, NoTableError) or not hold.lease.is_valid(now_s()):
                        self.ledger.remove(hold, is_lost=True)
            raise
        with self.lock:
            for hold in holds:
                self.ledger.note_answer(hold, hold in committed, now_s())

    async def _beat(self) -> None:
        while not await self._closed.wait(min(TICK_S, self._lease_ms / 6000)):
            if self.is_inherited:  # a forked child inherits greenlets
                return
            with self.lock:
                if not (self.ledger.holds or self.ledger.suspects) and now_s() > self._needed_until_s:
                    self._heartbeat = None
                    self._open_consumers.pop(self, None)
                    return
            try:
                self._start_cleanup()
            except RuntimeError as error:  # no further thread can be had
                self.warn("postpones its cleanup", error)
            if (lease := self.lease) is not None and not lease.is_lost and now_s() >= self._renewal_due_s:
                try:
                    await self._renew(lease, min(max(self._lease_ms // 3, LEASE_MS_MIN), RENEWAL_TIMEOUT_MS_MAX))
                except Exception as error:  # also that of a token function
                    lease.is_lost |= isinstance(error, NoTableError)
                    self.warn("cannot renew its lease", error)

    async def _renew(self, lease: ConsumerLease, timeout_ms: int | None) -> None:
        sent_s = now_s()
        if await touch(self.calls, self._keys.lease(lease.name), self._lease_ms, timeout_ms):
            self._confirm(lease, sent_s)
            self.may_have_orphans = True  # a delayed copy of a take can win jobs at any time
        else:
            lease.is_lost = True

    def _confirm(self, lease: ConsumerLease, sent_s: float) -> None:
        lease.valid_until_s = sent_s + self._lease_ms / 1000 * TRUSTED_SHARE
        self._renewal_due_s = sent_s + self._lease_ms / 1000 * 0.3  # with the wait for a tick, about a third

    def _start_cleanup(self) -> None:
        with self.lock:
            holds, now = list(self.ledger.holds.values()), now_s()
            for hold in holds:
                is_dropped = hold.job is not None and hold.job() is None
                if hold.decision is None and (is_dropped or 0 < self._run_ms_max < (now - hold.started_s) * 1000):
                    error = "it was never acknowledged" if is_dropped else f"it ran longer than {self._run_ms_max} ms"
                    hold.decision, hold.is_deferred, hold.is_lost = self.retried(error, None, hold), True, True
        has_work = self.may_have_orphans or self.ledger.suspects or any(hold.is_deferred for hold in holds)
        if has_work and (self._cleanup is None or self._cleanup.is_done()):
            self._cleanup = Background(self._clean_up)

    async def _clean_up(self) -> None:
        if (lease := self.lease) is None or lease.is_lost:
            self.may_have_orphans, self.ledger.suspects = False, set()
        elif self.may_have_orphans or self.ledger.suspects:
            self.may_have_orphans = False
            # This read waits for no lock. A stale marker is harmless, because its release compares the version.
            scan = scan_rows(self.calls, self._keys.held(lease.name), None, consistency=Consistency.EVENTUAL)
            try:
                listed = [row async for page in scan.pages() for row in page.entries]
                with self.lock:
                    self.ledger.reconcile(lease, listed)
            except FlottaError as error:
                self.warn("cannot list its jobs", error)
        with self.lock:
            deferred = [hold for hold in self.ledger.holds.values() if hold.is_deferred]
        await self.settle_or_log(deferred, self.released)
