"""A clock that tests move."""

from __future__ import annotations


class ManualClock:
    """A clock that tests move; wall and monotonic time can be moved apart."""

    __slots__ = ("_monotonic_ms", "_slept_ms", "_wall_ms")

    def __init__(self, wall_ms: int = 1_700_000_000_000, monotonic_ms: int = 0) -> None:
        self._wall_ms = wall_ms
        self._monotonic_ms = monotonic_ms
        self._slept_ms = 0

    def wall_ms(self) -> int:
        return self._wall_ms

    def monotonic_ms(self) -> int:
        return self._monotonic_ms

    def elapsed_ms(self) -> int:
        return self._monotonic_ms + self._slept_ms

    def advance(self, ms: int) -> None:
        if ms < 0:
            raise ValueError(f"a clock advances by 0 ms or more, not {ms}")
        self._wall_ms += ms
        self._monotonic_ms += ms

    def sleep(self, ms: int) -> None:
        """The machine sleeps: the monotonic clock stops."""
        self._wall_ms += ms
        self._slept_ms += ms

    def jump_wall(self, ms: int) -> None:
        """Set the wall clock forward or back, as an operator or NTP would."""
        self._wall_ms += ms
