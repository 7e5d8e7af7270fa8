"""Remembers what readers have computed from *blocks*, which are disjoint key ranges of one replica. Pure.

A reader of a long range then reads only the blocks that have changed. `BlockCounts` does the same for native counts.

Invariant: no key of a block was put or deleted after the machine's version `since`, because `wrote` sees every batch.
So its summary is right for each state from that version on, live or frozen.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, Final, NamedTuple

from flotta_replica.view import Row

BLOCKS_MAX: Final = 16_384  # of one replica; about 8 MB


class Block(NamedTuple):
    """The keys with low <= key < high, and their summary. A range has one kind of reader, which defines that."""

    low: bytes
    high: bytes
    since: int
    summary: Any


class BlockSummaries:
    """The remembered blocks of one replica, in the order of keys."""

    __slots__ = ("_blocks", "_highs", "_lows")

    def __init__(self) -> None:
        self._blocks: list[Block] = []
        self._lows: list[bytes] = []
        self._highs: list[bytes] = []

    def __len__(self) -> int:
        return len(self._blocks)

    def after(self, key: bytes) -> Iterator[Block]:
        """The blocks that end after `key`. The iterator is valid until the next change."""
        return map(self._blocks.__getitem__, range(bisect_right(self._highs, key), len(self._blocks)))

    def ending_at(self, key: bytes) -> Block | None:
        at = bisect_left(self._highs, key)
        return self._blocks[at] if at < len(self._highs) and self._highs[at] == key else None

    def remember(self, block: Block) -> None:
        """Replace all blocks that overlap this one. At `BLOCKS_MAX`, one that overlaps none is not remembered."""
        first = bisect_right(self._highs, block.low)
        last = bisect_left(self._lows, block.high)
        if first < last or len(self._blocks) < BLOCKS_MAX:
            self._blocks[first:last] = [block]
            self._lows[first:last] = [block.low]
            self._highs[first:last] = [block.high]

    def wrote(self, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[tuple[bytes, bytes]]) -> None:
        """Forget the blocks that a batch has touched."""
        if not self._blocks:
            return
        lows = self._lows
        highs = self._highs
        for low, high in cleared:
            self._forget(bisect_right(highs, low), bisect_left(lows, high))
        for key in chain(map(itemgetter(0), puts), deletes):
            if (at := bisect_right(lows, key)) and key < highs[at - 1]:
                self._forget(at - 1, at)

    def clear(self) -> None:
        self._forget(0, len(self._blocks))

    def _forget(self, first: int, last: int) -> None:
        del self._blocks[first:last], self._lows[first:last], self._highs[first:last]
