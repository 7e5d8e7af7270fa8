"""Builds the manifests of backups."""

from __future__ import annotations

from typing import Any

from flotta_backup.format.manifest import Manifest, SavedTable, ShardFile
from flotta_cluster.hashing import shard_name


def saved(name: str, table_id: str, **options: Any) -> SavedTable:
    numbers = {"epoch": 1, "applied_index": 5, "revision": 5, "group_time_ms": 9, "rows": 0, "file_bytes": 20}
    shard = ShardFile(shard_id=shard_name(table_id, 0), shard_index=0, shard_count=1, sha256="0" * 64, **numbers)
    sizes = {"num_shards": 1, "replication_factor": 3}
    return SavedTable(name=name, table_id=table_id, **sizes, shards=[shard], options=options)


def manifest(*tables: SavedTable, has_rights: bool = True) -> Manifest:
    times = {"begun_ms": 1, "ended_ms": 2}
    return Manifest(cluster_id="c", map_version=9, **times, tables=list(tables), has_rights=has_rights)
