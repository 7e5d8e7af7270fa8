"""The smart client, against coordinators and nodes that fail on command."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator

import flotta
import pytest
from flotta import AsyncClient, Consistency, Delete, Entry, Get, Guarantee, Put
from flotta_cluster.hashing import key_hash
from flotta_proto.flotta import storage_pb2 as sp
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.harness.gateway.fake_cluster import FakeCluster
from tests.harness.gateway.fake_node import TOKEN, FakeNode
from tests.harness.waiting import until

pytestmark = pytest.mark.slow

UNREACHABLE = "127.0.0.1:1"


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    cluster = await FakeCluster().start(nodes=3, shards=4, coordinators=2)
    yield cluster
    await cluster.stop()


@pytest.fixture
async def client(cluster: FakeCluster) -> AsyncIterator[AsyncClient]:
    addresses = [coordinator.address for coordinator in cluster.coordinators]
    async with AsyncClient.smart(*addresses, internal_token=TOKEN, timeout_ms=30_000) as client:
        yield client


def shard_of(key: str) -> str:
    return f"shard-{key_hash(key.encode()) % 4}"


def seen(cluster: FakeCluster) -> int:
    return sum(len(node.seen) for node in cluster.nodes)


async def test_put_and_get_go_directly_to_the_leader(client: AsyncClient, cluster: FakeCluster) -> None:
    for number in range(20):
        key = f"k{number}"
        version = await client.put(key, "v")
        entry = await client.get(key)
        assert entry is not None
        assert (entry.value, entry.version, entry.shard_id) == (b"v", version, shard_of(key))
        assert entry.guarantee is Guarantee.LINEARIZABLE
        assert await client.delete(key) == version + 1
        assert await client.delete(key) is None
        assert await client.get(key) is None
    # With a true map nothing is asked twice.
    assert seen(cluster) == 20 * 5
    assert all(op.epoch == 1 for node in cluster.nodes for op in node.seen)
    assert [len(set(node.tokens)) for node in cluster.nodes] == [1, 1, 1]
    assert [len(node.tokens) for node in cluster.nodes] == [1, 1, 1]


async def test_options_reach_the_node(client: AsyncClient, cluster: FakeCluster) -> None:
    await client.get("k", consistency=Consistency.EVENTUAL, max_staleness_ms=9, head_only=True)
    await client.put("k", "v", ttl_ms=5, if_absent=True)
    with pytest.raises(flotta.VersionMismatchError):
        await client.put("k", "v", if_version=7, request_id="mine")
    with pytest.raises(flotta.VersionMismatchError):
        await client.delete("k", if_version=2)
    leader = cluster.leader_of(shard_of("k"))
    put, conditional, delete = [op for op in leader.seen if op.kind != sp.GET]
    (get,) = [op for node in cluster.nodes for op in node.seen if op.kind == sp.GET]
    assert (get.consistency, get.max_staleness_ms, get.head_only) == (2, 9, True)
    assert (put.ttl_ms, put.if_not_exists) == (5, True)
    assert put.request_id.startswith("flotta:")
    assert (conditional.request_id, conditional.if_version_equals) == ("mine", 7)
    assert (delete.kind, delete.if_version_equals) == (sp.DELETE, 2)
    assert all(0 < op.deadline_ms <= 30_000 for op in (get, put, conditional, delete))


async def test_weak_reads_are_spread_over_the_replicas(client: AsyncClient, cluster: FakeCluster) -> None:
    await client.put("k", "v")
    for _ in range(60):
        entry = await client.get("k", consistency=Consistency.EVENTUAL)
        assert entry is not None and entry.guarantee is Guarantee.ANY
    assert all(any(op.kind == sp.GET for op in node.seen) for node in cluster.nodes)


async def test_hint_is_followed_before_the_map_updates(client: AsyncClient, cluster: FakeCluster) -> None:
    await client.put("k", "v")
    fetched = sum(coordinator.gets for coordinator in cluster.coordinators)
    shard = shard_of("k")
    old = cluster.leader_of(shard)
    new = next(node for node in cluster.nodes if node is not old)
    cluster.move_leader(shard, new, tell=False)
    assert await client.put("k", "w") == 102
    assert sum(coordinator.gets for coordinator in cluster.coordinators) == fetched
    assert new.seen[-1].epoch == 0


async def test_a_change_of_the_map_is_followed(client: AsyncClient, cluster: FakeCluster) -> None:
    await client.put("k", "v")
    await until(lambda: any(coordinator.watches for coordinator in cluster.coordinators))
    shard = shard_of("k")
    old = cluster.leader_of(shard)
    new = next(node for node in cluster.nodes if node is not old)
    cluster.move_leader(shard, new, epoch=2)
    leaders = client._calls.cluster
    assert isinstance(leaders, flotta._async.leaders.AsyncLeaders)
    await until(lambda: leaders.map.current.shards[shard].epoch == 2)
    before = len(old.seen)
    assert await client.put("k", "w") == 102
    assert len(old.seen) == before
    assert new.seen[-1].epoch == 2


async def test_a_moved_shard_is_found_by_a_new_map(client: AsyncClient, cluster: FakeCluster) -> None:
    await client.put("k", "v")
    for coordinator in cluster.coordinators:
        coordinator.watchable = False
        coordinator.end_watches()
    shard = shard_of("k")
    new = next(node for node in cluster.nodes if node is not cluster.leader_of(shard))
    cluster.move_leader(shard, new, tell=False, epoch=2)
    cluster.record_leader(shard, announce=False)
    assert await client.put("k", "w") == 102


async def test_client_waits_for_a_new_leader(client: AsyncClient, cluster: FakeCluster) -> None:
    await client.put("k", "v")
    shard = shard_of("k")
    old = cluster.leader_of(shard)
    new = next(node for node in cluster.nodes if node is not old)
    await old.kill()
    cluster.move_leader(shard, new)
    assert await client.put("k", "w") == 102


async def test_lost_reply_is_retried_only_when_safe(cluster: FakeCluster) -> None:
    address = cluster.coordinator.address
    leader = cluster.leader_of(shard_of("k"))

    def die_once(node: FakeNode) -> None:
        def fault(op: sp.Operation) -> str:
            node.fault = None
            return "apply-and-die"

        node.fault = fault

    async with AsyncClient.smart(address, internal_token=TOKEN, timeout_ms=30_000) as client:
        die_once(leader)
        assert await client.put("k", "v") == 101
        assert [op.request_id for op in leader.seen[:2]] == [leader.seen[0].request_id] * 2
        assert cluster.shards.revision == 101
    async with AsyncClient.smart(address, internal_token=TOKEN, idempotent_writes=False) as client:
        die_once(leader)
        with pytest.raises(flotta.OutcomeUnknownError):
            await client.put("k", "w")
        assert cluster.shards.revision == 102
        die_once(leader)
        assert await client.get("k") is not None


@pytest.mark.usefixtures("three_attempts")
async def test_timeout_is_enforced_and_reports_unknown_outcome(client: AsyncClient, cluster: FakeCluster) -> None:
    await client.put("k", "v")  # connected
    for node in cluster.nodes:
        node.fault = lambda op: "drop"
    with pytest.raises(flotta.OutcomeUnknownError):
        await client.put("k", "v", timeout_ms=200)
    for node in cluster.nodes:
        node.fault = lambda op: sp.Reply(code=Status.UNAVAILABLE, message="no quorum")
    with pytest.raises(flotta.UnavailableError, match="no quorum"):
        await client.put("k", "v")
    answers = iter([sp.Reply(code=Status.TIMEOUT, message="perhaps")])
    for node in cluster.nodes:
        node.fault = lambda op: next(answers, sp.Reply(code=Status.UNAVAILABLE, message="no quorum"))
    with pytest.raises(flotta.OutcomeUnknownError, match="earlier attempt"):
        await client.put("k", "v")


async def test_batches_go_to_all_leaders(client: AsyncClient, cluster: FakeCluster) -> None:
    keys = [f"k{number}" for number in range(40)]
    put = await client.batch([Put(key, key) for key in keys])
    assert all(isinstance(version, int) for version in put)
    got = await client.batch([Get(key) for key in keys])
    assert [entry.value for entry in got if isinstance(entry, Entry)] == [key.encode() for key in keys]
    assert [len(node.frames) for node in cluster.nodes] == [2, 2, 2]
    assert await client.batch([]) == []


async def test_requests_for_one_key_run_in_order(client: AsyncClient, cluster: FakeCluster) -> None:
    results = await client.batch([Put("a", "1"), Get("a"), Put("a", "2"), Get("a"), Delete("a"), Get("a")])
    assert [entry.value for entry in results if isinstance(entry, Entry)] == [b"1", b"2"]
    assert results[5] is None
    leader = cluster.leader_of(shard_of("a"))
    leader.fault = lambda op: sp.Reply(code=Status.RATE_LIMITED, message="busy", retry_after_ms=60_000)
    other = next(f"b{number}" for number in range(99) if cluster.leader_of(shard_of(f"b{number}")) is not leader)
    before = len(leader.seen)
    limited = await client.batch([Put("a", "3"), Put("a", "4"), Put(other, "1")], return_errors=True)
    assert [type(result) for result in limited] == [flotta.RateLimitedError, flotta.RateLimitedError, int]
    assert len(leader.seen) == before + 1


@pytest.mark.usefixtures("three_attempts")
async def test_unreachable_cluster_and_wrong_token_are_reported(cluster: FakeCluster) -> None:
    async with AsyncClient.smart(UNREACHABLE, internal_token=TOKEN, timeout_ms=300) as client:
        with pytest.raises(flotta.UnavailableError, match=UNREACHABLE):
            await client.get("k")
    async with AsyncClient.smart(cluster.coordinator.address, internal_token="wrong", timeout_ms=30_000) as client:
        with pytest.raises(flotta.UnavailableError, match="UNAUTHENTICATED: the node refuses this internal_token"):
            await client.put("k", "v")
    assert not seen(cluster)
    cluster.state.Clear()
    async with AsyncClient.smart(cluster.coordinator.address, internal_token=TOKEN) as client:
        with pytest.raises(flotta.UnavailableError):  # it waits for a map until its timeout
            await client.put("k", "v", timeout_ms=50)
        leaders = client._calls.cluster
        assert isinstance(leaders, flotta._async.leaders.AsyncLeaders)
        await until(lambda: "empty" in leaders.map.trouble)
        with pytest.raises(flotta.UnavailableError, match="the cluster is empty"):
            await client.put("k", "v", timeout_ms=50)


async def test_hung_coordinator_is_explained() -> None:
    """The client asks again and again, and the call may end in the middle of that."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        async with AsyncClient.smart(
            f"127.0.0.1:{silent.getsockname()[1]}", internal_token=TOKEN, timeout_ms=300
        ) as client:
            with pytest.raises(flotta.UnavailableError, match=r"there is no shard map: .+"):
                await client.get("k")


async def test_token_is_normalised_and_never_shown(cluster: FakeCluster) -> None:
    saved = f"\ufeff{TOKEN}\r\n"
    async with AsyncClient.smart(cluster.coordinator.address, internal_token=saved, timeout_ms=30_000) as client:
        assert await client.put("k", "v") == 101
    for kind in (AsyncClient, flotta.Client):
        with pytest.raises(flotta.InvalidArgumentError) as refused:
            kind.smart("localhost", internal_token="two\nlines")
        assert str(refused.value) == "internal_token must be printable ASCII, because it travels in request metadata"


async def test_coordinators_come_from_environment_and_token_from_file(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FLOTTA_COORDINATORS", ",".join(coordinator.address for coordinator in cluster.coordinators))
    async with AsyncClient.smart(internal_token=f"\ufeff{TOKEN}\r\n", timeout_ms=30_000) as client:
        assert await client.put("k", "v") == 101
    with pytest.raises(flotta.InvalidArgumentError, match="internal_token is of type bytes"):
        AsyncClient.smart(internal_token=TOKEN.encode())  # type: ignore[arg-type]


async def test_smart_client_ignores_credential_tokens(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("FLOTTA_TOKEN", raising=False)
    monkeypatch.setenv("FLOTTA_TOKEN_FILE", "/not/there")
    async with AsyncClient.smart(cluster.coordinator.address, internal_token=TOKEN, timeout_ms=30_000) as client:
        assert await client.put("k", "v") == 101


async def test_another_coordinator_is_asked_when_one_hangs(cluster: FakeCluster) -> None:
    cluster.coordinators[0].hang = True
    addresses = [coordinator.address for coordinator in cluster.coordinators]
    async with AsyncClient.smart(*addresses, internal_token=TOKEN, timeout_ms=30_000) as client:
        assert await client.put("k", "v") == 101


async def test_oversized_value_is_rejected_locally(client: AsyncClient, cluster: FakeCluster) -> None:
    with pytest.raises(flotta.PayloadTooLargeError, match="the limit is"):
        await client.put("k", b"x" * ((16 << 20) + 1))
    assert not seen(cluster)
    assert await client.put("k", b"x" * (3 << 20)) == 101


async def test_hung_coordinators_block_no_call(
    client: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flotta._async.map_watch.FETCH_TIMEOUT_S", 3_600)
    await client.put("k", "v")
    for coordinator in cluster.coordinators:
        coordinator.hang = True
    leader = cluster.leader_of(shard_of("k"))
    answers = iter([sp.Reply(code=Status.UNAVAILABLE, message="no quorum")] * 5)
    leader.fault = lambda op: next(answers, None)
    # A call that waited for a coordinator would run out of time.
    assert await client.put("k", "w") == 102
    async with AsyncClient.smart(cluster.coordinator.address, internal_token=TOKEN) as late:
        with pytest.raises(flotta.UnavailableError, match="no shard map"):
            await late.get("k", timeout_ms=200)


async def test_newly_created_table_is_found(client: AsyncClient, cluster: FakeCluster) -> None:
    await client.put("k", "v")
    for name in ("orders", "events"):
        cluster.make_table(name)
        table = client.table(name)
        assert await table.get("k") is None
        assert await table.put("k", name) > 0
        entry = await table.get("k")
        assert entry is not None and entry.value == name.encode()


async def test_table_is_missing_only_once_a_coordinator_confirms_it(client: AsyncClient, cluster: FakeCluster) -> None:
    nothing = client.table("nothing")
    for _ in range(3):
        fetched = sum(coordinator.gets for coordinator in cluster.coordinators)
        results = await nothing.batch([Put("a", "1"), Get("a"), Put("b", "2")], return_errors=True)
        assert [type(result) for result in results] == [flotta.NoTableError] * 3
        assert sum(coordinator.gets for coordinator in cluster.coordinators) > fetched
    for coordinator in cluster.coordinators:
        coordinator.hang = True
    with pytest.raises(flotta.UnavailableError, match="no coordinator could confirm whether table 'nothing' exists"):
        await nothing.put("k", "v", timeout_ms=400)
    assert not cluster.shards.rows


async def test_table_management_requires_a_gateway_client(client: AsyncClient) -> None:
    for call in (client.create_table("orders"), client.tables(), client.drop_table("orders")):
        with pytest.raises(flotta.InvalidArgumentError, match="use a gateway client"):
            await call


async def test_token_is_not_sent_in_plaintext_to_a_node_beyond_loopback(
    client: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The coordinators are on loopback. 0.0.0.0 is not a loopback address, but it leads to the fake node."""
    monkeypatch.delenv("FLOTTA_ALLOW_PLAINTEXT", raising=False)
    for node in cluster.state.nodes.values():
        node.address = node.address.replace("127.0.0.1", "0.0.0.0")
    with pytest.raises(flotta.InvalidArgumentError, match=r"internal_token would be sent to 0\.0\.0\.0 without TLS"):
        await client.put("k", "v")
    assert [node.tokens for node in cluster.nodes] == [[], [], []]
    monkeypatch.setenv("FLOTTA_ALLOW_PLAINTEXT", "true")
    await client.ping()
