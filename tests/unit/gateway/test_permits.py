"""What a page holds and costs while it waits for a shard."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest
from flotta_cluster.permissions import Right
from flotta_gateway.scans.permits import PROBE_ROWS
from flotta_proto.flotta.storage_pb2 import Reply
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.rpc.turn_service import PARK
from flotta_runtime.security.credentials import KnownCredential

from tests.harness.waiting import until
from tests.unit.gateway.scan_world import ScanWorld

pytestmark = pytest.mark.slow

ROWS = {b"%d" % number: bytes(100) for number in range(30)}


class Outage(ScanWorld):
    def __init__(self):
        super().__init__(ROWS, shards=3)
        self.script = lambda request: Reply(code=Status.UNAVAILABLE) if request.shard_id == "shard-1" else None
        self.parked = set()

    async def waiting_pages(self, count):
        wanted = len(self.parked) + count
        tasks = []
        for number in range(len(self.parked), wanted):
            PARK.set(partial(self.parked.add, number))
            tasks.append(asyncio.create_task(self.page(timeout_ms=60_000)))
        await until(lambda: len(self.parked) == wanted)
        return tasks

    def recover(self):
        self.script = lambda _: None


async def test_waiting_page_holds_only_a_probe_and_then_succeeds():
    world = Outage()
    tasks = await world.waiting_pages(50)
    assert (world.scanner.bytes_open, world.dispatcher.calls_open) == (0, 50)
    world.asked.clear()
    tasks += await world.waiting_pages(1)
    assert {(request.shard_id, request.scan.count_only) for _, request in world.asked} <= {("shard-1", True)}
    world.recover()
    assert [page.count for page in await asyncio.gather(*tasks)] == [len(ROWS)] * 51
    assert (world.scanner.bytes_open, world.scanner.stalled.waiting) == (0, {})
    assert {code for _, code in world.dispatcher._observer.counts} == {Status.OK}


async def test_cancelled_page_leaves_no_shard_stalled():
    world = Outage()
    (task,) = await world.waiting_pages(1)
    assert list(world.scanner.stalled.waiting) == ["shard-1"]
    task.cancel()
    await asyncio.wait([task])
    assert (world.dispatcher.calls_open, world.scanner.stalled.waiting) == (0, {})


async def test_shard_that_reports_a_lock_is_no_longer_stalled():
    world = Outage()
    (task,) = await world.waiting_pages(1)
    assert world.scanner.stalled.waiting
    world.script = lambda _: Reply(code=Status.UNAVAILABLE, locked=True, knows_stuck=True)
    await until(lambda: not world.scanner.stalled.waiting)
    assert not task.done()
    world.script = lambda _: Reply(code=Status.UNAVAILABLE)
    await until(lambda: world.scanner.stalled.waiting)
    world.recover()
    assert (await task).count == len(ROWS)


async def test_probe_of_a_failed_shard_counts_few_rows():
    world = Outage()
    await world.page(timeout_ms=200, count_only=True)
    probe = world.asked[-1][1].scan
    assert (probe.rows_max, probe.remembered_rows_max) == (PROBE_ROWS, 0)


async def test_waiting_page_counts_as_one_request(monkeypatch):
    world = Outage()
    holder = KnownCredential("app", {"default": Right.READ})
    permissions = world.dispatcher.permissions
    permissions.credentials = SimpleNamespace(is_enforced=True, holder=lambda _: holder)
    counted = []
    monkeypatch.setattr(permissions, "spend", lambda call, *_: counted.append(call.is_counted))
    tasks = await world.waiting_pages(1)
    tasks += await world.waiting_pages(1)
    assert sum(counted) == 2
    world.recover()
    await asyncio.gather(*tasks)
    assert sum(counted) == 2


async def test_page_that_has_waited_needs_memory_for_its_reply():
    world = Outage()
    (task,) = await world.waiting_pages(1)
    world.gateway.watches.memory.hold(1 << 30)
    world.recover()
    assert (await task).status.code == Status.RATE_LIMITED


async def test_page_follows_a_hint_that_needs_a_backoff():
    world = ScanWorld(ROWS, shards=1)
    moved = Reply(code=Status.SHARD_MOVED, new_node_hint="node-1:1")
    world.script = lambda _: moved if world.asked[-1][0] == "node-0:1" else None
    assert (await world.page()).count == len(ROWS)
