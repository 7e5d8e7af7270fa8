"""A k-way merge of the keys in many ranges, without their values. Pure.

This works on any view, and defines what the native merge of RocksDB's views returns (`native/src/py/key_merge.rs`).
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, islice
from operator import itemgetter
from typing import NamedTuple

from flotta_replica.keys import prefix_end
from flotta_replica.view import View

NextKeys = Callable[[int], list[bytes]]
"""Returns so many keys of a merge, and fewer only at its end."""
SlowRange = Callable[[bytes, bytes], None]
"""(low, high): a merge took long to find its first key in this range."""


class KeyRanges(NamedTuple):
    """The keys that consist of `prefix`, one of the heads, and a *tail* in [start, end). A merge orders them by tail,
    and returns any one of those with equal tails."""

    prefix: bytes
    heads: Sequence[bytes]  # at least one, in ascending order; none begins with another
    start: bytes
    end: bytes  # empty: no bound
    reverse: bool = False

    def bounds_of(self, head: bytes) -> tuple[bytes, bytes]:
        stem = self.prefix + head
        high = stem + self.end if self.end else prefix_end(stem)
        if high is None:
            raise ValueError("a range without an end needs a prefix")
        return stem + self.start, high

    def outer_bounds(self) -> tuple[bytes, bytes]:
        low, _ = self.bounds_of(self.heads[0])
        _, high = self.bounds_of(self.heads[-1])
        return low, high


def merge_scans(view: View, ranges: KeyRanges) -> NextKeys:
    merged = heapq.merge(*(_tails(view, ranges, head) for head in ranges.heads), reverse=ranges.reverse)
    distinct = (next(equal) for _, equal in groupby(merged, itemgetter(0)))
    return lambda count: [key for _, key in islice(distinct, count)]


def _tails(view: View, ranges: KeyRanges, head: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Each with its key."""
    tail_at = len(ranges.prefix) + len(head)
    return ((key[tail_at:], key) for key, _ in view.scan(*ranges.bounds_of(head), reverse=ranges.reverse))
