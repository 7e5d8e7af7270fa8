"""Spreads the starts of many transactions over several turns of their event loop.

A transaction needs a few turns for each of its requests. If thousands ran in each turn, those few turns would outlast
the timeout, and none would commit.

Invariants:
- A transaction waits only for the event loop, never for the cluster or for another's function. Threads do not wait.
- The order is that of `CallQueue`: the oldest first, but the newest first while the oldest is late.
"""

from __future__ import annotations

from collections import OrderedDict

from flotta._async.primitives import RUNS_IN_TURNS, Event, spawn
from flotta._core.attempts import Attempts
from flotta.errors import UnavailableError
from flotta.transport.calls import LATE_SHARE

STARTS_PER_TURN = 64


class StartQueue:
    """Bounded by its callers: each leaves at its deadline."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[Event, Attempts] = OrderedDict()
        self._starter: object = None  # the task of the next turn

    async def wait(self, attempts: Attempts) -> None:
        if not RUNS_IN_TURNS:
            return
        started = Event()
        try:
            self._waiting[started] = attempts
            self._schedule()
            if not await started.wait(attempts.left_s()):
                raise UnavailableError("nothing was done: the event loop was too busy to start the transaction in time")
        finally:
            self._waiting.pop(started, None)

    def _schedule(self) -> None:
        if self._waiting and self._starter is None:
            self._starter = spawn(self._start_some, self._start_all)

    async def _start_some(self) -> None:
        self._starter = None
        for _ in range(min(STARTS_PER_TURN, len(self._waiting))):
            oldest = next(iter(self._waiting.values()))
            is_late = oldest.left_s() < oldest.timeout_s * (1 - LATE_SHARE)
            started, _attempts = self._waiting.popitem(last=is_late)
            started.set()
        self._schedule()

    def _start_all(self) -> None:
        """The program has cancelled the task, and may be about to close its loop."""
        self._starter = None
        for started in self._waiting:
            started.set()
