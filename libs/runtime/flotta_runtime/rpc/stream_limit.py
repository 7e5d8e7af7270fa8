"""Limits the number of open streams, whose clients decide how long they last, so that a port keeps room for calls."""

from __future__ import annotations

from typing import Any

from flotta_cluster.errors import RateLimited

RETRY_AFTER_MS = 1_000


class StreamLimit:
    """One limit for all streams that are given to `take`."""

    def __init__(self, places_max: int) -> None:
        self._max = places_max
        self._taken = 0

    def take(self, context: Any) -> None:
        """Count the stream with this context until it ends. Raises RateLimited if there are too many."""
        if self._taken >= self._max:
            raise RateLimited(f"{self._max} streams of this kind are already open", retry_after_ms=RETRY_AFTER_MS)
        self._taken += 1
        context.add_done_callback(self._ended)

    def _ended(self, _context: Any) -> None:
        self._taken -= 1
