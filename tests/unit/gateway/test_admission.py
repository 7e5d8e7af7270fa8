"""The queue in which the gateway's Python waits for a turn. The tests of its rule are in `native/src/admission`."""

import asyncio

import pytest
from flotta_cluster.errors import RateLimited
from flotta_gateway.dispatch.admission import AdmissionQueue, Flow
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.clock import SYSTEM_CLOCK

from tests.harness.manual_clock import ManualClock
from tests.unit.gateway.scan_world import ScanWorld

pytestmark = pytest.mark.slow

MIB = 1 << 20


async def ask(queue, client, count=1, timeout_ms=600_000, clock=SYSTEM_CLOCK):
    deadline_ms = clock.monotonic_ms() + timeout_ms
    tasks = [asyncio.create_task(queue.acquire(Flow(client, "t"), deadline_ms, 1)) for _ in range(count)]
    await asyncio.sleep(0)
    return tasks


async def test_clients_take_turns():
    queue = AdmissionQueue(SYSTEM_CLOCK, 1)
    busy = await ask(queue, "busy", count=50)
    (quiet,) = await ask(queue, "quiet")
    assert not quiet.done()
    for task in (*busy[:2], quiet, *busy[2:]):
        await asyncio.sleep(0)
        queue.release(task.result())


async def test_cancelled_requests_leak_no_capacity():
    queue = AdmissionQueue(SYSTEM_CLOCK, 1)
    running, waiting, granted, last = await ask(queue, "a", count=4)
    waiting.cancel()
    queue.release(running.result())
    granted.cancel()
    queue.release(await last)
    assert (waiting.cancelled(), granted.cancelled(), queue.rule.used()) == (True, True, 0)


async def test_request_is_refused_in_time_although_nothing_ends():
    clock = ManualClock()
    queue = AdmissionQueue(clock, 1)
    patient = await ask(queue, "a", count=1_000, clock=clock)
    (late,) = await ask(queue, "a", timeout_ms=20, clock=clock)
    clock.advance(19)
    with pytest.raises(RateLimited, match="overloaded"):
        await late
    (refused,) = await ask(queue, "a", timeout_ms=20, clock=clock)
    assert refused.exception().retry_after_ms > 5_000
    for task in patient:
        queue.release(await task)


@pytest.mark.parametrize("value_bytes", [1, 2 * MIB])
async def test_burst_of_pages_stays_within_the_memory(value_bytes):
    world = ScanWorld({b"key": bytes(value_bytes)}, memory_bytes_max=64 * MIB)
    reserved = []
    world.script = lambda _: reserved.append(world.scanner.bytes_open)

    async def read_page():
        page = await world.page(timeout_ms=60_000)
        return page.status.code, len(page.entries)

    assert await asyncio.gather(*(read_page() for _ in range(100))) == [(Status.OK, 1)] * 100
    assert max(reserved) <= 64 * MIB
    assert world.scanner.bytes_open == 0
