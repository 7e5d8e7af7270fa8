"""Finds a shard's queues and counts their jobs, in short steps. Pure.

`flotta_cluster.queues.job_states` defines the states. Bodies are never scanned, but finding a queue reads its first
row. Of a long queue's ready, waiting and dead markers, only those near a change are read (`marker_blocks.py`). Held and
blocked ones are all read, because their states depend on other rows.

Invariant: the counts of a queue are those of one moment, however long counting takes. So each job counts once, and a
count ends even if producers are faster than it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing
from typing import Final, NamedTuple

from flotta_cluster.queue_rows import QUEUE_PREFIX, QueueKeys, RowKind, decode_marker, job_id_of, queue_name_fault
from flotta_cluster.queues.consumer_names import SHARED_LEASE_PREFIX
from flotta_cluster.queues.job_states import JobState, job_due_ms, job_state
from flotta_cluster.queues.limits import LimitKeys
from flotta_cluster.ranges import after_prefix
from flotta_proto.flotta.queue_stats_pb2 import QueueCounts
from flotta_replica.api import Row, View

from flotta_storage.core.keys import DATA_PREFIX, data_bounds, data_key
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.queues.marker_blocks import MarkerBlocks, Tally
from flotta_storage.queues.stored_limits import read_limits
from flotta_storage.replicas.replica_table import Replica

NO_LIMIT: Final = 1 << 63
STEP_ROWS: Final = 256
STEP_BYTES: Final = 256 << 10
SAMPLED_MARKERS: Final = 64  # of delayed jobs; decoding all would slow a count down
_PRIORITY_CHARS: Final = 2  # at the start of a job id
_PRIORITIES: Final = 256


class _Range(NamedTuple):
    """A range of a queue's rows, and how they are counted."""

    start: bytes
    end: bytes
    add: Callable[[list[Row]], Tally | None]  # returns what it has added, if that depends on no other rows
    fields: tuple[str, ...]  # of `QueueCounts`, to which its rows may add
    is_sampled: bool = False  # for `retrying`


class QueueCount:
    """Counts the jobs of one queue, in short steps.

    Between steps the caller may lower `rows_max`, and must stop if the replica was removed.
    """

    def __init__(self, replica: Replica, name: str, now_ms: int, rows_max: int) -> None:
        self._machine = replica.machine
        self._keys = QueueKeys(name)
        self._now_ms = now_ms
        self.rows_max = rows_max  # for each range of markers
        self.counts = QueueCounts(name=name)
        self.lower_bounds: set[str] = set()  # the fields of `counts` that were not counted to the end
        self.oldest_consumer_ms = 0
        self.oldest_running_ms = 0
        self.retrying = 0  # sampled delayed jobs whose last attempt has failed
        self._sampled = 0
        self._held_ids: set[str] | None = None  # of the held jobs that are not dead; None: no marker is blocked
        self._last_group = ""  # of the last blocked marker that was counted

    @property
    def is_empty(self) -> bool:
        return self.counts == QueueCounts(name=self.counts.name)

    def steps(self) -> Generator[None]:
        """Must be closed, because it holds frozen views. StateCorrupt if rows cannot be read."""
        for field, value in read_limits(self._machine.view(), LimitKeys(self._keys)).limits.ListFields():
            setattr(self.counts, field.name, value)
        with ExitStack() as stack:

            def freeze(end: bytes) -> View:
                return stack.enter_context(closing(self._machine.freeze_below(data_key(end))))

            blocks = MarkerBlocks(self._machine, self._now_ms, STEP_ROWS)
            ranges = self._ranges(leases=freeze(after_prefix(self._keys.lease())))
            if read_rows(self._machine.view(), self._keys.blocked(), after_prefix(self._keys.blocked()), 1):
                self._held_ids = set()
                ranges.append(self._blocked_range(owners=freeze(after_prefix(self._keys.waiting()))))
            # Each range has its own view, so that a scan does not pass the tombstones that follow its range.
            views = [freeze(markers.end) for markers in ranges]
            for markers, view in zip(ranges, views, strict=True):
                stopped_at = yield from self._scan(view, markers, blocks)
                if stopped_at is None:
                    continue
                self.counts.partial = True
                self.lower_bounds.update(markers.fields)
                if markers.start == self._keys.ready():
                    yield from self._find_oldest_ready(view, stopped_at)

    def _ranges(self, leases: View) -> list[_Range]:
        """Ready jobs come early, because an autoscaler needs them most if time runs out."""
        keys = self._keys
        first_timed = keys.waiting(due_ms=1)
        first_later = keys.waiting(due_ms=self._now_ms + 1)
        unsorted_fields = ("ready", "delayed", "oldest_ready_ms")

        def add_held(rows: list[Row]) -> None:
            self._add_held(rows, leases)

        return [
            _Range(keys.lease(), after_prefix(keys.lease()), self._add_leases, ("consumers",)),
            _Range(keys.held(), after_prefix(keys.held()), add_held, ("running", "ready", "dead")),
            _Range(keys.ready(), after_prefix(keys.ready()), self._add_ready, ("ready",)),
            _Range(first_timed, first_later, self._add_waiting, ("ready",), is_sampled=True),
            _Range(keys.waiting(), first_timed, self._add_waiting, unsorted_fields, is_sampled=True),
            _Range(first_later, after_prefix(keys.waiting()), self._add_delayed, ("delayed",), is_sampled=True),
            _Range(keys.dead(), after_prefix(keys.dead()), self._add_dead, ("dead",)),
            _Range(keys.schedule(), after_prefix(keys.schedule()), self._add_schedules, ("schedules",)),
        ]

    def _blocked_range(self, owners: View) -> _Range:
        """It must be counted after the held markers."""

        def add(rows: list[Row]) -> None:
            self._add_blocked(rows, owners)

        blocked = self._keys.blocked()
        return _Range(blocked, after_prefix(blocked), add, ("blocked", "ready", "delayed", "oldest_ready_ms"))

    def _scan(self, view: View, markers: _Range, blocks: MarkerBlocks) -> Generator[None, None, bytes | None]:
        """Returns the first key that was not counted, if there is one."""
        counted = 0
        start = markers.start
        while start < markers.end:
            is_long = counted > 0  # a short queue takes one step
            needs_sample = markers.is_sampled and self._sampled < SAMPLED_MARKERS
            if not needs_sample and (known := blocks.known_run(start, markers.end, self.rows_max - counted)):
                known_tally, end = known
                counted += self._add_tally(known_tally).jobs
            else:
                end = blocks.end_of_read(start, markers.end)
                rows = read_rows(view, start, end, STEP_ROWS)
                if rows and counted >= self.rows_max:
                    return rows[0][0]
                del rows[self.rows_max - counted :]
                end = rows[-1][0] + b"\0" if rows else end
                tally = markers.add(rows) if rows else Tally()
                counted += len(rows)
                if tally is not None and counted >= STEP_ROWS and (blocks.is_live or self._are_live(rows, start, end)):
                    blocks.remember(start, end, tally, markers.start)
                is_long = is_long and (bool(rows) or end < markers.end)
            start = end
            if is_long:
                yield
        return None

    def _are_live(self, rows: list[Row], start: bytes, end: bytes) -> bool:
        """Whether the range still has exactly these rows."""
        return read_rows(self._machine.view(), start, end, len(rows) + 1) == rows

    def _find_oldest_ready(self, view: View, start: bytes) -> Iterator[None]:
        """The oldest ready job may have a lower priority than all that were counted."""
        ready = self._keys.ready()
        for _ in range(_PRIORITIES):
            rows = read_rows(view, start, after_prefix(ready), 1)
            if not rows:
                return
            key, row = rows[0]
            self._note_ready_since(header_of(row).update_ms)
            start = after_prefix(key[: len(ready) + _PRIORITY_CHARS])
            yield

    def _add_leases(self, rows: list[Row]) -> None:
        shared = self._keys.lease(SHARED_LEASE_PREFIX)
        for key, row in rows:
            header = header_of(row)
            if not header.expired(self._now_ms) and not key.startswith(shared):
                self.counts.consumers += 1
                self.oldest_consumer_ms = max(self.oldest_consumer_ms, self._now_ms - header.create_ms)

    def _add_held(self, rows: list[Row], leases: View) -> None:
        """An expired lease is soon deleted, so an abandoned job has waited since it was taken."""
        keys = self._keys
        lease_rows = leases.multi_get([data_key(keys.lease(keys.consumer_of(key))) for key, _ in rows])
        for (key, row), lease in zip(rows, lease_rows, strict=True):
            has_lease = lease is not None and not header_of(lease).expired(self._now_ms)
            state = job_state(RowKind.HELD, value_of(row), has_lease=has_lease)
            taken_ms = header_of(row).update_ms
            self._add_job(state, taken_ms)
            if state == "running":
                self.oldest_running_ms = max(self.oldest_running_ms, self._now_ms - taken_ms)
            if self._held_ids is not None and state != "dead":
                self._held_ids.add(job_id_of(key))

    def _add_blocked(self, rows: list[Row], view: View) -> None:
        """It is unknown when an owner has finished, so the next job has waited since that one was promoted."""
        keys = self._keys
        firsts: dict[str, Row] = {}
        for key, row in rows:
            group = keys.group_of(key)
            if group != self._last_group:
                firsts[group] = (key, row)
                self._last_group = group
        self.counts.blocked += len(rows) - len(firsts)
        owners = view.multi_get([data_key(keys.owner(group)) for group in firsts])
        for (key, row), owner in zip(firsts.values(), owners, strict=True):
            is_head = owner is None or not self._is_live(job_id_of(value_of(owner)), view)
            if is_head and owner is not None and "running" in self.lower_bounds:
                continue  # the owner may be among those not counted
            written_ms = header_of(row).update_ms
            due_ms = job_due_ms(keys, key, value_of(row), written_ms)
            state = job_state(RowKind.BLOCKED, value_of(row), is_head=is_head, is_due=due_ms <= self._now_ms)
            promoted_ms = 0 if owner is None else header_of(owner).update_ms
            self._add_job(state, max(written_ms, due_ms, promoted_ms))

    def _is_live(self, job_id: str, view: View) -> bool:
        """Whether a job is ready, delayed or running. Its body would tell less, and may be large."""
        if self._held_ids is not None and job_id in self._held_ids:
            return True
        keys = self._keys
        places = keys.ready(job_id), keys.waiting(job_id), keys.pointer(job_id)
        return any(view.multi_get([data_key(key) for key in places]))

    def _add_waiting(self, rows: list[Row]) -> Tally:
        self._sample_retries(rows)
        ready_times_ms: list[int] = []
        due_times_ms: list[int] = []
        for key, row in rows:
            marker = value_of(row)
            written_ms = header_of(row).update_ms
            due_ms = job_due_ms(self._keys, key, marker, written_ms)
            if job_state(RowKind.WAITING, marker, is_due=due_ms <= self._now_ms) == "ready":
                ready_times_ms.append(due_ms or written_ms)
            else:
                due_times_ms.append(due_ms)
        tally = Tally(
            ready=len(ready_times_ms),
            delayed=len(due_times_ms),
            ready_since_ms=min(ready_times_ms, default=math.inf),
            from_ms=self._now_ms,
            until_ms=min(due_times_ms, default=math.inf),
        )
        return self._add_tally(tally)

    def _add_tally(self, tally: Tally) -> Tally:
        self.counts.ready += tally.ready
        self.counts.delayed += tally.delayed
        self.counts.dead += tally.dead
        if tally.ready:
            self._note_ready_since(int(tally.ready_since_ms))
        return tally

    def _add_job(self, state: JobState, since_ms: int) -> None:
        setattr(self.counts, state, getattr(self.counts, state) + 1)
        if state == "ready":
            self._note_ready_since(since_ms)

    def _add_delayed(self, rows: list[Row]) -> Tally:
        """The markers are sorted by due time. The tally of a malformed first one is never used again."""
        self._sample_retries(rows)
        return self._add_tally(Tally(delayed=len(rows), until_ms=self._keys.due_ms_of(rows[0][0]) or 0))

    def _sample_retries(self, rows: list[Row]) -> None:
        for _, row in rows[: SAMPLED_MARKERS - self._sampled]:
            self._sampled += 1
            marker = decode_marker(value_of(row))
            if marker is not None and marker.attempts and marker.error:
                self.retrying += 1

    def _add_dead(self, rows: list[Row]) -> Tally:
        return self._add_tally(Tally(dead=len(rows)))

    def _add_schedules(self, rows: list[Row]) -> None:
        self.counts.schedules += len(rows)

    def _add_ready(self, rows: list[Row]) -> Tally:
        since_ms = min([header_of(row).update_ms for _, row in rows])
        return self._add_tally(Tally(ready=len(rows), ready_since_ms=since_ms))

    def _note_ready_since(self, time_ms: int) -> None:
        self.counts.oldest_ready_ms = max(self.counts.oldest_ready_ms, self._now_ms - time_ms)


class ListedKey(NamedTuple):
    """The queue to which a listed key belongs, and where the listing continues."""

    queue: str | None  # None: the key belongs to no queue of this shard
    next_key: bytes  # where the listing continues


def find_queues(replica: Replica, start: bytes = b"") -> Iterator[ListedKey]:
    """The queues from the key `start` on, with one seek for each item. StateCorrupt if rows cannot be read."""
    start = max(start, QUEUE_PREFIX)
    while rows := read_rows(replica.machine.view(), start, after_prefix(QUEUE_PREFIX), 1):
        key = rows.pop()[0]  # the row may be a large body, which must not stay in memory during the count
        tag, brace, _ = key.removeprefix(QUEUE_PREFIX).partition(b"}")
        name = tag.decode(errors="replace")
        is_queue = bool(brace) and name.encode() == tag and not queue_name_fault(name)
        state = replica.state()
        is_owned = state is not None and state.owns(key)
        start = after_prefix(QUEUE_PREFIX + tag + brace) if brace else key + b"\0"
        yield ListedKey(name if is_queue and is_owned else None, start)


def read_rows(view: View, start: bytes, end: bytes, limit: int) -> list[Row]:
    """The first rows of a range of user keys, up to about `STEP_BYTES`."""
    rows: list[Row] = []
    if start >= end:
        return rows
    size = 0
    for key, row in view.scan(*data_bounds(start, end), limit=limit):
        rows.append((key.removeprefix(DATA_PREFIX), row))
        size += len(key) + len(row)
        if size >= STEP_BYTES:
            break
    return rows
