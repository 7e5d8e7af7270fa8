"""An engine in memory that loses unflushed writes in a crash: the disk below every simulated replica.

A crash takes each space back to one of its flushed states: the last completed flush, one that had begun, or one that
the engine made by itself, as RocksDB does when a memtable is full. The seed decides which one. An ordered flush of
one small space flushes all small ones.

Invariants: rows are copied on write, so flushes and frozen views cost nothing until the next write. Creating and
dropping spaces is durable at once. An injected fault leaves the live state unchanged.
"""

from __future__ import annotations

import errno
import random
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain

from flotta_consensus.api import Failpoints, NoFailpoints
from flotta_replica.api import GapSource, Row, SlicedView, SlowStep
from flotta_replica.engine.gaps import LONG_SEARCH_NS
from flotta_replica.merged_keys import KeyRanges, merge_scans

LEARNT_ROWS_MAX = 8
SLICE_ROWS = 256


class _Rows:
    """A sorted map. Once it is shared, the next write changes a copy."""

    __slots__ = ("data", "shared", "sorted")

    def __init__(self, data: dict[bytes, bytes], ordered: list[bytes]) -> None:
        self.data = data
        self.sorted = ordered
        self.shared = False

    def share(self) -> _Rows:
        self.shared = True
        return self

    def writable(self) -> _Rows:
        return _Rows(dict(self.data), list(self.sorted)) if self.shared else self

    def put(self, key: bytes, value: bytes) -> None:
        if key not in self.data:
            insort(self.sorted, key)
        self.data[key] = value

    def delete(self, key: bytes) -> None:
        if key in self.data:
            del self.data[key]
            del self.sorted[bisect_left(self.sorted, key)]

    def scan(self, low: bytes, high: bytes | None, reverse: bool, limit: int | None) -> Iterator[Row]:
        first = bisect_left(self.sorted, low)
        last = len(self.sorted) if high is None else bisect_left(self.sorted, high)
        if reverse:
            first = first if limit is None else max(first, last - limit)
        else:
            last = last if limit is None else min(last, first + limit)
        keys = self.sorted[first:last]
        if reverse:
            keys.reverse()
        data = self.data
        return iter([(key, data[key]) for key in keys])


class SimWrites:
    """Which writes to a space are on disk."""

    __slots__ = ("made", "on_disk")

    def __init__(self) -> None:
        self.made = 0
        self.on_disk = 0

    def last(self) -> int:
        return self.made

    def flushed(self) -> int:
        return self.on_disk


class _Space:
    """One space of the simulated engine: its live and its flushed rows."""

    __slots__ = ("begun", "flushed", "live", "small", "unflushed_bytes", "writes")

    def __init__(self, small: bool = False) -> None:
        self.small = small
        self.live = _Rows({}, [])
        self.flushed = self.live.share()
        self.begun: list[_Rows] = []  # the states of flushes that began and did not complete
        self.unflushed_bytes = 0
        self.writes = SimWrites()


class SimView:
    """The live rows of one space; after the space is dropped, its last ones."""

    def __init__(self, space: _Space) -> None:
        self._space = space

    def _rows(self) -> _Rows:
        return self._space.live

    def get(self, key: bytes) -> bytes | None:
        return self._rows().data.get(key)

    def multi_get(self, keys: Sequence[bytes]) -> list[bytes | None]:
        data = self._rows().data
        return [data.get(key) for key in keys]

    def scan(
        self,
        low: bytes,
        high: bytes | None,
        *,
        reverse: bool = False,
        limit: int | None = None,
        gaps: GapSource | None = None,
    ) -> Iterator[Row]:
        """With `gaps`, every step counts as a long one, and a row inside a gap is not found. So a test notices wrong
        gaps."""
        known = gaps() if gaps is not None else None
        if known is None:
            return self._rows().scan(low, high, reverse, limit)
        rows = [row for row in self._rows().scan(low, high, reverse, limit) if known.after(row[0]) == row[0]]
        ended = len(rows) <= LEARNT_ROWS_MAX and (limit is None or len(rows) < limit)
        for start, end in _between([key for key, _ in rows[:LEARNT_ROWS_MAX]], low, high, reverse=reverse, ended=ended):
            known.learn(start, end, LONG_SEARCH_NS)
        return iter(rows)

    def stream(self, low: bytes, high: bytes, on_slow: SlowStep, *, reverse: bool) -> Iterator[Row]:
        return self.scan(low, high, reverse=reverse)

    def first_keys(self, low: bytes, high: bytes, limit: int) -> list[bytes]:
        return [key for key, _ in self.scan(low, high, limit=limit)]


def _between(
    keys: list[bytes], low: bytes, high: bytes | None, *, reverse: bool, ended: bool
) -> Iterator[tuple[bytes, bytes]]:
    """The key ranges without rows that a scan has passed."""
    if not keys and not ended:
        return
    if reverse:
        keys.reverse()
        low = low if ended else keys[0] + b"\x00"
    elif not ended:
        high = keys[-1]
    for key in keys:
        yield low, key
        low = key + b"\x00"
    if high is not None:
        yield low, high


class SimFrozenView(SimView):
    """Rows as they were at one moment. ValueError once closed."""

    def __init__(self, rows: _Rows) -> None:
        self._frozen: _Rows | None = rows

    def _rows(self) -> _Rows:
        if self._frozen is None:
            raise ValueError("the snapshot is closed: read inside its `with` block")
        return self._frozen

    def stream_ranges(self, ranges: KeyRanges, on_slow: SlowStep | None = None) -> Iterator[Row]:
        return merge_scans(self, ranges)

    def close(self) -> None:
        self._frozen = None


class _SimSlicedView:
    """A `SlicedView` of the simulated engine."""

    def __init__(self, view: SimFrozenView) -> None:
        self._view = view

    def slices(self, low: bytes, high: bytes) -> Iterator[list[Row]]:
        while True:
            rows = list(self._view.scan(low, high, limit=SLICE_ROWS))
            yield rows
            if len(rows) < SLICE_ROWS:
                return
            low = rows[-1][0] + b"\x00"

    def close(self) -> None:
        self._view.close()


class SimEngine:
    """An engine in memory that loses unflushed writes in a crash.

    An `Engine`. `crash` ends one process and starts the next one.

    `background_flush_one_in`: with 100, one write in 100 is followed by an unrequested flush; 0 means none.
    """

    def __init__(
        self, seed: int = 0, *, background_flush_one_in: int = 0, failpoints: Failpoints | None = None
    ) -> None:
        self._random = random.Random(seed)
        self._background_flush_one_in = background_flush_one_in
        self._failpoints = failpoints or NoFailpoints()
        self._spaces: dict[str, _Space] = {}
        self._closed = False
        self._bytes_left: int | None = None
        self._flushes_left: int | None = None

    # --- faults -----------------------------------------------------------------------------------------------------

    def crash(self) -> dict[str, int]:
        """End the process: unflushed writes are lost, even if the power stays on. Returns the numbers of spaces that
        lost writes, and of their unflushed bytes."""
        lost = {"spaces": 0, "bytes": 0}
        for name in sorted(self._spaces):
            space = self._spaces[name]
            if space.begun:
                space.flushed = self._random.choice([space.flushed, *space.begun])
            if space.live is not space.flushed:
                lost["spaces"] += 1
                lost["bytes"] += space.unflushed_bytes
            space.live = space.flushed.share()
            space.begun = []
            space.unflushed_bytes = 0
        self._closed = False
        return lost

    def fill_up_after(self, bytes: int) -> None:
        """After this many bytes, writes, flushes and creations fail with ENOSPC."""
        self._bytes_left = bytes

    def fail_flush_after(self, flushes: int) -> None:
        """After this many flushes, the next ones fail with EIO. Their rows may survive or not."""
        self._flushes_left = flushes

    def reset_faults(self) -> None:
        self._bytes_left = None
        self._flushes_left = None

    def take_from(self, other: SimEngine) -> None:
        """Copy the flushed rows of another engine, as a snapshot of its disk would."""
        self._spaces = {}
        for name, theirs in other._spaces.items():
            mine = self._spaces[name] = _Space(theirs.small)
            mine.live = mine.flushed = theirs.flushed.share()

    # --- the engine -------------------------------------------------------------------------------------------------

    def spaces(self) -> list[str]:
        self._check_open()
        return sorted(self._spaces)

    def create(self, space: str, *, small: bool = False) -> None:
        self.create_many((space,), small=small)

    def create_many(self, spaces: Sequence[str], *, small: bool = False) -> None:
        """All of the spaces survive, or none."""
        self._check_open()
        for space in spaces:
            if space in self._spaces:
                raise ValueError(f"space {space!r} exists")
        self._check_free_space()
        self._failpoints.reach("engine.before_create")
        self._spaces |= {space: _Space(small) for space in spaces}
        self._failpoints.reach("engine.after_create")

    def drop(self, space: str) -> None:
        self._space(space)
        self._failpoints.reach("engine.before_drop")
        del self._spaces[space]
        self._failpoints.reach("engine.after_drop")

    def view(self, space: str) -> SimView:
        return SimView(self._space(space))

    def freeze(self, space: str, high: bytes | None = None) -> SimFrozenView:
        """Ignores `high`, and shows all rows."""
        return SimFrozenView(self._space(space).live.share())

    def freeze_sliced(self, space: str) -> SlicedView:
        return _SimSlicedView(self.freeze(space))

    def write(
        self, space: str, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]] = ()
    ) -> None:
        target = self._space(space)
        for item in (*chain.from_iterable(puts), *deletes):
            if not isinstance(item, bytes):
                raise TypeError(f"keys and values are bytes, not {type(item).__name__}")
        size = sum(len(key) + len(value) for key, value in puts) + sum(map(len, deletes))
        if self._bytes_left is not None:
            self._bytes_left -= size
            self._check_free_space()
        self._failpoints.reach("engine.before_write")
        rows = target.live.writable()
        for low, high in cleared:
            for key, _ in rows.scan(low, high, reverse=False, limit=None):
                rows.delete(key)
        for key, value in puts:
            rows.put(key, value)
        for key in deletes:
            rows.delete(key)
        target.live = rows
        target.unflushed_bytes += size
        target.writes.made += 1
        if self._background_flush_one_in and self._random.randrange(self._background_flush_one_in) == 0:
            target.flushed = rows.share()
            target.begun = []
        self._failpoints.reach("engine.after_write")

    def prepare(
        self, space: str, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]] = ()
    ) -> Callable[[], None]:
        return partial(self.write, space, puts, deletes, cleared)

    def flush(self, space: str) -> None:
        target = self._space(space)
        self._failpoints.reach("engine.before_flush")
        self._check_free_space()
        together = (
            [candidate for candidate in list(self._spaces.values()) if candidate.small] if target.small else [target]
        )
        covered = [(candidate, candidate.writes.made) for candidate in together]
        for flushed_space in together:
            flushed_space.begun.append(flushed_space.live.share())
        if self._flushes_left is not None:
            self._flushes_left -= 1
            if self._flushes_left < 0:
                raise OSError(errno.EIO, f"injected flush error in space {space!r}")
        self._failpoints.reach("engine.in_flush")
        for flushed_space, writes in covered:
            flushed_space.writes.on_disk = writes
            flushed_space.flushed = flushed_space.begun[-1]
            flushed_space.begun = []
            flushed_space.unflushed_bytes = 0
        self._failpoints.reach("engine.after_flush")

    def compact(self, space: str) -> None:
        """Only flushes, as RocksDB does first. There are no files to rewrite."""
        self.flush(space)

    def bytes_unflushed(self, space: str) -> int:
        return self._space(space).unflushed_bytes

    def writes(self, space: str) -> SimWrites:
        return self._space(space).writes

    def close(self) -> None:
        """Further calls fail until `crash`. Nothing is flushed: a clean end promises no more than a crash."""
        self._closed = True

    def _space(self, space: str) -> _Space:
        self._check_open()
        target = self._spaces.get(space)
        if target is None:
            raise KeyError(f"no space {space!r}")
        return target

    def _check_open(self) -> None:
        if self._closed:
            raise ValueError("the engine is closed")

    def _check_free_space(self) -> None:
        if self._bytes_left is not None and self._bytes_left < 0:
            raise OSError(errno.ENOSPC, "injected: no space left on the simulated disk")
