"""The takes that wait for one queue at its leader. A *round* serves them in arrival order, with one log entry.

A round plans only if a take has arrived, a row has changed, or one of these times has come:

| time | clock | event |
|---|---|---|
| `QueueAlarms.waiting_ms` | the shard's (`stamp_ms`) | a delayed job is due |
| `QueueAlarms.held_ms` | the shard's | the lease of a consumer with jobs ends |
| `QueueThrottle.due_ms` | monotonic (`now_ms`) | the rate allows another job, or the meter needs a checkpoint |

While the last plan has met a lock, every round plans, because a lock can end without a write to the queue.

Invariants:
- A queue has one entry in flight at most, so two plans do not choose the same job.
- A take returns no jobs only if it was superseded, after a plan that followed its read barrier, or at `latest_ms`.
  It never does while plans are *behind*, that is, while due jobs may be unmoved.
- Grants wait until plans have caught up, so that due jobs keep their priority, but for `CATCH_UP_MS` at most.
- A take needs a read barrier only if it wins no jobs in an entry. The entry commits only in the term of its plan, so
  a leader that has applied all earlier terms, and all that it has answered, has planned it on all acknowledged writes.
- Grants also wait briefly for an earlier job that a transaction has prepared (`pending_marker.py`).
- A round that finds nothing to move logs nothing.
- A take that a pause or a limit holds back (`throttle.py`) waits as if the queue were empty.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from flotta_cluster.queue_rows import QueueKeys, RowKind, row_kind
from flotta_cluster.ranges import after_prefix
from flotta_consensus.api import Committed, Outcome, StateCorrupt, Unknown
from flotta_proto.flotta.queues_pb2 import TakeResponse
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_replica.dedup import decode_record, row_key

from flotta_storage.core.dedup import records_of
from flotta_storage.core.keys import data_key
from flotta_storage.core.locking.key_locks import Footprint, first_unreadable
from flotta_storage.core.rows import header_of
from flotta_storage.queues.pending_marker import PendingMarker
from flotta_storage.queues.take_command import TAKE_FINGERPRINT, take_payload
from flotta_storage.queues.take_plan import QueueAlarms, TakePlan, held_jobs, live_row
from flotta_storage.queues.throttle import QueueThrottle
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.connection import Answer, is_backlogged, is_disconnected
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome, recorded_outcome
from flotta_storage.txns.txn_replies import txn_reply
from flotta_storage.waiting.waiters import Blocked

PAUSED_MS: Final = 10  # between rounds while the shard's writes are paused, or replies fill the node's budget
CATCH_UP_MS: Final = 3_000
CLAIM_MS: Final = 1_000  # how long new transactions yield while a take waits for a deduplication row
_LEASE_LOST: Final = TakeResponse(lease_lost=True).SerializeToString()


def queue_time_ms(shards: ShardAccess, replica: Replica) -> int:
    """The time by which a shard's jobs are due. A stamp alone may be behind group time."""
    return max(shards.stamps.of(replica), replica.machine.group_time_ms())


@dataclass(slots=True, eq=False)
class ParkedTake:
    """A request for jobs that waits at the queue's leader."""

    request: Operation
    answer: Answer
    queue: str
    consumer: str
    jobs_max: int
    until_ms: int  # the end of its wait
    latest_ms: int  # the same while jobs may be about to become ready
    deadline_ms: int  # the same while plans are behind
    has_barrier: bool = False  # a read barrier has passed since it arrived


class QueueRounds:
    """Serves the takes that wait for one queue, in rounds.

    `reply` answers a take. `wake` asks for a call of `run` at the end of the event loop's turn.
    """

    def __init__(
        self,
        shards: ShardAccess,
        replica: Replica,
        name: str,
        reply: Callable[[ParkedTake, Reply], None],
        wake: Callable[[QueueRounds], None],
    ) -> None:
        self._shards = shards
        self._reply = reply
        self._wake = wake
        self.replica = replica
        self.keys = QueueKeys(name)

        # A take is in one of these, or in the entry in flight.
        self._arrived: list[ParkedTake] = []  # their leases and request ids are not checked yet
        self.parked: dict[str, ParkedTake] = {}  # by consumer
        self.need_barrier: list[ParkedTake] = []  # the caller of `run` removes them, and adds them again after one
        self._first_wait_end_ms = math.inf  # no parked take's wait ends earlier

        # What the last plan has found, and what has changed since.
        self._alarms = QueueAlarms()
        self._throttle = QueueThrottle(self.keys)
        self._pending = PendingMarker(self.keys)
        self._needs_plan = True
        self._behind_since_ms: int | None = None
        self._has_claim = False
        self.is_proposing = False
        self.waits_for_lock = False

        # For the caller of `run`.
        self.used_ms = -math.inf  # the last round that was not idle
        self.timer_ms: float | None = None  # when its timer for this queue fires

    @property
    def is_idle(self) -> bool:
        """Whether a round would do nothing."""
        return not (self.parked or self._arrived or self._has_backlog() or self._throttle.has_window)

    def add(self, take: ParkedTake) -> None:
        self._arrived.append(take)
        self._wake(self)

    def require_barriers(self) -> None:
        """Acknowledged writes may be unapplied, so the new takes must wait for them."""
        self.need_barrier += [take for take in self._arrived if not take.has_barrier]
        self._arrived = [take for take in self._arrived if take.has_barrier]

    def row_changed(self, key: bytes, row: bytes | None) -> None:
        """Update the queue's state after one of its rows has changed. `key` is without the queue's prefix."""
        kind = row_kind(key)
        has_group_check = self._alarms.groups.row_changed(kind, key, row)
        if has_group_check and self.parked:  # otherwise the next take's entry has the moves
            self._wake(self)
        match kind:
            case RowKind.READY | RowKind.RANKED | RowKind.WAITING:
                self._queued_marker_changed(kind, self.keys.prefix + key, row)
            case RowKind.HELD:
                if self._throttle.held_marker_changed(key, row):
                    self._ask_for_plan()
            case RowKind.LEASE:
                self._lease_changed(key.removeprefix(kind).decode("latin-1"), row)
            case RowKind.SETTING:
                self._throttle.setting_changed()
                self._ask_for_plan()

    def reset(self) -> None:
        """Any row may have changed."""
        self._alarms = QueueAlarms(groups=self._alarms.groups.restarted())
        self._throttle.reset()
        self._arrived[:0] = self.parked.values()
        self.parked.clear()
        self._wake(self)

    def refuse(self, refusal: Reply) -> None:
        """Answer all takes that are in no entry."""
        takes = [*self.parked.values(), *self._arrived]
        self.parked = {}
        self._arrived = []
        for take in takes:
            reply = Reply()
            reply.CopyFrom(refusal)
            reply.call = take.request.call
            self._reply(take, reply)

    def run(self, table: str, term: int) -> float:
        """Run a round as leader of `term`. Returns the milliseconds until the next is due, unless rows change."""
        shards = self._shards
        now_ms = self._shards.groups.now_ms()
        while self._arrived:  # a take stays listed while its rows are read, which may fail
            self._park(self._arrived[0], table)
            del self._arrived[0]
        if self.replica.machine.applied_term() < term:
            for take in [take for take in self.parked.values() if not take.has_barrier]:
                self.need_barrier.append(self.parked.pop(take.consumer))
        if self.is_idle:
            return math.inf
        self.used_ms = now_ms
        if self.replica.holds.pause is not None or shards.budget.full:
            self._end_waits(now_ms, is_settled=False)
            return PAUSED_MS
        if self.waits_for_lock:  # so that the plan reads all ranges again
            self._alarms = QueueAlarms(backlog=self._alarms.backlog, groups=self._alarms.groups)
        stamp_ms = queue_time_ms(shards, self.replica)
        has_proposed = False
        if self._needs_plan or self._alarms.groups.has_work or self._next_alarm_in_ms(stamp_ms, now_ms) <= 0:
            has_proposed = self._plan(stamp_ms, term)
        if now_ms >= self._first_wait_end_ms:
            self._end_waits(now_ms, is_settled=not has_proposed and not self._awaits_enqueue(stamp_ms))
        if has_proposed:
            return math.inf  # its outcome wakes the queue
        if self._alarms.groups.has_work:
            return 0
        return min(self._next_wait_end_in_ms(now_ms), self._next_alarm_in_ms(stamp_ms, now_ms))

    def _next_alarm_in_ms(self, stamp_ms: int, now_ms: int) -> float:
        alarms = self._alarms
        return min(alarms.waiting_ms - stamp_ms, alarms.held_ms - stamp_ms, self._throttle.due_ms - now_ms)

    def _next_wait_end_in_ms(self, now_ms: int) -> float:
        """The time until a take's wait ends, or the wait for a prepared job."""
        ends_in_ms = self._first_wait_end_ms - now_ms
        if ends_in_ms <= 0:  # a take is kept beyond its wait, because jobs may be about to become ready
            ends_in_ms = PAUSED_MS
        if self.waits_for_lock and now_ms < self._pending.until_ms:
            return min(ends_in_ms, self._pending.until_ms - now_ms)
        return ends_in_ms

    def _ask_for_plan(self) -> None:
        self._needs_plan = True
        self._wake(self)

    def _queued_marker_changed(self, kind: bytes, key: bytes, row: bytes | None) -> None:
        alarms = self._alarms
        if kind == RowKind.READY:
            alarms.ready.row_changed(data_key(key), row)
        elif kind == RowKind.RANKED:
            alarms.ranked.row_changed(data_key(key), row)
        elif row is not None:
            alarms.waiting_ms = 0
        if alarms.backlog is not None and kind != RowKind.READY:
            alarms.backlog.row_changed(key, row)
        if row is not None:
            self._needs_plan = True
            if not self.is_idle:
                self._wake(self)

    def _lease_changed(self, consumer: str, row: bytes | None) -> None:
        if row is None and (take := self.parked.pop(consumer, None)):
            self._arrived.insert(0, take)  # the next round reports the loss
        ends_ms = 0 if row is None else header_of(row).expire_ms or math.inf
        if ends_ms <= self._alarms.held_ms:
            self._alarms.held_ms = ends_ms
            self._wake(self)

    def _has_backlog(self) -> bool:
        """A backlog keeps moving without takes, so that it is gone when a busy consumer returns."""
        return self._alarms.backlog is not None or self._behind_since_ms is not None or self._alarms.groups.has_work

    def _park(self, take: ParkedTake, table: str) -> None:
        request = take.request
        view = self.replica.machine.view()
        if request.request_id:
            (record,) = records_of(view, [row_key(table.encode(), request.key, request.request_id.encode())])
            if record is not None and (recorded := decode_record(record))[1] == TAKE_FINGERPRINT:
                self._answer_retry(take, recorded_outcome(recorded[2]))
                return
        if (earlier := self.parked.pop(take.consumer, None)) is not None:
            self._reply(earlier, replies.done(earlier.request))
        if live_row(view, request.key, self.replica.machine.group_time_ms()) is None:
            self._answer_without_jobs(take, _LEASE_LOST)
        elif not take.jobs_max:
            self._reply(take, replies.done(request))
        else:
            self.parked[take.consumer] = take
            self._needs_plan = True
            self._first_wait_end_ms = min(self._first_wait_end_ms, take.until_ms)

    def _answer_retry(self, take: ParkedTake, outcome: TxnOutcome) -> None:
        if not take.has_barrier:
            self.need_barrier.append(take)
        elif is_backlogged(take.answer):  # many retries would otherwise read all their bodies in one turn
            self._reply(take, replies.rate_limited(take.request))
        else:
            self._reply(take, self._reply_to(take, outcome, self._shards.stamps.now_ms()))

    def _answer_without_jobs(self, take: ParkedTake, response: bytes = b"") -> None:
        if take.has_barrier:
            self._reply(take, replies.done(take.request, response))
        else:
            self.need_barrier.append(take)

    def _plan(self, stamp_ms: int, term: int) -> bool:
        """Propose an entry, if there is anything to move."""
        shards = self._shards
        replica = self.replica
        view = replica.machine.view()
        plan = TakePlan(view, replica.ledger(), self.keys, self._alarms, stamp_ms)
        if not plan.is_behind:
            self._behind_since_ms = None
        elif self._behind_since_ms is None:
            self._behind_since_ms = shards.groups.now_ms()
        granted = self._grant(plan, stamp_ms)
        plan.close()
        if plan.locked_dedup and not self._has_claim:
            self._claim(plan.locked_dedup)
        self.waits_for_lock = plan.has_skipped or plan.is_overtaking or self._throttle.is_blocked
        self.is_proposing = bool(plan.entry.upkeep or granted)
        self._needs_plan = self.is_proposing  # its moves may be skipped, or make further ones possible
        if not self.is_proposing:
            return False
        for take in granted:
            del self.parked[take.consumer]
        payload = take_payload(stamp_ms, plan.entry)
        done = partial(self._decided, granted)
        shards.groups.propose_in_term(replica.group, term, payload, done, shards.deadlines.default_ms)
        return True

    def _grant(self, plan: TakePlan, stamp_ms: int) -> list[ParkedTake]:
        now_ms = self._shards.groups.now_ms()
        is_catching_up = self._behind_since_ms is not None and now_ms < self._behind_since_ms + CATCH_UP_MS
        allowance = self._throttle.allow(self.replica.machine.view(), self.replica.ledger(), stamp_ms, now_ms)
        plan.pending_marker = self._pending.find(self.replica.machine.view(), self.replica.ledger(), stamp_ms, now_ms)
        granted: list[ParkedTake] = []
        for take in self.parked.values():
            if not plan.has_jobs or len(granted) >= allowance.takes:
                break
            if is_disconnected(take.answer) or (is_catching_up and now_ms < take.deadline_ms):
                continue
            jobs_max = min(take.jobs_max, allowance.jobs_per_take)
            if plan.grant(take.consumer, take.request.request_id.encode(), jobs_max):
                granted.append(take)
        self._throttle.guard(plan.entry, now_ms)
        return granted

    def _claim(self, dedup_row: bytes) -> None:
        """Transactions that drop a duplicate share a lock on its row. If they overlap, it never ends by itself."""
        until_ms = self._shards.groups.now_ms() + CLAIM_MS
        self._has_claim = True
        self._shards.parking.until_unlocked(self.replica, Footprint(writes=[dedup_row]), until_ms, self._claim_ended)

    def _claim_ended(self, _blocked: Blocked | None) -> None:
        """The end of a lock wakes the queue by itself."""
        self._has_claim = False

    def _decided(self, granted: Sequence[ParkedTake], outcome: Outcome) -> None:
        shards = self._shards
        self.is_proposing = False
        if isinstance(outcome, Committed) and shards.replicas.of_group(self.replica.group) is not self.replica:
            outcome = Unknown("the replica was removed")
        if isinstance(outcome, Committed):
            now_ms = shards.stamps.estimate_ms()
            unserved = []
            results = self._throttle.committed(outcome.result, shards.groups.now_ms())
            for take, result in zip(granted, results, strict=True):
                if result is None:
                    unserved.append(take)
                else:
                    self._reply(take, self._reply_to(take, result, now_ms))
            self._arrived[:0] = unserved
        else:  # the parked takes fail too, or the same entry would be proposed again without a pause
            for take in (*granted, *self.parked.values()):
                self._reply(take, replies.without_result(take.request, outcome, shards.hints))
            self.parked.clear()
            self._alarms = QueueAlarms()
            self._throttle = QueueThrottle(self.keys)
            self._behind_since_ms = None
        can_await_timer = isinstance(outcome, Committed) and self.is_idle and self.timer_ms is not None
        if not can_await_timer:
            self._wake(self)

    def _reply_to(self, take: ParkedTake, outcome: TxnOutcome, now_ms: int) -> Reply:
        machine = self.replica.machine
        hints = self._shards.hints
        reply = txn_reply(take.request, outcome, hints, now_ms, machine.group_time_ms())
        if outcome.kind is TxnKind.DONE:
            try:
                jobs = held_jobs(machine.view(), self.keys, take.consumer, outcome.encoded, outcome.revision)
            except StateCorrupt:
                return replies.failed(take.request, f"jobs of {self.replica.shard_id} cannot be read on this node")
            self._throttle.report_limits(jobs)
            reply.value = jobs.SerializeToString()
        return reply

    def _awaits_enqueue(self, stamp_ms: int) -> bool:
        """A transaction across shards is acknowledged before all its rows are written."""
        view = self.replica.machine.view()
        for prefix in (self.keys.ready(), self.keys.blocked()):
            if first_unreadable(view, self.replica.ledger(), prefix, after_prefix(prefix), stamp_ms, reverse=False):
                return True
        return self.waits_for_lock

    def _end_waits(self, now_ms: int, *, is_settled: bool) -> None:
        """Answer the takes whose wait is over. `is_settled`: no job is about to become ready."""
        for take in list(self.parked.values()):
            if self._behind_since_ms is not None or self._alarms.groups.is_behind:
                if now_ms >= take.deadline_ms:  # the client sends it again
                    self._reply(self.parked.pop(take.consumer), replies.rate_limited(take.request))
            elif now_ms >= (take.until_ms if is_settled else take.latest_ms):
                self._answer_without_jobs(self.parked.pop(take.consumer))
        self._first_wait_end_ms = min((take.until_ms for take in self.parked.values()), default=math.inf)
