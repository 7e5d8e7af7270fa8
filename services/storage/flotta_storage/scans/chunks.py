"""A chunk under way: the reader of one request, over the views that the read gate has opened for it. Pure.

This module chooses the streams of keys. The native reader (`native/src/py/scan_reader.rs`) turns them into the reply.

Invariant: all steps of a chunk read the states in which it was opened.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final

from flotta_native import NodeScan, ScanReader
from flotta_proto.flotta.storage_pb2 import ScanRange
from flotta_replica.api import FrozenView, Row, View
from flotta_replica.merged_keys import KeyRanges

from flotta_storage.core.keys import DATA_PREFIX, NAMED_END
from flotta_storage.core.locking.key_locks import Footprint, first_unreadable
from flotta_storage.replicas.read_gate import OpenIndex, ShardView
from flotta_storage.scans.client_view import KeyFilter
from flotta_storage.scans.index_positions import entry_ranges
from flotta_storage.scans.read_locks import blocking_keys, covered_range, is_covered
from flotta_storage.scans.special_keys import SPECIAL_KEYS_MAX, SpecialKeys, list_special_keys

STEP_ROWS: Final = 128  # about half a millisecond
STEP_BYTES: Final = 256 << 10
STEP_KEYS: Final = 2_048  # that are counted without their rows; about a millisecond
SHORT_STEP_DIVISOR: Final = 4
BLOCK_KEYS: Final = 256  # a write makes the next count read this many again
EXPIRED_KEYS_MAX: Final = 128  # of a shard, for a count in the order of keys


class ChunkRefused(Exception):
    """These views cannot answer the request. The text says why."""


class Chunk:
    """The rows of one reply, while they are being read. Call `freeze` before any of the replicas applies an entry,
    unless the chunk is closed by then.

    `looked_up` has the only keys that a scan of one frozen view wants. Raises ChunkRefused or StateCorrupt."""

    _frozen: Sequence[FrozenView] = ()
    _first_locks: Sequence[bytes | None] = ()  # of each view, in the order of keys

    def __init__(
        self, request: NodeScan, views: Sequence[ShardView], guarantee: int, *, looked_up: Sequence[bytes] = ()
    ) -> None:
        self.views = views
        self._request = request
        self._looked_up = looked_up
        index_id = request.index_id
        self._index = None if index_id is None else _index_of(views, index_id)
        if len(views) > 1 and len({(view.state.table, view.state.shard_count) for view in views}) > 1:
            raise ChunkRefused("the shards differ in their table or shard count")
        self.reader = self._open_reader(guarantee)
        if self.reader.checks_locks:
            self._first_locks = [self._first_lock(view) for view in views]

    def step(self, *, is_short: bool = False) -> float:
        """Read some rows, and return about how much of a full step that took. `is_short`: fewer, unless the request
        would fit into a full step."""
        divisor = SHORT_STEP_DIVISOR if is_short and self._scan.rows_max >= STEP_ROWS else 1
        return self.reader.step(self, STEP_ROWS, STEP_BYTES, STEP_KEYS, divisor)

    def stream_span(self, place: int, low: bytes, high: bytes) -> Iterator[Row]:
        """The stored keys of one shard in a span whose number the reader does not remember."""
        return self._stream_keys(place, KeyRanges(b"", [b""], low, high, self._scan.reverse))

    def stream_rest(self, place: int, cut: bytes) -> Iterator[Row]:
        """The keys of one shard from this tail on, or all of them, for the reader."""
        ranges = self._ranges
        if cut:
            ranges = ranges._replace(end=cut) if ranges.reverse else ranges._replace(start=cut)
        return self._stream_keys(place, ranges)

    def overdue_view(self) -> ShardView | None:
        """The shard in which a row has expired by the clock alone. No row of the chunk may be returned then."""
        place = self.reader.overdue_shard
        return None if place is None else self.views[place]

    def blocker(self) -> tuple[ShardView, Footprint] | None:
        """The shard and the locked keys that an ended chunk has to wait for."""
        for place, view in enumerate(self.views):
            if view.checks_locks and (locked := self._locked_keys(place)) is not None:
                return view, locked
        return None

    def freeze(self) -> None:
        """Replace the live views."""
        if not self.views[0].is_live:
            return
        _, high = self._ranges.outer_bounds()
        self._frozen = [
            view.replica.machine.freeze_below(NAMED_END if view.checks_locks and self._index else high)
            for view in self.views
        ]
        self.views = [view.with_rows(frozen) for view, frozen in zip(self.views, self._frozen, strict=True)]

    def close(self) -> None:
        for frozen in self._frozen:
            frozen.close()

    @cached_property
    def _scan(self) -> ScanRange:
        return ScanRange.FromString(self._request.range)

    @cached_property
    def _ranges(self) -> KeyRanges:
        scan = self._scan
        if self._index is None:
            return KeyRanges(DATA_PREFIX, [b""], scan.start, scan.end, scan.reverse)
        return entry_ranges(scan, scan.start, scan.end)

    def _stream_keys(self, place: int, ranges: KeyRanges) -> Iterator[Row]:
        """A count of several ranges seeks back and forth between them, and a live stream has a fixed upper bound."""
        rows = self.views[place].live_rows
        if rows is not None and len(self._ranges.heads) == 1:
            return rows.stream_keys(*ranges.outer_bounds(), reverse=ranges.reverse)
        self.freeze()
        return self.views[place].rows.stream_ranges(ranges)

    def _first_lock(self, view: ShardView) -> bytes | None:
        if self._index is not None or not view.checks_locks:
            return None
        scan = self._scan
        rows: View = KeyFilter(view.rows, self._looked_up) if self._looked_up else view.rows
        return first_unreadable(rows, view.ledger(), scan.start, scan.end, view.group_ms, reverse=scan.reverse)

    def _locked_keys(self, place: int) -> Footprint | None:
        scan = self._scan
        # The shards of a count end at different keys, so each is taken to be counted to its end.
        rest = b"" if scan.count_only and len(self.views) > 1 else self.reader.rest
        if self._index is None:
            first = self._first_locks[place]
            is_blocked = first is not None and is_covered(scan, rest, first)
            return Footprint(scans=[covered_range(scan, rest)]) if is_blocked else None
        keys = blocking_keys(self.views[place], self._index.spec, scan, rest, self.reader.locked_entries(place))
        return Footprint(reads=keys) if keys else None

    def _open_reader(self, guarantee: int) -> ScanReader:
        request = self._request
        if self._looked_up:
            (view,) = self.views
            assert not view.is_live and self._index is None, "only snapshots have lookups, in the order of keys"
            rows = KeyFilter(view.rows, self._looked_up).scan(*self._ranges.outer_bounds(), reverse=self._scan.reverse)
            return ScanReader.of_rows(request, self.views, None, guarantee, [rows])
        if request.is_plain_page and self.views[0].is_live:
            return ScanReader.of_live_rows(request, self.views, self._index, guarantee)
        special_keys = self._list_special_keys() if self._scan.count_only or self._scan.positions_only else None
        if special_keys is not None and self._counts_blocks():
            reader = ScanReader.of_blocks(
                request, self.views, self._index, guarantee, special_keys, self._ranges, BLOCK_KEYS
            )
            if reader.checks_locks and len(self._ranges.heads) > 1:
                self.freeze()  # `blocker` reads several ranges
            return reader
        self.freeze()  # its streams share an iterator between ranges, and pass small gaps at full speed
        streams = [view.rows.stream_ranges(self._ranges) for view in self.views]
        if special_keys is None:
            return ScanReader.of_rows(request, self.views, self._index, guarantee, streams)
        return ScanReader.of_keys(request, self.views, self._index, guarantee, streams, special_keys)

    def _counts_blocks(self) -> bool:
        """Whether blocks can count: each stored key, but for the special ones, adds one to the result."""
        index = self._index
        if index is not None and (index.skips_queues or (index.spec.has_list and len(self._ranges.heads) > 1)):
            return False
        return self._scan.count_only and not self._request.has_totals

    def _list_special_keys(self) -> list[SpecialKeys] | None:
        """The special keys of each shard; None if it is better to read the rows. In the order of keys, a row is cheaper
        to read than to list, so a list serves only to count blocks."""
        has_index = self._index is not None
        limit = max(1, SPECIAL_KEYS_MAX // len(self.views))
        if not has_index:
            if not self.views[0].is_live:
                return None  # a snapshot knows no gaps, so it would pass all tombstones of the expiry index
            limit = min(limit, EXPIRED_KEYS_MAX) if self._scan.count_only else 1
        listed = []
        for view in self.views:
            if (special := list_special_keys(view, limit, lists_locks=has_index)) is None:
                return None
            listed.append(special)
        return listed


def _index_of(views: Sequence[ShardView], index_id: int) -> OpenIndex | None:
    """The index of all views, which has invalid rows if it has any in one of them."""
    chosen = None
    for view in views:
        if (index := view.index(index_id)) is None:
            raise ChunkRefused(f"the index is not built yet in {view.state.shard_id}")
        if chosen is None or index.has_invalid_rows:
            chosen = index
    return chosen
