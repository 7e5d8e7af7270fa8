"""The kinds of requests that gateways send to storage nodes, and the properties of each.

A new kind needs a number in `OperationKind` (`proto/flotta/storage.proto`), a row here, and a part of the storage node
that serves it (`flotta_storage/request_path.py`).
"""

from __future__ import annotations

from typing import Final, NamedTuple

from flotta_proto.flotta import storage_pb2 as pb

from flotta_cluster.permissions import Right


class LogEntries(NamedTuple):
    """Log entries that a kind of request writes. A node whose release does not know them would stop, so they are
    written only once all replicas have reported this level (`flotta_consensus/levels.py`)."""

    level: int
    name: str


TXN_ENTRIES: Final = LogEntries(4, "transactions")
CALL_ENTRIES: Final = LogEntries(5, "calls as this one logs them")
CLEAR_ENTRIES: Final = LogEntries(6, "deletions of whole ranges")
MIRROR_ENTRIES: Final = LogEntries(11, "mirrors")
TERM_ENTRIES: Final = LogEntries(14, "term logs")
IMPORT_ENTRIES: Final = LogEntries(14, "the import of request ids")
REOPEN_ENTRIES: Final = LogEntries(16, "tables that rejoin their source")
SOURCE_SPLIT_ENTRIES: Final = LogEntries(17, "mirrors that follow splits")


class RequestKind(NamedTuple):
    part: str  # name of the part of the storage node that serves it
    right: Right  # the right that the caller needs on the table
    is_write: bool = False  # without a request id, never sent again once a node may have done it
    waits_for_turn: bool = False  # may wait at the node until the caller's deadline, not for one attempt only
    entries: LogEntries | None = None


KEYS: Final = "keys"
KINDS: Final[dict[int, RequestKind]] = {
    pb.GET: RequestKind(KEYS, Right.READ),
    pb.PUT: RequestKind(KEYS, Right.WRITE, is_write=True),
    pb.DELETE: RequestKind(KEYS, Right.WRITE, is_write=True),
    pb.SCAN: RequestKind(KEYS, Right.READ),
    pb.TXN: RequestKind("transactions", Right.WRITE, is_write=True, entries=TXN_ENTRIES),
    pb.READ_TXN: RequestKind("transactions", Right.READ, entries=TXN_ENTRIES),
    pb.CALL: RequestKind("calls", Right.WRITE, is_write=True, waits_for_turn=True, entries=CALL_ENTRIES),
    pb.CALL_MANY: RequestKind("calls", Right.WRITE, is_write=True, waits_for_turn=True, entries=CALL_ENTRIES),
    pb.CLEAR: RequestKind("clears", Right.WRITE, is_write=True, entries=CLEAR_ENTRIES),
    pb.OPEN_VIEW: RequestKind("views", Right.READ),
    pb.SCAN_VIEW: RequestKind("views", Right.READ),
    pb.CLOSE_VIEW: RequestKind("views", Right.READ),
    pb.LOCK: RequestKind("locks", Right.WRITE, entries=TXN_ENTRIES),  # not `is_write`: a repetition changes nothing
    pb.CHANGES: RequestKind("watches", Right.READ, waits_for_turn=True),
    pb.MIRROR: RequestKind("mirrors", Right.ADMIN, entries=MIRROR_ENTRIES),  # not `is_write`, as for LOCK
    pb.TERMS: RequestKind("terms", Right.READ),
    pb.EXPORT_IDS: RequestKind("request ids", Right.ADMIN),  # the records contain the results of others' requests
    pb.IMPORT_IDS: RequestKind("request ids", Right.ADMIN, entries=IMPORT_ENTRIES),
}
