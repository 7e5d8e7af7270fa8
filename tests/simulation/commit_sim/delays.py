"""How long messages and log entries take, and which messages are lost or come twice."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random

from flotta_embedded.testing.transcript import Transcript

LATE_S = (0.02, 0.05, 0.15, 0.4)


class Delays:
    """Each seed has its own rates of faults, and lacks some faults altogether."""

    def __init__(self, rng: Random, transcript: Transcript) -> None:
        self._rng, self._count = rng, transcript.count
        self._mean_s = rng.choice((0.001, 0.002, 0.004))
        self._lost, self._late, self._repeated = (rng.choice((0, 0.02, 0.1)) for _ in range(3))

    def stop_faults(self) -> None:
        self._lost = self._late = self._repeated = 0

    def draw_s(self) -> float:
        if self._rng.random() < self._late:
            self._count("late_messages")
            return self._long_s()
        return self._rng.expovariate(1 / self._mean_s)

    def _long_s(self) -> float:
        return self._rng.random() * self._rng.choice(LATE_S)

    def send(self, deliver: Callable[[], object], *, is_fragile: bool = False) -> None:
        """A fragile message meets more faults."""
        loop, weight = asyncio.get_running_loop(), 3 if is_fragile else 0.5
        if self._rng.random() < self._lost * weight:
            self._count("lost_messages")
        else:
            loop.call_later(max(self.draw_s() for _ in range(1 + is_fragile)), deliver)
        if self._rng.random() < self._repeated * weight:
            self._count("repeated_messages")
            loop.call_later(self._long_s(), deliver)
