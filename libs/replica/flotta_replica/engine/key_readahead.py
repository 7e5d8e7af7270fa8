"""Keeps the next keys of an index in memory.

Some indexes are read and emptied from the front all the time. Finding their first row means passing the tombstones of
all earlier ones, which takes longer than reading some hundred more keys.

Invariant: between `low` and `until` the state has exactly the listed keys, without those that were deleted since.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

READAHEAD_ROWS: Final = 512


class KeyReadahead:
    """`keys` are all keys between `low` and the last of them."""

    __slots__ = ("_at", "_gone", "_keys", "low", "until")

    def __init__(self, low: bytes, keys: list[bytes]) -> None:
        self.low = low
        self._keys = keys
        self.until = keys[-1] + b"\x00" if keys else low
        self._at = 0
        self._gone: set[bytes] = set()

    def first(self, low: bytes, high: bytes, limit: int) -> list[bytes] | None:
        """The first keys from `low` on that are below `high`. None: `low` is not that of the keys in memory, or these
        are not enough to tell."""
        if low != self.low:
            return None
        keys, gone = self._keys, self._gone
        while gone and self._at < len(keys) and keys[self._at] in gone:
            gone.remove(keys[self._at])
            self._at += 1
        at, end = self._at, bisect_left(keys, high, self._at)
        if gone:
            found = list(islice((key for key in islice(keys, at, end) if key not in gone), limit))
        else:
            found = keys[at : min(end, at + limit)]
        return found if len(found) == limit or high <= self.until else None

    def left(self) -> list[bytes]:
        return [key for key in islice(self._keys, self._at, None) if key not in self._gone]

    def begin(self) -> bytes:
        """There is no key between `low` and this position."""
        return self._keys[self._at] if self._at < len(self._keys) else self.until

    def holds(self, puts: Iterable[tuple[bytes, bytes]]) -> bool:
        """Whether the invariant certainly still holds after these puts. A new key below `until` breaks it. Such keys
        are rare, because nearly all are added at the end of the index."""
        low, until = self.low, self.until
        return not [key for key, _ in puts if low <= key < until]

    def take(self, deletes: Sequence[bytes]) -> Sequence[bytes]:
        """Record deletes. Returns those that `Gaps.wrote` must still look at."""
        keys, at = self._keys, self._at
        # Usually the last deletes are exactly the next keys here, in the same order.
        if at < len(keys) and keys[at] in deletes:
            start = deletes.index(keys[at])
            end = at + len(deletes) - start
            if keys[at:end] == deletes[start:]:
                self._at, deletes = end, deletes[:start]
        low, until = self.low, self.until
        self._gone.update([key for key in deletes if low <= key < until])
        return deletes
