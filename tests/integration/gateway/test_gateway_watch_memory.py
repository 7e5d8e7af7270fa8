"""Watches stay within the gateway's memory for unread replies, with the flow control of real connections."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from flotta_gateway.dispatch import reply_memory
from flotta_gateway.watches import backpressure, delivery, feeds
from flotta_proto.flotta import storage_pb2
from flotta_proto.flotta.watch_pb2 import Position, Row
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.harness.gateway.fake_cluster import FakeCluster
from tests.harness.gateway.fake_history import history_cluster
from tests.harness.waiting import until
from tests.integration.gateway.gateway_watch import Watch

KEY = b"k" * 12
VALUE = bytes(2 << 20)


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeCluster]:
    monkeypatch.setattr(reply_memory, "LARGE_LIMIT_BYTES", 5 << 20)  # for three copies of VALUE
    made = history_cluster()
    await made.start()
    yield made
    await made.stop()


def nested(gateway: Any, **wanted: Any) -> list[Watch]:
    """A watch for each prefix of KEY."""
    return [Watch(gateway, prefix=KEY[:length], **wanted) for length in range(1, len(KEY) + 1)]


def held(gateway: Any) -> int:
    return int(gateway.metrics.registry.get_sample_value("flotta_gateway_watches_waiting"))


async def close(gateway: Any, *watches: Watch) -> None:
    """Close the watches, and wait until their memory is free."""
    for watch in watches:
        await watch.close()
    await until(lambda: gateway.core.watches.open_count == 0)
    await until(lambda: gateway.core.watches.memory.free_bytes(0) == reply_memory.SMALL_LIMIT_BYTES)
    assert not gateway.core.watches._feeds and not held(gateway)


async def test_unread_watches_wait_for_memory_and_lose_nothing(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    watches = [await watch.begin() for watch in nested(gateway)]
    other = await Watch(gateway, prefix=b"other").begin()
    await cluster.shards.change("shard-1", Row(key=KEY, value=VALUE))
    await until(lambda: gateway.core.watches.delivery.changes_sent > 0)
    await cluster.shards.change("shard-1", Row(key=KEY, value=b"next"), Row(key=b"other", value=b"small"))
    assert await other.rows(1) == [(b"other", b"small")]
    assert held(gateway) == len(watches) - 3
    for rows in await asyncio.gather(*(watch.rows(2) for watch in watches)):
        assert rows == [(KEY, VALUE), (KEY, b"next")]
    await close(gateway, *watches, other)


async def test_unread_present_rows_wait_for_memory(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster, scan_bytes_max=16 << 20)  # for four pages at a time
    await cluster.shards.change("shard-1", Row(key=KEY, value=VALUE))
    watches = nested(gateway, present=True)
    await until(lambda: held(gateway) >= len(watches) - 3)
    assert await asyncio.gather(*(watch.rows(1) for watch in watches)) == [[(KEY, VALUE)]] * len(watches)
    await close(gateway, *watches)


async def test_a_watch_that_gets_no_memory_ends_and_can_be_resumed(cluster, start_gateway, monkeypatch):
    monkeypatch.setattr(backpressure, "MEMORY_WAIT_MS", 0)
    gateway, _ = await start_gateway(cluster)
    *unread, last = [await Watch(gateway).begin() for _ in range(4)]
    await cluster.shards.change("shard-1", Row(key=KEY, value=VALUE))
    error = await last.error()
    assert (error.name, "too many unread replies" in error.message) == ("UNAVAILABLE", True)
    await close(gateway, *unread, last)
    resumed = Watch(gateway, after=last.position)
    assert await resumed.rows(1) == [(KEY, VALUE)]
    await close(gateway, resumed)


async def test_different_messages_of_one_change_are_built_in_several_steps(cluster, start_gateway, monkeypatch):
    monkeypatch.setattr(delivery, "STEP_BYTES_MAX", 0)
    gateway, _ = await start_gateway(cluster)
    sender, steps = gateway.core.watches.delivery, []

    def deliver(*arguments: Any) -> None:
        before = sender.changes_sent
        delivery.Delivery.deliver(sender, *arguments)
        steps.append(sender.changes_sent - before)

    monkeypatch.setattr(sender, "deliver", deliver)
    keys = [KEY[:length] for length in (1, 2, 3)]
    watches = [await Watch(gateway, prefix=key).begin() for key in keys]
    await cluster.shards.change("shard-1", *(Row(key=key, value=b"v") for key in keys))
    for index, watch in enumerate(watches):
        assert await watch.rows(3 - index) == [(key, b"v") for key in keys[index:]]
    assert [count for count in steps if count] == [1, 1, 1]
    await close(gateway, *watches)


async def test_few_requests_catch_up_at_a_time(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    first = await Watch(gateway).begin()
    await close(gateway, first)
    revisions = [await cluster.shards.change("shard-1", Row(key=b"%d" % number)) for number in range(10)]
    watches = []
    async with cluster.shards.of("shard-1").news:  # the node answers nothing meanwhile
        for revision in revisions:
            position = Position()
            position.CopyFrom(first.position)
            next(shard for shard in position.shards if shard.shard_index == 1).revision = revision - 1
            watches.append(await Watch(gateway, after=position).begin())
        assert gateway.core.dispatcher.calls_open == feeds.CATCH_UPS_MAX + 3  # and one for each other shard
    for index, watch in enumerate(watches):
        assert await watch.rows(10 - index) == [(b"%d" % number, b"") for number in range(index, 10)]
    await close(gateway, *watches)


async def test_a_busy_replica_does_not_end_a_watch(cluster, start_gateway):
    """Only followers can serve the changes, and each refuses once."""
    gateway, _ = await start_gateway(cluster)
    first_calls: dict[Any, int] = {}

    def fault_of(node: Any) -> Any:
        def fault(request: storage_pb2.Operation) -> storage_pb2.Reply | None:
            if request.kind != storage_pb2.CHANGES or request.shard_id != "shard-1":
                return None
            if node is cluster.leader_of("shard-1"):
                return storage_pb2.Reply(code=Status.INVALID_ARGUMENT)
            is_first = first_calls.setdefault(node, request.call) == request.call
            return storage_pb2.Reply(code=Status.RATE_LIMITED) if is_first else None

        return fault

    for node in cluster.nodes:
        node.fault = fault_of(node)
    watch = await Watch(gateway).begin()
    await cluster.shards.change("shard-1", Row(key=b"k", value=b"v"))
    assert await watch.rows(1) == [(b"k", b"v")]
    assert first_calls
    await close(gateway, watch)
