"""A watch loses and repeats nothing when its caller is interrupted."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import AsyncIterator, Iterator
from itertools import count
from pathlib import Path
from types import FrameType

import pytest
from flotta_embedded import AsyncDatabase, Change, Database, Registry
from flotta_embedded.database import watches
from flotta_embedded.testing import Cluster


async def next_within(changes: AsyncIterator[Change], turns: int) -> Change | None:
    """Cancel the wait after so many turns of the event loop."""
    waiting = asyncio.ensure_future(anext(changes))
    for _ in range(turns):
        await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait([waiting])
    return None if waiting.cancelled() else waiting.result()


async def test_a_cancelled_wait_leaves_the_watch_intact(tmp_path: Path) -> None:
    async with AsyncDatabase(tmp_path) as db:
        changes = db.watch(b"k")
        assert await next_within(changes, 1) is None  # while it begins
        for turns in range(1, 12):
            value = b"%d" % turns
            writing = asyncio.create_task(db.put(b"k", value))
            change = await next_within(changes, turns) or await anext(changes)
            assert change.rows == [(b"k", value)]
            await writing
        await changes.aclose()
        assert [change async for change in changes] == []


def test_a_simulated_watch_survives_timeouts_that_are_shorter_than_a_renewal() -> None:
    async def scenario(cluster: Cluster) -> None:
        db = cluster["a"]
        changes = db.watch(b"k", after=await db.keep_history())
        for value in (b"1", b"2"):
            await db.put(b"k", value)
            for _ in range(10_000):
                try:
                    change = await asyncio.wait_for(anext(changes), 0.000_05)
                    break
                except TimeoutError:
                    change = None
            assert change is not None and change.rows == [(b"k", value)]
            await cluster.sleep(watches.RENEW_MS / 1000)

    with Cluster(Registry(), nodes=1) as cluster:
        cluster.run(scenario(cluster))


def next_unless_interrupted(changes: Iterator[Change], point: int) -> Change | None:
    """Raise KeyboardInterrupt at this one of the points where Python runs signal handlers: the start of a function, and
    the return from a native one."""
    points = count()

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        if event in ("call", "c_return") and frame is not here and next(points) == point:
            raise KeyboardInterrupt

    here = sys._getframe()
    gc.disable()  # finalizers would swallow the exception
    sys.setprofile(interrupt)
    try:
        return next(changes)
    except KeyboardInterrupt:
        return None
    finally:
        sys.setprofile(None)
        gc.enable()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_ctrl_c_at_any_point_leaves_a_blocking_watch_intact(tmp_path: Path) -> None:
    with Database(tmp_path) as db:
        changes = db.watch(b"k")
        for point in count():
            db.put(b"k", b"%d" % point)
            change = next_unless_interrupted(changes, point)
            assert (change or next(changes)).rows == [(b"k", b"%d" % point)]
            if change is not None:
                break
        assert point > 10
        changes.close()
        assert list(changes) == []
