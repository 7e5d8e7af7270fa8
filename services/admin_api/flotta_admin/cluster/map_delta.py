"""Applies the deltas that coordinators send to watchers to a map. Pure."""

from __future__ import annotations

from flotta_cluster.shard_map import covers
from flotta_proto.kvdb import coordinator_pb2 as pb


def changed(state: pb.ClusterState, delta: pb.ShardMapDelta) -> pb.ClusterState | None:
    """A new map; None if the delta lacks changes since `state`, so that the whole map is needed."""
    if delta.HasField("full_state"):
        return delta.full_state
    if not covers(delta, state.map_version):
        return None
    made = pb.ClusterState()
    made.CopyFrom(state)  # others look at the old one
    made.map_version = delta.new_map_version
    for shard_id in delta.removed_shards:
        made.shards.pop(shard_id, None)
    for shard in delta.shards:
        made.shards[shard.shard_id].CopyFrom(shard)
    for node_id in delta.removed_nodes:
        made.nodes.pop(node_id, None)
    for node in delta.nodes:
        made.nodes[node.node_id].CopyFrom(node)
    if delta.HasField("partitioning"):
        made.partitioning.CopyFrom(delta.partitioning)
    if delta.tables or delta.removed_tables:
        gone = frozenset(delta.removed_tables)
        tables = {table.table_id: table for table in state.tables if table.table_id not in gone}
        tables.update((table.table_id, table) for table in delta.tables)
        del made.tables[:]
        made.tables.extend(tables.values())
    if delta.dropped:
        del made.dropped[:]
        made.dropped.extend(delta.dropped)
    return made
