"""Scans whose read barriers the Raft host has done already, and which need only one step. They are answered in the turn
in which they arrive, from the live state.

`scan_requests.py` can answer the same scans, and defines the right replies; a test compares both. Invariant: a scan is
answered from a state that has all entries up to its barrier, under the epoch by which it was routed.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.wire import field_head
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.storage_pb2 import LINEARIZABLE, Operation, Reply, ReplyFrame

from flotta_storage.cluster.stamps import StampSource
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.scans.merged_cursor import MergedCursor, MergeDeclined
from flotta_storage.scans.scan_cursor import STEP_BYTES, STEP_ROWS, check_scan

FRAME_STEPS_MAX: Final = 8  # other requests wait for these steps; further scans of a frame take turns with them
FRAME_SCANS_MAX: Final = 32  # however short they are


def share_of_step(request: Operation, reply: bytes | None) -> float:
    """How much of a full step `one_step_reply` may have taken."""
    if reply is None or request.scan.keys_only or request.scan.count_only:  # the size of the rows is unknown
        return 1
    share = max(request.scan.rows_max / STEP_ROWS, len(reply) / STEP_BYTES)
    return min(share, 1)


def one_step_reply(request: Operation, replica: Replica, stamp_ms: StampSource) -> bytes | None:
    """A `ReplyFrame` from a replica that has applied the barrier's entry; None: the request handler has to decide.
    It is assembled by hand, because protobuf would copy the rows three times."""
    if check_scan(request.scan) is not None:
        return None
    if request.scan.index_id and request.scan.count_only:
        return None  # the request handler counts without reading rows
    try:
        cursor = MergedCursor((replica,), (request.epoch,), request.scan, LINEARIZABLE, stamp_ms)
        if not cursor.step():
            return None
    except (MergeDeclined, StateCorrupt):
        return None
    part = cursor.part
    state = cursor.first
    part.shard_id = state.shard_id
    part.shard_index = state.shard_index
    part.revision = replica.applied_revision()
    rows = b"".join((*cursor.blocks, part.SerializeToString()))
    head = replies.done(request, revision=part.revision, guarantee=LINEARIZABLE).SerializeToString()
    head += field_head(Reply.VALUE_FIELD_NUMBER, len(rows))
    return b"".join((field_head(ReplyFrame.REPLIES_FIELD_NUMBER, len(head) + len(rows)), head, rows))
