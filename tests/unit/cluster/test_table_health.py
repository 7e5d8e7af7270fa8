"""The health of tables, from the shard map."""

from __future__ import annotations

from typing import Any

import pytest
from flotta_cluster.health.table_health import TableHealth, health_of_tables, nodes_of
from flotta_proto.kvdb import coordinator_pb2 as pb

ACTIVE = pb.ShardDetail.ACTIVE


def state_with(*shards: pb.ShardRecord) -> pb.ClusterState:
    """Nodes a, b and c run, d is SUSPECT, e and f are DEAD."""
    statuses = {"a": pb.ALIVE, "b": pb.ALIVE, "c": pb.ALIVE, "d": pb.SUSPECT, "e": pb.DEAD, "f": pb.DEAD}
    state = pb.ClusterState(
        nodes={name: pb.NodeRecord(node_id=name, status=status) for name, status in statuses.items()},
        tables=[pb.TableRecord(table_id="t1", name="orders", num_shards=2, replication_factor=3)],
        partitioning=pb.PartitioningConfig(num_shards=1, replication_factor=3),
    )
    for one in shards:
        state.shards[one.shard_id].CopyFrom(one)
    return state


def shard(replicas: str = "abc", shard_id: str = "t1-0", **more: Any) -> pb.ShardRecord:
    phase = more.pop("phase", ACTIVE)
    fields = {"leader": replicas[:1], "config_state": pb.STABLE} | more
    return pb.ShardRecord(shard_id=shard_id, replicas=list(replicas), detail=pb.ShardDetail(phase=phase), **fields)


@pytest.mark.parametrize(
    ("one", "expected"),
    [
        (shard(), "HEALTHY"),
        (shard("aef"), "QUORUM_LOST"),
        (shard("axy"), "QUORUM_LOST"),  # nodes that the map does not have
        (shard(leader=""), "NO_LEADER"),
        (shard("abd"), "DEGRADED"),
        (shard("abe"), "DEGRADED"),
        (shard("ab"), "TOO_FEW"),
        (shard("ab", config_state=pb.MOVING), "MOVING"),
        (shard(leader="", phase=pb.ShardDetail.CREATING), "CREATING"),
        (shard("aef", leader="", phase=pb.ShardDetail.AWAITED), "CREATING"),  # its keys belong to its parent
    ],
)
def test_a_shard_has_one_state(one: pb.ShardRecord, expected: str) -> None:
    found = health_of_tables(state_with(one))["t1"]
    assert (found.state, found.is_ill) == (expected, expected not in ("HEALTHY", "MOVING", "CREATING"))


def test_table_has_the_state_of_its_worst_shard() -> None:
    shards = (shard(), shard("ab", "t1-1"), shard("a", "t1-2"), shard(shard_id="shard-0"))
    assert health_of_tables(state_with(*shards)) == {
        "t1": TableHealth("TOO_FEW", 2, 1),
        "default": TableHealth("HEALTHY", 1, 3),
    }


def test_replication_factor_above_node_count_degrades_only_default() -> None:
    state = state_with(shard("abc"), shard("abc", "shard-0"))
    state.tables[0].replication_factor = state.partitioning.replication_factor = 5
    for name in "def":
        del state.nodes[name]
    assert {name: one.state for name, one in health_of_tables(state).items()} == {"t1": "HEALTHY", "default": "TOO_FEW"}


def test_nodes_are_reported_with_what_they_hold() -> None:
    shards = [(shard("abc"), "HEALTHY"), (shard("bc", "t1-1"), "HEALTHY"), (shard("cef", "t1-2"), "QUORUM_LOST")]
    assert list(nodes_of(shards)) == [("a", 1, 1), ("b", 2, 1), ("c", 3, 0), ("e", 1, 0), ("f", 1, 0)]
