"""A single-flight cache: a response is fetched only on demand, and once for all concurrent callers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Generic, TypeVar

from flotta_cluster.errors import ServiceError
from flotta_runtime.clock import Clock

T = TypeVar("T")

PAUSE_MS: Final = 500  # an answer is at most this much older than the question would take
PATIENCE_S: Final = 0.15  # after that, the last answer is shown


class NewestAnswer(Generic[T]):
    """`ask` needs a deadline of its own. Its last answer stays if it raises a ServiceError."""

    def __init__(self, ask: Callable[[], Awaitable[T]], clock: Clock) -> None:
        self._ask = ask
        self._clock = clock
        self._answer: T | None = None
        self._asking: asyncio.Task[None] | None = None
        self._next_ms = 0

    async def look(self, wait_s: float) -> T | None:
        """The newest answer, or the last one if that takes too long. None: there is none after `wait_s` either."""
        if self._clock.monotonic_ms() >= self._next_ms:
            if self._asking is None or self._asking.done():
                self._asking = asyncio.create_task(self._answered(), name="shared status request")
            await asyncio.wait((self._asking,), timeout=wait_s if self._answer is None else PATIENCE_S)
            if self._asking.done():
                self._asking.result()  # re-raises unexpected errors
        return self._answer

    async def close(self) -> None:
        if self._asking is not None:
            self._asking.cancel()
            await asyncio.gather(self._asking, return_exceptions=True)

    async def _answered(self) -> None:
        with suppress(ServiceError):
            self._answer = await self._ask()
        self._next_ms = self._clock.monotonic_ms() + PAUSE_MS
