"""The time of a replicated group, which may be ahead of the clocks. No clock is read here.

Group time never goes back. If it is ahead, for example because a clock was wrong, it advances from there at the speed
of real time. So expiry times keep their distance, and nothing has to wait for the clocks to catch up.
"""

from __future__ import annotations

from typing import Final

AHEAD_MS: Final = 2_000
"""Correct clocks never differ by more. A group that is ahead by less waits for the clocks."""


class GroupTime:
    """One replica's estimate of group time between entries. It advances with real time, also after the clocks were set
    back. If the clocks jump ahead, it follows only with the next entry, because a node that has heard no other clock
    yet may have a wrong one."""

    __slots__ = ("_elapsed_ms", "_time_ms", "is_ahead")

    def __init__(self) -> None:
        self._elapsed_ms = self._time_ms = 0
        self.is_ahead = False

    def stamp_ms(self, group_ms: int, now_ms: int, elapsed_ms: int) -> int:
        """The stamp for a new entry. `group_ms` is group time, `now_ms` the clocks' time, `elapsed_ms` a steady
        clock."""
        time_ms = max(group_ms, self._time_ms + elapsed_ms - self._elapsed_ms if self._time_ms else 0)
        if abs(time_ms - now_ms) <= AHEAD_MS:
            time_ms = now_ms
        self._time_ms = time_ms
        self._elapsed_ms = elapsed_ms
        self.is_ahead = time_ms > now_ms
        return max(time_ms, now_ms)
