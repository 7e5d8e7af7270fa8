"""Builds the state of a cluster from a short description of its shards."""

from __future__ import annotations

from flotta_proto.kvdb import coordinator_pb2 as pb


def state_of(*shards: str, nodes: str = "abcd", zones: str = "", factor: int = 3) -> pb.ClusterState:
    """Each shard is the names of its nodes, the leader first."""
    state = pb.ClusterState(partitioning=pb.PartitioningConfig(num_shards=len(shards), replication_factor=factor))
    for number, name in enumerate(nodes):
        detail = pb.NodeDetail(node_num=number + 1, placeable=True)
        zone = zones[number] if zones else ""
        state.nodes[name].CopyFrom(pb.NodeRecord(node_id=name, status=pb.ALIVE, zone=zone, detail=detail))
    for number, names in enumerate(shards):
        name, detail = f"shard-{number}", pb.ShardDetail(phase=pb.ShardDetail.ACTIVE, shard_count=len(shards))
        record = pb.ShardRecord(shard_id=name, replicas=names, leader=names[0], detail=detail)
        state.shards[name].CopyFrom(record)
    return state
