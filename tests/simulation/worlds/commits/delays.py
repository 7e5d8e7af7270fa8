"""How long messages and log entries take, and which messages are lost or come twice."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any

from flotta_sim.transcript import Transcript

from tests.simulation.worlds.commits.focus import Focus

LATE_S = (0.02, 0.05, 0.15, 0.4)
OFTEN = 0.4


class Delays:
    def __init__(self, rng: Random, transcript: Transcript, focus: Focus[Any]) -> None:
        self.has_faults = True
        self.fixed_s = 0.0  # if set, every delay is this long
        self.message_cpu_s = 0.0  # if set, messages take turns on one CPU, and none is lost
        self._busy_until_s = 0.0
        self._rng, self._count, self._focus = rng, transcript.count, focus
        self._mean_s = rng.choice((0.001, 0.002))

    def draw_s(self, *, is_often_late: bool = False) -> float:
        if self.fixed_s:
            return self.fixed_s
        is_late = self._strikes("late_messages", is_often_late)
        return self._long_s() if is_late else self._rng.expovariate(1 / self._mean_s)

    def send(self, kind: int, deliver: Callable[[], object], *, is_reply: bool) -> bool:
        """Deliver a request of this kind, or its reply, once, twice or never. Returns whether it is repeated."""
        loop, focus = asyncio.get_running_loop(), self._focus
        if self.message_cpu_s:
            self._busy_until_s = max(self._busy_until_s, loop.time()) + self.message_cpu_s
            loop.call_at(self._busy_until_s, deliver)
            return False
        if not self._strikes("lost_messages", is_reply and kind in focus.unanswered):
            loop.call_later(self.draw_s(is_often_late=not is_reply and kind in focus.late), deliver)
        if is_repeated := self._strikes("repeated_messages", not is_reply and kind in focus.repeated):
            loop.call_later(self._long_s(), deliver)
        return is_repeated

    def _strikes(self, fault: str, is_often: bool) -> bool:
        strikes = self.has_faults and self._rng.random() < (OFTEN if is_often else self._focus.faults)
        self._count(fault, strikes)
        return strikes

    def _long_s(self) -> float:
        return self._rng.random() * self._rng.choice(LATE_S)
