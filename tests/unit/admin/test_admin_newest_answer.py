"""Single-flight: concurrent callers share one request, and none is sent without a caller."""

from __future__ import annotations

import asyncio
from functools import partial

from flotta_admin.cluster.answer_cache import OUTDATED_MS, AnswerCache
from flotta_admin.cluster.status import PAUSE_MS
from flotta_cluster.errors import Unavailable

from tests.harness.manual_clock import ManualClock


async def test_callers_share_one_response_and_keep_the_last() -> None:
    clock, asked, is_broken = ManualClock(), 0, False

    async def ask() -> int:
        nonlocal asked
        asked += 1
        await asyncio.sleep(0)
        if is_broken:
            raise Unavailable("nobody answers")
        return asked

    answers = AnswerCache(clock)
    latest = partial(answers.latest, "x", ask, PAUSE_MS, 9)
    assert await asyncio.gather(latest(), latest()) == [1, 1]
    assert (await latest(), asked) == (1, 1), "a moment later it is still new"
    clock.advance(PAUSE_MS)
    assert await latest() == 2
    clock.advance(OUTDATED_MS)
    is_broken = True
    assert (await latest(), asked) == (2, 3)
    await answers.close()


async def test_every_wait_is_bounded() -> None:
    answers = AnswerCache(ManualClock())
    assert await answers.latest("x", asyncio.Event().wait, PAUSE_MS, 0.01) is None
    await answers.close()
