"""Reads rows from a RocksDB iterator in blocks, and jumps over known gaps.

To reach the next row, RocksDB passes all tombstones in between, at 0.1 to 0.3 µs each. A step that took long has
probably passed many, so the range between its two rows is reported as a gap. RocksDB itself knows no gaps: a step that
begins before one would walk through it. So a scan looks up the last row before the next gap (`edge`), and continues
from there at the end of the gap.

Invariant: when an iterator ends, its status is checked. So a damaged block is an error, and never a gap.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Final

from rocksdict import RdictIter

from flotta_replica.api import KnownGaps, Row

BLOCK_BYTES: Final = 256 << 10
LONG_STEP_NS: Final = 20_000  # usual steps take 1 to 10 µs. A longer one passed many tombstones, or read the disk

HasRow = Callable[[bytes, bytes], bool]
"""(low, high): whether the live state has a row in this range. A scan asks only while it shows the live state."""

_NEXT_KEY = b"\x00"  # a key followed by this byte is the next possible key


def scan_up(
    rows: RdictIter, low: bytes, high: bytes | None, rows_max: int, gaps: KnownGaps | None, has_row: HasRow
) -> tuple[list[Row], bool]:
    """The first rows with low <= key < high, and whether there may be more."""
    if gaps is None:
        return _take_all_up(rows, low, high, rows_max)
    block: list[Row] = []
    size = 0
    behind = low  # there is no row between this key and the next one that is found
    edge: bytes | None = None  # the last row before the next gap
    ask = True
    began_ns = perf_counter_ns()
    rows.seek(_past_up(has_row, low, high, gaps))
    while True:
        took_ns = perf_counter_ns() - began_ns
        if not rows.valid():
            rows.status()
            if took_ns >= LONG_STEP_NS and high is not None:
                gaps.learn(behind, high, took_ns)
            return block, False
        key = rows.key()
        if took_ns >= LONG_STEP_NS:
            gaps.learn(behind, key, took_ns)
        if high is not None and key >= high:
            return block, False
        value = rows.value()
        block.append((key, value))
        size += len(key) + len(value)
        if len(block) == rows_max or size > BLOCK_BYTES:
            return block, True
        behind = key + _NEXT_KEY
        if ask:
            gap, ask = gaps.above(behind), False
            if gap is not None and (high is None or gap[0] <= high):
                began_ns = perf_counter_ns()
                _seek_below(rows, gap[0])  # finds at least the current row
                edge = _key_of(rows)
                gaps.learn(edge + _NEXT_KEY, gap[0], perf_counter_ns() - began_ns)
        began_ns = perf_counter_ns()
        if key == edge:
            rows.seek(_past_up(has_row, behind, high, gaps))
            ask = True
        elif _key_of(rows) == key:
            rows.next()
        else:
            rows.seek(behind)


def _take_all_up(rows: RdictIter, low: bytes, high: bytes | None, rows_max: int) -> tuple[list[Row], bool]:
    block: list[Row] = []
    size = 0
    rows.seek(low)
    while rows.valid():
        key = rows.key()
        if high is not None and key >= high:
            return block, False
        value = rows.value()
        block.append((key, value))
        size += len(key) + len(value)
        if len(block) == rows_max or size > BLOCK_BYTES:
            return block, True
        rows.next()
    rows.status()
    return block, False


def scan_down(
    rows: RdictIter, low: bytes, high: bytes | None, rows_max: int, gaps: KnownGaps | None, has_row: HasRow
) -> tuple[list[Row], bool]:
    """The last rows with low <= key < high in descending order, and whether there may be more."""
    block: list[Row] = []
    size = 0
    before = high  # there is no row between the next one that is found and this key
    edge: bytes | None = None  # the first row above the next gap
    ask = True
    began_ns = perf_counter_ns()
    _seek_below(rows, high if gaps is None or high is None else _past_down(has_row, low, high, gaps))
    while True:
        took_ns = perf_counter_ns() - began_ns
        long = gaps is not None and before is not None and took_ns >= LONG_STEP_NS
        if not rows.valid():
            rows.status()
            if long and gaps is not None and before is not None:
                gaps.learn(low, before, took_ns)
            return block, False
        key = rows.key()
        if long and gaps is not None and before is not None:
            gaps.learn(key + _NEXT_KEY, before, took_ns)
        if key < low:
            return block, False
        value = rows.value()
        block.append((key, value))
        size += len(key) + len(value)
        if len(block) == rows_max or size > BLOCK_BYTES:
            return block, True
        if gaps is None:
            rows.prev()
            continue
        before = key
        if ask:
            gap, ask = gaps.below(before), False
            if gap is not None and gap[1] >= low:
                began_ns = perf_counter_ns()
                rows.seek(gap[1])  # finds at least the current row
                edge = _key_of(rows)
                gaps.learn(gap[1], edge, perf_counter_ns() - began_ns)
        began_ns = perf_counter_ns()
        if key == edge:
            _seek_below(rows, _past_down(has_row, low, before, gaps))
            ask = True
        elif _key_of(rows) == key:
            rows.prev()
        else:
            _seek_below(rows, key)


def _past_up(has_row: HasRow, low: bytes, high: bytes | None, gaps: KnownGaps) -> bytes:
    """The position for a seek upwards that passes no gap."""
    at = gaps.after(low)
    while (
        gaps.is_live()
        and (gap := gaps.above(at)) is not None
        and (high is None or gap[0] <= high)
        and not has_row(at, gap[0])
    ):
        gaps.learn(at, gap[0])
        at = gaps.after(at)
    return at


def _past_down(has_row: HasRow, low: bytes, high: bytes, gaps: KnownGaps) -> bytes:
    """The position for a seek downwards that passes no gap."""
    at = gaps.before(high)
    while gaps.is_live() and (gap := gaps.below(at)) is not None and gap[1] >= low and not has_row(gap[1], at):
        gaps.learn(gap[1], at)
        at = gaps.before(at)
    return at


def _key_of(rows: RdictIter) -> bytes:
    """The key at a position that must have a row. If there is none, a block is damaged, and the status raises the
    error."""
    if not rows.valid():
        rows.status()
    key: bytes = rows.key()
    return key


def _seek_below(rows: RdictIter, high: bytes | None) -> None:
    """Go to the last row whose key is less than `high`."""
    if high is None:
        rows.seek_to_last()
        return
    rows.seek_for_prev(high)
    if rows.valid() and rows.key() == high:
        rows.prev()
