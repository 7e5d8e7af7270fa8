"""A transaction commits only after all of its calls have finished."""

import asyncio
import inspect
from contextlib import suppress
from unittest import mock

import pytest
from flotta import AsyncJob, AsyncTransaction, InvalidArgumentError

from tests.harness.client.fake_shard import FakeShard, async_table

READS = {
    "get": lambda t: t.get("k"),
    "get_many": lambda t: t.get_many(["k"]),
    "get_all": lambda t: t.get_all(("default", "k")),
    "scan": lambda t: t.scan(),
}
WRITES = {
    "increment": lambda t: t.increment("k"),
    "update": lambda t: t.table("default").update("k", bytes.upper),
}
CALLS = READS | WRITES


class SlowShard:
    """Answers no read, so that calls stay in flight. Records the commits that write."""

    def __init__(self):
        self.writes = []
        self.table = async_table(self._send)

    async def _send(self, request):
        if not hasattr(request, "txn"):
            await asyncio.Event().wait()
        self.writes += request.txn.success
        return FakeShard().answer(request)


async def closed(t, call, _tasks):
    call(t).close()


async def cancelled_before_its_start(t, call, tasks):
    await in_a_task(t, call, tasks)
    tasks[0].cancel()


async def in_a_task(t, call, tasks):
    tasks.append(asyncio.create_task(call(t)))


async def in_a_task_of_a_helper(t, call, tasks):
    async def helper():
        await call(t)

    tasks.append(asyncio.create_task(helper()))


async def cancelled(t, call, _tasks):
    with suppress(TimeoutError):
        await asyncio.wait_for(call(t), 0.001)


async def cancelled_by_a_sibling(t, call, _tasks):
    async def fail():
        raise KeyError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(call(t))
            group.create_task(fail())


async def cancelled_and_left(t, call, tasks):
    await in_a_task(t, call, tasks)
    await asyncio.sleep(0)
    tasks[0].cancel()


CANCELLATIONS = [cancelled, cancelled_by_a_sibling, cancelled_and_left, cancelled_before_its_start, closed]
OMISSIONS = [in_a_task, in_a_task_of_a_helper]


async def transact_with(shard, name, misuse, commits_itself):
    tasks = []

    async def function(t):
        t.put("other", "1")
        await misuse(t, CALLS[name], tasks)
        if commits_itself:
            await asyncio.sleep(0)
            await t.commit()

    try:
        await shard.table.transact(function)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.parametrize("name", WRITES)
@pytest.mark.parametrize("misuse", OMISSIONS + CANCELLATIONS)
@pytest.mark.parametrize("commits_itself", [False, True])
async def test_unfinished_write_prevents_the_commit(name, misuse, commits_itself):
    shard = SlowShard()
    with pytest.raises(InvalidArgumentError, match=rf"call of {name}\(\) was not awaited.*; nothing was written$"):
        await transact_with(shard, name, misuse, commits_itself)
    assert shard.writes == []


@pytest.mark.parametrize("name", READS)
@pytest.mark.parametrize("misuse", OMISSIONS)
@pytest.mark.parametrize("commits_itself", [False, True])
async def test_running_read_prevents_the_commit(name, misuse, commits_itself):
    shard = SlowShard()
    with pytest.raises(InvalidArgumentError, match=rf"call of {name}\(\) was not awaited.*; nothing was written$"):
        await transact_with(shard, name, misuse, commits_itself)
    assert shard.writes == []


@pytest.mark.parametrize("name", READS)
@pytest.mark.parametrize("branch", ["returns", "commits", "raises"])
async def test_branch_that_a_read_without_await_selects_fails(name, branch):
    shard = SlowShard()

    async def function(t):
        if READS[name](t):
            t.put("member", "yes")
            if branch == "commits":
                await t.commit()
            elif branch == "raises":
                raise KeyError("the name is taken")

    with (
        pytest.warns(RuntimeWarning, match="never awaited"),
        pytest.raises(InvalidArgumentError, match=rf"call of {name}\(\) was not awaited"),
    ):
        await shard.table.transact(function)
    assert shard.writes == []


@pytest.mark.parametrize("start", [in_a_task, cancelled_before_its_start])
async def test_read_in_a_task_does_not_hide_the_functions_error(start):
    async def fail(t, call, tasks):
        await start(t, call, tasks)
        raise KeyError

    with pytest.raises(KeyError):
        await transact_with(SlowShard(), "get", fail, commits_itself=False)


@pytest.mark.parametrize("name", READS)
@pytest.mark.parametrize("cancel", CANCELLATIONS)
async def test_function_may_give_up_on_a_read(name, cancel):
    shard = SlowShard()
    tasks = []

    async def function(t):
        await cancel(t, READS[name], tasks)
        t.put("other", "1")

    await shard.table.transact(function)
    assert [step.put.key for step in shard.writes] == [b"other"]


async def test_call_that_raised_has_finished():
    shard = SlowShard()

    async def function(t):
        with suppress(InvalidArgumentError):
            await t.get(7)
        t.put("k", "1")

    await shard.table.transact(function)
    assert [step.put.key for step in shard.writes] == [b"k"]


def test_tracked_methods_can_be_inspected_and_mocked():
    methods = inspect.getmembers(AsyncTransaction, inspect.iscoroutinefunction)
    assert {name for name, _ in methods if not name.startswith("_")} == {*CALLS, "commit"}
    assert isinstance(mock.create_autospec(AsyncJob, instance=True).retry, mock.AsyncMock)
