"""Three coordinators during a held upgrade."""

from __future__ import annotations

import shutil

import grpc.aio
import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.features import FLOOR
from flotta_consensus.levels import LEVEL
from flotta_proto.flotta.cluster_pb2 import ListNotesRequest, NodeHeartbeatRequest
from flotta_proto.flotta.upgrades_pb2 import FinishUpgradeRequest
from flotta_proto.flotta.upgrades_pb2_grpc import UpgradesStub

from tests.harness.cluster.held_upgrades import founded_by_previous_release
from tests.harness.refusals import has_reason
from tests.harness.waiting import until
from tests.integration.coordinator.coordinator_harness import CALL_S, Coordinators, join_nodes

RETRY = {"retry_on": (grpc.aio.AioRpcError,)}


@pytest.fixture
async def upgraded(tmp_path, monkeypatch):
    """The coordinators run this release. Their only node has not reported it yet."""
    monkeypatch.setattr("flotta_coordinator.upgrades.LOOK_S", 0.05)
    monkeypatch.setattr("flotta_coordinator.upgrades.CONFIRM_MS", 200)
    cluster = Coordinators(tmp_path, 3)
    try:
        with founded_by_previous_release():
            await cluster.start()
            await join_nodes(cluster.client(await cluster.leader()), 1)
            await until(lambda: all(app.node.level() == LEVEL for app in cluster.apps.values()))
        yield cluster
    finally:
        await cluster.close()


async def report(cluster, **levels):
    """Send a heartbeat of the upgraded node. Returns the level that it may use."""
    client = cluster.client(await cluster.leader())
    request = NodeHeartbeatRequest(node_id="node-1", store_id="store-1", level=LEVEL, **levels)
    answer = await until(lambda: client.cluster.NodeHeartbeat(request, metadata=client.metadata), **RETRY)
    return answer.used_level


async def finish(cluster):
    client = cluster.client((await cluster.followers())[0])
    return await UpgradesStub(client.grpc).Finish(FinishUpgradeRequest(), metadata=client.metadata, timeout=CALL_S)


async def shows_hold(cluster):
    client = cluster.client(await cluster.leader())
    listed = await client.cluster.ListNotes(ListNotesRequest(), timeout=CALL_S)
    return "upgrade-held" in {note.kind for note in listed.advice}


def used_levels(cluster):
    return {app.member.stored_levels.used for app in cluster.apps.values()}


async def hold(cluster):
    await report(cluster, held_level=LEVEL)
    await until(lambda: all(app.member.stored_levels.held == LEVEL for app in cluster.apps.values()))


async def test_upgrade_without_a_hold_ends_with_the_last_process(upgraded):
    with pytest.raises(
        grpc.aio.AioRpcError,
        match="an older release still runs on node-1",
        check=has_reason(ErrorReason.UPGRADE_REQUIRED),
    ):
        await finish(upgraded)
    assert used_levels(upgraded) == {FLOOR} and not await shows_hold(upgraded)
    await until(lambda: report(upgraded), accept=lambda level: level == LEVEL)
    await until(lambda: used_levels(upgraded) == {LEVEL})


async def test_hold_outlives_the_process_that_asked_for_it(upgraded):
    await hold(upgraded)
    await upgraded.stop()
    await upgraded.start()
    assert await report(upgraded) == FLOOR
    await until(lambda: shows_hold(upgraded), **RETRY)
    finished = await finish(upgraded)
    assert (finished.previous_level, finished.level) == (FLOOR, LEVEL)
    assert "node-1" in finished.unconfirmed and not await shows_hold(upgraded)
    assert await report(upgraded, used_level=LEVEL) == LEVEL
    await until(lambda: finish(upgraded), accept=lambda again: again.previous_level == LEVEL and not again.unconfirmed)


async def test_coordinator_that_misses_the_finish_follows_from_the_log(upgraded):
    await hold(upgraded)
    away = (await upgraded.followers())[0]
    await upgraded.stop(away)
    await report(upgraded, held_level=LEVEL)
    assert away in (await finish(upgraded)).unconfirmed
    await upgraded.start(away)
    await until(lambda: used_levels(upgraded) == {LEVEL})


async def test_coordinators_on_disks_from_before_the_finish_do_not_lower_the_level(upgraded, tmp_path_factory):
    await hold(upgraded)
    await upgraded.stop()
    older = shutil.copytree(upgraded.root, tmp_path_factory.mktemp("older") / "disks")
    await upgraded.start()
    await report(upgraded, held_level=LEVEL)
    await finish(upgraded)
    await upgraded.stop()
    shutil.rmtree(upgraded.root)
    older.rename(upgraded.root)
    await upgraded.start()
    await until(lambda: report(upgraded, used_level=LEVEL, held_level=LEVEL), accept=lambda level: level == LEVEL)
