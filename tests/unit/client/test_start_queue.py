"""A flood of transactions starts a few in each turn of the event loop. Their functions here need no cluster."""

import asyncio
import time

import pytest
from flotta import AsyncClient, UnavailableError
from flotta._async.start_queue import STARTS_PER_TURN, StartQueue
from flotta._core.attempts import Attempts

FLOOD = 10 * STARTS_PER_TURN
HOUR_MS = 3_600_000


def enter(queue, attempts, started):
    async def wait(number):
        await queue.wait(attempts[number])
        started.append(number)

    return [asyncio.create_task(wait(number)) for number in range(len(attempts))]


async def test_flood_starts_in_order_over_several_turns_while_no_function_returns(unused_tcp_port):
    started = []
    all_started = asyncio.Event()

    async def transact(number):
        async def wait_for_all(_t):
            started.append(number)
            await all_started.wait()
            return number

        return await client.transact(wait_for_all)

    async with AsyncClient(f"127.0.0.1:{unused_tcp_port}", timeout_ms=HOUR_MS) as client:
        results = asyncio.gather(*map(transact, range(FLOOD)))
        starts = []
        for _ in range(20):
            await asyncio.sleep(0)
            starts.append(len(started) - sum(starts))
        all_started.set()
        assert await results == started == list(range(FLOOD))
    assert max(starts) == STARTS_PER_TURN
    assert sum(starts) == FLOOD


async def test_newest_start_first_while_the_oldest_is_late():
    attempts = [Attempts(HOUR_MS) for _ in range(FLOOD)]
    attempts[0].deadline_s = time.monotonic() + 60
    started = []
    await asyncio.gather(*enter(StartQueue(), attempts, started))
    assert started == list(reversed(range(FLOOD)))


async def test_transaction_that_is_not_started_in_time_fails_alone():
    attempts = [Attempts(HOUR_MS) for _ in range(FLOOD)]
    attempts[0].deadline_s = time.monotonic()
    started = []
    overdue, *others = enter(StartQueue(), attempts, started)
    await asyncio.sleep(0)
    asyncio.get_running_loop().call_soon(time.sleep, 0.002)
    with pytest.raises(UnavailableError, match="too busy"):
        await overdue
    await asyncio.gather(*others)
    assert sorted(started) == list(range(1, FLOOD))


async def test_cancelled_tasks_strand_no_transaction():
    earlier = asyncio.all_tasks()
    started = []
    _, *others = enter(StartQueue(), [Attempts(HOUR_MS) for _ in range(FLOOD)], started)
    await asyncio.sleep(0)
    caller_and_starter = asyncio.all_tasks() - earlier - set(others)
    assert len(caller_and_starter) == 2
    for task in caller_and_starter:
        task.cancel()
    await asyncio.gather(*others)
    assert started == list(range(1, FLOOD))
