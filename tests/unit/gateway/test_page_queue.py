"""The queue in which the gateway's pages wait for memory."""

import asyncio
from types import SimpleNamespace

import pytest
from flotta_cluster.errors import RateLimited
from flotta_gateway.page_queue import LANE_RUNNING_MAX, LaneKey, PageQueue
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.clock import SYSTEM_CLOCK

from tests.unit.gateway.scan_world import ScanWorld

pytestmark = pytest.mark.slow

MIB = 1 << 20


async def ask(queue, client, table="t", count=1, timeout_ms=600_000):
    deadline_ms = SYSTEM_CLOCK.monotonic_ms() + timeout_ms
    tasks = [asyncio.create_task(queue.acquire(LaneKey(client, table), MIB, 1, deadline_ms)) for _ in range(count)]
    await asyncio.sleep(0)
    return tasks


async def test_clients_take_turns():
    queue = PageQueue(4 * MIB, SYSTEM_CLOCK)
    busy = await ask(queue, "busy", count=50)
    (quiet,) = await ask(queue, "quiet")
    assert not quiet.done()
    for task in busy[:2]:
        queue.release(await task)
    await asyncio.sleep(0)
    assert quiet.done()
    for task in busy[2:]:
        queue.release(await task)


async def test_stuck_table_leaves_capacity_for_another():
    queue = PageQueue(16 * MIB, SYSTEM_CLOCK)
    stuck = [task for client in "abc" for task in await ask(queue, client, "lost", count=20)]
    (healthy,) = await ask(queue, "a", "healthy")
    assert healthy.done()
    assert sum(task.done() for task in stuck) == 11


async def test_cancelled_pages_leak_no_capacity():
    queue = PageQueue(4 * MIB, SYSTEM_CLOCK)
    *running, waiting, granted = await ask(queue, "a", count=5)
    waiting.cancel()
    for task in running:
        queue.release(task.result())
    granted.cancel()
    await asyncio.wait([waiting, granted])
    assert [task.done() for task in await ask(queue, "a", count=3)] == [True] * 3


async def test_lane_refuses_at_once_after_a_page_ran_out_of_time():
    queue = PageQueue(128 * MIB, SYSTEM_CLOCK)
    patient = await ask(queue, "a", count=LANE_RUNNING_MAX + 1_000)
    with pytest.raises(RateLimited, match="overloaded"):
        await asyncio.gather(*await ask(queue, "a", timeout_ms=20))
    (refused,) = await ask(queue, "a", timeout_ms=20)
    assert refused.exception().retry_after_ms > 5_000
    patient += await ask(queue, "a", timeout_ms=20_000)  # the estimate is too long for it too, but is no proof
    for task in patient:
        queue.release(await task)


async def test_overloaded_lane_finishes_scans_first_and_skips_nearly_late_pages():
    clock = SimpleNamespace(monotonic_ms=lambda: 0)
    queue = PageQueue(128 * MIB, clock)
    lane = LaneKey("a", "t", running_max=1)
    async with queue.turn(lane, 1):
        late, nearly_late, patient = [asyncio.create_task(queue.acquire(lane, 0, 1, ms)) for ms in (1, 60_000, 90_000)]
        await asyncio.sleep(0)
        clock.monotonic_ms = lambda: 54_000
        with pytest.raises(RateLimited):
            await late
        continued = asyncio.create_task(queue.acquire(lane, 0, 1, 110_000, continues=True))
        await asyncio.sleep(0)
    await asyncio.sleep(0)
    queue.release(continued.result())
    with pytest.raises(RateLimited):
        await nearly_late
    assert (await patient).lane == lane


@pytest.mark.parametrize(("ahead", "is_refused"), [(8, False), (9, True)])
async def test_overloaded_lane_refuses_only_pages_that_would_miss_their_deadline(ahead, is_refused):
    clock = SimpleNamespace(monotonic_ms=lambda: 0)
    queue = PageQueue(128 * MIB, clock)
    lane = LaneKey("a", "t", running_max=1)
    running = await queue.acquire(lane, 0, 1, 1)
    waiting = [asyncio.create_task(queue.acquire(lane, 0, 1, 10**9)) for _ in range(ahead)]
    await asyncio.sleep(0)
    queue._lanes[lane].interval_ms = 10_000
    queue._lanes[lane].missed_ms = 100_000
    waiting.append(asyncio.create_task(queue.acquire(lane, 0, 1, 100_000)))
    await asyncio.sleep(0)
    queue.release(running)
    for task in waiting[:-1]:
        queue.release(await task)
    (outcome,) = await asyncio.gather(waiting[-1], return_exceptions=True)
    assert isinstance(outcome, RateLimited) == is_refused


@pytest.mark.parametrize("value_bytes", [1, 2 * MIB])
async def test_burst_of_pages_stays_within_half_of_the_memory(value_bytes):
    world = ScanWorld({b"key": bytes(value_bytes)}, memory_bytes_max=256 * MIB)
    reserved = []
    world.script = lambda _: reserved.append(world.scanner.bytes_open)

    async def read_page():
        page = await world.page(timeout_ms=60_000)
        return page.status.code, len(page.entries)

    assert await asyncio.gather(*(read_page() for _ in range(100))) == [(Status.OK, 1)] * 100
    assert max(reserved) <= 128 * MIB
    assert world.scanner.bytes_open == 0
