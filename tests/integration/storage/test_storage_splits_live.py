"""Shards that split on real nodes: under load, with nodes away, and through power cuts in the middle of it."""

from __future__ import annotations

import asyncio

import pytest
from flotta_cluster.hashing import shard_index
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb import coordinator_pb2
from flotta_replica.generations import generations
from flotta_storage.core.replica_decisions import Origin

from tests.integration.storage.replica_steps import THREE, equal_digests
from tests.integration.storage.reshard_rows import TEST_KEYS, check_all, fill, lose_log
from tests.integration.storage.storage_cluster import Cluster, Code, get, put


async def test_split_puts_all_data_in_the_right_shard(cluster: Cluster) -> None:
    await cluster.open(3)
    await cluster.create_shards(2, THREE)
    written = await fill(cluster)
    assert len(await cluster.split(4)) == 2
    await cluster.split_done(4)
    await check_all(cluster, written)
    keys = 0
    for index in range(4):
        (digest, *_) = await equal_digests(cluster, f"shard-{index}", THREE)
        keys += digest.keys
        report = cluster.coordinator.reports[f"shard-{index}"]
        assert (report.shard_count, report.epoch) == (4, 2 if index < 2 else 1)
        assert cluster.voters(f"shard-{index}") == set(THREE)
    assert keys == len(TEST_KEYS)
    key = next(candidate for candidate in TEST_KEYS if shard_index(candidate, 4) == 3)
    leader = cluster.leader("shard-1")
    (old, stray) = await cluster.execute(
        leader, put(key, b"x", shard_id="shard-1", epoch=1), put(key, b"x", shard_id="shard-1", epoch=2)
    )
    assert old.code == Code.SHARD_MOVED
    assert (stray.code, stray.message) == (Code.INVALID_ARGUMENT, "shard_id does not match key's resolved shard")
    await cluster.stop_all()
    await asyncio.gather(*(cluster.start(node) for node in THREE))
    assert sum([(await equal_digests(cluster, f"shard-{index}", THREE))[0].keys for index in range(4)]) == keys
    assert await cluster.split(8)
    await cluster.split_done(8)
    (once_more,) = await cluster.settle(get(key))
    assert once_more.value == b"new"


async def test_request_for_a_child_is_redirected_before_pruning(cluster: Cluster) -> None:
    await cluster.open(3)
    await cluster.create_shards(1, THREE)
    await fill(cluster)
    # The third node is away, so the children are not whole, and nothing is pruned.
    await cluster.stop("node-3")
    await cluster.until(lambda: cluster.leader("shard-0") != "node-3")
    await cluster.split(3)
    await cluster.until(lambda: all(f"shard-{index}" in cluster.coordinator.reports for index in range(3)))
    leader = cluster.leader("shard-0")
    replica = cluster.nodes[leader].replicas.of_shard("shard-0")
    assert replica is not None and replica.open_split() is not None
    for key in TEST_KEYS:
        home = f"shard-{shard_index(key, 3)}"
        if home == "shard-0":
            continue
        replies = await cluster.execute(leader, *(put(key, b"x", shard_id="shard-0", epoch=n) for n in (0, 1, 2)))
        assert {(reply.code, reply.shard_id) for reply in replies} == {(Code.SHARD_MOVED, home)}
    dumped = sum([digest.keys for digest in await cluster.digests("shard-0", [leader])])
    assert dumped == sum(shard_index(key, 3) == 0 for key in TEST_KEYS), "what went to children is no content"


@pytest.mark.parametrize("meanwhile", ["little", "much"])
async def test_offline_node_gets_its_share_on_return(cluster: Cluster, meanwhile: str) -> None:
    """It has to split by its own log, or, when that is gone, by the rows that the snapshot brings."""
    await cluster.open(3)
    await cluster.create_shards(1, THREE)
    written = await fill(cluster)
    away = next(node for node in THREE if node != cluster.leader("shard-0"))
    staying = [node for node in THREE if node != away]
    await cluster.stop(away)
    await cluster.split(3)
    await cluster.until(lambda: all(f"shard-{index}" in cluster.coordinator.reports for index in range(3)))
    assert any(shard.detail.parent for shard in cluster.coordinator.state.shards.values())
    if meanwhile == "much":
        for node in staying:
            await lose_log(cluster, node, "shard-0")
        # What was already under way to the node, in a connection that comes back, is no longer.
        await cluster.stop_all()
        await asyncio.gather(*(cluster.start(node) for node in staying))
    await cluster.start(away)
    await cluster.split_done(3)
    backend = cluster.nodes[away].backend
    assert backend is not None
    came_by_snapshot = generations(backend.engine, "group-100") != [1]
    assert came_by_snapshot is (meanwhile == "much")
    origins = {record.shard_id: record.origin for record in backend.manager.state.replicas.values()}
    assert {origins[f"shard-{index}"] for index in (1, 2)} == {Origin.SPLIT}
    await check_all(cluster, written)
    for index in range(3):
        await equal_digests(cluster, f"shard-{index}", THREE)


async def test_voters_stay_while_the_shard_splits_and_move_afterwards(cluster: Cluster) -> None:
    """No replica waits for rows that its node can never get: both shards can leave a lost node."""
    await cluster.open(4)
    await cluster.create_shards(1, THREE)
    written = await fill(cluster)
    away = next(node for node in THREE if node != cluster.leader("shard-0"))
    await cluster.stop(away)
    await cluster.split(2)
    await cluster.until(lambda: "shard-1" in cluster.coordinator.reports)
    targets = [*(node for node in THREE if node != away), "node-4"]
    await cluster.set_targets("shard-0", targets)
    waits = "the shard is splitting, and its voters stay until that is done"
    await cluster.until(lambda: cluster.coordinator.reports["shard-0"].progress.waits_for == waits)
    # The child is free to go elsewhere, and is whole then; that lets the shard itself go.
    await cluster.set_targets("shard-1", targets)
    await cluster.until(lambda: cluster.voters("shard-1") == set(targets))
    await cluster.split_done(2)
    await cluster.until(lambda: cluster.voters("shard-0") == set(targets))
    await check_all(cluster, written)
    for shard_id in ("shard-0", "shard-1"):
        await equal_digests(cluster, shard_id, targets)


async def test_wrong_split_in_the_map_changes_nothing(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flotta_storage.split.split_leader.PERMIT_MS", 500)  # the other shard waits for the misfit
    await cluster.open(1)
    await cluster.create_shards(2, ["node-1"])
    written = await fill(cluster)

    def misfit(state: coordinator_pb2.ClusterState) -> None:
        state.shards["shard-2"].detail.shard_index = 3

    await cluster.split(4, misfit)
    await cluster.until(lambda: "shard-3" in cluster.coordinator.reports)
    replica = cluster.nodes[cluster.leader("shard-0")].replicas.of_shard("shard-0")
    assert replica is not None and replica.open_split() is None
    state = replica.state()
    assert state is not None and (state.epoch, state.shard_count) == (1, 2)

    def fit(state: coordinator_pb2.ClusterState) -> None:
        state.shards["shard-2"].detail.shard_index = 2

    await cluster.coordinator.change(fit, ["shard-2"])
    await cluster.split_done(4)
    await check_all(cluster, written)


async def test_write_in_flight_during_a_split_has_a_definite_outcome(cluster: Cluster) -> None:
    await cluster.open(3)
    await cluster.create_shards(1, THREE)
    await fill(cluster)
    leader = cluster.leader("shard-0")
    ending = asyncio.Event()
    replies: list[pb.Reply] = []

    async def write() -> None:
        number = 0
        while not ending.is_set():
            number += 1
            frame = [put(key, b"n%d" % number, shard_id="shard-0", epoch=1) for key in TEST_KEYS]
            replies.extend(await cluster.execute(leader, *frame))
            await asyncio.sleep(0.005)

    writing = asyncio.create_task(write())
    await cluster.split(2)
    await cluster.until(lambda: Code.SHARD_MOVED in {reply.code for reply in replies})
    ending.set()
    await writing
    assert {reply.code for reply in replies} <= {Code.OK, Code.SHARD_MOVED, Code.NOT_LEADER}
    first = min(number for number, reply in enumerate(replies) if reply.code == Code.SHARD_MOVED)
    assert all(reply.code != Code.OK for reply in replies[first:]), "from the split on nothing of the old epoch is done"
    await cluster.split_done(2)
    last = {}
    for number, answer in enumerate(replies):
        if answer.code == Code.OK:
            last[TEST_KEYS[number % len(TEST_KEYS)]] = answer.version
    for key, version in last.items():
        (stored,) = await cluster.settle(get(key))
        assert stored.version == version
