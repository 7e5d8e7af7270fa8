"""Starts on data below the floor, and refusals of older processes. `tests/releases` opens data of real releases."""

from __future__ import annotations

from functools import partial

import grpc.aio
import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.features import FLOOR, FLOOR_RELEASE
from flotta_consensus.floor_check import check_peers
from flotta_consensus.identity import read_stored
from flotta_coordinator.app import launch
from flotta_coordinator.upgrades import Upgrades
from flotta_embedded import AsyncDatabase
from flotta_embedded.errors import CannotStart
from flotta_proto.flotta import gateways_pb2
from flotta_proto.flotta.cluster_pb2 import NodeHeartbeatRequest
from flotta_proto.flotta.gateways_pb2_grpc import GatewaysStub
from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import channel

from scripts.free_ports import free_address
from tests.harness.cluster.earlier_peers import contents, earlier_peer, forget_level
from tests.harness.cluster.held_upgrades import founded_by_previous_release
from tests.harness.cluster.whole_cluster import running
from tests.harness.refusals import has_reason
from tests.harness.waiting import until
from tests.integration.coordinator.coordinator_harness import CALL_S, Coordinators, join_nodes

TOO_OLD = f"stop all machines before you start this release, or upgrade to {FLOOR_RELEASE} first"
UNFINISHED = "run `flotta upgrade finish` first"
HELD_AT = FLOOR - 5


@pytest.fixture(autouse=True)
def later_release(monkeypatch):
    monkeypatch.setattr("flotta_consensus.floor_check.release", lambda: "99.0.0")
    monkeypatch.setattr("flotta_runtime.rpc.server.release", lambda: "99.0.0")
    monkeypatch.setattr("flotta_consensus.floor_check.ASK_S", CALL_S)


async def assert_refused(start, folder, step):
    before = contents(folder)
    with pytest.raises((StartupError, CannotStart), match=step):
        await start()
    assert contents(folder) == before


async def test_older_directories_start_only_once_older_processes_are_stopped(tmp_path):
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)
        await cluster.client.put("key", "value")
        node_address = cluster.nodes["node-1"].address
        await cluster.nodes.pop("node-1").stop()
        await cluster.leader.stop()
        folders = (tmp_path / "c", tmp_path / "node-1")
        for folder in folders:
            forget_level(folder, held_level=FLOOR)

        for release, used_level, step in (
            (None, None, TOO_OLD),
            ("0.9.0", 0, TOO_OLD),
            (FLOOR_RELEASE, HELD_AT, UNFINISHED),
        ):
            async with earlier_peer(cluster.coordinator, release, used_level):
                await assert_refused(lambda: cluster.start_node("node-1"), tmp_path / "node-1", step)
            async with earlier_peer(node_address, release):
                await assert_refused(cluster.start_coordinator, tmp_path / "c", step)

        await cluster.start_coordinator()
        await cluster.start_node("node-1")
        assert all(read_stored(folder).used_level >= FLOOR for folder in folders)
        entry = await until(lambda: cluster.client.get("key"), retry_on=(Exception,))
        assert entry.value == b"value"

        await cluster.leader.stop()
        async with earlier_peer(cluster.coordinator, FLOOR_RELEASE, HELD_AT):
            with pytest.raises(StartupError, match=UNFINISHED):
                await cluster.start_node("node-2")
        assert read_stored(tmp_path / "node-2").used_level == 0
        await cluster.start_coordinator()


async def test_new_node_does_not_join_a_held_leader_that_missed_the_check(tmp_path, monkeypatch):
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        monkeypatch.setattr(Upgrades, "_follow_log", lambda _: None)
        cluster.leader.member.stored_levels.used = HELD_AT
        with pytest.raises(StartupError, match=UNFINISHED):
            await cluster.start_node("node-2")
        assert read_stored(tmp_path / "node-2").used_level == 0


async def test_coordinator_that_missed_the_finish_starts_beside_the_previous_release(tmp_path):
    cluster = Coordinators(tmp_path, 3)
    try:
        await cluster.start()
        await cluster.stop()
        forget_level(tmp_path / "c1", held_level=FLOOR)
        address = dict(cluster.peers)["c2"]
        async with earlier_peer(address, FLOOR_RELEASE, HELD_AT):
            await assert_refused(lambda: launch(cluster.settings("c1")), tmp_path / "c1", UNFINISHED)
        async with earlier_peer(address, FLOOR_RELEASE, FLOOR):
            cluster.apps["c1"] = await launch(cluster.settings("c1"))
        assert read_stored(tmp_path / "c1").used_level == FLOOR
    finally:
        await cluster.close()


async def test_new_cluster_is_founded_beside_the_previous_release():
    """A coordinator that waits for the other founders has no upgrade to finish."""
    dial = partial(channel, token="token")
    async with earlier_peer("127.0.0.1:0", FLOOR_RELEASE, HELD_AT, replica=0) as port:
        await check_peers(None, [f"127.0.0.1:{port}"], dial)
    async with earlier_peer("127.0.0.1:0", FLOOR_RELEASE, HELD_AT) as port:
        with pytest.raises(StartupError, match=UNFINISHED):
            await check_peers(None, [f"127.0.0.1:{port}"], dial)


async def test_leader_logs_the_floor_before_it_serves(tmp_path):
    cluster = Coordinators(tmp_path, 1)
    try:
        with founded_by_previous_release():
            await cluster.start()
            counters = cluster.apps[await cluster.leader()].store.state().counters
        assert (counters.level, counters.derives_grants) == (FLOOR, False)
    finally:
        await cluster.close()


async def test_older_nodes_gateways_and_admin_services_are_refused(one):
    client = one.client("c1")
    how = {"metadata": client.metadata, "timeout": CALL_S}
    await join_nodes(client, 1)
    heartbeat = NodeHeartbeatRequest(node_id="node-1", store_id="store-1", level=FLOOR - 1)
    answer = await client.cluster.NodeHeartbeat(heartbeat, **how)
    assert not answer.accepted and f"node-1 runs a release before {FLOOR_RELEASE}" in answer.message

    stub = GatewaysStub(client.grpc)
    for release in ("", "0.9.0", "0.9.0+s52a814ec"):
        gateway = gateways_pb2.AnnounceRequest(gateway={"gateway_id": "g", "address": "g:1", "release": release})
        admin = gateways_pb2.AnnounceAdminRequest(admin={"admin_id": "a", "address": "a:1", "release": release})
        for method, request in ((stub.Announce, gateway), (stub.AnnounceAdmin, admin)):
            with pytest.raises(grpc.aio.AioRpcError, match=":1 runs", check=has_reason(ErrorReason.UPGRADE_REQUIRED)):
                await method(request, **how)
    listed = await stub.List(gateways_pb2.ListGatewaysRequest(), **how)
    assert not listed.gateways and not listed.admins


async def test_embedded_database_starts_only_beside_the_previous_release(tmp_path):
    async with AsyncDatabase(tmp_path):
        pass
    forget_level(tmp_path)
    other = free_address()

    async def start():
        async with AsyncDatabase(tmp_path):
            pass

    (tmp_path / "peers.json").write_text(
        '{"format": 1, "peers": {"2": {"node_id": "b", "store_id": "s", "level": 19, '
        f'"start": {{"number": 1, "start_id": "1", "address": "{other}"}}}}}}}}'
    )
    async with earlier_peer(other, "0.9.0"):
        await assert_refused(start, tmp_path, TOO_OLD)
    async with earlier_peer(other, FLOOR_RELEASE):
        await start()
    assert read_stored(tmp_path).used_level == FLOOR
