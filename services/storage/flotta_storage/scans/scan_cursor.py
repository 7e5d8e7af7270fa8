"""A cursor over one shard's chunk of a scan, which reads a frozen view in small steps. Pure.

Invariants:
- All rows come from one state, in which the shard owns them. Rows that have expired by group time are left out.
- Each step reads some rows, or ends the chunk. `rest` is where the unread rows begin, so a scan that resumes there
  misses no row and gets none twice.
- With `wall_ms`, a row that has expired by this clock, but not by group time, ends the chunk as `overdue`. No row of
  the chunk may be returned then.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from flotta_cluster.indexes.queries import ANY_OF_MAX
from flotta_cluster.indexes.values import INDEXED_BYTES_MAX
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, POSITION_BYTES_MAX, SCAN_ROWS_MAX
from flotta_native import RowMerge, take_rows
from flotta_proto.flotta.storage_pb2 import ScanPart, ScanRange
from flotta_replica.api import LiveView, View
from flotta_replica.view import Row

from flotta_storage.core import keys
from flotta_storage.core.limits import Refusal
from flotta_storage.core.shard_state import ShardState

STEP_ROWS: Final = 128  # about half a millisecond
READ_AHEAD_FACTOR: Final = 4
STEP_BYTES: Final = 256 << 10
SCAN_BYTES_MAX: Final = 8 << 20  # except for a single row; a reply is one message, and has each key twice

_KEY_AT: Final = len(keys.DATA_PREFIX)


def check_scan(scan: ScanRange) -> Refusal | None:
    """The first invalid field of a scan."""
    if not 0 < scan.rows_max <= SCAN_ROWS_MAX:
        return Refusal("scan.rows_max", f"scan.rows_max is {scan.rows_max}, it must be 1 to {SCAN_ROWS_MAX}")
    if scan.bytes_max > SCAN_BYTES_MAX:
        return Refusal("scan.bytes_max", f"scan.bytes_max is {scan.bytes_max}, the limit is {SCAN_BYTES_MAX}")
    limit = POSITION_BYTES_MAX if scan.index_id else KEY_BYTES_MAX + 1  # the successor of a key has one byte more
    for name, bound in (("start", scan.start), ("end", scan.end)):
        if len(bound) > limit:
            return Refusal(f"scan.{name}", f"scan.{name} has {len(bound)} bytes, the limit is {limit}")
    if scan.positions_only and not scan.keys_only:
        return Refusal("scan.positions_only", "scan.positions_only needs scan.keys_only")
    return _check_heads(scan) if scan.heads else None


def _check_heads(scan: ScanRange) -> Refusal | None:
    if not scan.index_id or len(scan.heads) > ANY_OF_MAX:
        return Refusal("scan.heads", f"scan.heads needs scan.index_id, and the limit is {ANY_OF_MAX} heads")
    if not _are_valid_heads(tuple(scan.heads[:])):
        text = f"scan.heads must ascend, each with the same number of key parts in at most {INDEXED_BYTES_MAX} bytes"
        return Refusal("scan.heads", text)
    return None


@lru_cache(maxsize=1)  # the shards of a node get the same heads, one after the other
def _are_valid_heads(heads: tuple[bytes, ...]) -> bool:
    parts = heads[0].count(b"#")
    are_alike = all(head.count(b"#") == parts and head.endswith(b"#") for head in heads)
    return are_alike and max(map(len, heads)) <= INDEXED_BYTES_MAX and all(map(operator.lt, heads, heads[1:]))


def end_of(scan: ScanRange) -> bytes:
    """The key before which the rows of a piece end."""
    return keys.data_key(scan.end) if scan.end else keys.DATA_END


class Cursor:
    """A piece under way. `part` describes the rows found so far, which only `serialised` includes."""

    def __init__(
        self, view: View, state: ShardState, scan: ScanRange, group_time_ms: int, wall_ms: int | None = None
    ) -> None:
        self._view = view
        self._state = state
        self._scan = scan
        self._group_time_ms = group_time_ms
        self._wall_ms = wall_ms
        self._low = keys.data_key(scan.start)
        self._high = end_of(scan)
        self._bytes_left = scan.bytes_max
        self.part = ScanPart(
            shard_id=state.shard_id, shard_index=state.shard_index, shard_count=state.shard_count, count=0
        )
        self._blocks: list[bytes] = []
        self._positions: list[bytes] = []  # in the order of an index: of the rows of the present step
        self._has_skipped = False  # expired rows, or those of other shards, in the last step
        self.ended = False
        self.overdue = False

    def step(self) -> None:
        scan = self._scan
        part = self.part
        rows, through = self._next_rows()
        block, count, size, end, self.overdue = take_rows(
            rows,
            _KEY_AT,
            self._owned(rows),
            self._group_time_ms,
            self._wall_ms,
            scan.rows_max - part.count,
            self._bytes_left if scan.bytes_max else None,
            not part.count,
            scan.keys_only,
            scan.count_only,
            self._positions,
        )
        self._blocks.append(block)
        part.count += count
        self._bytes_left -= size
        self._has_skipped = count < len(rows)
        if self.overdue:
            self.ended = True
        elif end < len(rows):
            self._end_before(self._position_of(rows, end))
        else:
            self.ended = through
            self._advance(rows)

    def rows_wanted(self) -> int:
        """Where rows are skipped, reading only the missing number would take ever smaller steps."""
        missing = self._scan.rows_max - self.part.count + 1
        return missing * READ_AHEAD_FACTOR if self._has_skipped else missing

    def serialised(self) -> bytes:
        data = b"".join((*self._blocks, self.part.SerializeToString()))
        if not self._scan.positions_only:
            return data
        part = ScanPart.FromString(data)
        part.ClearField("entries")
        return part.SerializeToString()

    def has_passed(self, key: bytes) -> bool:
        """Whether an ended piece says something about this key of the scan's range."""
        rest = self.part.rest
        return not rest or (rest <= key if self._scan.reverse else key < rest)

    def covered(self) -> tuple[bytes, bytes]:
        """The range that an ended piece has read."""
        scan = self._scan
        rest = self.part.rest
        return (rest or scan.start, scan.end) if scan.reverse else (scan.start, rest or scan.end)

    def locked_keys(self) -> list[bytes]:
        """Only for other orders: in key order, `first_unreadable` finds locks in advance."""
        return []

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
        for row in self._view.scan(self._low, self._high, reverse=self._scan.reverse, limit=wanted):
            rows.append(row)
            size += len(row[0]) + len(row[1])
            if size > STEP_BYTES:
                return rows, False
        return rows, len(rows) < wanted

    def _owned(self, rows: list[Row]) -> Sequence[bool]:
        """Whether the shard owns each row; empty if it certainly owns all."""
        state = self._state
        return state.own([row_key[_KEY_AT:] for row_key, _ in rows]) if state.shard_count > 1 or state.sealed else ()

    def _position_of(self, rows: list[Row], place: int) -> bytes:
        return self._positions[place] if self._positions else rows[place][0][_KEY_AT:]

    def _advance(self, rows: list[Row]) -> None:
        if rows and self._scan.reverse:
            self._high = rows[-1][0]
        elif rows:
            self._low = rows[-1][0] + b"\x00"

    def _position(self) -> bytes:
        bound = self._high if self._scan.reverse else self._low
        return bound[_KEY_AT:] if bound else b""

    def _end_before(self, key: bytes) -> None:
        self.ended = True
        self.part.rest = key + b"\x00" if self._scan.reverse else key


class StreamCursor(Cursor):
    """Reads the present state of a shard without foreign keys through one stream, which needs no Python for each row.
    Counts use it, because under overload they replace merged counts, and must not be much slower than those."""

    def __init__(
        self, view: LiveView, state: ShardState, scan: ScanRange, group_time_ms: int, wall_ms: int | None
    ) -> None:
        super().__init__(view, state, scan, group_time_ms, wall_ms)
        self._rows = RowMerge(scan.reverse)
        if self._low < self._high:
            self._rows.add(view.stream(self._low, self._high, reverse=scan.reverse))  # this freezes the state

    def _next_rows(self) -> tuple[list[Row], bool]:
        wanted = min(STEP_ROWS, self.rows_wanted())
        rows, size = self._rows.take(wanted, STEP_BYTES)
        return rows, len(rows) < wanted and size <= STEP_BYTES

    def _owned(self, rows: list[Row]) -> Sequence[bool]:
        return ()
