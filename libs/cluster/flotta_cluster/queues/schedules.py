"""A schedule's row, and the transactions that declare it and enqueue its ticks. Pure.

Invariants:
- The row is written only while it is as the writer saw it, and a tick's job is in the same commit. So a tick has one
  job at most, whatever leaders and clients race.
- A declaration drops no tick that is due, except those beyond the first if it replaces the rule.
- Clients read no clock: a new rule starts at the write of its row.
- With `no_overlap`, the commit that skips a tick checks that the previous job still exists.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.schedules_pb2 import Schedule
from flotta_proto.flotta.txn_pb2 import Compare, Txn
from google.protobuf.message import DecodeError

from flotta_cluster.queue_rows import ATTEMPTS_MAX, PRIORITY_MAX, TICK_COUNTER, QueueKeys, new_job_id
from flotta_cluster.queues.cron import CronRule, ScheduleError
from flotta_cluster.queues.queue_txns import enqueue_txn

SCHEDULE_BODY_BYTES_MAX: Final = 64 << 10  # each tick rewrites it
CATCH_UP_MS_DEFAULT: Final = 30_000  # longer than a failover, and shorter than the interval of any five fields
CATCH_UP_MS_MAX: Final = 366 * 86_400_000
TIME_CORRECTION_MS: Final = 3 * 3_600_000  # a schedule that is further ahead of its shard's time starts again
_ERROR_CHARS_MAX: Final = 300
_TIME_MS_MAX: Final = 1 << 47  # in the year 6429, so that `datetime` has the next tick


class StoredSchedule:
    """A schedule as it is stored.

    A decoded row. ScheduleError if it is malformed, or if this process cannot evaluate its rule.
    """

    def __init__(self, value: bytes, written_ms: int) -> None:
        self.fields = _decode(value)
        self._rule = CronRule(self.fields.cron, self.fields.zone)
        self.start_ms = max(self.fields.start_ms or written_ms, self.fields.last_ms)
        self._is_carried = 0 < self.fields.carried_ms <= self.start_ms
        self.next_ms = self.fields.carried_ms if self._is_carried else self._rule.first_after(self.start_ms)

    def is_declared_as(self, declared: Schedule) -> bool:
        """Whether the schedule has these settings, apart from its progress. `declared` has no times."""
        fields = _copy(self.fields)
        fields.start_ms = 0
        fields.carried_ms = 0
        fields.last_ms = 0
        fields.last_priority = 0
        fields.skipped_ms = 0
        fields.error = ""
        return fields == declared

    def changed_to(self, declared: Schedule) -> Schedule:
        changed = _copy(declared)
        changed.last_ms = self.fields.last_ms
        if declared.no_overlap:
            changed.last_priority = _last_priority(self.fields)
            changed.skipped_ms = self.fields.skipped_ms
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
        ticked.error = ""
        if ticked.no_overlap:
            ticked.last_priority = ticked.priority
        return ticked

    def after_skip(self, now_ms: int) -> Schedule:
        """Skips all ticks that are due, so that a long `catch_up_ms` costs one commit."""
        skipped = _copy(self.fields)
        skipped.skipped_ms = self.next_ms if self._is_carried else self._rule.last_between(self.next_ms, now_ms)
        skipped.start_ms = max(self.start_ms, skipped.skipped_ms)
        skipped.carried_ms = 0
        skipped.error = ""
        return skipped

    def without_error(self) -> Schedule:
        cleared = _copy(self.fields)
        cleared.start_ms = self.start_ms
        cleared.error = ""
        return cleared

    def is_far_ahead(self, now_ms: int) -> bool:
        """A merge, restore or promotion can bring it from a shard whose time was wrong."""
        return self.start_ms > now_ms + TIME_CORRECTION_MS

    def restarted(self, now_ms: int) -> Schedule:
        restarted = _copy(self.fields)
        restarted.start_ms = now_ms
        restarted.carried_ms = 0
        restarted.last_ms = 0
        return restarted


def with_error(value: bytes, written_ms: int, error: str) -> Schedule | None:
    """The row with the leader's error, for clients that can evaluate it. None if it has one already, or is malformed,
    which they see for themselves."""
    try:
        fields = _decode(value)
    except ScheduleError:
        return None
    if fields.error:
        return None
    fields.start_ms = fields.start_ms or written_ms
    fields.error = f"the queue's leader cannot evaluate it: {error[:_ERROR_CHARS_MAX]}"
    return fields


def write_txn(key: bytes, version: int, schedule: Schedule) -> Txn:
    """The transaction that stores a schedule unless its row has changed.

    `version` is that of the row as it was read; 0 if there was none.
    """
    txn = Txn()
    txn.compares.add(key=key, target=Compare.VERSION, version=version)
    txn.success.add(put={"key": key, "value": schedule.SerializeToString()})
    return txn


def tick_job_id(key: bytes, ticked: Schedule) -> str:
    """A tick that runs again after a restore has the same id, so that it serves as an idempotency key."""
    return new_job_id(_last_priority(ticked), ticked.last_ms, TICK_COUNTER, blake2b(key, digest_size=7).hexdigest())


def tick_txn(keys: QueueKeys, key: bytes, version: int, ticked: Schedule) -> Txn:
    """The transaction that enqueues a tick's job and stores `ticked`, a result of `after_tick`."""
    marker = Marker(attempts_max=ticked.attempts_max)
    txn = write_txn(key, version, ticked)
    txn.MergeFrom(enqueue_txn(keys, {tick_job_id(key, ticked): ticked.body}, marker))
    return txn


def skip_txn(keys: QueueKeys, key: bytes, version: int, skipped: Schedule) -> Txn:
    """The transaction that stores `skipped`, a result of `after_skip`, if the last tick's job is unfinished."""
    job_id = tick_job_id(key, skipped)
    txn = write_txn(key, version, skipped)
    txn.compares.add(key=keys.body(job_id), target=Compare.EXISTS)
    txn.compares.add(key=keys.dead(job_id), target=Compare.VERSION)
    return txn


def _last_priority(fields: Schedule) -> int:
    return fields.last_priority if fields.no_overlap else fields.priority


def _decode(value: bytes) -> Schedule:
    try:
        fields = Schedule.FromString(value)
    except DecodeError:
        raise ScheduleError("its row is malformed") from None
    is_valid = (
        0 < fields.attempts_max <= ATTEMPTS_MAX
        and max(abs(fields.priority), abs(fields.last_priority)) <= PRIORITY_MAX
        and len(fields.body) <= SCHEDULE_BODY_BYTES_MAX
        and fields.catch_up_ms <= CATCH_UP_MS_MAX
        and max(fields.start_ms, fields.carried_ms, fields.last_ms, fields.skipped_ms) <= _TIME_MS_MAX
    )
    if not is_valid:
        raise ScheduleError("its row is malformed")
    return fields


def _copy(schedule: Schedule) -> Schedule:
    copy = Schedule()
    copy.CopyFrom(schedule)
    return copy
