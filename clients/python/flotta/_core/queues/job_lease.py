"""A consumer's record of its lease and of the jobs that it holds. Pure.

Invariants:
- A lease counts from the moment when its renewal was sent, so it ends before the cluster's does.
- A delivery reaches the program or is released as an orphan, never both.
- The first decision about a delivery is final; only its error text and its trace context may be cut.
- A lease is extended only for a job that is held alone, so one job never delays the recovery of another.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Literal

from flotta_cluster.queue_rows import LEASE_MS_MAX, QueueKeys, job_id_of
from flotta_cluster.queues.queue_txns import FINISHED, NextMarker, QueueRow, marker_in, released, without_traceparent
from flotta_proto.flotta.queues_pb2 import Marker, TakenJob

ACKS_TOGETHER = 5  # if the consumer dies, the finished jobs that wait for their acknowledgement run again
QUICK_JOBS_S = 0.05
LEASE_GROWTH = 4  # with each attempt of a recovered job
LEASE_GROWTH_STEPS_MAX = 3
JobOutcome = Literal["done", "released", "retried", "dead", "lost"]


@dataclass(slots=True, eq=False)
class ConsumerLease:
    """A consumer's record of its lease."""

    name: str  # never reused: other consumers may be recovering the jobs of an expired lease
    valid_until_s: float
    is_lost: bool = False
    extended_ms: int = 0  # the TTL of its row, while that is longer than the consumer's `lease_ms`

    def is_valid(self, now_s: float) -> bool:
        return not self.is_lost and now_s < self.valid_until_s


@dataclass(slots=True, eq=False)
class JobHold:
    """One delivery of a job. `key` and `version` are those of its held marker."""

    lease: ConsumerLease
    id: str
    key: bytes
    version: int
    marker: Marker
    job: Callable[[], object] | None = None  # a weak reference to the program's object
    started_s: float = math.inf  # when the program got it
    decision: NextMarker | None = None
    sends: int = 0  # of the decision
    is_deferred: bool = False  # the heartbeat has to send the decision
    is_in_doubt: bool = False  # a transaction that acknowledges it may still commit
    is_rewritten: bool = False  # its marker may have a version that `version` does not show yet
    is_lost: bool = False
    enqueued_ms: int = 0

    @property
    def is_plain_ack(self) -> bool:
        """Whether its decision is an acknowledgement that is sent for the first time, and that no lock can delay."""
        return self.decision == FINISHED and self.sends == 1 and not self.is_in_doubt


def extended_lease_ms(lease_ms: int, marker: Marker) -> int:
    """The lease for a job whose last consumer lost its own, perhaps because the job blocked the renewals."""
    steps = min(max(1, marker.attempts - 1), LEASE_GROWTH_STEPS_MAX)
    factor: int = LEASE_GROWTH**steps
    return min(lease_ms * factor, LEASE_MS_MAX)


def outcome_of(keys: QueueKeys, hold: JobHold, decision: NextMarker) -> JobOutcome:
    """The outcome of a delivery. A snoozed job counts as released, because it spends no attempt either."""
    if hold.is_lost:
        return "lost"
    if decision == FINISHED:
        return "done"
    if decision.key == keys.dead(hold.id):
        return "dead"
    return "released" if Marker.FromString(decision.value).attempts < hold.marker.attempts else "retried"


def shorten_markers(holds: list[JobHold]) -> bool:
    """Make the holds' decisions smaller, for a table that refused them. False: nothing can be left out."""
    return _shorten_errors(holds) or _drop_traceparents(holds)


def _drop_traceparents(holds: list[JobHold]) -> bool:
    has_dropped = False
    for hold in holds:
        if hold.decision and (value := without_traceparent(hold.decision.value)) != hold.decision.value:
            hold.decision = NextMarker(hold.decision.key, value)
            has_dropped = True
    return has_dropped


def _shorten_errors(holds: list[JobHold]) -> bool:
    """Halve the longest errors. False: there are none."""
    markers = {hold: Marker.FromString(hold.decision.value) for hold in holds if hold.decision}
    longest = max((len(marker.error.encode()) for marker in markers.values()), default=0)
    for hold, marker in markers.items():
        if marker.error and hold.decision:
            marker.error = marker.error.encode()[: longest // 2].decode(errors="ignore")
            hold.decision = NextMarker(hold.decision.key, marker.SerializeToString())
    return longest > 0


class AckBatch:
    """Groups the acknowledgements of jobs that were prefetched together, while they finish in quick succession. If the
    next job is slow, the heartbeat sends them."""

    def __init__(self, count: int, now_s: float) -> None:
        self._left = count
        self._since_s = now_s
        self._waiting: list[JobHold] = []

    def add(self, hold: JobHold, now_s: float) -> list[JobHold]:
        """Returns the holds to acknowledge now."""
        hold.decision, hold.is_deferred = hold.decision or FINISHED, True
        self._waiting.append(hold)  # only with its decision, because `close` runs without a lock
        self._left -= 1
        if self._left > 0 and len(self._waiting) < ACKS_TOGETHER and now_s - self._since_s < QUICK_JOBS_S:
            return []
        due, self._waiting, self._since_s = self._waiting, [], now_s
        return due

    def close(self) -> list[JobHold]:
        """Returns the waiting holds. Later ones do not wait."""
        self._left = 0
        return self._waiting.copy()


class JobLedger:
    """A consumer's record of the jobs that it holds. The caller serialises access."""

    def __init__(self, keys: QueueKeys) -> None:
        self._keys = keys
        self.holds: dict[tuple[bytes, int], JobHold] = {}
        self.suspects: set[tuple[bytes, int]] = set()  # unknown markers in the last listing
        self._orphans: set[tuple[bytes, int]] = set()  # found since the last take began

    def begin_take(self) -> None:
        self._orphans.clear()

    def receive(self, lease: ConsumerLease, job: TakenJob) -> JobHold | None:
        """None: the reply came so late that the job has been released."""
        delivery = self._keys.held(lease.name, job.id), job.token
        if delivery in self._orphans:
            return None
        hold = self.holds[delivery] = JobHold(lease, job.id, *delivery, job.marker, enqueued_ms=job.enqueue_time_ms)
        return hold

    def is_only_job(self, hold: JobHold) -> bool:
        """Whether all other jobs of its lease have a decision."""
        others = (other for other in self.holds.values() if other is not hold and other.lease is hold.lease)
        return all(other.decision is not None for other in others)

    def reconcile(self, lease: ConsumerLease, listed: Iterable[QueueRow]) -> None:
        """Release orphans: jobs that a take won, but whose reply was lost. A marker must be unknown in two listings,
        because in one it usually belongs to a reply that is on its way."""
        rewritten = {hold.key for hold in self.holds.values() if hold.is_rewritten}
        rows = {(row.key, row.version): row for row in listed if row.key not in rewritten}
        unknown = {delivery: row for delivery, row in rows.items() if delivery not in self.holds}
        for delivery, row in unknown.items():
            if delivery in self.suspects:
                hold = self.holds[delivery] = JobHold(lease, job_id_of(row.key), *delivery, marker_in(row))
                hold.decision = released(self._keys, hold.id, hold.marker)
                hold.is_deferred = True
                self._orphans.add(delivery)
        self.suspects = unknown.keys() - self.suspects

    def note_rewrite(self, hold: JobHold, version: int) -> None:
        """The hold's marker has been replaced in place."""
        if self.holds.pop((hold.key, hold.version), None):
            hold.version = version
            self.holds[hold.key, version] = hold

    def decide(self, holds: Iterable[JobHold], decision: Callable[[JobHold], NextMarker]) -> list[JobHold]:
        """Returns the holds whose decision has to be sent."""
        unsettled = [hold for hold in dict.fromkeys(holds) if (hold.key, hold.version) in self.holds]
        for hold in unsettled:
            hold.decision = hold.decision or decision(hold)
            hold.sends += 1
        return unsettled

    def note_answer(self, hold: JobHold, was_held: bool, now_s: float) -> None:
        """Under a valid lease, only an earlier request of this consumer can have removed the marker."""
        was_sent_before = hold.sends > 1 or hold.is_in_doubt
        self.remove(hold, is_lost=not was_held and not (was_sent_before and hold.lease.is_valid(now_s)))

    def remove(self, hold: JobHold, *, is_lost: bool) -> None:
        if self.holds.pop((hold.key, hold.version), None):
            hold.decision, hold.is_lost = hold.decision or FINISHED, hold.is_lost or is_lost
