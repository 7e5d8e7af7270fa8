"""Pages show the last answers of processes that hang."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest
from flotta_admin.cluster import answer_cache as module
from flotta_admin.cluster.answer_cache import KEPT_MS, OUTDATED_MS, AnswerCache
from flotta_cluster.errors import Unavailable

from tests.harness.manual_clock import ManualClock


async def test_response_is_shared_until_it_expires() -> None:
    clock, asked = ManualClock(), 0
    answers = AnswerCache(clock)

    async def ask() -> int:
        nonlocal asked
        asked += 1
        await asyncio.sleep(0)
        return asked

    assert await asyncio.gather(*(answers.get("x", ask) for _ in range(5))) == [1] * 5
    clock.advance(KEPT_MS)
    assert await answers.get("x", ask) == 2
    assert await answers.get("y", ask) == 3


async def test_hung_process_does_not_block_callers() -> None:
    clock, hangs = ManualClock(), asyncio.Event()
    answers = AnswerCache(clock)

    async def ask() -> int:
        await hangs.wait()
        return 1

    async def quick() -> int:
        return 0

    with mock.patch.multiple(module, FIRST_WAIT_S=0.001, REFRESH_WAIT_S=0.001):
        assert await answers.get("x", ask) == "no response yet"
        assert await answers.get("y", quick) == 0
        clock.advance(KEPT_MS)
        assert await answers.get("y", ask) == 0  # the last answer
        clock.advance(OUTDATED_MS)
        assert await answers.get("y", ask) == "no response yet"
    hangs.set()
    assert await answers.get("x", ask) == 1


async def test_refusal_is_returned_and_a_bug_is_raised() -> None:
    answers = AnswerCache(ManualClock())
    assert await answers.get("x", mock.AsyncMock(side_effect=Unavailable("nobody leads"))) == "nobody leads"
    with pytest.raises(ZeroDivisionError):
        await answers.get("y", mock.AsyncMock(side_effect=ZeroDivisionError))


async def test_no_request_outlives_the_console() -> None:
    answers, ended = AnswerCache(ManualClock()), asyncio.Event()

    async def ask() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    with mock.patch.object(module, "FIRST_WAIT_S", 0.001):
        assert await answers.get("x", ask) == "no response yet"
    await answers.close()
    assert ended.is_set()
