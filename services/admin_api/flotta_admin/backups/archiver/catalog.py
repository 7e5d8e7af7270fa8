"""The tables in an archive, as a manifest describes them, but without their shards. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping

from flotta_backup.format.names import ShardKey
from flotta_backup.format.saved_rights import options_of
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.shard_map import ShardMap
from flotta_cluster.table_records import chosen_tables
from flotta_proto.flotta.access_pb2 import AccessState
from flotta_proto.kvdb.coordinator_pb2 import ClusterState, PartitioningConfig, ShardDetail, TableRecord


def archived_tables(current: ShardMap) -> list[TableRecord]:
    """All tables but those that are being dropped or restored, and new mirrors without a complete copy."""
    partitioning = PartitioningConfig(
        num_shards=current.num_shards, replication_factor=current.replication_factor, options=current.options
    )
    return chosen_tables(ClusterState(partitioning=partitioning, tables=current.tables.values()), None)


def shards_of_tables(current: ShardMap, tables: list[TableRecord]) -> Mapping[str, tuple[str, set[ShardKey]]]:
    """Name and shards of each table, by id. Shards that a split has yet to make are left out."""
    found: dict[str, tuple[str, set[ShardKey]]] = {table.table_id: (table.name, set()) for table in tables}
    for record in current.shards.values():
        detail = record.detail
        table = found.get(detail.table or DEFAULT_TABLE)
        if table is not None and detail.phase != ShardDetail.AWAITED:
            table[1].add(ShardKey(detail.table or DEFAULT_TABLE, detail.shard_index, detail.shard_count))
    return {table_id: (name, keys) for table_id, (name, keys) in found.items() if keys}


def encode(tables: list[TableRecord], access: AccessState) -> str:
    return json.dumps(
        [
            {
                "name": table.name,
                "table_id": table.table_id,
                "num_shards": table.num_shards,
                "replication_factor": table.replication_factor,
                "options": options_of(table, access),
            }
            for table in tables
        ],
        separators=(",", ":"),
    )
