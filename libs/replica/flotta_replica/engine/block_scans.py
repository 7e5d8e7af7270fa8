"""Reads rows from a RocksDB iterator in blocks, and jumps over known gaps.

To reach the next row, RocksDB passes all tombstones in between, at 0.1 to 0.3 µs each. A step that took long may
have passed many. It may also have read the disk or been preempted, so it is repeated as a seek. If that is slow too,
the range between its two rows is reported as a gap. Otherwise only much longer steps are repeated in this block.

RocksDB itself knows no gaps: a step that begins before one would walk through it. So a scan looks up the last row
before the next gap (`edge`), and continues from there at the end of the gap.

Invariant: when an iterator ends, its status is checked. So a corrupt block is an error, and never a gap.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import perf_counter_ns, thread_time_ns
from typing import Final

from flotta_native import read_rows
from rocksdict import RdictIter

from flotta_replica.api import KnownGaps, Row

BLOCK_BYTES: Final = 257 << 10
"""Callers read in steps of 256 KiB of keys and values. A step must end within one block, or a second one is read for a
single row. The extra KiB is for the key prefixes of a small space."""
LONG_STEP_NS: Final = 20_000  # usual steps take 1 to 10 µs. A longer one passed many tombstones, or read the disk
CERTAIN_NS: Final = 3_000_000  # a step that used this much CPU time has passed tombstones, and is not repeated
NOISE_NS: Final = 100_000  # interrupts can add this much to two seeks in a row
REPEATS_MIN: Final = 2
REPEATS_MAX: Final = 5

HasRow = Callable[[bytes, bytes], bool]
"""(low, high): whether the live state has a row in this range. A scan asks only while it shows the live state."""

_LongStep = tuple[int, int]  # its duration, and the CPU time of the thread when its block began
_NEXT_KEY = b"\x00"  # a key followed by this byte is the next possible key


def scan_up(
    rows: RdictIter, low: bytes, high: bytes | None, rows_max: int, gaps: KnownGaps | None, has_row: HasRow
) -> tuple[list[Row], bool]:
    """The first rows with low <= key < high, and whether there may be more."""
    if gaps is None:
        return _take_all_up(rows, low, high, rows_max)
    block: list[Row] = []
    size = 0
    long_ns = LONG_STEP_NS
    ask = True
    edge: bytes | None = None  # the last row before the next gap
    sought: bytes | None  # where the last step began; None: at the last row
    sought = _past_up(has_row, low, high, gaps)
    clock = perf_counter_ns
    cpu_ns = thread_time_ns()
    began_ns = clock()
    rows.seek(sought)
    while True:
        now_ns = clock()
        if now_ns - began_ns >= long_ns:
            behind = block[-1][0] + _NEXT_KEY if block else low
            if not _learn_up(rows, behind, sought or behind, high, (now_ns - began_ns, cpu_ns), gaps):
                long_ns = 2 * (now_ns - began_ns)
            now_ns = clock()
        began_ns = now_ns
        sought = None
        if not rows.valid():
            rows.status()
            return block, False
        key = rows.key()
        if high is not None and key >= high:
            return block, False
        value = rows.value()
        block.append((key, value))
        size += len(key) + len(value)
        if len(block) == rows_max or size > BLOCK_BYTES:
            return block, True
        if ask:
            gap = gaps.above(key + _NEXT_KEY)
            ask = False
            if gap is not None and (high is None or gap[0] <= high):
                seek_below(rows, gap[0])  # finds at least the current row
                edge = _key_of(rows)
                gaps.learn(edge + _NEXT_KEY, gap[0], clock() - began_ns)
                if edge != key:
                    rows.seek(key)
                    _key_of(rows)
                began_ns = clock()
        if key == edge:
            sought = _past_up(has_row, key + _NEXT_KEY, high, gaps)
            ask = True
            began_ns = clock()
            rows.seek(sought)
        else:  # most rows need none of the above
            stop = edge if edge is not None and edge > key else high
            room = rows_max - len(block) - 1, BLOCK_BYTES - size
            added, began_ns = read_rows(rows, block, stop, room, clock, began_ns, long_ns)
            size += added


def _learn_up(rows: RdictIter, low: bytes, sought: bytes, high: bytes | None, long: _LongStep, gaps: KnownGaps) -> bool:
    """After a long step from `sought`: report the range from `low` to the iterator's position as a gap, if tombstones
    made the step long. The iterator keeps its position."""
    if rows.valid():
        key = rows.key()
    else:
        rows.status()
        if high is None:
            return False
        key = high
    took_ns = _tombstones_ns(long, rows.seek, sought, key) if sought < key else 0
    if took_ns >= LONG_STEP_NS:
        gaps.learn(low, key, took_ns)
    return took_ns >= LONG_STEP_NS


def _tombstones_ns(long: _LongStep, seek: Callable[[bytes], None], far: bytes, near: bytes) -> int:
    """How much of a long step was spent on tombstones: the time by which a seek from `far` exceeds one from `near`,
    which leads to the same row. It is measured repeatedly, because caches are cold after a preemption. A false gap
    stays, and slows down every count across it."""
    took_ns, block_began_cpu_ns = long
    if min(took_ns, thread_time_ns() - block_began_cpu_ns) >= CERTAIN_NS:
        return took_ns
    for repeats in range(1, REPEATS_MAX + 1):
        began_ns = perf_counter_ns()
        seek(far)
        between_ns = perf_counter_ns()
        seek(near)
        took_ns = min(took_ns, max(0, (between_ns - began_ns) - (perf_counter_ns() - between_ns)))
        if took_ns < LONG_STEP_NS or (repeats >= REPEATS_MIN and took_ns >= NOISE_NS):
            break
    return took_ns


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
    long_ns = LONG_STEP_NS
    ask = True
    edge: bytes | None = None  # the first row above the next gap
    sought = high if gaps is None or high is None else _past_down(has_row, low, high, gaps)
    valid = rows.valid
    key_of = rows.key
    value_of = rows.value
    step = rows.prev
    clock = perf_counter_ns
    cpu_ns = thread_time_ns()
    began_ns = clock()
    seek_below(rows, sought)
    while True:
        now_ns = clock()
        if now_ns - began_ns >= long_ns and gaps is not None:
            before = block[-1][0] if block else high
            if before is not None and not _learn_down(
                rows, low, before if sought is None else sought, before, (now_ns - began_ns, cpu_ns), gaps
            ):
                long_ns = 2 * (now_ns - began_ns)
            now_ns = clock()
        began_ns = now_ns
        sought = None
        if not valid():
            rows.status()
            return block, False
        key = key_of()
        if key < low:
            return block, False
        value = value_of()
        block.append((key, value))
        size += len(key) + len(value)
        if len(block) == rows_max or size > BLOCK_BYTES:
            return block, True
        if ask and gaps is not None:
            gap = gaps.below(key)
            ask = False
            if gap is not None and gap[1] >= low:
                rows.seek(gap[1])  # finds at least the current row
                edge = _key_of(rows)
                gaps.learn(gap[1], edge, clock() - began_ns)
                if edge != key:
                    rows.seek_for_prev(key)
                    _key_of(rows)
                began_ns = clock()
        if key == edge and gaps is not None:
            sought = _past_down(has_row, low, key, gaps)
            ask = True
            began_ns = clock()
            seek_below(rows, sought)
        else:
            step()


def _learn_down(rows: RdictIter, low: bytes, sought: bytes, high: bytes, long: _LongStep, gaps: KnownGaps) -> bool:
    """Like `_learn_up`, for the range from the iterator's position to `high`."""
    if rows.valid():
        low = rows.key() + _NEXT_KEY
    else:
        rows.status()
    took_ns = _tombstones_ns(long, partial(seek_below, rows), sought, low) if low < sought else 0
    if took_ns >= LONG_STEP_NS:
        gaps.learn(low, high, took_ns)
    return took_ns >= LONG_STEP_NS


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
    """The key at a position that must have a row. If there is none, a block is corrupt, and the status raises the
    error."""
    if not rows.valid():
        rows.status()
    key: bytes = rows.key()
    return key


def seek_below(rows: RdictIter, high: bytes | None) -> None:
    """Go to the last row whose key is less than `high`."""
    if high is None:
        rows.seek_to_last()
        return
    rows.seek_for_prev(high)
    if rows.valid() and rows.key() == high:
        rows.prev()
