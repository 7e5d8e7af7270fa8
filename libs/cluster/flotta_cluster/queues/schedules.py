"""A schedule's row, and the transactions that declare it and enqueue its ticks. Pure.

Invariants:
- The row is written only while it is as the writer saw it, and a tick's job is in the same commit. So a tick has one
  job at most, whatever leaders and clients race.
- A declaration drops no tick that is due, except those beyond the first if it replaces the rule.
- Clients read no clock: a new rule starts at the write of its row.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.schedules_pb2 import Schedule
from flotta_proto.flotta.txn_pb2 import Compare, Txn
from google.protobuf.message import DecodeError

from flotta_cluster.queue_rows import ATTEMPTS_MAX, PRIORITY_MAX, TICK_COUNTER, QueueKeys, new_job_id
from flotta_cluster.queue_txns import enqueue_txn
from flotta_cluster.queues.cron import CronRule, ScheduleError

SCHEDULE_BODY_BYTES_MAX: Final = 64 << 10  # each tick rewrites it
CATCH_UP_MS_DEFAULT: Final = 30_000  # longer than a failover, and shorter than the interval of any five fields
CATCH_UP_MS_MAX: Final = 366 * 86_400_000
TIME_CORRECTION_MS: Final = 3 * 3_600_000  # a schedule that is further ahead of its shard's time starts again
_TIME_MS_MAX: Final = 1 << 47  # in the year 6429, so that `datetime` has the next tick


class StoredSchedule:
    """A decoded row. ScheduleError if it is malformed, or if this process cannot evaluate its rule."""

    def __init__(self, value: bytes, written_ms: int) -> None:
        self.fields = _decode(value)
        self._rule = CronRule(self.fields.cron, self.fields.zone)
        self.start_ms = max(self.fields.start_ms or written_ms, self.fields.last_ms)
        self._is_carried = 0 < self.fields.carried_ms <= self.start_ms
        self.next_ms = self.fields.carried_ms if self._is_carried else self._rule.first_after(self.start_ms)

    def is_declared_as(self, declared: Schedule) -> bool:
        """`declared` has no times."""
        fields = _copy(self.fields)
        fields.start_ms = 0
        fields.carried_ms = 0
        fields.last_ms = 0
        return fields == declared

    def changed_to(self, declared: Schedule) -> Schedule:
        changed = _copy(declared)
        changed.last_ms = self.fields.last_ms
        if (declared.cron, declared.zone) == (self.fields.cron, self.fields.zone):
            changed.start_ms = self.start_ms
            changed.carried_ms = self.fields.carried_ms
        else:
            changed.carried_ms = self.next_ms
        return changed

    def due_tick_ms(self, now_ms: int) -> int:
        """The tick that gets the next job, once `next_ms` has come."""
        oldest_ms = now_ms - self.fields.catch_up_ms
        if self._is_carried or self.next_ms >= oldest_ms:
            return self.next_ms
        recent_ms = self._rule.first_after(oldest_ms - 1)
        if recent_ms <= now_ms:
            return recent_ms
        return self._rule.last_between(self.next_ms, now_ms)

    def after_tick(self, tick_ms: int) -> Schedule:
        ticked = _copy(self.fields)
        ticked.start_ms = max(self.start_ms, tick_ms)
        ticked.carried_ms = 0
        ticked.last_ms = tick_ms
        return ticked

    def is_far_ahead(self, now_ms: int) -> bool:
        """A merge, restore or promotion can bring it from a shard whose time was wrong."""
        return self.start_ms > now_ms + TIME_CORRECTION_MS

    def restarted(self, now_ms: int) -> Schedule:
        restarted = _copy(self.fields)
        restarted.start_ms = now_ms
        restarted.carried_ms = 0
        restarted.last_ms = 0
        return restarted


def write_txn(key: bytes, version: int, schedule: Schedule) -> Txn:
    """`version` is that of the row as it was read; 0 if there was none."""
    txn = Txn()
    txn.compares.add(key=key, target=Compare.VERSION, version=version)
    txn.success.add(put={"key": key, "value": schedule.SerializeToString()})
    return txn


def tick_job_id(key: bytes, ticked: Schedule) -> str:
    """A tick that runs again after a restore has the same id, so that it serves as an idempotency key."""
    return new_job_id(ticked.priority, ticked.last_ms, TICK_COUNTER, blake2b(key, digest_size=7).hexdigest())


def tick_txn(keys: QueueKeys, key: bytes, version: int, ticked: Schedule) -> Txn:
    """`ticked` is a result of `after_tick`."""
    marker = Marker(attempts_max=ticked.attempts_max)
    txn = write_txn(key, version, ticked)
    txn.MergeFrom(enqueue_txn(keys, {tick_job_id(key, ticked): ticked.body}, marker))
    return txn


def _decode(value: bytes) -> Schedule:
    try:
        fields = Schedule.FromString(value)
    except DecodeError:
        raise ScheduleError("its row is malformed") from None
    is_valid = (
        0 < fields.attempts_max <= ATTEMPTS_MAX
        and abs(fields.priority) <= PRIORITY_MAX
        and len(fields.body) <= SCHEDULE_BODY_BYTES_MAX
        and fields.catch_up_ms <= CATCH_UP_MS_MAX
        and max(fields.start_ms, fields.carried_ms, fields.last_ms) <= _TIME_MS_MAX
    )
    if not is_valid:
        raise ScheduleError("its row is malformed")
    return fields


def _copy(schedule: Schedule) -> Schedule:
    copy = Schedule()
    copy.CopyFrom(schedule)
    return copy
