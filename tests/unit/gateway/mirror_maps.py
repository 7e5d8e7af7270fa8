"""Builds shard maps with source tables and mirrors."""

from __future__ import annotations

from typing import Any

from flotta_cluster.shard_map import ShardMap
from flotta_proto.kvdb import coordinator_pb2 as pb


def table(name: str, table_id: str, shards: int = 1, **options: Any) -> pb.TableRecord:
    return pb.TableRecord(
        table_id=table_id, name=name, num_shards=shards, options=pb.TableOptions(**options) if options else None
    )


def mirror(table_id: str, **fields: Any) -> pb.MirrorOf:
    return pb.MirrorOf(cluster_id="rome", table_id=table_id, copy=1, **fields)


def shard_map(*tables: pb.TableRecord, default: int = 2, **fields: Any) -> ShardMap:
    """Each table has all of its shards."""
    state = pb.ClusterState(map_version=1, cluster_id="paris", tables=tables, **fields)
    state.partitioning.num_shards = default
    sizes = {"default": default, **{one.table_id: one.num_shards for one in tables}}
    for table_id, count in sizes.items():
        for index in range(count):
            shard_id = f"shard-{index}" if table_id == "default" else f"{table_id}-{index}"
            detail = pb.ShardDetail(table=table_id, shard_index=index, shard_count=count)
            state.shards[shard_id].CopyFrom(pb.ShardRecord(shard_id=shard_id, detail=detail))
    return ShardMap().with_state(state)
