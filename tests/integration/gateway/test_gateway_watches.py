"""Client watches against fake storage nodes that answer `CHANGES` from a list."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest
from flotta_cluster.errors import PermissionDenied
from flotta_proto.flotta import access_pb2 as access
from flotta_proto.flotta import storage_pb2
from flotta_proto.flotta.watch_pb2 import Position, Row, WatchResponse
from flotta_proto.kvdb import coordinator_pb2
from flotta_proto.kvdb.gateway_pb2 import PutRequest, Status
from flotta_runtime.security.credentials import digest_of

from tests.harness.gateway.fake_cluster import FakeCluster
from tests.harness.gateway.fake_history import history_cluster
from tests.harness.waiting import until
from tests.integration.gateway.gateway_watch import Watch


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    made = history_cluster()
    await made.start()
    yield made
    await made.stop()


async def test_watch_delivers_changes_of_its_prefix_in_order(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    await cluster.shards.put(b"web:old", b"-")
    watch = await Watch(gateway, prefix=b"web:").begin()
    others = await Watch(gateway).begin()
    assert len(watch.position.shards) == 4
    for number in range(5):
        await cluster.shards.put(b"web:color", b"%d" % number)
        await cluster.shards.put(b"app:color", b"%d" % number)
    assert await watch.rows(5) == [(b"web:color", b"%d" % number) for number in range(5)]
    assert len(await others.rows(10)) == 10
    await watch.close()
    await others.close()
    await until(lambda: gateway.core.watches.open_count == 0)
    await until(lambda: sum(node.waiting for node in cluster.nodes) <= 4)  # requests that were abandoned
    assert gateway.core.dispatcher.calls_open == 0


async def test_watch_resumes_from_its_position_at_another_gateway(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    other, _ = await start_gateway(cluster)
    watch = await Watch(gateway).begin()
    await cluster.shards.put(b"a", b"1")
    await watch.rows(1)
    await watch.close()
    for number in range(20):
        await cluster.shards.put(b"b%d" % number, b"2")
    resumed = await Watch(other, after=watch.position).begin()
    assert sorted(await resumed.rows(20)) == sorted((b"b%d" % number, b"2") for number in range(20))
    await cluster.shards.put(b"c", b"3")
    assert await resumed.rows(1) == [(b"c", b"3")]
    await resumed.close()


async def test_existing_rows_are_delivered_first(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    for number in range(10):
        await cluster.shards.put(b"web:%d" % number, b"old")
        await cluster.shards.put(b"app:%d" % number, b"old")
    watch = Watch(gateway, prefix=b"web:", present=True)
    assert await watch.rows(10) == [(b"web:%d" % number, b"old") for number in range(10)]
    await watch.begin()
    assert len(watch.position.shards) == 4
    await cluster.shards.put(b"web:3", b"new")
    assert await watch.rows(1) == [(b"web:3", b"new")]
    await watch.close()


async def test_large_change_is_delivered_in_chunks(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    watch = await Watch(gateway, prefix=b"k").begin()
    rows = [Row(key=b"k%02d" % number, value=b"v" * 400_000) for number in range(10)]
    revision = await cluster.shards.change("shard-1", *rows)
    found, last = [], WatchResponse()
    while not last.position.shards:
        last = await watch.read()
        found += last.changes
    assert len(found) > 3
    assert {change.revision for change in found} == {revision}
    assert [change.more for change in found] == [True] * (len(found) - 1) + [False]
    assert [row.key for change in found for row in change.rows] == [row.key for row in rows]
    await watch.close()


async def test_invalid_positions_get_clear_errors(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    watch = await Watch(gateway).begin()
    await watch.close()

    async def refused(name: str, text: str, **changed: Any) -> None:
        position = Position()
        position.CopyFrom(watch.position)
        for field, value in changed.items():
            if field == "shards":
                del position.shards[:]
                position.shards.extend(value)
            else:
                setattr(position, field, value)
        resumed = Watch(gateway, after=position)
        error = await resumed.error()
        assert (error.name, text in error.message) == (name, True), error
        await resumed.close()

    shards = list(watch.position.shards)
    future = [type(shard)(shard_index=shard.shard_index, shard_count=4, revision=10**12) for shard in shards]
    halved = [type(shard)(shard_index=index, shard_count=2, revision=1) for index, shard in enumerate(shards[:2])]
    await refused("COMPACTED", "another cluster", cluster_id="other")
    await refused("COMPACTED", "another table", table_id="t10001")
    await refused("COMPACTED", "split or merged", shards=halved)
    await refused("COMPACTED", "which has only reached", shards=future)
    await refused("INVALID_ARGUMENT", "corrupt", shards=shards[:3])
    await refused("INVALID_ARGUMENT", "corrupt", shards=(*shards, shards[0]))
    await refused("INVALID_ARGUMENT", "corrupt", shards=())
    await refused("INVALID_ARGUMENT", "corrupt", cluster_id="")
    for wanted, text in (
        ({"prefix": b"p" * 1025}, "prefix"),
        ({"present": True, "after": watch.position}, "present and after"),
        ({"table": "a/b"}, "table must be"),
    ):
        bad = Watch(gateway, **wanted)
        error = await bad.error()
        assert (error.name, text in error.message) == ("INVALID_ARGUMENT", True), error
        await bad.close()
    missing = Watch(gateway, table="missing")
    assert (await missing.error()).name == "NOT_FOUND"
    await missing.close()


async def forgotten_position(cluster, gateway) -> Position:
    """The position of a watch that has ended, after which no replica knows the changes."""
    watch = await Watch(gateway).begin()
    await watch.close()
    # A watch that the gateway still serves would be compacted too.
    await until(lambda: gateway.core.watches.open_count == 0)
    await cluster.shards.change("shard-0", Row(key=b"a", value=b"1"))
    cluster.shards.forget()
    return watch.position


async def test_a_position_that_no_replica_remembers_is_compacted(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    position = await forgotten_position(cluster, gateway)
    steady = await Watch(gateway).begin()
    late = Watch(gateway, after=position)
    error = await late.error()
    assert (error.name, "no longer known" in error.message) == ("COMPACTED", True)
    assert gateway.core.watches.compacted == 1
    await cluster.shards.put(b"b", b"2")
    assert await steady.rows(1) == [(b"b", b"2")]
    await steady.close()
    await late.close()


async def test_replica_that_has_replied_is_not_called_unreachable(cluster, start_gateway, monkeypatch):
    gateway, _ = await start_gateway(cluster)
    position = await forgotten_position(cluster, gateway)
    # The detector's last look was while the links were still connecting.
    partition = gateway.core.dispatcher.partition
    addresses = [node.address for node in cluster.nodes]
    partition.update(dict.fromkeys(addresses, False), gateway.core.maps.current, 0, 0)
    monkeypatch.setattr(partition, "update", lambda *_: None)
    assert partition.unreached(addresses) == addresses
    late = Watch(gateway, after=position)
    error = await late.error()
    assert (error.name, "no longer known" in error.message) == ("COMPACTED", True)
    await late.close()


async def test_position_is_not_compacted_while_an_unreachable_replica_may_remember_it(cluster, start_gateway):
    follower = cluster.leader_of("shard-2")
    cluster.move_leader("shard-2", cluster.leader_of("shard-0"))
    gateway, _ = await start_gateway(cluster)
    position = await forgotten_position(cluster, gateway)
    await follower.kill()
    await until(lambda: not gateway.core.links.link_to(follower.address).is_up)
    await until(lambda: gateway.core.dispatcher.partition.unreached([follower.address]))
    late = Watch(gateway, after=position)
    error = await late.error()
    assert (error.name, f"cannot reach {follower.address}" in error.message) == ("UNAVAILABLE", True)
    await late.close()


async def test_stopping_gateway_notifies_its_watchers(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    watch = await Watch(gateway).begin()
    stopping = asyncio.create_task(gateway.stop())
    error = await watch.error()
    assert (error.name, "stopping" in error.message) == ("UNAVAILABLE", True)
    await stopping
    await watch.close()


async def test_too_many_watches_are_refused(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster, watches_max=2)
    open_ones = [await Watch(gateway).begin() for _ in range(2)]
    third = Watch(gateway)
    assert (await third.error()).name == "RATE_LIMITED"
    await open_ones[0].close()
    await until(lambda: gateway.core.watches.open_count == 1)
    open_ones.append(await Watch(gateway).begin())
    for watch in (*open_ones, third):
        await watch.close()


async def test_slow_reader_misses_nothing_and_blocks_no_others(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    slow = await Watch(gateway, prefix=b"k").begin()
    fast = await Watch(gateway, prefix=b"k").begin()
    value = b"v" * 100_000
    for number in range(100):
        await cluster.shards.change("shard-1", Row(key=b"k%d" % number, value=value))
        if number % 10 == 9:
            assert len(await fast.rows(10)) == 10
    assert [key for key, _ in await slow.rows(100)] == [b"k%d" % number for number in range(100)]
    await cluster.shards.change("shard-1", Row(key=b"k", value=b"last"))
    assert await slow.rows(1) == await fast.rows(1) == [(b"k", b"last")]
    await slow.close()
    await fast.close()


async def test_shutdown_closes_a_watch_whose_client_never_reads(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    silent = await Watch(gateway).begin()
    for number in range(100):
        await cluster.shards.change("shard-1", Row(key=b"k", value=b"%d" % number * 100_000))
    await until(lambda: any(watcher.positions() is None for watcher in gateway.core.watches._open))
    stopping = asyncio.create_task(gateway.stop())
    await until(lambda: gateway.core.watches.open_count == 0)
    await stopping
    await silent.close()


async def test_watch_ends_soon_after_its_permission_is_revoked(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)

    async def allow(*names: str) -> None:
        credentials = [
            access.Credential(
                name=name,
                tokens=[access.Token(digest=digest_of(name))],
                grants=[access.Grant(scope=access.ALL_TABLES, right=access.READ if name in names else access.NONE)],
            )
            for name in ("ann", "anonymous", "bob")
        ]
        await cluster.coordinator.access.publish(access.AccessState(credentials=credentials), gateway.core.credentials)

    await allow("ann", "bob")
    anns = await Watch(gateway, token="ann").begin()
    bobs = await Watch(gateway, token="bob").begin()
    await cluster.shards.put(b"a", b"1")
    assert await anns.rows(1) == await bobs.rows(1) == [(b"a", b"1")]
    await allow("ann")
    assert (await bobs.error()).name == "PERMISSION_DENIED"
    again = Watch(gateway, token="bob")
    assert (await again.error()).name == "PERMISSION_DENIED"
    await cluster.shards.put(b"a", b"2")
    assert await anns.rows(1) == [(b"a", b"2")]
    for watch in (anns, bobs, again):
        await watch.close()


async def test_ended_watch_delivers_no_further_existing_rows(cluster, start_gateway, monkeypatch):
    # On a busy machine, a page of large rows must not be given up and requested again.
    monkeypatch.setattr("flotta_gateway.watches.present_rows.PAGE_MS", 60_000)
    gateway, _ = await start_gateway(cluster, attempt_ms=60_000)
    rows = [Row(key=b"k%02d" % number, value=bytes(200_000)) for number in range(50)]
    await cluster.shards.change("shard-1", *rows)
    watch = Watch(gateway, present=True)
    delivered = len((await watch.read()).changes[0].rows)
    (watcher,) = gateway.core.watches._open
    watcher.end(PermissionDenied("as the test wants it"))
    with pytest.raises(grpc.aio.AioRpcError, match="as the test wants it"):
        while changes := (await watch.read()).changes:
            delivered += len(changes[0].rows)
    assert delivered < len(rows)
    await watch.close()


async def test_a_dropped_table_ends_its_watches(cluster, start_gateway):
    cluster.make_table("orders")
    gateway, _ = await start_gateway(cluster)
    watch = await Watch(gateway, table="orders").begin()
    await cluster.shards.change("t10001-0", Row(key=b"k", value=b"v"))
    assert await watch.rows(1) == [(b"k", b"v")]
    state = cluster.state
    previous, state.map_version = state.map_version, state.map_version + 1
    del state.tables[:]
    del state.shards["t10001-0"]
    cluster.coordinator.send(
        coordinator_pb2.ShardMapDelta(
            new_map_version=state.map_version,
            previous_map_version=previous,
            removed_tables=["t10001"],
            removed_shards=["t10001-0"],
        )
    )
    assert (await watch.error()).name == "NOT_FOUND"
    await watch.close()


async def test_split_on_older_nodes_ends_watches_of_the_table(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    watch = await Watch(gateway, follows_splits=True).begin()
    shard = cluster.shards.of("shard-1")
    shard.count = 8
    async with shard.news:
        shard.news.notify_all()
    error = await watch.error()
    assert (error.name, "split or merged" in error.message) == ("COMPACTED", True)
    await watch.close()


async def test_namespace_readers_do_not_see_lock_rows(cluster, start_gateway):
    cluster.make_table("ns/app")
    gateway, _ = await start_gateway(cluster)
    locks = Row(key=b"\xffljobs", value=b"claim")
    await cluster.shards.change("t10001-0", locks, Row(key=b"k", value=b"1"))
    watch = Watch(gateway, table="ns/app", present=True)
    assert await watch.rows(1) == [(b"k", b"1")]
    await watch.begin()
    await cluster.shards.change("t10001-0", locks)
    await cluster.shards.change("t10001-0", locks, Row(key=b"k", value=b"2"), cleared=((b"a", b""),))
    change = (await watch.read()).changes[0]
    assert [row.key for row in change.rows] == [b"k"]
    assert [(one.start, one.end) for one in change.cleared] == [(b"a", b"\xff")]
    await watch.close()


async def test_corrupt_node_reply_fails_watches_but_not_requests(cluster, start_gateway):
    gateway, kv = await start_gateway(cluster)
    watch = await Watch(gateway).begin()
    for node in cluster.nodes:
        node.fault = lambda request: (
            storage_pb2.Reply(code=Status.OK, value=b"\xff") if request.kind == storage_pb2.CHANGES else None
        )
    await cluster.shards.put(b"k", b"v")
    assert (await watch.error()).name == "INTERNAL_ERROR"
    assert (await kv.Put(PutRequest(key=b"k", value=b"v"))).status.code == Status.OK
    await watch.close()


async def test_corrupt_node_reply_fails_starting_watches(cluster, start_gateway):
    gateway, _ = await start_gateway(cluster)
    for node in cluster.nodes:
        node.fault = lambda request: (
            storage_pb2.Reply(code=Status.OK, value=b"\xff") if request.kind == storage_pb2.SCAN else None
        )
    watch = Watch(gateway)
    error = await watch.error()
    assert (error.name, "see its log" in error.message) == ("UNAVAILABLE", True)
    await watch.close()


async def test_another_replica_is_asked_if_leader_cannot_return_changes(cluster, start_gateway):
    """Its release knows no watches."""
    gateway, _ = await start_gateway(cluster)
    older = cluster.leader_of("shard-1")
    refusal = storage_pb2.Reply(code=Status.INVALID_ARGUMENT, message="kind is 14")
    older.fault = lambda request: refusal if request.kind == storage_pb2.CHANGES else None
    watch = await Watch(gateway).begin()
    for number in range(3):
        await cluster.shards.change("shard-1", Row(key=b"%d" % number, value=b"v"))
        assert await watch.rows(1) == [(b"%d" % number, b"v")]
    for node in cluster.nodes:
        node.fault = older.fault
    await cluster.shards.change("shard-1", Row(key=b"last", value=b"v"))
    assert (await watch.error()).name == "UNAVAILABLE"
    await watch.close()
