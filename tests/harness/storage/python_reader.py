"""The definition of a chunk of one shard, in Python. Tests compare the native reader with it."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_native import NodeScan
from flotta_proto.flotta.storage_pb2 import ReadGuarantee, ScanRange
from flotta_replica.view import Row
from flotta_storage.core import keys
from flotta_storage.core.rows import READ_AT_ONCE
from flotta_storage.replicas.read_gate import OpenIndex, ShardView
from flotta_storage.scans.chunks import Chunk
from flotta_storage.scans.index_positions import entry_ranges, position_in
from flotta_storage.scans.scan_cursor import STEP_BYTES, STEP_ROWS, Cursor


class PythonChunk(Chunk):
    reader: Cursor

    def __init__(self, request: NodeScan, views: list[ShardView], guarantee: ReadGuarantee.ValueType) -> None:
        super().__init__(request, views)
        self._first_locks = [self._first_lock(view, view.rows) for view in views]
        self.freeze()
        (view,) = self.views
        if self._index is None:
            self.reader = Cursor(view.rows, view.state, self._scan, view.group_ms, view.wall_ms())
        else:
            self.reader = IndexCursor(view, self._index, self._scan)
        self.reader.part.revision = view.revision
        self.reader.part.guarantee = guarantee

    def step(self) -> float:
        self.reader.step()
        return 1

    def overdue_view(self) -> ShardView | None:
        return self.views[0] if self.reader.overdue else None

    def _locked_entries(self, place: int) -> Sequence[bytes]:
        assert isinstance(self.reader, IndexCursor)
        return self.reader.locked


class IndexCursor(Cursor):
    """If the view checks locks, it must also have the rows of the locks."""

    def __init__(self, view: ShardView, index: OpenIndex, scan: ScanRange) -> None:
        super().__init__(view.rows, view.state, scan, view.group_ms, view.wall_ms())
        self._shard = view
        self._spec = index.spec
        self._encoder = index.encoder
        self.part.has_invalid_rows = index.has_invalid_rows
        self._ranges = entry_ranges(scan, scan.start, scan.end)
        self._entries = (entry for entry, _ in view.rows.stream_ranges(self._ranges))
        self._skips_queues = index.skips_queues
        self._last_entry = b""
        self.locked: list[bytes] = []  # the entries of the locked rows that were read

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
        for entry, row_key, row in zip(entries, row_keys, self._view.multi_get(row_keys), strict=True):
            # An entry outlives a row that was replaced while it was corrupt.
            if row is not None and has_entry(row_key, row, entry):
                rows.append((row_key, row))
                self._positions.append(position_in(entry, self._ranges))
        if self._shard.checks_locks:
            votes = self._shard.writers_of(user_keys)
            self.locked += [entry for entry, vote in zip(entries, votes, strict=True) if vote]
        return rows

    def _position(self) -> bytes:
        last = position_in(self._last_entry, self._ranges)
        return last if self._scan.reverse else last + b"\x00"
