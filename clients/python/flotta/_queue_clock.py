"""Lets time pass for one queue in a test. It changes the queue's rows, so servers need no clock that can be set."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from flotta_cluster.queue_rows import JOB_ID_CHARS, QueueKeys, job_id_of
from flotta_cluster.queues.limits import LimitKeys, decode_limits
from flotta_cluster.queues.queue_txns import enqueue_txn
from flotta_cluster.queues.schedules import StoredSchedule, tick_job_id
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.schedules_pb2 import Schedule
from flotta_proto.flotta.txn_pb2 import Compare

from flotta._core.queues.timers import Timer, advance_txn, timer_in
from flotta._core.request_ids import WriteIds
from flotta._sync.calls import Calls
from flotta._sync.commits.transactions import commit
from flotta._sync.connections import Connections
from flotta._sync.queues.queue_calls import JOBS_PER_COMMIT, scan_rows
from flotta.errors import NoTableError, UnavailableError
from flotta.models import Entry

_SCHEDULE_HASH = slice(18, JOB_ID_CHARS)  # the part of an id that all jobs of a schedule share


class _LastTick(NamedTuple):
    """The last tick that a test has run for a schedule."""

    declared_ms: int  # when the schedule's row was created; each test that declares it anew starts from the present
    tick_ms: int


_LAST_TICKS: dict[tuple[str, str, bytes], _LastTick] = {}  # by the cluster's addresses, table and schedule's key


class QueueClock:
    """Advances the time of one queue in a test.

    `queue` may be a Queue or an AsyncQueue, so the clock has connections of its own.
    """

    def __init__(self, queue: Any) -> None:
        access = queue._calls.connections.gateway_access()
        self._calls = Calls(Connections.to_gateways(access), queue._calls.timeout_ms, WriteIds(), table=queue.table)
        self._keys = QueueKeys(queue.name)

    def close(self) -> None:
        self._calls.connections.close()

    def read_timers(self) -> list[Timer]:
        """Reads in the direction in which the leader moves markers, so it misses none."""
        keys = self._keys
        limit_keys = LimitKeys(keys)
        rate_ms = decode_limits((row.value for row in self._scan(limit_keys.rate)), has_meter=True).rate_ms
        rows = self._scan(keys.blocked(), keys.waiting(), keys.dedup(), limit_keys.meter)
        by_name = {timer.name: timer for row in rows if (timer := timer_in(keys, row, rate_ms))}
        return list(by_name.values())

    def advance(self, timers: list[Timer], step_ms: int) -> None:
        """Advance each timer once, even if the leader has moved its row since it was read."""
        attempts = self._calls.attempts(None)
        while timers:
            if commit(self._calls, advance_txn(self._keys, timers[:JOBS_PER_COMMIT], step_ms), attempts).succeeded:
                timers = timers[JOBS_PER_COMMIT:]
                attempts = self._calls.attempts(None)
            elif attempts.is_over():
                raise UnavailableError("the queue's delayed jobs kept changing until the call timed out")
            else:
                names = {timer.name for timer in timers}
                timers = [timer for timer in self.read_timers() if timer.name in names]

    def read_schedules(self) -> dict[str, Entry]:
        prefix = self._keys.schedule()
        return {row.key.removeprefix(prefix).decode(): row for row in self._scan(prefix)}

    def tick(self, row: Entry) -> None:
        """Add the job of the next tick that has not had one. This process remembers the last tick, because the leader
        resets a schedule whose row is far ahead."""
        place = (self._calls.connections.addresses, self._calls.table, row.key)
        schedule = StoredSchedule(row.value, row.update_time_ms)
        last = _LAST_TICKS.get(place)
        if last is not None and last.declared_ms == row.create_time_ms and last.tick_ms >= schedule.next_ms:
            ticked = _next_tick(schedule.after_tick(last.tick_ms))
        else:
            ticked = schedule.after_tick(schedule.next_ms)
        job_ids = {job_id_of(body.key) for body in self._scan(self._keys.body())}
        while tick_job_id(row.key, ticked) in job_ids:
            ticked = _next_tick(ticked)
        self._add_job(tick_job_id(row.key, ticked), ticked, job_ids)
        _LAST_TICKS[place] = _LastTick(row.create_time_ms, ticked.last_ms)

    def _add_job(self, job_id: str, ticked: Schedule, job_ids: set[str]) -> None:
        """Skips the tick if it may not overlap one of the queue's `job_ids`."""
        keys = self._keys
        unfinished = job_ids - {job_id_of(marker.key) for marker in self._scan(keys.dead())}
        if ticked.no_overlap and any(other[_SCHEDULE_HASH] == job_id[_SCHEDULE_HASH] for other in unfinished):
            return
        txn = enqueue_txn(keys, {job_id: ticked.body}, Marker(attempts_max=ticked.attempts_max))
        txn.compares.add(key=keys.body(job_id), target=Compare.VERSION)  # fails if the leader has just added this job
        commit(self._calls, txn, self._calls.attempts(None))

    def _scan(self, *prefixes: bytes) -> list[Entry]:
        with suppress(NoTableError):
            return [row for prefix in prefixes for row in scan_rows(self._calls, prefix, None)]
        return []


def _next_tick(ticked: Schedule) -> Schedule:
    schedule = StoredSchedule(ticked.SerializeToString(), ticked.start_ms)
    return schedule.after_tick(schedule.next_ms)
