"""Finds a shard's queues and counts their jobs, in short steps over the live rows. Pure.

Only a take moves due jobs and those of expired consumers, and a stalled queue has no takes. So both count as ready
wherever their markers are. Bodies are never scanned, but finding a queue reads its first row.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import Final

from flotta_cluster.queue_rows import QUEUE_PREFIX, QueueKeys, decode_marker, queue_name_fault
from flotta_cluster.ranges import after_prefix
from flotta_proto.flotta.queue_stats_pb2 import QueueCounts
from flotta_replica.api import Row, View

from flotta_storage.core.keys import DATA_PREFIX, data_bounds, data_key
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.core.shard_state import ShardState

COUNT_MAX: Final = 100_000  # so that one huge queue does not delay the alerts of all others
STEP_ROWS: Final = 256
STEP_BYTES: Final = 256 << 10
_PRIORITY_CHARS: Final = 2  # at the start of a job id
_PRIORITIES: Final = 256


class JobCounter:
    """Between steps the caller may lower `rows_max`, and must stop if the shard is no longer that of `state`."""

    def __init__(self, view: Callable[[], View], state: ShardState, now_ms: Callable[[], int], rows_max: int) -> None:
        self._view = view
        self._state = state
        self._now_ms = now_ms
        self.rows_max = rows_max  # for each state of each queue
        self.queues: list[QueueCounts] = []  # those with jobs or consumers, in key order

    def steps(self, name: str = "", start: bytes = b"") -> Iterator[bytes]:
        """Count one queue, or all from the key `start`. A step that ends a queue of a listing yields the key to
        continue from, and other steps nothing. StateCorrupt if rows cannot be read."""
        if name:
            yield from self._count(name)
            return
        start = max(start, QUEUE_PREFIX)
        while first := self._read(start, after_prefix(QUEUE_PREFIX), 1):
            key = first[0][0]
            tag, brace, _ = key.removeprefix(QUEUE_PREFIX).partition(b"}")
            name = tag.decode(errors="replace")
            if brace and name.encode() == tag and not queue_name_fault(name) and self._state.owns(key):
                yield from self._count(name)
            start = after_prefix(QUEUE_PREFIX + tag + brace) if brace else key + b"\0"
            yield start

    def _count(self, name: str) -> Iterator[bytes]:
        keys = QueueKeys(name)
        tally = _JobTally(self._view, keys, QueueCounts(name=name), self._now_ms)
        first_timed = keys.waiting(due_ms=1)  # many new delayed jobs must not hide the due ones behind them
        for start, end, add in (
            (keys.lease(), b"", tally.add_leases),
            (keys.held(), b"", tally.add_held),
            (keys.waiting(), first_timed, tally.add_waiting),
            (first_timed, after_prefix(keys.waiting()), tally.add_waiting),
            (keys.dead(), b"", tally.add_dead),
            (keys.ready(), b"", tally.add_ready),
        ):
            stopped_at = yield from self._scan(start, end or after_prefix(start), add)
            tally.counts.partial |= bool(stopped_at)
        # The oldest ready job may have a lower priority than all that were counted.
        for _ in range(_PRIORITIES if stopped_at else 0):
            if not (first := self._read(stopped_at, after_prefix(keys.ready()), 1)):
                break
            tally.note_ready_since(header_of(first[0][1]).update_ms)
            stopped_at = after_prefix(first[0][0][: len(keys.ready()) + _PRIORITY_CHARS])
            yield b""
        if tally.counts != QueueCounts(name=name):
            self.queues.append(tally.counts)

    def _scan(self, start: bytes, end: bytes, add: Callable[[list[Row]], None]) -> Generator[bytes, None, bytes]:
        """Returns the first key that was not counted, if there is one."""
        counted = 0
        while rows := self._read(start, end, STEP_ROWS):
            if counted >= self.rows_max:
                return rows[0][0]
            del rows[self.rows_max - counted :]
            add(rows)
            is_long = counted > 0  # a short queue is counted in one step, and so exactly
            counted, start = counted + len(rows), rows[-1][0] + b"\0"
            if is_long:
                yield b""
        return b""

    def _read(self, start: bytes, end: bytes, limit: int) -> list[Row]:
        rows, size = list[Row](), 0
        for key, row in self._view().scan(*data_bounds(start, end), limit=limit) if start < end else ():
            rows.append((key.removeprefix(DATA_PREFIX), row))
            if (size := size + len(row)) >= STEP_BYTES:
                break
        return rows


class _JobTally:
    def __init__(
        self, view: Callable[[], View], keys: QueueKeys, counts: QueueCounts, now_ms: Callable[[], int]
    ) -> None:
        self._view = view
        self._keys = keys
        self._now_ms = now_ms
        self.counts = counts

    def add_leases(self, rows: list[Row]) -> None:
        now_ms = self._now_ms()
        self.counts.consumers += sum(not header_of(row).expired(now_ms) for _, row in rows)

    def add_held(self, rows: list[Row]) -> None:
        """An expired lease is soon deleted, so an abandoned job has waited since it was taken."""
        keys, now_ms = self._keys, self._now_ms()
        leases = self._view().multi_get([data_key(keys.lease(keys.consumer_of(key))) for key, _ in rows])
        pairs = zip(rows, leases, strict=True)
        abandoned = [held for held, lease in pairs if lease is None or header_of(lease).expired(now_ms)]
        self.counts.running += len(rows) - len(abandoned)
        self.add_ready(abandoned)

    def add_waiting(self, rows: list[Row]) -> None:
        now_ms = self._now_ms()
        due = [due_ms for key, row in rows if (due_ms := self._due_ms(key, row)) <= now_ms]
        self.counts.delayed += len(rows) - len(due)
        self._add_ready_since(due)

    def add_dead(self, rows: list[Row]) -> None:
        self.counts.dead += len(rows)

    def add_ready(self, rows: list[Row]) -> None:
        self._add_ready_since([header_of(row).update_ms for _, row in rows])

    def note_ready_since(self, time_ms: int) -> None:
        self.counts.oldest_ready_ms = max(self.counts.oldest_ready_ms, self._now_ms() - time_ms)

    def _add_ready_since(self, times_ms: list[int]) -> None:
        if times_ms:
            self.counts.ready += len(times_ms)
            self.note_ready_since(min(times_ms))

    def _due_ms(self, key: bytes, row: bytes) -> int:
        if due_ms := self._keys.due_ms_of(key):
            return due_ms
        marker = decode_marker(value_of(row))
        return header_of(row).update_ms + (marker.delay_ms if marker else 0)
