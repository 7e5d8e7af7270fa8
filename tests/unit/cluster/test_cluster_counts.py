"""Numbers of nodes and shards for metrics and alerts."""

from __future__ import annotations

from flotta_cluster.health.cluster_counts import ClusterCounts, count_cluster
from flotta_proto.kvdb import coordinator_pb2 as pb

NODES = ("node-1", "node-2", "node-3")


def cluster(*shards: pb.ShardRecord, dead: tuple[str, ...] = (), suspect: tuple[str, ...] = ()) -> pb.ClusterState:
    status = {name: pb.DEAD if name in dead else pb.SUSPECT if name in suspect else pb.ALIVE for name in NODES}
    return pb.ClusterState(
        nodes={name: pb.NodeRecord(node_id=name, status=one) for name, one in status.items()},
        shards={shard.shard_id: shard for shard in shards},
        partitioning=pb.PartitioningConfig(replication_factor=3),
        tables=[pb.TableRecord(table_id="t10001", name="wide", replication_factor=5)],
    )


def shard(shard_id: str = "shard-0", leader: str = "node-1", replicas: tuple[str, ...] = NODES) -> pb.ShardRecord:
    return pb.ShardRecord(shard_id=shard_id, leader=leader, replicas=replicas)


def nodes(alive: int, suspect: int = 0, dead: int = 0) -> dict[str, int]:
    return {"ALIVE": alive, "SUSPECT": suspect, "DEAD": dead}


def test_an_empty_cluster_counts_nothing() -> None:
    assert count_cluster(pb.ClusterState()) == ClusterCounts(nodes(0))


def test_a_healthy_cluster_lacks_nothing() -> None:
    assert count_cluster(cluster(shard(), shard("shard-1", "node-2"))) == ClusterCounts(nodes(3), shards=2)


def test_a_silent_node_changes_only_its_status() -> None:
    assert count_cluster(cluster(shard(), suspect=("node-2",))) == ClusterCounts(nodes(2, suspect=1), shards=1)


def test_replicas_on_a_dead_node_count_as_missing() -> None:
    found = count_cluster(cluster(shard(), dead=("node-3",)))
    assert found == ClusterCounts(nodes(2, dead=1), shards=1, lacking_replicas=1)


def test_dead_or_unknown_leader_counts_as_no_leader() -> None:
    found = count_cluster(cluster(shard(), shard("shard-1", ""), shard("shard-2", "node-2"), dead=("node-1",)))
    assert (found.shards, found.without_leader) == (3, 2)


def test_a_shard_without_a_quorum_has_no_leader() -> None:
    found = count_cluster(cluster(shard(), dead=("node-2", "node-3")))
    assert (found.without_leader, found.lacking_replicas) == (1, 1)


def test_missing_replicas_are_capped_by_the_node_count() -> None:
    found = count_cluster(cluster(shard("t10001-0"), shard("t10001-1", replicas=NODES[:2])))
    assert (found.shards, found.lacking_replicas) == (2, 1)


def test_a_child_that_awaits_its_split_does_not_count() -> None:
    child = pb.ShardRecord(shard_id="shard-1", detail=pb.ShardDetail(phase=pb.ShardDetail.AWAITED))
    assert count_cluster(cluster(shard(), child)) == ClusterCounts(nodes(3), shards=1)
