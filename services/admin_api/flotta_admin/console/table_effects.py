"""What a change of a table will do, in sentences for the one who is about to order it. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence

from flotta_cluster.shard_counts import way_between
from flotta_cluster.wording import count
from flotta_proto.kvdb import coordinator_pb2 as pb


def of_shard_count(table: pb.TableRecord, shards: Sequence[pb.ShardRecord], wanted: int) -> list[str]:
    before = table.num_shards
    multiple = math.lcm(before, wanted)
    replicas = sum(len(one.replicas) for one in shards)
    per_shard = max((len(one.replicas) for one in shards), default=table.replication_factor)
    effects = [f"{way_between(before, wanted)}. Reads and writes go on meanwhile."]
    if multiple > before:
        effects.append("The new shards begin on the nodes of the old ones. A split cannot be cancelled.")
    if multiple > wanted:
        effects.append(
            f"For the merge, the rows of {count(multiple - wanted, 'shard')} are copied into the other {wanted}. "
            "It can be cancelled until the first of these shards stops taking writes."
        )
    return [*effects, f"The table has {count(replicas, 'replica')} now, and {wanted * per_shard} afterwards."]


def of_replicas(nodes: int, shards: Sequence[pb.ShardRecord], wanted: int) -> list[str]:
    """`nodes`: how many can hold replicas."""
    reached = min(wanted, nodes)
    more = sum(max(0, reached - len(one.replicas)) for one in shards)
    fewer = sum(max(0, len(one.replicas) - wanted) for one in shards)
    effects = []
    if more:
        effects.append(f"{count(more, 'replica')} will be added, with a copy of the rows of {_its(more)}.")
    if fewer:
        effects.append(f"{count(fewer, 'replica')} will be removed.")
    effects.append("Reads and writes go on meanwhile." if effects else "No replica will be added or removed now.")
    if wanted > nodes:
        effects.append(
            f"Only {count(nodes, 'node')} can hold replicas, so each shard has {reached} until there are more nodes."
        )
    return [*effects, _bears(reached)]


def of_drop(shards: Sequence[pb.ShardRecord], rows: int, *, all_counted: bool) -> list[str]:
    """`rows`: how many were counted."""
    if all_counted:
        lost = "The table has no rows." if not rows else f"All rows of this table will be deleted: {_rows(rows)}."
    else:
        lost = f"All rows of this table will be deleted{f': more than {_rows(rows)}' if rows else ''}."
    nodes = len({node_id for one in shards for node_id in one.replicas})
    replicas = sum(len(one.replicas) for one in shards)
    return [
        lost,
        f"It has {count(len(shards), 'shard')} with {count(replicas, 'replica')} on {count(nodes, 'node')}.",
        *(["Only a backup or an archive can bring them back."] if rows or not all_counted else []),
    ]


def _rows(number: int) -> str:
    return "1 row" if number == 1 else f"{number:,} rows"


def _its(replicas: int) -> str:
    return "its shard" if replicas == 1 else "their shards"


def _bears(replicas: int) -> str:
    """How many nodes may be away."""
    if replicas == 1:
        return "With 1 replica, a shard is away with its node, and a lost disk loses its rows."
    spare = (replicas - 1) // 2
    if not spare:
        return f"With {replicas} replicas, a shard takes no writes while one of their nodes is away."
    many = "one of their nodes is" if spare == 1 else f"{spare} of their nodes are"
    return f"With {replicas} replicas, a shard still takes writes while {many} away."
