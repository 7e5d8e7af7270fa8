"""A single-flight cache of responses from processes that may hang. A caller waits briefly, then uses the last one."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar, cast

from flotta_cluster.errors import ServiceError
from flotta_runtime.clock import Clock
from flotta_runtime.single_flight import SingleFlight

T = TypeVar("T")

FIRST_WAIT_S: Final = 1.0  # for the first answer
REFRESH_WAIT_S: Final = 0.15  # for a newer one
KEPT_MS: Final = 4_000  # a response is reused for this long
OUTDATED_MS: Final = 60_000  # an older answer is not shown
DEADLINE_S: Final = 15.0
QUESTIONS_MAX: Final = 100  # asked at once


class _Answer(NamedTuple):
    """The last response to a question, and when the last attempt to get one ended."""

    at_ms: int
    content: Any  # None: there is none yet


class AnswerCache:
    """A single-flight cache of responses from processes that may hang.

    All viewers share the answers, so more viewers do not ask more. Call `close()` at the end.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._known: dict[str, _Answer] = {}
        self._asked: SingleFlight[str, None] = SingleFlight()

    async def get(self, question: str, ask: Callable[[], Awaitable[T]], kept_ms: int = KEPT_MS) -> T | str:
        """For a page: the newest answer, or why there is none. Outdated answers are dropped."""
        now_ms = self._clock.monotonic_ms()
        self._known = {name: entry for name, entry in self._known.items() if now_ms - entry.at_ms < OUTDATED_MS}
        pending = self._asked.pending
        if self._is_due(question, kept_ms) and question not in pending and len(pending) >= QUESTIONS_MAX:
            return "too many requests are pending; try again in a few seconds"
        answer = await self.latest(question, partial(_answer_or_reason, ask), kept_ms, FIRST_WAIT_S)
        return "no response yet" if answer is None else answer

    async def latest(self, question: str, ask: Callable[[], Awaitable[T]], kept_ms: int, wait_s: float) -> T | None:
        """The newest answer, or the last one if `ask` takes too long or raises a ServiceError. None: there is none
        after `wait_s` either. `ask` needs a deadline of its own, and is called at most every `kept_ms`."""
        if self._is_due(question, kept_ms):
            await self.refresh(question, ask, wait_s if self._last(question) is None else REFRESH_WAIT_S)
        return cast("T | None", self._last(question))

    async def refresh(self, question: str, ask: Callable[[], Awaitable[object]], wait_s: float) -> None:
        """Return when the question is answered, or after `wait_s`."""
        outcome = self.start(question, ask)
        await asyncio.wait([outcome], timeout=wait_s)
        if outcome.done():
            outcome.result()  # an unexpected error is this caller's, too

    def start(self, question: str, ask: Callable[[], Awaitable[object]]) -> asyncio.Future[None]:
        """Ask this question, unless it is being asked."""
        return self._asked.current(question, partial(self._ask, question, ask))

    async def close(self) -> None:
        await self._asked.close()

    def _last(self, question: str) -> Any:
        known = self._known.get(question)
        return None if known is None else known.content

    def _is_due(self, question: str, kept_ms: int) -> bool:
        known = self._known.get(question)
        return known is None or self._clock.monotonic_ms() - known.at_ms >= kept_ms

    async def _ask(self, question: str, ask: Callable[[], Awaitable[object]]) -> None:
        try:
            content = await ask()
        except ServiceError:
            content = self._last(question)
        self._known[question] = _Answer(self._clock.monotonic_ms(), content)


async def _answer_or_reason(ask: Callable[[], Awaitable[T]]) -> T | str:
    try:
        async with asyncio.timeout(DEADLINE_S):
            return await ask()
    except ServiceError as error:
        return error.message
    except TimeoutError:
        return f"no response within {DEADLINE_S:.0f} s"
