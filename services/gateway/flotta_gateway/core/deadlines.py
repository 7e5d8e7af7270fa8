"""Deadlines of requests, and a timing wheel for thousands of them, of which nearly all are cancelled before they come
due.

Adding and removing an item take the same time however many there are. Items come due up to one tick late, never early.
Time is a parameter, in milliseconds.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Generic, TypeVar

from flotta_native import RequestRules

_LEFT_MS_MAX = 1 << 40  # a client's deadline may be too far away for 64 bits

Item = TypeVar("Item")


def early_ms(remaining_ms: float) -> float:
    """How much earlier an answer has to be ready for a caller that waits `remaining_ms`."""
    return RequestRules.early_us(int(min(max(remaining_ms, 0), _LEFT_MS_MAX) * 1_000)) / 1_000


@dataclass(frozen=True, slots=True)
class DeadlineLimits:
    """The limits on how long a request may take at a gateway.

    A unary request ends a little before the deadline of its client, and after `longest_ms` at the latest. If its
    client sets no deadline, it has `default_ms`, even if that is longer.
    """

    default_ms: int
    longest_ms: int

    def deadline_ms(self, now_ms: float, remaining_ms: float | None) -> float:
        """The deadline on the clock of `now_ms`, for a client that waits `remaining_ms` longer."""
        if remaining_ms is None:
            return now_ms + self.default_ms
        return now_ms + min(remaining_ms - early_ms(remaining_ms), self.longest_ms)


class DeadlineWheel(Generic[Item]):
    """Items by the tick at which they come due. Each item is in the wheel at most once."""

    __slots__ = ("_buckets", "_next_tick", "_ticks", "tick_ms")

    def __init__(self, tick_ms: int) -> None:
        self.tick_ms = tick_ms
        self._buckets: dict[int, dict[Item, None]] = {}
        self._ticks: dict[Item, int] = {}
        self._next_tick = 0  # every bucket before it has been taken

    def __len__(self) -> int:
        return len(self._ticks)

    def __iter__(self) -> Iterator[Item]:
        """All items, in no order. Items may be added and removed meanwhile."""
        return iter(list(self._ticks))

    def set(self, item: Item, at_ms: float) -> None:
        """Let `item` come due at `at_ms`, and at no other time."""
        # Rounded up, so that no item comes due early, and never put into a bucket that `due` has already taken.
        tick = max(int(-(-at_ms // self.tick_ms)), self._next_tick)
        old = self._ticks.get(item)
        if old == tick:
            return
        if old is not None:
            self._take_out(item, old)
        self._ticks[item] = tick
        bucket = self._buckets.get(tick)
        if bucket is None:
            bucket = self._buckets[tick] = {}
        bucket[item] = None

    def discard(self, item: Item) -> None:
        tick = self._ticks.pop(item, None)
        if tick is not None:
            self._take_out(item, tick)

    def due(self, now_ms: float) -> list[Item]:
        """Remove and return all items whose time has come, those of earlier ticks first."""
        tick_now = int(now_ms // self.tick_ms)
        if tick_now < self._next_tick:
            return []
        first, self._next_tick = self._next_tick, tick_now + 1
        if tick_now - first > len(self._buckets):
            ticks = sorted(tick for tick in self._buckets if tick <= tick_now)
        else:
            ticks = [tick for tick in range(first, tick_now + 1) if tick in self._buckets]
        items = [item for tick in ticks for item in self._buckets.pop(tick)]
        for item in items:
            del self._ticks[item]
        return items

    def _take_out(self, item: Item, tick: int) -> None:
        bucket = self._buckets[tick]
        del bucket[item]
        if not bucket:
            del self._buckets[tick]
