"""Applying deltas to a map."""

from __future__ import annotations

from flotta_admin.cluster.map_delta import changed
from flotta_proto.kvdb import coordinator_pb2 as pb


def known() -> pb.ClusterState:
    state = pb.ClusterState(map_version=5, cluster_id="c", tables=[pb.TableRecord(table_id="t1", name="orders")])
    for shard_id in ("shard-0", "t1-0"):
        state.shards[shard_id].CopyFrom(pb.ShardRecord(shard_id=shard_id, leader="node-1"))
    for node_id in ("node-1", "node-2"):
        state.nodes[node_id].CopyFrom(pb.NodeRecord(node_id=node_id))
    return state


def test_records_are_replaced_added_and_removed() -> None:
    before = known()
    delta = pb.ShardMapDelta(
        previous_map_version=4,
        new_map_version=9,
        changed_shards=["shard-0", "t1-0", "t2-0"],
        shards=[pb.ShardRecord(shard_id="shard-0", leader="node-2"), pb.ShardRecord(shard_id="t2-0")],
        removed_shards=["t1-0"],
        removed_nodes=["node-1", "node-9"],
        nodes=[pb.NodeRecord(node_id="node-3")],
        tables=[pb.TableRecord(table_id="t2", name="orders")],
        removed_tables=["t1"],
        partitioning=pb.PartitioningConfig(num_shards=1),
        dropped=[pb.GroupRange(first=2, last=2)],
    )
    found = changed(before, delta)
    assert found is not None
    assert (found.map_version, found.cluster_id, found.partitioning.num_shards) == (9, "c", 1)
    assert {shard_id: shard.leader for shard_id, shard in found.shards.items()} == {"shard-0": "node-2", "t2-0": ""}
    assert sorted(found.nodes) == ["node-2", "node-3"]
    assert [(table.table_id, table.name) for table in found.tables] == [("t2", "orders")]
    assert list(found.dropped) == list(delta.dropped)
    assert before == known()


def test_a_gap_needs_the_whole_map() -> None:
    for delta in (
        pb.ShardMapDelta(new_map_version=9, changed_shards=["shard-0"]),
        pb.ShardMapDelta(previous_map_version=6, new_map_version=9),
        pb.ShardMapDelta(previous_map_version=5, new_map_version=9, changed_shards=["shard-0"]),
    ):
        assert changed(known(), delta) is None
    whole = pb.ClusterState(map_version=9)
    assert changed(known(), pb.ShardMapDelta(new_map_version=9, full_state=whole)) == whole
