"""Remembers key ranges of a replica that have no rows: its *gaps*.

RocksDB keeps a tombstone for every deleted row until a compaction, and a scan has to pass them all. A scan from the
head of a queue or an index would therefore pass everything that was taken from there since the last compaction. So a
replica remembers where a long search found nothing, and the next scan begins after that range.

Invariants: no row of the live state lies in a gap, because `wrote` sees every batch before the next scan. Another state
(after a start or a restore) begins without gaps. Gaps never change what a scan finds.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from time import perf_counter_ns
from typing import Final

from flotta_replica.api import FrozenEngineView, LiveEngineView, Row, View
from flotta_replica.merged_keys import KeyRanges, merge_scans

GAPS_MAX: Final = 256  # most gaps that are remembered for one replica
TOMBSTONE_NS: Final = 100  # the time that a scan takes to pass one deleted row
SCAN_NS: Final = 20_000  # the time that a short scan takes
LONG_SEARCH_NS: Final = 1_000_000
"""When a search in a frozen state took this long, and the live state has changed since, that one is searched too."""
UNREPEATED_NS: Final = 50_000_000  # a step of a stream that took this long is taken for a gap without a second search
RECHECKED_ROWS: Final = 8
READAHEAD_ROWS: Final = 512


class KeyReadahead:
    """Keeps the next keys of an index in memory.

    Some indexes are read and emptied from the front all the time. Finding their first row means passing the tombstones
    of all earlier ones, which takes longer than reading some hundred more keys.

    Invariant: between `low` and `until` the state has exactly the listed keys, without those that were deleted since.

    `keys` are all keys between `low` and the last of them.
    """

    __slots__ = ("_at", "_gone", "_keys", "low", "until")

    def __init__(self, low: bytes, keys: list[bytes]) -> None:
        self.low = low
        self._keys = keys
        self.until = keys[-1] + b"\x00" if keys else low
        self._at = 0
        self._gone: set[bytes] = set()

    def first(self, low: bytes, high: bytes, limit: int) -> list[bytes] | None:
        """The first keys from `low` on that are below `high`. None: `low` is not that of the keys in memory, or these
        are not enough to decide."""
        if low != self.low:
            return None
        keys = self._keys
        gone = self._gone
        while gone and self._at < len(keys) and keys[self._at] in gone:
            gone.remove(keys[self._at])
            self._at += 1
        at = self._at
        end = bisect_left(keys, high, self._at)
        if gone:
            due_keys = list(islice((key for key in islice(keys, at, end) if key not in gone), limit))
        else:
            due_keys = keys[at : min(end, at + limit)]
        return due_keys if len(due_keys) == limit or high <= self.until else None

    def left(self) -> list[bytes]:
        return [key for key in islice(self._keys, self._at, None) if key not in self._gone]

    def begin(self) -> bytes:
        """There is no key between `low` and this position."""
        return self._keys[self._at] if self._at < len(self._keys) else self.until

    def holds(self, puts: Iterable[tuple[bytes, bytes]]) -> bool:
        """Whether the invariant certainly still holds after these puts. A new key below `until` breaks it. Such keys
        are rare, because nearly all are added at the end of the index."""
        low = self.low
        until = self.until
        return not [key for key, _ in puts if low <= key < until]

    def take(self, deletes: Sequence[bytes]) -> Sequence[bytes]:
        """Record deletes. Returns those that `Gaps.wrote` must still look at."""
        keys = self._keys
        at = self._at
        # Usually the last deletes are exactly the next keys here, in the same order.
        if at < len(keys) and keys[at] in deletes:
            start = deletes.index(keys[at])
            end = at + len(deletes) - start
            if keys[at:end] == deletes[start:]:
                self._at, deletes = end, deletes[:start]
        low = self.low
        until = self.until
        self._gone.update([key for key in deletes if low <= key < until])
        return deletes


class Gaps:
    """The known key ranges of a replica that have no rows.

    Disjoint ranges `low <= key < high` in order, no two of which touch. For one thread. `api.KnownGaps` describes
    the methods that scans use.

    At the limit, the gap with the lowest rank is dropped, which may be the newest. Each use ranks a gap at `_floor`
    plus the time that it took to find it. `_floor` rises with each use and each drop, so unused gaps fall behind.
    """

    __slots__ = ("_floor", "_highs", "_lows", "_ranks", "_worths", "readahead", "writes")

    def __init__(self) -> None:
        self._lows: list[bytes] = []
        self._highs: list[bytes] = []
        self._ranks: list[int] = []  # 0: a split has left this part of a gap, and no scan has used it since
        self._worths: list[int] = []  # the time in ns that it took to find the gap
        self._floor = 0
        self.writes = 0
        """The number of batches so far. A range that a view found empty is a gap only while this number stays the
        same."""
        self.readahead: KeyReadahead | None = None

    def __len__(self) -> int:
        return len(self._lows)

    def is_live(self) -> bool:
        return True

    def learn(self, low: bytes, high: bytes, took_ns: int = 0) -> None:
        if low >= high:
            return
        first = bisect_left(self._highs, low)
        last = bisect_right(self._lows, high)
        if first < last:  # join the gaps that touch the new one
            low, high = min(low, self._lows[first]), max(high, self._highs[last - 1])
            took_ns = max(took_ns, sum(self._worths[first:last]))
        self._lows[first:last] = [low]
        self._highs[first:last] = [high]
        self._worths[first:last] = [took_ns]
        self._ranks[first:last] = [self._rank(took_ns)]
        if len(self._lows) > GAPS_MAX:
            least = min(self._ranks)
            self._floor = max(self._floor, least)
            self._forget(self._ranks.index(least))

    def after(self, low: bytes) -> bytes:
        at = bisect_right(self._lows, low) - 1
        if at < 0 or self._highs[at] <= low:
            return low
        self._ranks[at] = self._rank(self._worths[at])
        return self._highs[at]

    def before(self, high: bytes) -> bytes:
        at = bisect_left(self._lows, high) - 1
        if at < 0 or self._highs[at] < high:
            return high
        self._ranks[at] = self._rank(self._worths[at])
        return self._lows[at]

    def above(self, low: bytes) -> tuple[bytes, bytes] | None:
        at = bisect_left(self._lows, low)
        return (self._lows[at], self._highs[at]) if at < len(self._lows) else None

    def below(self, high: bytes) -> tuple[bytes, bytes] | None:
        at = bisect_right(self._highs, high) - 1
        return (self._lows[at], self._highs[at]) if at >= 0 else None

    def touch(self, low: bytes, high: bytes) -> bool:
        at = bisect_left(self._highs, low)
        return at < len(self._lows) and self._lows[at] <= high

    def worth_ns(self, low: bytes, high: bytes) -> int:
        """About how long it takes to pass the tombstones in the gaps that touch this range."""
        return sum(self._worths[bisect_left(self._highs, low) : bisect_right(self._lows, high)])

    def correct_worth(self, low: bytes, high: bytes, took_ns: int) -> None:
        """Record the time of a stream's step, if it passed a known gap. Scans jump over a gap without measuring it, and
        splits may have left it with far too little, so that every later stream would pass its tombstones."""
        if took_ns > LONG_SEARCH_NS and self.after(low) >= high:
            self.learn(low, high, took_ns)

    def cleared(self, stretches: Sequence[tuple[bytes, bytes]]) -> None:
        """Called before `wrote` for a batch that deletes whole ranges."""
        self.readahead = None
        for low, high in stretches:
            self.learn(low, high, LONG_SEARCH_NS)

    def wrote(self, puts: Sequence[Row], deletes: Sequence[bytes]) -> None:
        """Called after each batch. Its puts and deletes name different keys."""
        self.writes += 1
        if self.readahead is not None:
            if self.readahead.holds(puts):
                deletes = self.readahead.take(deletes)
            else:
                self.readahead = None
        if not self._lows:
            return
        lows = self._lows
        highs = self._highs
        # Hardly any key touches a gap, so the others are filtered out as fast as Python can.
        for key in [key for key, _ in puts if (at := bisect_right(lows, key)) and key < highs[at - 1]]:
            at = bisect_right(lows, key) - 1
            if at >= 0 and key < highs[at]:
                self._split(at, key)
        ends = len(highs)
        for key in [key for key in deletes if (at := bisect_left(highs, key)) < ends and lows[at] <= key + b"\x00"]:
            at = bisect_right(lows, key) - 1
            if at < 0 or highs[at] <= key:
                self._widen(at, key)

    def _split(self, at: int, key: bytes) -> None:
        """A new row lies in a gap. The gap splits into the parts before and behind it; at the limit, only the
        part before stays. A gap with rank 0 keeps only the part behind: rows that arrive in key order would otherwise
        leave a gap between any two."""
        high = self._highs[at]
        behind = key + b"\x00"
        if not self._ranks[at] or self._lows[at] == key:
            if behind < high:
                self._lows[at] = behind
            else:
                self._forget(at)
            return
        if behind < high and len(self._lows) < GAPS_MAX:
            self._worths[at] //= 2  # it is unknown in which part the deleted rows were
            self._lows.insert(at + 1, behind)
            self._highs.insert(at + 1, high)
            self._worths.insert(at + 1, self._worths[at])
            self._ranks.insert(at + 1, 0)
        self._highs[at] = key

    def _widen(self, at: int, key: bytes) -> None:
        """A deleted row lay in no gap; `at` is the last gap before it. Gaps that touch the row grow over it."""
        behind = key + b"\x00"
        follows = at + 1 < len(self._lows) and self._lows[at + 1] == behind
        if at >= 0 and self._highs[at] == key:
            self._worths[at] += TOMBSTONE_NS
            self._highs[at] = self._highs[at + 1] if follows else behind
            if follows:
                self._worths[at] += self._worths[at + 1]
                self._forget(at + 1)
        elif follows:
            self._worths[at + 1] += TOMBSTONE_NS
            self._lows[at + 1] = key

    def _forget(self, at: int) -> None:
        del self._lows[at], self._highs[at], self._ranks[at], self._worths[at]

    def _rank(self, worth_ns: int) -> int:
        self._floor += 1
        return self._floor + worth_ns


class GapView:
    """The live rows of a replica. A scan jumps over known gaps until the next write."""

    __slots__ = ("_gaps", "_view", "get", "multi_get")

    def __init__(self, view: LiveEngineView, gaps: Gaps) -> None:
        self._view = view
        self._gaps = gaps
        self.get = view.get
        self.multi_get = view.multi_get

    def scan(self, low: bytes, high: bytes | None, *, reverse: bool = False, limit: int | None = None) -> Iterator[Row]:
        gaps = self._gaps
        writes = self._gaps.writes
        return self._view.scan(
            low, high, reverse=reverse, limit=limit, gaps=lambda: gaps if gaps.writes == writes else None
        )

    def stream(self, low: bytes, high: bytes, *, reverse: bool) -> Iterator[Row]:
        if not self._gaps.touch(low, high):
            return self._view.stream(low, high, partial(self._check_gap, self._gaps.writes), reverse=reverse)
        frozen = FrozenGaps(self._gaps, self)
        return self._view.scan(low, high, reverse=reverse, gaps=lambda: frozen)

    def stream_keys(self, low: bytes, high: bytes, *, reverse: bool) -> Iterator[Row]:
        """A scan that jumps over gaps also reads all values, so it is used only where it saves more than that costs."""
        if self._gaps.worth_ns(low, high) > LONG_SEARCH_NS:
            return self.stream(low, high, reverse=reverse)
        return self._view.stream(low, high, partial(self._check_gap, self._gaps.writes), reverse=reverse)

    def stream_ranges(self, ranges: KeyRanges) -> Iterator[Row]:
        (head,) = ranges.heads
        return self.stream(*ranges.bounds_of(head), reverse=ranges.reverse)

    def _check_gap(self, writes: int, low: bytes, high: bytes, took_ns: int) -> None:
        """A scan finds out whether tombstones made a step slow, and not the disk or the scheduler."""
        if took_ns >= UNREPEATED_NS and writes == self._gaps.writes:
            self._gaps.learn(low, high, took_ns)
        else:
            next(self.scan(low, high, limit=1), None)
            self._gaps.correct_worth(low, high, took_ns)

    def due(self, low: bytes, high: bytes, end: bytes, limit: int) -> list[bytes]:
        """The range before the first key of the index is a gap like any other."""
        gaps = self._gaps
        readahead = self._gaps.readahead
        begin = gaps.after(low)
        if begin >= high:
            return []
        if readahead is None or (due_keys := readahead.first(low, high, limit)) is None:
            keys: list[bytes] = []
            if readahead is not None and readahead.low == low:
                keys, begin = readahead.left(), max(begin, readahead.until)
            began_ns = perf_counter_ns()
            keys += self._view.first_keys(begin, end, limit + READAHEAD_ROWS)
            gaps.readahead = KeyReadahead(low, keys)
            gaps.learn(low, keys[0] if keys else end, perf_counter_ns() - began_ns)
            due_keys = keys[: min(limit, bisect_left(keys, high))]
        elif not due_keys:
            gaps.learn(low, readahead.begin())
        return due_keys


class FrozenGaps(Gaps):
    """The gaps of a frozen state, while the live state changes. A range without rows is also reported to the live gaps
    if nothing was written since the freeze. After a write, a range that took long to search is searched again in the
    live state."""

    __slots__ = ("_live", "_now")

    def __init__(self, live: Gaps, now: View) -> None:
        super().__init__()
        self._lows = list(live._lows)
        self._highs = list(live._highs)
        self._ranks = list(live._ranks)
        self._worths = list(live._worths)
        self._floor = live._floor
        self.writes = live.writes
        self._live = live
        self._now = now

    def is_live(self) -> bool:
        return self._live.writes == self.writes

    def learn(self, low: bytes, high: bytes, took_ns: int = 0) -> None:
        super().learn(low, high, took_ns)
        if self.is_live():
            self._live.learn(low, high, took_ns)
        elif took_ns >= LONG_SEARCH_NS:  # this scan reports what it finds, and ends early if many rows have come since
            deque(self._now.scan(low, high, limit=RECHECKED_ROWS), maxlen=0)


class FrozenGapView:
    """A frozen view whose scans use the gaps of its moment, and find new ones. Only for the thread that writes the
    replica."""

    __slots__ = ("_gaps", "_view", "close", "get", "multi_get")

    def __init__(self, view: FrozenEngineView, now: View, gaps: Gaps) -> None:
        """Wrap a frozen view, so that its scans skip the known gaps.

        `view` must have been frozen just now. `now` and `gaps` belong to the live state.
        """
        self._view = view
        self._gaps = FrozenGaps(gaps, now)
        self.get = view.get
        self.multi_get = view.multi_get
        self.close = view.close

    def scan(self, low: bytes, high: bytes | None, *, reverse: bool = False, limit: int | None = None) -> Iterator[Row]:
        return self._view.scan(low, high, reverse=reverse, limit=limit, gaps=lambda: self._gaps)

    def stream_ranges(self, ranges: KeyRanges) -> Iterator[Row]:
        """The engine's merge knows no gaps, so scans replace it where they save more than they cost."""
        if self._gaps.worth_ns(*ranges.outer_bounds()) > LONG_SEARCH_NS + SCAN_NS * len(ranges.heads):
            return merge_scans(self, ranges)
        return self._view.stream_ranges(ranges, self._check_gap)

    def _check_gap(self, low: bytes, high: bytes, took_ns: int) -> None:
        """As in `GapView`."""
        next(self.scan(low, high, limit=1), None)
        self._gaps.correct_worth(low, high, took_ns)
