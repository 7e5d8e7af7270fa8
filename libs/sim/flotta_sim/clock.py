"""The virtual clock: runs events in the order of their time, and those of the same time in the order of their arrival.

Invariants: time never goes back, and a cancelled event never runs.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

US_PER_MS = 1_000
US_PER_S = 1_000_000


def stream(seed: int, name: str) -> random.Random:
    """A named stream of random numbers. A new stream never changes what the others draw."""
    return random.Random(f"flotta-sim/{seed}/{name}")


class ScheduledEvent(list[Any]):
    """A scheduled callback: `[time, number of its arrival, action]`. A list is built and compared without running
    Python code, which matters at tens of thousands of events for each seed."""

    __slots__ = ()

    def cancel(self) -> None:
        self[2] = None


class Scheduler:
    """Runs events one by one. It is the only clock of a simulation."""

    def __init__(self) -> None:
        self.now_us = 0
        self.steps = 0
        self._heap: list[ScheduledEvent] = []
        self._arrivals = 0

    @property
    def now_ms(self) -> int:
        return self.now_us // US_PER_MS

    def at(self, at_us: int, action: Callable[[], None]) -> ScheduledEvent:
        """Schedule `action` for this time. If the time has passed, the event is due now, behind the others of now."""
        self._arrivals += 1
        event = ScheduledEvent((at_us if at_us > self.now_us else self.now_us, self._arrivals, action))
        heappush(self._heap, event)
        return event

    def after(self, delay_us: int, action: Callable[[], None]) -> ScheduledEvent:
        return self.at(self.now_us + delay_us, action)

    def every(self, period_us: int, action: Callable[[], None], *, first_us: int | None = None) -> None:
        """Run `action` again and again, until the simulation ends: for the first time after `first_us`, or else after
        `period_us`."""
        if period_us <= 0:
            raise ValueError(f"period_us {period_us} must be positive")

        def again() -> None:
            self.at(self.now_us + period_us, again)
            action()

        self.after(period_us if first_us is None else first_us, again)

    def step(self) -> bool:
        """Run the next event. False if there is none."""
        while self._heap:
            at_us, _, action = heappop(self._heap)
            if action is not None:
                self.now_us = at_us
                self.steps += 1
                action()
                return True
        return False

    def run_until(self, until_us: int) -> None:
        """Run all events up to and including this time, and set the clock to it."""
        heap = self._heap
        while heap and heap[0][0] <= until_us:
            at_us, _, action = heappop(heap)
            if action is not None:
                self.now_us = at_us
                self.steps += 1
                action()
        self.now_us = max(self.now_us, until_us)
