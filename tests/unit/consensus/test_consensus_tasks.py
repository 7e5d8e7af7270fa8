"""Starting tasks in a task group that may be ending."""

from __future__ import annotations

import asyncio

import pytest
from flotta_consensus.tasks import start_in


async def test_closing_group_refuses_and_closes_new_work() -> None:
    work = asyncio.Event().wait()
    async with asyncio.TaskGroup() as group:
        started = start_in(group, asyncio.sleep(0, "done"))
    assert started is not None and started.result() == "done"
    assert start_in(group, work) is None
    with pytest.raises(RuntimeError, match="cannot reuse already awaited coroutine"):
        work.send(None)
