"""What a step of a mirror must be like, whatever the shard is at. Pure."""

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
    for row in step.rows:
        size = len(row.key)
        if not 0 < size <= KEY_BYTES_MAX:
            return Refusal("rows", f"rows: a key has {size} bytes, it must have 1 to {KEY_BYTES_MAX}")
        if not row.deleted and not 0 < row.version <= VERSION_MAX:
            return Refusal("rows", f"rows: {row.key[:64]!r} has version {row.version}, it must be 1 to {VERSION_MAX}")
    return None
