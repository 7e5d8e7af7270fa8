"""Lets the transactions of one process take turns at a key on which they conflict.

A queue exists only from a conflict until its last caller has left, so other transactions never wait. Turns are only an
optimisation: every commit still checks its reads, and a caller that has waited too long continues without its turn.
"""

from __future__ import annotations

import time

from flotta._async.primitives import Event, current_caller
from flotta.models import Entry

WAIT_S_MAX = 2.0  # without any progress of the queue: its head may be waiting for this very caller
Place = tuple[str, bytes]
"""Table and key."""


class Queue:
    def __init__(self) -> None:
        self.callers: dict[Event, object] = {}  # the first one has the turn
        self.entry: Entry | None = None  # as the last caller has committed it, so that the next one need not read
        self.moved_s = time.monotonic()


class AsyncTurn:
    """The place of one `transact` call in a queue. `leave` must be called."""

    def __init__(self, queues: dict[Place, Queue]) -> None:
        self.place: Place | None = None
        self.queue = Queue()
        self._queues = queues
        self._mine = Event()

    async def take(self, place: Place, until_s: float, *, only_if_queued: bool) -> None:
        if self.place is not None or (only_if_queued and place not in self._queues):
            return
        queue, caller = self._queues.setdefault(place, self.queue), current_caller()
        if caller in list(queue.callers.values()):  # a transaction inside another, or in a signal handler
            return
        self.place, self.queue = place, queue
        queue.callers[self._mine] = caller
        while list(queue.callers)[0] is not self._mine and not self._mine.is_set():  # noqa: RUF015
            left_s = min(until_s, queue.moved_s + WAIT_S_MAX) - time.monotonic()
            if left_s <= 0:
                break
            await self._mine.wait(left_s)
        queue.moved_s = time.monotonic()

    def leave(self, entry: Entry | None) -> None:
        """`entry`: the key as this caller has committed it, if that is known."""
        queue = self.queue
        if self.place is not None and queue.callers.pop(self._mine, None) is not None:
            queue.entry = entry
            for following in list(queue.callers)[:1]:
                following.set()
            if not queue.callers and self._queues.get(self.place) is queue:
                self._queues.pop(self.place, None)
