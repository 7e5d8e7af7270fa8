"""Rolling restarts of nodes behind a busy gateway, and nodes that do not support links."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from flotta_cluster.hashing import shard_index
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.errors import StartupError
from flotta_runtime.process.tasks import TaskFailed

from tests.harness.gateway.fake_cluster import FakeCluster
from tests.harness.waiting import until

Start = Callable[..., Awaitable[tuple[Any, Any]]]
KEY = b"k"
SHARD = f"shard-{shard_index(KEY, 4)}"


def put(value: bytes = b"v") -> gw.PutRequest:
    return gw.PutRequest(key=KEY, value=value)


async def test_stopping_node_drains_and_gets_no_new_requests(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster)
    await stub.Put(put())
    old = cluster.leader_of(SHARD)
    new = next(node for node in cluster.nodes if node is not old)
    link = next(link for link in gateway.core.links.links() if link.address == old.address)
    old.delay_s = 0.3
    writing = asyncio.ensure_future(stub.Put(put(b"before")))
    await until(lambda: len(old.seen) == 2)
    old.delay_s = 0.0
    connections = len(old.tokens)
    old.leave()
    await until(lambda: not link.is_up)
    cluster.move_leader(SHARD, new)
    assert (await stub.Put(put(b"after"))).status.code == Status.OK
    assert (await writing).status.code == Status.OK, "it had it before it left"
    await until(lambda: len(old.tokens) > connections)  # left, and looked for again
    assert [op.value for op in old.seen] == [b"v", b"before"]
    assert [op.value for op in cluster.shards.applied] == [b"v", b"before", b"after"]


async def test_writes_continue_during_a_rolling_restart(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster, deadline_default_ms=10_000)
    stop = asyncio.Event()
    written: list[bytes] = []

    async def write(writer: int) -> None:
        number = 0
        while not stop.is_set():
            value = b"%d-%d" % (writer, number)
            answer = await stub.Put(put(value))
            assert answer.status.code == Status.OK, answer.status.message
            written.append(value)
            number += 1

    writers = [asyncio.create_task(write(writer)) for writer in range(8)]
    for node in list(cluster.nodes):
        count = len(written)
        await until(lambda count=count: len(written) > count + 20)
        for shard_id in list(cluster.shards.leaders):
            if cluster.shards.leaders[shard_id] == node.address:
                cluster.move_leader(shard_id, next(candidate for candidate in cluster.nodes if candidate is not node))
        node.leave()
        await until(lambda node=node: not node.connected)
        await node.kill()
        await node.start(node.port)
    stop.set()
    await asyncio.gather(*writers)
    assert sorted(op.value for op in cluster.shards.applied) == sorted(written), "each write once"


async def test_gateway_fails_clearly_if_no_node_supports_links(
    start_gateway: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One node with links is enough to continue."""
    monkeypatch.setattr("flotta_runtime.links.NOT_SPOKEN_SECONDS", 0.2)
    cluster = await FakeCluster(native=False).start(nodes=2)
    first, second = cluster.nodes
    try:
        gateway, _ = await start_gateway(cluster)
        async with asyncio.timeout(60):
            with pytest.raises(TaskFailed) as failed:
                await gateway.wait()
        assert isinstance(failed.value.__cause__, StartupError)
        assert "does not support links" in str(failed.value.__cause__)
        await first.kill()
        first.native = True
        await first.start(first.port)
        monkeypatch.undo()
        gateway, stub = await start_gateway(cluster, deadline_default_ms=500)
        monkeypatch.setattr("flotta_runtime.links.NOT_SPOKEN_SECONDS", 0.2)
        await until(lambda: any(link.is_up for link in gateway.core.links.links()))
        cluster.move_leader(SHARD, second)
        for _ in range(3):
            answer = await stub.Put(put())
            # Unknown: the last try was under way, which is likely on a busy machine.
            assert answer.status.code in (Status.UNAVAILABLE, Status.NOT_LEADER, Status.WRITE_OUTCOME_UNKNOWN)
        cluster.move_leader(SHARD, first)
        assert (await stub.Put(put())).status.code == Status.OK
    finally:
        await cluster.stop()
