"""Checks the position that a client sends to resume a watch."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from flotta_cluster.errors import HistoryCompacted, InvalidArgument
from flotta_proto.flotta.watch_pb2 import Position

from flotta_gateway.core.scans import Residue, missing_residues
from flotta_gateway.watches.shard_requests import WatchedTable

SHARDS_MAX: Final = 4096
_READ_AGAIN: Final = "read the rows again, and watch from there"


def revisions_of(position: Position) -> dict[Residue, int]:
    """The revision of each shard. Raises InvalidArgument if the position lacks a shard, the table or the cluster. Only
    the first position of a watch has them all, and clients merge the later ones into it."""
    found = {(shard.shard_index, shard.shard_count): shard.revision for shard in position.shards}
    is_whole = (
        0 < len(found) == len(position.shards) <= SHARDS_MAX
        and all(index < count <= SHARDS_MAX for index, count in found)
        and missing_residues(found) == []
    )
    if not is_whole or not position.cluster_id or not position.table_id:
        raise InvalidArgument("after is corrupt: send the position exactly as the watch returned it")
    return found


def check_origin(position: Position, cluster_id: str, table: WatchedTable) -> None:
    """Raise HistoryCompacted for a position of another cluster, or of an earlier table with this name."""
    if position.cluster_id != cluster_id:
        raise HistoryCompacted(f"after belongs to another cluster, {position.cluster_id[:64]!r}: {_READ_AGAIN}")
    if position.table_id != table.table_id:
        raise HistoryCompacted(f"after belongs to another table, not the current {table.name!r}: {_READ_AGAIN}")


def check_reached(revisions: Mapping[Residue, int], newest: Mapping[Residue, int]) -> None:
    """Raise HistoryCompacted if the shards have split or merged since the position, or have not reached it. `newest`
    covers all changes that any watch has received."""
    if revisions.keys() != newest.keys():
        raise changed_shards()
    for residue, revision in revisions.items():
        if revision > newest[residue]:
            raise HistoryCompacted(
                f"after names revision {revision} of shard {residue[0]}, which has only reached {newest[residue]}: "
                f"it may have lost changes since, so {_READ_AGAIN}"
            )


def changed_shards() -> HistoryCompacted:
    return HistoryCompacted(f"the shards of this table have split or merged: {_READ_AGAIN}")


def too_old(reason: str) -> HistoryCompacted:
    return HistoryCompacted(f"{reason}: {_READ_AGAIN}")
