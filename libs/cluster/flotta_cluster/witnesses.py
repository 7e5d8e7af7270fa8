"""Derives a witness from the progress of a mirror's shard: a revision that its source had at some time. Pure.

Storage nodes need this to carry witnesses through the mirror's own splits and merges, and its gateway to judge them.
"""

from __future__ import annotations

from flotta_proto.flotta.mirror_pb2 import Progress, Witness


def witness_of(at: Progress, shard_index: int, shard_count: int) -> Witness:
    """The witness for all that a shard with these keys has copied. It has no time if there is none."""
    witness = Witness(shard_index=shard_index, shard_count=shard_count)
    if at.changed <= at.revision:  # the time of a partly copied change is a random number
        witness.revision = at.changed or at.revision
        witness.time_ms = at.changed_ms
        witness.observed = not at.changed
    return witness
