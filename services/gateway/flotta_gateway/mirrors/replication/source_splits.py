"""Lets a mirror follow a split of its source without a new copy.

1. Each shard applies the history of its source up to the split, and waits there (`shard_copier.py`).
2. Each shard records the split in its log.
3. The coordinators split the mirror. Children inherit the record, so every shard knows where to continue.

Each phase may be retried, by this gateway or another. After several splits of the source, the mirror follows one at a
time. If a phase is impossible, the mirror is copied again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from flotta_proto.flotta.mirror_pb2 import Progress, Step

from flotta_gateway.mirrors.replication.table_mirror import TableMirror


def can_follow_split(table: TableMirror, positions: Sequence[Progress], source_shards: int) -> bool:
    """Whether splits may still bring the mirror to the source's shard count. `positions`: of its shards. An unfinished
    copy cannot continue, because the rows that it lacks are in other shards now."""
    copy = table.mirror.of.copy
    if source_shards % len(positions) or not all(at.whole and at.copy == copy and not at.ended_ms for at in positions):
        return False
    copiers = [shard.following for shard in table.shards if shard.following is not None]
    counts = {split.shard_count for copier in copiers if (split := copier.split) is not None}
    if len(counts) > 1 or any(source_shards % count for count in counts):  # the source has merged since
        return False
    return not any(copier.has_other_keys for copier in copiers)


def is_at_split(table: TableMirror) -> bool:
    """Whether this gateway knows that each shard has all changes from before the source's next split."""
    return len(_split_steps(table)) == len(table.shards)


async def record_split(table: TableMirror) -> int:
    """Record the split in each shard of a table that `is_at_split`, and return the shard count after it. 0: a shard has
    not recorded it. Raises RequestFailed."""
    steps = _split_steps(table)
    landed = await asyncio.gather(*(shard.local.take(step) for shard, step in zip(table.shards, steps, strict=True)))
    return steps[0].split.shard_count if all(result.progress.has_split for result in landed) else 0


def _split_steps(table: TableMirror) -> list[Step]:
    return [
        Step(before=copier.at, after=copier.at, num_shards=len(table.shards), split=copier.split)
        for shard in table.shards
        if (copier := shard.following) is not None and copier.split is not None
    ]
