"""Validates a mirror step, independently of the shard's state. Pure."""

from __future__ import annotations

from typing import Final

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.flotta.mirror_pb2 import Step

from flotta_storage.core.limits import Refusal

VERSION_MAX: Final = 1 << 62  # the shard's revisions rise above all versions, and must fit in 64 bits for ever


def check_step(step: Step) -> Refusal | None:
    """The first field that no shard can take."""
    if not step.after.copy:
        return Refusal("after.copy", "after.copy must be at least 1")
    if step.before.copy != step.after.copy:
        text = f"before.copy is {step.before.copy}, it must be after.copy, {step.after.copy}, also where a copy begins"
        return Refusal("before.copy", text)
    if step.after.revision > VERSION_MAX:
        return Refusal("after.revision", f"after.revision is {step.after.revision}, it must be at most {VERSION_MAX}")
    witness = step.witness
    if step.HasField("witness") and not (witness.term_id and witness.shard_index < witness.shard_count):
        return Refusal("witness", "witness must have a term_id, and a shard_index below its shard_count")
    for row in step.rows:
        size = len(row.key)
        if not 0 < size <= KEY_BYTES_MAX:
            return Refusal("rows", f"rows: a key has {size} bytes, it must have 1 to {KEY_BYTES_MAX}")
        if not row.deleted and not 0 < row.version <= VERSION_MAX:
            return Refusal("rows", f"rows: {row.key[:64]!r} has version {row.version}, it must be 1 to {VERSION_MAX}")
    return _check_split(step) if step.HasField("split") else None


def _check_split(step: Step) -> Refusal | None:
    at = step.after
    split = step.split
    count = step.num_shards
    if step.before != at or not at.whole or at.ended_ms or step.rows or step.HasField("cleared") or step.reopens:
        return Refusal("split", "a step with split must be of a complete copy, and must change nothing else")
    if not 0 < count < split.shard_count or split.shard_count % count:
        text = f"split.shard_count is {split.shard_count}, it must be a larger multiple of num_shards, {count}"
        return Refusal("split.shard_count", text)
    if not at.revision + 1 == split.revision <= split.child_revision <= VERSION_MAX:
        text = f"split.revision must be {at.revision + 1}, and split.child_revision between that and {VERSION_MAX}"
        return Refusal("split.revision", text)
    return None
