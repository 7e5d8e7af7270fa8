"""The kinds of requests that gateways send to storage nodes, and the properties of each.

A new kind needs a number in `OperationKind` (`proto/flotta/storage.proto`), a row here, and a part of the storage node
that serves it (`flotta_storage/request_path.py`).
"""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

from flotta_proto.flotta import storage_pb2 as pb

from flotta_cluster.permissions import Right


class AtLock(enum.Enum):
    """What a request does at a key that a transaction across shards has locked. A test tries each kind."""

    WAITS = "waits until its keys are unlocked; a read passes shared locks, and a plain EVENTUAL read passes all"
    WAITS_FOR_ALL = "waits for all parts that are open when it arrives, whatever their keys"
    REPORTS = "reports the lock at once, so that there are no deadlocks"
    IS_REFUSED = "changes nothing while any part is open"
    SKIPS = "leaves locked rows for a later request"
    PASSES = "neither reads nor writes the present rows of keys that can be locked"


class RequestKind(NamedTuple):
    """The properties of one kind of request to storage nodes."""

    part: str  # name of the part of the storage node that serves it
    right: Right  # the permission that the caller needs on the table
    at_lock: AtLock
    is_write: bool = False  # without a request id, never sent again once a node may have done it
    waits_at_node: bool = False  # may wait at the node until the caller's deadline, not for one attempt only


KEYS: Final = "keys"
SCANS: Final = "scans"
KINDS: Final[dict[int, RequestKind]] = {
    pb.GET: RequestKind(KEYS, Right.READ, AtLock.WAITS),
    pb.PUT: RequestKind(KEYS, Right.WRITE, AtLock.WAITS, is_write=True),
    pb.DELETE: RequestKind(KEYS, Right.WRITE, AtLock.WAITS, is_write=True),
    pb.SCAN: RequestKind(SCANS, Right.READ, AtLock.WAITS),
    pb.SCAN_INDEX: RequestKind(SCANS, Right.READ, AtLock.WAITS),
    pb.SCAN_EXTENDED: RequestKind(SCANS, Right.READ, AtLock.WAITS),
    pb.SCAN_SHARDS: RequestKind(SCANS, Right.READ, AtLock.WAITS),
    pb.SCAN_SHARDS_EXTENDED: RequestKind(SCANS, Right.READ, AtLock.WAITS),
    pb.TXN: RequestKind("transactions", Right.WRITE, AtLock.WAITS, is_write=True),
    pb.READ_TXN: RequestKind("transactions", Right.READ, AtLock.WAITS),
    pb.CALL: RequestKind("calls", Right.WRITE, AtLock.WAITS, is_write=True, waits_at_node=True),
    pb.CALL_MANY: RequestKind("calls", Right.WRITE, AtLock.WAITS, is_write=True, waits_at_node=True),
    pb.TAKE: RequestKind("takes", Right.WRITE, AtLock.SKIPS, is_write=True, waits_at_node=True),
    pb.CLEAR: RequestKind("clears", Right.WRITE, AtLock.WAITS, is_write=True),
    pb.QUEUE_STATS: RequestKind("queue stats", Right.READ, AtLock.WAITS_FOR_ALL),
    pb.OPEN_VIEW: RequestKind("views", Right.READ, AtLock.WAITS_FOR_ALL),
    pb.SCAN_VIEW: RequestKind("views", Right.READ, AtLock.PASSES),
    pb.SCAN_INDEX_VIEW: RequestKind("views", Right.READ, AtLock.PASSES),
    pb.SCAN_EXTENDED_VIEW: RequestKind("views", Right.READ, AtLock.PASSES),
    pb.CLOSE_VIEW: RequestKind("views", Right.READ, AtLock.PASSES),
    # Not `is_write`: a repetition changes nothing. Transactions across shards are refused in namespaces.
    pb.LOCK: RequestKind("locks", Right.WRITE, AtLock.PASSES),
    pb.CHANGES: RequestKind("watches", Right.READ, AtLock.WAITS_FOR_ALL, waits_at_node=True),
    # Not `is_write`, as for LOCK.
    pb.MIRROR: RequestKind("mirrors", Right.ADMIN, AtLock.IS_REFUSED),
    pb.TERMS: RequestKind("terms", Right.READ, AtLock.PASSES),
    pb.KEEP_ROWS: RequestKind("kept rows", Right.ADMIN, AtLock.PASSES),  # not `is_write`, as for LOCK
    # The records contain the results of others' requests.
    pb.EXPORT_IDS: RequestKind("request ids", Right.ADMIN, AtLock.PASSES),
    pb.IMPORT_IDS: RequestKind("request ids", Right.ADMIN, AtLock.PASSES),
    pb.RENEW_PART: RequestKind("parts", Right.WRITE, AtLock.PASSES),
    # A part without writes needs only READ (`GatewayCall.right`). A retried prepare or finish changes nothing.
    pb.PREPARE: RequestKind("parts", Right.WRITE, AtLock.REPORTS),
    pb.DECIDE: RequestKind("parts", Right.WRITE, AtLock.REPORTS, is_write=True),
    pb.DECIDE_KEYED: RequestKind("parts", Right.WRITE, AtLock.REPORTS, is_write=True),
    pb.PREPARE_QUERIED: RequestKind("parts", Right.WRITE, AtLock.REPORTS),
    pb.DECIDE_QUERIED: RequestKind("parts", Right.WRITE, AtLock.REPORTS, is_write=True),
    pb.RESERVE: RequestKind("reservations", Right.WRITE, AtLock.WAITS, waits_at_node=True),
    pb.FINISH: RequestKind("parts", Right.WRITE, AtLock.PASSES),
    pb.CONFIRM_VIEW: RequestKind("views", Right.READ, AtLock.IS_REFUSED),
}
