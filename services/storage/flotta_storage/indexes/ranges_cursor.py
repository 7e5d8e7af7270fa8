"""A scan that merges several ranges of an index, with the invariants of `index_cursor.py`. Pure.

Bounds and returned keys are tails (`flotta_cluster/indexes/queries.py`). The entries of a row with several matching
items have the same tail, so no bound of a chunk or page can fall between them.
"""

from __future__ import annotations

from flotta_proto.flotta.storage_pb2 import ScanRange
from flotta_replica.api import FrozenView
from flotta_replica.merged_keys import KeyRanges

from flotta_storage.core.keys import PENDING_ENTRY_PREFIX
from flotta_storage.core.shard_state import ShardState
from flotta_storage.indexes.catalog import FIRST_VALID, POSITION_AT, POSITIONS_END, IndexSpec, entry_prefix
from flotta_storage.indexes.index_cursor import IndexCursor
from flotta_storage.scans.scan_cursor import STEP_ROWS


def entries_end(scan: ScanRange) -> bytes:
    """The key below which all entries of a scan lie."""
    _, high = _entry_ranges(scan, scan.heads[-1:]).outer_bounds()
    return high


def _entry_ranges(scan: ScanRange, heads: list[bytes]) -> KeyRanges:
    prefix = entry_prefix(scan.index_id)
    if heads:
        return KeyRanges(prefix, heads, scan.start, scan.end, scan.reverse)
    return KeyRanges(prefix, [b""], scan.start or FIRST_VALID, scan.end or POSITIONS_END, scan.reverse)


class RangesCursor(IndexCursor):
    def __init__(
        self,
        view: FrozenView,
        state: ShardState,
        spec: IndexSpec,
        scan: ScanRange,
        group_time_ms: int,
        wall_ms: int | None = None,
        *,
        checks_locks: bool = False,
    ) -> None:
        super().__init__(view, state, spec, scan, group_time_ms, wall_ms, checks_locks=checks_locks)
        self._merge_keys = view.merge_keys
        self._ranges = _entry_ranges(scan, scan.heads[:])
        self._head_parts = self._ranges.heads[0].count(b"#")
        self._take_entries = view.merge_keys(self._ranges)
        self._taken: list[bytes] = []  # for the last step, which stops early at large rows

    def locked_keys(self) -> list[bytes]:
        if not self._checks_locks:
            return []
        ranges = self._ranges
        start, end = self.covered()
        covered = KeyRanges(PENDING_ENTRY_PREFIX + ranges.prefix, ranges.heads, start or ranges.start, end)
        pending = [key.removeprefix(PENDING_ENTRY_PREFIX) for key in self._merge_keys(covered)(STEP_ROWS)]
        locked = [entry for entry in self._locked if self.has_passed(self._position_in(entry))]
        return [self._spec.key_of(entry) for entry in locked + pending]

    def _next_entries(self, count: int) -> list[bytes]:
        if self._last_entry:
            del self._taken[: self._taken.index(self._last_entry) + 1]
        self._taken += self._take_entries(max(count - len(self._taken), 0))
        return self._taken[:count]

    def _position_in(self, entry: bytes) -> bytes:
        return entry[POSITION_AT:].split(b"#", self._head_parts)[-1]

    def _position(self) -> bytes:
        last = self._position_in(self._last_entry)
        return last if self._scan.reverse else last + b"\x00"
