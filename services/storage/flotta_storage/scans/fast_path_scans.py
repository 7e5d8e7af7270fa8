"""Scans whose read barriers the Raft host has done already, and which need only one step. They are answered in the turn
in which they arrive, from the live state.

`scan_requests.py` can answer the same scans, and defines the right replies; a test compares both. Invariant: a scan is
answered from a state that has all entries up to its barrier, under the epoch by which it was routed.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.wire import field_head
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.storage_pb2 import LINEARIZABLE, SCAN_INDEX, Operation, Reply, ReplyFrame

from flotta_storage.cluster.stamps import StampSource
from flotta_storage.core.key_locks import first_unreadable
from flotta_storage.indexes.index_cursor import IndexCursor, readable_index
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.scans.scan_cursor import Cursor, check_scan

FRAME_SCANS_MAX: Final = 8  # other requests wait for these steps; further scans of a frame take turns with them


def one_step_reply(request: Operation, replica: Replica, stamp_ms: StampSource) -> bytes | None:
    """A `ReplyFrame` from a replica that has applied the barrier's entry; None: the request handler has to decide.
    It is assembled by hand, because protobuf would copy the rows three times."""
    machine, state, scan = replica.machine, replica.state(), request.scan
    if state is None or state.sealed or state.epoch != request.epoch or check_scan(scan) is not None:
        return None
    if request.kind != SCAN_INDEX:
        cursor = Cursor(machine.view(), state, scan, machine.group_time_ms(), stamp_ms(replica))
    elif not replica.ledger().parts and (spec := readable_index(replica.indexes(), scan)):
        cursor = IndexCursor(machine.view(), state, spec, scan, machine.group_time_ms(), stamp_ms(replica))
    else:
        return None
    try:
        cursor.step()
        locked = first_unreadable(
            machine.view(), replica.ledger(), scan.start, scan.end, machine.group_time_ms(), reverse=scan.reverse
        )
    except StateCorrupt:
        return None
    if cursor.overdue or not cursor.ended or (locked is not None and cursor.has_passed(locked)):
        return None
    part = cursor.part
    part.revision, part.guarantee = replica.applied_revision(), LINEARIZABLE
    rows = cursor.serialised()
    head = replies.done(request, revision=part.revision, guarantee=LINEARIZABLE).SerializeToString()
    head += field_head(Reply.VALUE_FIELD_NUMBER, len(rows))
    return b"".join((field_head(ReplyFrame.REPLIES_FIELD_NUMBER, len(head) + len(rows)), head, rows))
