"""Each map inconsistency and each cluster problem has a message."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from flotta_admin.cluster.map_checks import inconsistencies, troubles
from flotta_cluster.health.findings import judge
from flotta_cluster.health.kinds import REPLICAS_MISSING
from flotta_proto.kvdb import coordinator_pb2 as pb


def replica(node: int, sequence: int) -> pb.ReplicaRef:
    return pb.ReplicaRef(node_id=f"node-{node}", replica_id=node << 32 | sequence)


def healthy() -> pb.ClusterState:
    state = pb.ClusterState(map_version=7)
    state.partitioning.num_shards, state.partitioning.replication_factor = 2, 2
    for number in (1, 2, 3):
        node = pb.NodeRecord(node_id=f"node-{number}", status=pb.ALIVE, detail=pb.NodeDetail(node_num=number))
        state.nodes[f"node-{number}"].CopyFrom(node)
    for index in (0, 1):
        members = [replica(index + 1, 10 + index), replica(index + 2, 20 + index)]
        detail = pb.ShardDetail(group_id=index + 1, shard_index=index, shard_count=2, members=members)
        record = pb.ShardRecord(shard_id=f"shard-{index}", leader=f"node-{index + 1}", detail=detail)
        state.shards[record.shard_id].CopyFrom(record)
    return state


def test_healthy_cluster_has_no_findings() -> None:
    assert [*inconsistencies(healthy()), *troubles(healthy())] == []


def shard(state: pb.ClusterState) -> pb.ShardRecord:
    return state.shards["shard-0"]


@pytest.mark.parametrize(
    ("corrupt", "words"),
    [
        (lambda state: state.shards.pop("shard-1"), "do not own every key exactly once"),
        (lambda state: setattr(shard(state).detail, "shard_index", 1), "do not own every key exactly once"),
        (lambda state: setattr(shard(state).detail, "shard_count", 3), "do not own every key exactly once"),
        (lambda state: setattr(shard(state).detail, "shard_count", 2**31), "do not own every key exactly once"),
        (lambda state: setattr(shard(state).detail, "group_id", 2), "the same Raft group"),
        (lambda state: setattr(state.nodes["node-3"].detail, "node_num", 2), "the same number"),
        (lambda state: shard(state).detail.ClearField("members"), "has no replica"),
        (lambda state: shard(state).detail.members.append(replica(1, 30)), "on one node"),
        (lambda state: shard(state).detail.targets.extend([replica(3, 30), replica(3, 31)]), "on one node"),
        (lambda state: state.nodes.pop("node-2"), "which is not on the map"),
        (lambda state: setattr(shard(state).detail.members[0], "replica_id", 5), "does not belong to node-1"),
        (lambda state: setattr(shard(state), "leader", "node-3"), "is led by node-3, which has no replica"),
    ],
)
def test_inconsistencies_are_reported(corrupt: Callable[[pb.ClusterState], object], words: str) -> None:
    state = healthy()
    corrupt(state)
    assert any(words in sentence for sentence in inconsistencies(state)), list(inconsistencies(state))


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda state: setattr(state.nodes["node-3"], "status", pb.SUSPECT), "node-3 is SUSPECT"),
        (lambda state: setattr(shard(state), "leader", ""), "shard-0 has no leader"),
        (lambda state: setattr(state.partitioning, "replication_factor", 3), "has 2 of 3 replicas"),
        (lambda state: shard(state).detail.heir.CopyFrom(pb.Heir(node_id="node-2")), "being recovered from node-2"),
    ],
)
def test_problems_are_reported(change: Callable[[pb.ClusterState], object], words: str) -> None:
    state = healthy()
    change(state)
    assert any(words in sentence for sentence in troubles(state))
    assert not list(inconsistencies(state))


@pytest.mark.parametrize(("factor", "is_thin"), [(1, False), (2, False), (3, True), (16, True)])
def test_check_and_status_agree_on_missing_replicas(factor: int, is_thin: bool) -> None:
    """Three nodes cannot hold a fourth replica, so it is not missing."""
    state = healthy()
    state.tables.add(table_id="t1", name="orders", num_shards=1, replication_factor=factor)
    members = [replica(1, 50), replica(2, 51)]
    detail = pb.ShardDetail(group_id=9, shard_index=0, shard_count=1, members=members)
    names = [member.node_id for member in members]
    state.shards["t1-0"].CopyFrom(pb.ShardRecord(shard_id="t1-0", leader="node-1", replicas=names, detail=detail))
    for name in ("shard-0", "shard-1"):
        state.shards[name].replicas.extend(member.node_id for member in state.shards[name].detail.members)
    assert [*troubles(state)] == (["t1-0 has 2 of 3 replicas"] if is_thin else [])
    assert [finding.kind for finding in judge(state)] == ([REPLICAS_MISSING] if is_thin else [])


def test_a_splitting_table_is_consistent() -> None:
    """shard-0 of 2 has split into shard-0 and shard-2 of 4; shard-1 has not split yet."""
    state = healthy()
    shard(state).detail.shard_count = 4
    for index, phase, parent in ((2, pb.ShardDetail.ACTIVE, 0), (3, pb.ShardDetail.AWAITED, 1)):
        child = state.shards[f"shard-{index}"]
        child.CopyFrom(state.shards[f"shard-{parent}"])
        child.detail.shard_index, child.detail.shard_count, child.detail.group_id = index, 4, 10 + index
        child.detail.phase, child.detail.parent = phase, f"shard-{parent}"
        if phase == pb.ShardDetail.AWAITED:
            child.leader = ""
    assert [*inconsistencies(state), *troubles(state)] == []
