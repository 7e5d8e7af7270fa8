"""A model of the chunk of one shard. Tests compare the native reader with it."""

from __future__ import annotations

from itertools import islice
from typing import Any

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_proto.flotta.storage_pb2 import ScanPart, ScanRange
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_replica.view import Row
from flotta_storage.core import keys
from flotta_storage.core.rows import READ_AT_ONCE, header_of, value_of
from flotta_storage.replicas.read_gate import OpenIndex, ShardView
from flotta_storage.scans.chunks import STEP_BYTES, STEP_ROWS, Chunk
from flotta_storage.scans.index_positions import entry_ranges, position_in

ROW_BYTES = 48  # counted for each row besides its key and value
READ_AHEAD_FACTOR = 4
_KEY_AT = len(keys.DATA_PREFIX)


class PythonChunk(Chunk):
    reader: Any

    def _open_reader(self, guarantee: Any) -> Any:
        self.freeze()
        (view,) = self.views
        reader = Cursor(view, self._scan) if self._index is None else IndexCursor(view, self._index, self._scan)
        reader.part.MergeFrom(ScanPart(revision=view.revision, guarantee=guarantee))
        return reader

    def step(self, *, is_short: bool = False) -> float:
        self.reader.step()
        return 1


def entry_of(key: bytes, row: bytes, keys_only: bool) -> KeyValue:
    version, create_ms, update_ms, expire_ms = header_of(row)
    entry = KeyValue(
        key=key, version=version, create_time_ms=create_ms, update_time_ms=update_ms, expire_time_ms=expire_ms
    )
    if keys_only:
        entry.value_bytes = len(value_of(row))
    else:
        entry.value = value_of(row)
    return entry


class Cursor:
    def __init__(self, view: ShardView, scan: ScanRange) -> None:
        state = view.state
        self._view = view
        self._state = state
        self._scan = scan
        self.checks_locks = view.checks_locks
        self._low = keys.data_key(scan.start)
        self._high = keys.data_key(scan.end) if scan.end else keys.DATA_END
        self._bytes_left = scan.bytes_max
        self.part = ScanPart(
            shard_id=state.shard_id, shard_index=state.shard_index, shard_count=state.shard_count, count=0
        )
        self._positions: list[bytes] = []  # in the order of an index: of the rows of the present step
        self._has_skipped = False  # expired rows, or those of other shards, in the last step
        self.ended = False
        self.overdue_shard: int | None = None

    def step(self) -> None:
        count = self.part.count
        rows, through = self._next_rows()
        for place, (row_key, row) in enumerate(rows):
            key = row_key[_KEY_AT:]
            header = header_of(row)
            if not self._state.owns(key) or header.expired(self._view.group_ms):
                continue
            position = self._positions[place] if self._positions else key
            if header.expired(self._view.wall_ms()):
                self.overdue_shard = 0
                self.ended = True
                return
            if not self._add(position, key, row):
                self._end_before(position)
                return
        self._has_skipped = self.part.count - count < len(rows)
        self.ended = through

    def _add(self, position: bytes, key: bytes, row: bytes) -> bool:
        """False: the row does not fit."""
        scan, part = self._scan, self.part
        if part.count == scan.rows_max:
            return False
        if not scan.count_only:
            value = b"" if scan.keys_only else value_of(row)
            size = len(position) if scan.positions_only else len(key) + len(value) + ROW_BYTES
            if size > self._bytes_left if scan.bytes_max else part.count:
                return False
            self._bytes_left -= size
            part.keys.append(position)
            if not scan.positions_only:
                part.entries.append(entry_of(key, row, scan.keys_only).SerializeToString())
        part.count += 1
        return True

    def rows_wanted(self) -> int:
        """Where rows are skipped, reading only the missing number would take ever smaller steps."""
        missing = self._scan.rows_max - self.part.count + 1
        return missing * READ_AHEAD_FACTOR if self._has_skipped else missing

    @property
    def rest(self) -> bytes:
        return self.part.rest

    def serialised(self) -> bytes:
        return self.part.SerializeToString()

    def stop(self) -> None:
        """End the piece where it is, after at least one step."""
        if not self.ended:
            self.ended = True
            self.part.rest = self._position()

    def _next_rows(self) -> tuple[list[Row], bool]:
        """About as many rows as are needed, and whether they are the last."""
        wanted = min(STEP_ROWS, self.rows_wanted())
        rows: list[Row] = []
        size = 0
        for row in self._view.rows.scan(self._low, self._high, reverse=self._scan.reverse, limit=wanted):
            rows.append(row)
            size += len(row[0]) + len(row[1])
            if size > STEP_BYTES:
                break
        if rows and self._scan.reverse:
            self._high = rows[-1][0]
        elif rows:
            self._low = rows[-1][0] + b"\x00"
        return rows, len(rows) < wanted and size <= STEP_BYTES

    def _position(self) -> bytes:
        bound = self._high if self._scan.reverse else self._low
        return bound[_KEY_AT:] if bound else b""

    def _end_before(self, key: bytes) -> None:
        self.ended = True
        self.part.rest = key + b"\x00" if self._scan.reverse else key


class IndexCursor(Cursor):
    """If the view checks locks, it must also have the rows of the locks."""

    def __init__(self, view: ShardView, index: OpenIndex, scan: ScanRange) -> None:
        super().__init__(view, scan)
        self._spec = index.spec
        self._encoder = index.encoder
        self.part.has_invalid_rows = index.has_invalid_rows
        self._ranges = entry_ranges(scan, scan.start, scan.end)
        self._entries = (entry for entry, _ in view.rows.stream_ranges(self._ranges))
        self._skips_queues = index.skips_queues
        self._last_entry = b""
        self.locked: list[bytes] = []  # the entries of the locked rows that were read

    def locked_entries(self, place: int) -> list[bytes]:
        return self.locked

    def _next_rows(self) -> tuple[list[Row], bool]:
        wanted = min(STEP_ROWS, self.rows_wanted())
        self._positions = []
        rows: list[Row] = []
        size = 0
        while wanted and size <= STEP_BYTES:
            count = min(READ_AT_ONCE, wanted)
            entries = list(islice(self._entries, count))
            batch = self._read_rows(entries)
            rows += batch
            if len(entries) < count:
                return rows, True
            self._last_entry = entries[-1]
            size += sum(len(row) for _, row in batch)
            wanted -= count
        return rows, False

    def _read_rows(self, entries: list[bytes]) -> list[Row]:
        """Also notes their positions and locks."""
        if self._skips_queues:
            entries = [entry for entry in entries if not self._spec.key_of(entry).startswith(QUEUE_PREFIX)]
        has_entry = self._encoder.has_entry
        user_keys = [self._spec.key_of(entry) for entry in entries]
        row_keys = [keys.DATA_PREFIX + key for key in user_keys]
        rows: list[Row] = []
        for entry, row_key, row in zip(entries, row_keys, self._view.rows.multi_get(row_keys), strict=True):
            # An entry outlives a row that was replaced while it was corrupt.
            if row is not None and has_entry(row_key, row, entry):
                rows.append((row_key, row))
                self._positions.append(position_in(entry, self._ranges))
        if self._view.checks_locks:
            votes = self._view.writers_of(user_keys)
            self.locked += [entry for entry, vote in zip(entries, votes, strict=True) if vote]
        return rows

    def _position(self) -> bytes:
        last = position_in(self._last_entry, self._ranges)
        return last if self._scan.reverse else last + b"\x00"
