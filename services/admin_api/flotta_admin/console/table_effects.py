"""What a change of a table will do, for its confirmation page. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence

from flotta_cluster.text_format import count, describe_reshard, name_some
from flotta_proto.kvdb import coordinator_pb2 as pb


def of_shard_count(table: pb.TableRecord, shards: Sequence[pb.ShardRecord], wanted: int) -> list[str]:
    before = table.num_shards
    multiple = math.lcm(before, wanted)
    replicas = sum(len(shard.replicas) for shard in shards)
    per_shard = max((len(shard.replicas) for shard in shards), default=table.replication_factor)
    effects = [f"{describe_reshard(before, wanted)}. Reads and writes continue during the change."]
    if multiple > before:
        effects.append("The new shards start on the same nodes. A split can be cancelled only during its copy.")
    if multiple > wanted:
        effects.append(
            f"For the merge, the rows of {count(multiple - wanted, 'shard')} are copied into the other {wanted}. "
            "It can be cancelled until the first of these shards stops accepting writes."
        )
    return [*effects, f"The table has {count(replicas, 'replica')} now and will have {wanted * per_shard}."]


def of_replicas(nodes: int, shards: Sequence[pb.ShardRecord], wanted: int) -> list[str]:
    """Describe the effects of a new replication factor. `nodes` is how many nodes can hold replicas."""
    reached = min(wanted, nodes)
    more = sum(max(0, reached - len(shard.replicas)) for shard in shards)
    fewer = sum(max(0, len(shard.replicas) - wanted) for shard in shards)
    effects = []
    if more:
        effects.append(f"{count(more, 'replica')} will be added by copying the rows of {_its(more)}.")
    if fewer:
        effects.append(f"{count(fewer, 'replica')} will be removed.")
    effects.append(
        "Reads and writes continue during the change." if effects else "No replicas will be added or removed now."
    )
    if wanted > nodes:
        effects.append(
            f"Only {count(nodes, 'node')} can hold replicas, so each shard will have {reached} until you add nodes."
        )
    return [*effects, _fault_tolerance(reached)]


def of_drop(shards: Sequence[pb.ShardRecord], rows: int, *, all_counted: bool) -> list[str]:
    """Describe the effects of dropping a table. `rows` is how many rows were counted."""
    if all_counted:
        lost = "The table has no rows." if not rows else f"All rows in this table will be deleted: {_rows(rows)}."
    else:
        lost = f"All rows in this table will be deleted{f': more than {_rows(rows)}' if rows else ''}."
    nodes = len({node_id for shard in shards for node_id in shard.replicas})
    replicas = sum(len(shard.replicas) for shard in shards)
    return [
        lost,
        f"It has {count(len(shards), 'shard')} with {count(replicas, 'replica')} on {count(nodes, 'node')}.",
        *(["They can be recovered only from a backup or an archive."] if rows or not all_counted else []),
    ]


def of_dropped_contents(table: pb.TableRecord, queues: Sequence[str], *, has_more_queues: bool) -> list[str]:
    """Name the indexes and queues that are dropped with a table."""
    effects = []
    if indexes := sorted(index.name for index in table.options.indexes):
        effects.append(f"Its indexes will be dropped: {name_some(indexes)}.")
    if queues:
        more = ", and more" if has_more_queues else ""
        effects.append(f"Its queues will be deleted, with their jobs and schedules: {name_some(queues)}{more}.")
    return effects


def _rows(number: int) -> str:
    return "1 row" if number == 1 else f"{number:,} rows"


def _its(replicas: int) -> str:
    return "its shard" if replicas == 1 else "their shards"


def _fault_tolerance(replicas: int) -> str:
    """How many nodes may be away."""
    if replicas == 1:
        return "With 1 replica, a shard is unavailable while its node is down, and losing the disk loses its data."
    spare = (replicas - 1) // 2
    if not spare:
        return f"With {replicas} replicas, a shard rejects writes while one of its nodes is down."
    many = "one of its nodes is" if spare == 1 else f"{spare} of its nodes are"
    return f"With {replicas} replicas, a shard still accepts writes while {many} down."
