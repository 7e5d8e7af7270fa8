"""Decides whether syncs of the Raft log take seconds, from counters that are read regularly.

A node with such a disk soon loses most leaderships that it gets. A few slow syncs among fast ones only mean a busy
machine.
A slow disk counts as slow until enough fast syncs follow, or until there was no slow one for `FORGOTTEN_MS`.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

SLOW_MS: Final = 1_000
WINDOW_MS: Final = 60_000
SLOW_MIN: Final = 3  # slow syncs in a window that mean a slow disk, if they are at least half of all
QUICK_MIN: Final = 20  # so many fast syncs in a row clear a disk, once fewer than half of those in a window are slow
FORGOTTEN_MS: Final = 600_000


class _Look(NamedTuple):
    at_ms: int
    syncs: int  # since the log was opened
    slow: int


class SlowSyncs:
    """`slow` is the verdict, `lately` the number of slow syncs in the last minute."""

    def __init__(self) -> None:
        self.slow = False
        self._looks = deque([_Look(0, 0, 0)])
        self._last_slow = _Look(0, 0, 0)

    @property
    def lately(self) -> int:
        return self._looks[-1].slow - self._looks[0].slow

    def look(self, syncs: int, slow: int, under_way_ms: int, now_ms: int) -> None:
        """`syncs`: all since the log was opened. `slow`: those that took longer than SLOW_MS. `under_way_ms`: the age
        of the current one."""
        looks = self._looks
        hangs = under_way_ms > SLOW_MS
        found = _Look(now_ms, syncs + hangs, slow + hangs)
        if found.slow > looks[-1].slow:
            self._last_slow = found
        looks.append(found)
        while len(looks) > 1 and now_ms - looks[1].at_ms >= WINDOW_MS:
            looks.popleft()
        if self.lately >= SLOW_MIN and 2 * self.lately >= found.syncs - looks[0].syncs:
            self.slow = True
        elif self.slow:
            quick = found.syncs - self._last_slow.syncs >= QUICK_MIN
            self.slow = not quick and now_ms - self._last_slow.at_ms < FORGOTTEN_MS
