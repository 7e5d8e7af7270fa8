"""A scan in the order of a secondary index, with the invariants of `scans/scan_cursor.py`. Pure.

Bounds and returned keys are positions. An open part matters only if it moves a row into or out of the range that was
read, or changes one there, so a stuck transaction does not block every query.
"""

from __future__ import annotations

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_proto.flotta.storage_pb2 import ScanRange
from flotta_replica.api import View
from flotta_replica.view import Row

from flotta_storage.core import keys
from flotta_storage.core.key_locks import writers_of
from flotta_storage.core.rows import READ_AT_ONCE
from flotta_storage.core.shard_state import ShardState
from flotta_storage.indexes.catalog import (
    FIRST_VALID,
    POSITION_AT,
    POSITIONS_END,
    IndexCatalog,
    IndexPhase,
    IndexSpec,
    encoder_of,
    entry_prefix,
)
from flotta_storage.indexes.invalid_rows import has_queue_entries
from flotta_storage.scans.scan_cursor import STEP_BYTES, STEP_ROWS, Cursor


def readable_index(catalog: IndexCatalog, scan: ScanRange) -> IndexSpec | None:
    index = catalog.by_id.get(scan.index_id)
    return None if index is None or index.phase is IndexPhase.FILLING else index.spec


def entry_bounds(index_id: int, start: bytes, end: bytes) -> tuple[bytes, bytes]:
    prefix = entry_prefix(index_id)
    return prefix + (start or FIRST_VALID), prefix + (end or POSITIONS_END)


class IndexCursor(Cursor):
    """With `checks_locks`, the view must also have the locks and the pending entries."""

    def __init__(
        self,
        view: View,
        state: ShardState,
        spec: IndexSpec,
        scan: ScanRange,
        group_time_ms: int,
        wall_ms: int | None = None,
        *,
        checks_locks: bool = False,
    ) -> None:
        super().__init__(view, state, scan, group_time_ms, wall_ms)
        self._spec = spec
        self._checks_locks = checks_locks
        self._low, self._high = entry_bounds(spec.id, scan.start, scan.end)
        self._skips_queues = has_queue_entries(spec, state.table)
        self._last_entry = b""
        self._locked: list[bytes] = []  # entries

    def locked_keys(self) -> list[bytes]:
        """Keys whose open parts may change this chunk, once it has ended."""
        if not self._checks_locks:
            return []
        (low, high) = entry_bounds(self._spec.id, *self.covered())
        prefix = keys.PENDING_ENTRY_PREFIX
        pending = [key[len(prefix) :] for key, _ in self._view.scan(prefix + low, prefix + high, limit=STEP_ROWS)]
        return [self._spec.key_of(entry) for entry in self._locked + pending if low <= entry < high]

    def _next_rows(self) -> tuple[list[Row], bool]:
        wanted = min(STEP_ROWS, self.rows_wanted())
        entries = self._next_entries(wanted)
        self._positions = []
        rows: list[Row] = []
        size = 0
        for start in range(0, len(entries), READ_AT_ONCE):
            if size > STEP_BYTES:
                return rows, False
            batch = entries[start : start + READ_AT_ONCE]
            self._last_entry = batch[-1]
            if self._skips_queues:
                batch = [entry for entry in batch if not self._spec.key_of(entry).startswith(QUEUE_PREFIX)]
            batch_rows = self._read_rows(batch)
            rows += batch_rows
            size += sum(len(row) for _, row in batch_rows)
        return rows, len(entries) < wanted

    def _next_entries(self, count: int) -> list[bytes]:
        """The entries after the last one that a step has used."""
        return [entry for entry, _ in self._view.scan(self._low, self._high, reverse=self._scan.reverse, limit=count)]

    def _position_in(self, entry: bytes) -> bytes:
        return entry[POSITION_AT:]

    def _read_rows(self, entries: list[bytes]) -> list[Row]:
        """Also notes their positions and locks."""
        has_entry = encoder_of(self._spec).has_entry
        user_keys = [self._spec.key_of(entry) for entry in entries]
        row_keys = [keys.DATA_PREFIX + key for key in user_keys]
        rows: list[Row] = []
        for entry, row_key, row in zip(entries, row_keys, self._view.multi_get(row_keys), strict=True):
            # An entry outlives a row that was replaced while it was corrupt.
            if row is not None and has_entry(row_key, row, entry):
                rows.append((row_key, row))
                self._positions.append(self._position_in(entry))
        if self._checks_locks:
            votes = writers_of(self._view, user_keys, self._group_time_ms)
            self._locked += [entry for entry, vote in zip(entries, votes, strict=True) if vote]
        return rows

    def _advance(self, rows: list[Row]) -> None:
        super()._advance([(self._last_entry, b"")])

    def _position(self) -> bytes:
        return (self._high if self._scan.reverse else self._low)[POSITION_AT:]
