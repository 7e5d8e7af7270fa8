"""Counts the entries of an index, or lists their positions, without reading their rows. Pure.

Invariant: it finds the rows that `ranges_cursor.py` finds. The expiry index says which have expired, and the lock rows
which are locked. Where those do not suffice, `open_index_cursor` chooses a cursor that reads rows.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Mapping
from itertools import accumulate
from typing import Final, NamedTuple

from flotta_proto.flotta.storage_pb2 import ScanRange
from flotta_replica.api import FrozenView, View

from flotta_storage.core import keys
from flotta_storage.core.key_locks import writers_of
from flotta_storage.core.shard_state import ShardState, Stage
from flotta_storage.indexes.catalog import POSITION_AT, IndexSpec
from flotta_storage.indexes.index_cursor import IndexCursor
from flotta_storage.indexes.invalid_rows import has_queue_entries
from flotta_storage.indexes.ranges_cursor import RangesCursor

STEP_ENTRIES: Final = 2_048  # about a millisecond
SPECIAL_KEYS_MAX: Final = 2_048  # of each kind; they are listed in one step


class IndexState(NamedTuple):
    """One index of a shard, in the state that a chunk reads."""

    frozen: FrozenView  # may end after the entries, or with `checks_locks` after the pending ones
    whole: View  # all rows of that state; used only while the cursor is opened
    shard: ShardState
    spec: IndexSpec
    group_time_ms: int
    wall_ms: int | None
    checks_locks: bool


class _SpecialKeys(NamedTuple):
    expired_ms: Mapping[bytes, int]  # by key, of the rows that have expired by group time or by the clock
    locked: Collection[bytes]


def open_index_cursor(index: IndexState, scan: ScanRange) -> IndexCursor:
    """The cheapest cursor that can answer the scan."""
    if (scan.count_only or scan.positions_only) and (special := _list_special_keys(index)) is not None:
        return EntryCursor(index, scan, special)
    kind = RangesCursor if scan.heads else IndexCursor
    return kind(
        index.frozen, index.shard, index.spec, scan, index.group_time_ms, index.wall_ms, checks_locks=index.checks_locks
    )


def _list_special_keys(index: IndexState) -> _SpecialKeys | None:
    """None: only the rows show which entries count."""
    view = index.whole
    may_have_foreign_rows = index.shard.stage is not Stage.SERVES or view.get(keys.SPLIT_KEY) is not None
    if may_have_foreign_rows or has_queue_entries(index.spec, index.shard.table):
        return None
    now_ms = max(index.group_time_ms, index.wall_ms or 0)
    due = [keys.split_expiry_key(key) for key, _ in view.scan(*keys.expiry_bounds(now_ms), limit=SPECIAL_KEYS_MAX)]
    if due and view.get(keys.CLEARED_KEY) is not None:
        return None  # the expiry index may still list an earlier row with the same key
    locks = view.scan(keys.LOCK_PREFIX, keys.LOCK_END, limit=SPECIAL_KEYS_MAX) if index.checks_locks else ()
    locked = {key.removeprefix(keys.LOCK_PREFIX) for key, _ in locks}
    if SPECIAL_KEYS_MAX in (len(due), len(locked)):
        return None
    return _SpecialKeys({key: expire_ms for expire_ms, key in due}, locked)


class EntryCursor(RangesCursor):
    def __init__(self, index: IndexState, scan: ScanRange, special: _SpecialKeys) -> None:
        super().__init__(
            index.frozen, index.shard, index.spec, scan, index.group_time_ms, checks_locks=index.checks_locks
        )
        self._special = special

    def step(self) -> None:
        rows_left = self._scan.rows_max - self.part.count
        wanted = min(STEP_ENTRIES, rows_left + 1)
        entries = self._take_entries(wanted)
        live = self._live_entries(entries) if self._special.expired_ms or self._special.locked else entries
        count = min(len(live), rows_left) if self._scan.count_only else self._add_positions(live[:rows_left])
        self.part.count += count
        if count < len(live):
            self._end_before(self._position_in(live[count]))
        elif len(entries) < wanted or self.overdue:
            self.ended = True
        else:
            self._last_entry = entries[-1]

    def serialised(self) -> bytes:
        return self.part.SerializeToString()

    def _live_entries(self, entries: list[bytes]) -> list[bytes]:
        """Also notes locks, and rows that only the clock has expired."""
        expired_ms, locked = self._special
        live = []
        for entry in entries:
            key = self._spec.key_of(entry)
            if key in locked and any(writers_of(self._view, [key], self._group_time_ms)):
                self._locked.append(entry)
            if key not in expired_ms:
                live.append(entry)
            elif expired_ms[key] > self._group_time_ms:
                self.overdue = True
        return live

    def _add_positions(self, entries: list[bytes]) -> int:
        """Returns how many fit into the chunk. The first always does."""
        if self._head_parts:
            positions = list(map(self._position_in, entries))
        else:
            positions = [entry[POSITION_AT:] for entry in entries]
        size = sum(map(len, positions))
        if size > self._bytes_left:
            fitting = bisect_right(list(accumulate(map(len, positions))), self._bytes_left)
            del positions[fitting if self.part.count else max(fitting, 1) :]
        self._bytes_left -= size
        self.part.keys.extend(positions)
        return len(positions)
