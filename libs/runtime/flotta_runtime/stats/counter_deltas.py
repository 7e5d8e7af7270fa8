"""Turns counters, which only grow, into what happened since they were last read. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from math import nan


class Rate:
    """The growth of a counter per second."""

    def __init__(self) -> None:
        self._total = 0.0
        self._read_ms: int | None = None

    def at(self, now_ms: int, total: float) -> float:
        """The mean rate since the last call; NaN at the first one. A counter that was reset counts as unchanged."""
        grown = total - self._total
        before_ms = self._read_ms
        self._total = total
        self._read_ms = now_ms
        return nan if before_ms is None or now_ms <= before_ms else max(0.0, grown) * 1000 / (now_ms - before_ms)


class Durations:
    """The median and the 99th percentile of what a histogram has counted since the last call. `bounds`: the upper
    bounds of its slots but for the last one, which has none."""

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = bounds
        self._counts: Sequence[int] | None = None

    def of(self, counts: Sequence[int]) -> tuple[float, float]:
        """In the unit of the bounds; NaN at the first call, and if nothing was counted."""
        before, self._counts = self._counts, list(counts)
        if before is None:
            return nan, nan
        new = [count - known for count, known in zip(counts, before, strict=True)]
        return quantile(self._bounds, new, 0.5), quantile(self._bounds, new, 0.99)


def quantile(bounds: Sequence[float], counts: Sequence[int], share: float) -> float:
    """The value below which this share of what was counted lies, as if each slot were evenly filled. What lies above
    all bounds counts as the greatest one. NaN if nothing was counted."""
    rank = share * sum(counts)
    if rank <= 0:
        return nan
    below = 0.0
    for bound, count in zip(bounds, counts, strict=False):
        if count and rank <= count:
            return below + (bound - below) * rank / count
        rank -= count
        below = bound
    return bounds[-1]
