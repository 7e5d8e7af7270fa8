"""With wrong node or client clocks, writes are still applied exactly once and keys keep their TTLs."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from flotta._async.calls import AsyncCalls
from flotta._async.sessions import AsyncKeyCalls
from flotta._core.expiry import TABLE_DEFAULT
from flotta._core.request_ids import WriteIds
from flotta.models import Entry
from flotta_cluster.hashing import shard_index
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN

from tests.simulation.calm_cluster import CalmCluster, small_cluster
from tests.simulation.worlds.cluster.workloads.clients import ClientClock

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
LEAP_MS = 8_000  # in place of a minute, which only takes longer
LASTING_MS = 10_000  # after that, clocks that are wrong are believed
METHODS = {pb.PutRequest: "Put", pb.GetRequest: "Get", pb.DeleteRequest: "Delete"}


class Sdk:
    """The client that people use, on a machine whose clock is `off_ms` wrong, over the simulated network."""

    omitted_expiry = TABLE_DEFAULT

    def __init__(self, cluster: CalmCluster, off_ms: int = 0) -> None:
        self._cluster = cluster
        self.sent = 0
        ids = WriteIds(ClientClock(cluster.world, off_ms))
        self._keys = AsyncKeyCalls(AsyncCalls(self, 5_000, ids))  # type: ignore[arg-type]  # it has one way to the cluster

    def here(self) -> "Sdk":
        return self

    async def call(self, table: str, request: Any, attempts: object) -> Any:
        self.sent += 1
        return await getattr(KvGatewayStub(self._cluster.channel()), METHODS[type(request)])(request, timeout=5)

    async def backoff(self, attempts: object) -> bool:
        await asyncio.sleep(0.025)
        return True

    def put(self, key: str, ttl_ms: int | None = None) -> int | None:
        return self._cluster.run(self._keys.put(key, "v", ttl_ms=ttl_ms))

    def get(self, key: str) -> Entry | None:
        return self._cluster.run(self._keys.get(key))


@pytest.fixture(scope="module")
def rare_clock_checks() -> None:
    """Here nodes compare their clocks as often as in production."""


@pytest.fixture
def cluster() -> Iterator[CalmCluster]:
    with small_cluster(nodes=3, shards=3, leap_ms=LEAP_MS) as cluster:
        yield cluster


def set_clocks(cluster: CalmCluster, *off_ms: int) -> None:
    """Of each storage node."""
    for node, off in zip(cluster.world.storages, off_ms, strict=True):
        node.wall_offset_ms = off


def check(cluster: CalmCluster) -> None:
    """Every shard takes the writes of right clocks at once, and a key lives for its ten seconds."""
    sdk = Sdk(cluster)
    for number in range(6):
        assert sdk.put(f"key-{number}", 10_000)
    assert sdk.sent == 6
    cluster.wait(8_000)
    assert all(sdk.get(f"key-{number}") for number in range(6))
    cluster.wait(5_000)
    assert not any(sdk.get(f"key-{number}") for number in range(6))


@pytest.mark.parametrize("off_ms", [600, HOUR_MS, -24 * HOUR_MS])
def test_one_wrong_clock_of_three_is_tolerated(cluster: CalmCluster, off_ms: int) -> None:
    set_clocks(cluster, off_ms, 0, 0)
    cluster.wait(3_000)
    check(cluster)


@pytest.mark.parametrize(("off_ms", "for_s"), [(600, 10), (8 * HOUR_MS, 3)])
def test_clock_skew_between_two_remaining_nodes_is_tolerated(cluster: CalmCluster, off_ms: int, for_s: int) -> None:
    set_clocks(cluster, 0, off_ms, 0)
    cluster.world.storages[2].destroy()
    cluster.wait(for_s * 1_000)
    check(cluster)


def test_brief_jump_of_all_clocks_is_tolerated() -> None:
    with small_cluster(nodes=3, shards=3) as cluster:
        sdk = Sdk(cluster)
        assert sdk.put("lasting", 10 * 60_000)
        set_clocks(cluster, *[8 * HOUR_MS] * 3)
        cluster.wait(5_000)
        assert sdk.put("in-between") and sdk.get("lasting")
        set_clocks(cluster, 0, 0, 0)
        check(cluster)
        assert sdk.get("lasting")


@pytest.mark.parametrize("off_ms", [2 * HOUR_MS, -2 * HOUR_MS])
def test_cluster_recovers_when_long_wrong_clocks_are_corrected(off_ms: int) -> None:
    """What is put meanwhile lives to its end before the nodes believe clocks that leap ahead."""
    with small_cluster(nodes=3, shards=3, leap_ms=30_000) as cluster:
        set_clocks(cluster, *[off_ms] * 3)
        cluster.wait(33_000)
        wrong = Sdk(cluster, off_ms)
        keys = [f"key-{number}" for number in range(6)]
        assert all(wrong.put(key, 10_000) for key in keys)
        set_clocks(cluster, 0, 0, 0)
        cluster.wait(7_000)
        sdk = Sdk(cluster)
        assert all(sdk.get(key) for key in keys)
        cluster.wait(6_000)
        assert not any(sdk.get(key) for key in keys)
        assert all(sdk.put(key) for key in keys)
        assert sdk.sent <= 12 + 6 + 1, "one more trip at most"


def test_shard_ahead_of_the_clocks_logs_its_time(cluster: CalmCluster) -> None:
    """No clock shows it: were it in memory alone, a restart of all nodes would take an idle shard back for hours."""
    set_clocks(cluster, *[2 * HOUR_MS] * 3)
    cluster.wait(LASTING_MS)
    sdk = Sdk(cluster, 2 * HOUR_MS)
    assert all(sdk.put(f"key-{number}") for number in range(6))
    set_clocks(cluster, 0, 0, 0)
    cluster.wait(25_000)
    machines = [replica.machine for node in cluster.world.storages for replica in node.table]
    ahead_ms = [machine.group_time_ms() - cluster.world.world.wall_ms for machine in machines]
    assert len(ahead_ms) == 9
    assert 2 * HOUR_MS - 13_000 < min(ahead_ms) <= max(ahead_ms) < 2 * HOUR_MS + 1_000


def test_shard_ahead_keeps_its_time_under_a_restarted_leader(cluster: CalmCluster) -> None:
    set_clocks(cluster, *[2 * HOUR_MS] * 3)
    cluster.wait(LASTING_MS)
    assert all(Sdk(cluster, 2 * HOUR_MS).put(f"key-{number}") for number in range(6))
    set_clocks(cluster, 0, 0, 0)
    cluster.wait(12_000)  # until the nodes believe each other
    world = cluster.world
    leaders = {node for node in world.storages if any(map(node.backend.duties.leads, node.table))}
    assert len(leaders) == 3, "each node leads a shard"
    old, *others = world.storages
    for node in others:
        node.crash(power=False, why="restarted")
        node.start()
        world.settle(idle=False)
    led = [replica for replica in old.table if old.backend.duties.leads(replica)]
    while max(old.stamps.of(replica) - replica.machine.group_time_ms() for replica in led) < 7_000:
        cluster.wait(100)
    before = world.shard_times()
    handed_over = old.loop.create_task(old.backend.duties.hand_over(5_000))
    while not handed_over.done():
        cluster.wait(100)
    assert handed_over.result() == 0
    cluster.wait(500)
    after = world.shard_times()
    passed_ms = [after[replica.group] - before[replica.group] for replica in led]
    assert min(passed_ms) > 0, passed_ms


def test_node_without_quorum_stops_promptly_with_shards_ahead(cluster: CalmCluster) -> None:
    """Their time cannot be recorded any more, and no node can take the lead, though a follower that was heard a moment
    ago may be asked to."""
    set_clocks(cluster, *[2 * HOUR_MS] * 3)
    cluster.wait(LASTING_MS)
    assert all(Sdk(cluster, 2 * HOUR_MS).put(f"key-{number}") for number in range(6))
    set_clocks(cluster, 0, 0, 0)
    cluster.wait(16_000)
    node, *others = cluster.world.storages
    duties = node.backend.duties
    led = [replica for replica in node.table if duties.leads(replica)]
    assert led and all(replica.time.is_ahead for replica in led)
    while min(node.stamps.of(replica) - replica.machine.group_time_ms() for replica in led) < 3_000:
        cluster.wait(100)
    for other in others:
        other.crash(power=True, why="gone")
    begun_ms = cluster.world.world.wall_ms
    handed_over = node.loop.create_task(duties.hand_over(2_000))
    while not handed_over.done():
        cluster.wait(10)
    assert cluster.world.world.wall_ms - begun_ms <= 2_200


@pytest.mark.parametrize("ahead", [0, 1], ids=["the target is", "the source is"])
def test_merge_works_when_one_shard_is_ahead(ahead: int) -> None:
    """Each key lives as long as it was given, wherever it was, and a request id that was used stays used."""
    with small_cluster(nodes=3, shards=2, leap_ms=LEAP_MS) as cluster:
        keys = [next(f"{n}" for n in range(99) if shard_index(b"%d" % n, 2) == index) for index in (0, 1)]
        set_clocks(cluster, *[2 * HOUR_MS] * 3)
        cluster.wait(LASTING_MS)
        assert Sdk(cluster, 2 * HOUR_MS).put(keys[ahead])  # the other shard hears of no time
        set_clocks(cluster, 0, 0, 0)
        cluster.wait(1_000)
        sdk = Sdk(cluster)
        begun_ms = cluster.world.world.wall_ms
        assert all(sdk.put(key, 20_000) for key in keys)
        how = {"ctx": pb.RequestContext(request_id="once"), "options": pb.WriteOptions(require_idempotency=True)}
        once = [pb.PutRequest(key=key.encode() * 3, **how) for key in keys]
        versions = [cluster.call(KvGatewayStub, "Put", request).version for request in once]
        order = SetShardCountRequest(table="default", num_shards=1)
        leader = cluster.world.leader()
        assert leader is not None
        stub = OperatorStub(cluster.channel(leader.address))
        assert cluster.run(stub.SetShardCount(order, timeout=5, metadata=token_metadata(TOKEN))).success
        while len(cluster.world.storages[0].table) > 1:
            cluster.wait(500)
        merged_ms = cluster.world.world.wall_ms - begun_ms
        assert merged_ms < 15_000
        cluster.wait(17_000 - merged_ms)
        assert all(sdk.get(key) for key in keys)
        assert [cluster.call(KvGatewayStub, "Put", request).version for request in once] == versions
        cluster.wait(8_000)
        assert not any(sdk.get(key) for key in keys)


@pytest.mark.parametrize("off_ms", [70_000, -10 * 60_000, 365 * 24 * HOUR_MS, -365 * 24 * HOUR_MS])
def test_wrong_client_clock_is_tolerated(cluster: CalmCluster, off_ms: int) -> None:
    sdk = Sdk(cluster, off_ms)
    assert sdk.put("a") and sdk.put("b") and sdk.put("c")
    assert sdk.sent == 4, "the first write is sent twice"
