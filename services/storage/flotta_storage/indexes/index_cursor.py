"""A scan in the order of a secondary index, with the invariants of `scans/scan_cursor.py`. Pure.

Bounds and returned keys are positions. An open part matters only if it moves a row into or out of the range that was
read, or changes one there, so a stuck transaction does not block every query.
"""

from __future__ import annotations

from flotta_proto.flotta.storage_pb2 import ScanPart, ScanRange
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
    entry_prefix,
)
from flotta_storage.scans.scan_cursor import STEP_BYTES, STEP_ROWS, Cursor


def readable_index(catalog: IndexCatalog, scan: ScanRange) -> IndexSpec | None:
    index = catalog.by_id.get(scan.index_id)
    return None if index is None or index.phase is IndexPhase.FILLING else index.spec


def entry_bounds(index_id: int, start: bytes, end: bytes) -> tuple[bytes, bytes]:
    prefix = entry_prefix(index_id)
    return prefix + (start or FIRST_VALID), prefix + (end or POSITIONS_END)


def with_positions(block: bytes, positions: dict[bytes, bytes]) -> bytes:
    """Replace the `keys` of a serialised `ScanPart` by their positions."""
    part = ScanPart.FromString(block)
    part.keys[:] = map(positions.__getitem__, part.keys[:])
    return part.SerializeToString()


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
        self._spec, self._checks_locks = spec, checks_locks
        self._low, self._high = entry_bounds(spec.id, scan.start, scan.end)
        self._positions: dict[bytes, bytes] = {}  # by key, of the rows that may be returned
        self._last_entry = b""
        self._locked: list[bytes] = []  # entries

    def serialised(self) -> bytes:
        return with_positions(super().serialised(), self._positions)

    def locked_keys(self) -> list[bytes]:
        """Keys whose open parts may change this chunk, once it has ended."""
        if not self._checks_locks:
            return []
        (low, high), prefix = entry_bounds(self._spec.id, *self.covered()), keys.PENDING_ENTRY_PREFIX
        pending = [key[len(prefix) :] for key, _ in self._view.scan(prefix + low, prefix + high, limit=STEP_ROWS)]
        return [self._spec.key_of(entry) for entry in self._locked + pending if low <= entry < high]

    def _next_rows(self) -> tuple[list[Row], bool]:
        view, spec, scan = self._view, self._spec, self._scan
        wanted = min(STEP_ROWS, scan.rows_max - self.part.count + 1)
        entries = [entry for entry, _ in view.scan(self._low, self._high, reverse=scan.reverse, limit=wanted)]
        rows, size = list[Row](), 0
        if scan.count_only:
            self._positions.clear()
        for start in range(0, len(entries), READ_AT_ONCE):
            if size > STEP_BYTES:
                return rows, False
            batch = entries[start : start + READ_AT_ONCE]
            user_keys = [spec.key_of(entry) for entry in batch]
            row_keys = [keys.DATA_PREFIX + key for key in user_keys]
            stored = list(zip(row_keys, view.multi_get(row_keys), strict=True))
            current = spec.entries(stored)  # an entry outlives a row that was replaced while it was corrupt
            for entry, key, (row_key, row) in zip(batch, user_keys, stored, strict=True):
                if row is not None and entry in current:
                    rows.append((row_key, row))
                    self._positions[key] = entry[POSITION_AT:]
                    size += len(row)
            if self._checks_locks:
                votes = writers_of(view, user_keys, self._group_time_ms)
                self._locked += [entry for entry, vote in zip(batch, votes, strict=True) if vote]
            self._last_entry = batch[-1]
        return rows, len(entries) < wanted

    def _advance(self, rows: list[Row]) -> None:
        super()._advance([(self._last_entry, b"")])

    def _position(self) -> bytes:
        return (self._high if self._scan.reverse else self._low)[POSITION_AT:]

    def _end_before(self, key: bytes) -> None:
        super()._end_before(self._positions[key])
