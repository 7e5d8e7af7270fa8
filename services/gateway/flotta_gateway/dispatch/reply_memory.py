"""Memory for replies that a change triggers: the messages of watches, and the answers to long polls and takes.

The port limits unread replies by admitting fewer requests. That does not work for these replies, because their requests
were admitted long before and one write answers them all at once. So their senders ask here first.

Invariants:
- Unread replies exceed `SMALL_LIMIT_BYTES` by at most one delivery. That is within the port's limit of 512 MiB.
- Large replies leave capacity for small ones.
- Both limits are above 256 MiB, where the native port starts to reset streams that are unread for 20 s. So a client
  that has stopped reading does not make others wait for longer than that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from flotta_cluster.errors import RateLimited
from flotta_runtime.clock import Clock

TINY_BYTES: Final = 1 << 10  # an answer to a long poll up to this size takes less memory than its call does
SMALL_BYTES: Final = 64 << 10  # the largest small reply
LARGE_LIMIT_BYTES: Final = 320 << 20
SMALL_LIMIT_BYTES: Final = 448 << 20
SAMPLE_MS: Final = 100  # how often the port is asked; its I/O thread has counted a reply by then
RETRY_AFTER_MS: Final = 1_000


class ReplyMemory:
    """The memory budget for replies that clients have not read yet.

    `port_bytes` returns the unread bytes of a native port. A reply counts once for each receiver, even if they share
    it, because the port and compression copy it.
    """

    def __init__(self, clock: Clock) -> None:
        self.port_bytes: Callable[[], int] = lambda: 0
        self._clock = clock
        self._held = 0
        self._sampled = 0
        self._sampled_ms = clock.monotonic_ms()
        self._sent = 0  # since the last sample
        self._sent_ms = self._sampled_ms

    def free_bytes(self, size: int) -> int:
        """The capacity for replies of this size. While it is positive, one more may be sent."""
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._sampled_ms >= SAMPLE_MS:
            uncounted = self._sent if now_ms - self._sent_ms < SAMPLE_MS else 0
            self._sampled = self.port_bytes() + uncounted
            self._sampled_ms = now_ms
            self._sent = 0
        limit = SMALL_LIMIT_BYTES if size <= SMALL_BYTES else LARGE_LIMIT_BYTES
        return limit - self._held - self._sampled - self._sent

    def require(self, size: int) -> None:
        """Raise RateLimited if there is no capacity for an answer."""
        if size > TINY_BYTES and self.free_bytes(size) <= 0:
            raise RateLimited("this gateway has too many unread replies", retry_after_ms=RETRY_AFTER_MS)

    def admit_answer(self, size: int) -> None:
        """Count the answer that the current task is about to return. Raises RateLimited if there is no capacity.

        The task ends when the native port has the answer."""
        if size <= TINY_BYTES:
            return
        self.require(size)

        def ended(_: object) -> None:
            self.release(size)
            self.sent(size)

        task = asyncio.current_task()
        assert task is not None
        self.hold(size)
        task.add_done_callback(ended)

    def hold(self, size: int) -> None:
        """Count replies that `port_bytes` does not include, until `release`."""
        self._held += size

    def release(self, size: int) -> None:
        self._held -= size

    def sent(self, size: int) -> None:
        """Count replies that the native port was just given, until `port_bytes` includes them."""
        self._sent += size
        self._sent_ms = self._clock.monotonic_ms()
