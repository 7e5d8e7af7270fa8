"""The replies of storage nodes, and which code each outcome has.

Most replies to plain gets and puts are not made here, but by the native code (`serving/fast_path_reads.py`,
`serving/early_answers.py`). They must have the same fields as those made here. `txns/txn_replies.py` makes the replies
to transactions that have an outcome.

Invariant: TIMEOUT and INTERNAL are the only codes for a request that may have been done. An attempt that is answered
with NOT_LEADER, SHARD_MOVED, UNAVAILABLE or RATE_LIMITED was not done, and never will be; an earlier attempt may have
been. Only a request about a lock may have been done whatever its code is; a retry of it does no harm.
"""

from __future__ import annotations

from typing import Any, Final

from flotta_cluster.error_info import NO_INFO, ErrorInfo, ErrorReason
from flotta_cluster.features import waits_for_finish
from flotta_cluster.indexes.definitions import LIST_ITEMS_MAX
from flotta_cluster.indexes.values import INDEXED_BYTES_MAX
from flotta_cluster.requests.request_kinds import KINDS
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, REQUEST_ID_BYTES_MAX
from flotta_consensus.api import Rejected, RejectReason, RoleChange, StateCorrupt, Unknown
from flotta_native import RequestRules
from flotta_proto.flotta.storage_pb2 import (
    ANY,
    BOUNDED,
    LINEARIZABLE,
    READ_GUARANTEE_UNSPECIFIED,
    SESSION,
    Operation,
    Reply,
    ReplyFrame,
)
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.dedup import row_key

from flotta_storage.core.dedup import began_before, records_of
from flotta_storage.core.limits import Refusal
from flotta_storage.core.timed_ids import attempt_ms
from flotta_storage.core.txn_limits import StepFailure
from flotta_storage.core.writes import WriteKind, WriteResult
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.guarantees import ReadConsistency
from flotta_storage.requests.hints import Hints

NOT_SERVING: Final = "the storage node is starting or stopping"

_WRITTEN: Final = WriteKind.OK
_OK: Final = Status.OK
RETRY_AFTER_MS: Final = 20
NO_ROOM_RETRY_AFTER_MS: Final = 5_000
_SHOWN_MAX: Final = 64
_UPGRADE_REQUIRED: Final = ErrorInfo(ErrorReason.UPGRADE_REQUIRED)
_CORRUPT: Final = ErrorInfo(ErrorReason.CORRUPT)
_UNTIMELY: Final = ErrorInfo(ErrorReason.REQUEST_ID_UNTIMELY)

_NOT_LEADER = (RejectReason.NOT_LEADER, RejectReason.NO_LEADER, RejectReason.LOST)

_WRITE_CODES: Final = {
    WriteKind.OK: (Status.OK, ""),
    WriteKind.NOT_FOUND: (Status.NOT_FOUND, "key does not exist"),
    WriteKind.ALREADY_EXISTS: (Status.ALREADY_EXISTS, "key exists, and if_not_exists was set"),
    WriteKind.VERSION_MISMATCH: (Status.VERSION_MISMATCH, "the key's version is not if_version_equals"),
    WriteKind.DEDUP_CONFLICT: (Status.INVALID_ARGUMENT, "request_id was already used with a different payload"),
}


# Indexed by `ReadConsistency`, because a dictionary of enums takes longer.
GUARANTEES: Final = (READ_GUARANTEE_UNSPECIFIED, LINEARIZABLE, SESSION, BOUNDED, ANY)
_FITTING_ROWS: Final = (
    "its value must be a JSON object whose indexed fields have their declared types and at most "
    f"{INDEXED_BYTES_MAX} encoded bytes, with up to {LIST_ITEMS_MAX} items in a list; "
    "a `datetime` needs a time zone, and a `naive_datetime` has none; "
    "in a unique index, `$tag` needs a key with a tag. Store rows of other kinds in another table"
)


def _reply(
    request: Operation, code: Status.Code.ValueType, message: str, info: ErrorInfo = NO_INFO, **fields: Any
) -> Reply:
    return Reply(
        call=request.call, code=code, message=message, shard_id=request.shard_id, info=info.to_message(), **fields
    )


def done(request: Operation, value: bytes = b"", **fields: Any) -> Reply:
    return Reply(call=request.call, code=_OK, value=value, shard_id=request.shard_id, **fields)


def refused(request: Operation, refusal: Refusal) -> Reply:
    if refusal.no_space:
        return no_room(request, refusal.message)
    code = Status.PAYLOAD_TOO_LARGE if refusal.too_large else Status.INVALID_ARGUMENT
    if refusal.unmet:
        code = Status.PRECONDITION_FAILED
    return _reply(request, code, refusal.message, refusal.info, mirrored=refusal.mirrored)


def decided(request: Operation, message: str, *, spreads: bool, revision: int = 0) -> Reply:
    """A function refused its call. The refusal is logged under the request id, if there is one, so retries get it, too.
    `spreads`: the function touched keys of several shards. `revision`: covers the rows that it has read."""
    info = ErrorInfo(ErrorReason.SEVERAL_SHARDS) if spreads else NO_INFO
    reply = refused(request, Refusal("function", message, unmet=not spreads, info=info))
    reply.revision = revision
    reply.decided = bool(request.request_id)
    return reply


def violated(request: Operation, violation: bytes, revision: int) -> Reply:
    """A unique or strict index refused the write. `violation`: as in `WriteObstacle`."""
    name = violation[1:].decode(errors="replace")
    code = Status.INVALID_ARGUMENT
    reason = ErrorReason.ROW_NOT_INDEXABLE
    duplicate_index = ""
    if violation[0] == StepFailure.DUPLICATE:
        code = Status.PRECONDITION_FAILED
        reason = ErrorReason.DUPLICATE_VALUE
        text = f"duplicate value in unique index '{name}'"
        duplicate_index = name
    elif violation[0] == StepFailure.QUEUE_ROW:
        reason = ErrorReason.INDEX_CONFLICT
        text = f"a table with the unique index '{name}' cannot hold queues: use another table"
    elif violation[0] == StepFailure.INVALID_ROW:
        index, path, key = violation[1:].split(b"\x00", 2)
        text = f"row {key!r} does not fit index '{index.decode()}' at the field {path.decode()!r}: {_FITTING_ROWS}"
    else:
        text = f"a row does not fit index '{name}': {_FITTING_ROWS}"
    is_logged = bool(request.request_id)
    return _reply(
        request, code, text, ErrorInfo(reason), revision=revision, decided=is_logged, duplicate_index=duplicate_index
    )


def unknown_kind(request: Operation) -> Reply:
    text = f"kind is {request.kind}, which this release does not know"
    info = _UPGRADE_REQUIRED.to_message()
    return Reply(call=request.call, code=Status.INVALID_ARGUMENT, message=text, unknown_kind=True, info=info)


def rate_limited(request: Operation) -> Reply:
    text = "the storage node has too many requests in flight"
    return _reply(request, Status.RATE_LIMITED, text, retry_after_ms=RETRY_AFTER_MS)


def no_room(request: Operation, reason: str) -> Reply:
    return _reply(
        request, Status.RATE_LIMITED, reason, ErrorInfo(ErrorReason.DISK_FULL), retry_after_ms=NO_ROOM_RETRY_AFTER_MS
    )


def unavailable(request: Operation, message: str) -> Reply:
    return _reply(request, Status.UNAVAILABLE, message)


def needs_finish(request: Operation, feature: str) -> Reply:
    return refused(request, Refusal("txn", waits_for_finish(feature), unmet=True, info=_UPGRADE_REQUIRED))


def locked(request: Operation, home: str = "") -> Reply:
    """The reply at a locked key. `home`: the shard that has yet to decide, if it is known."""
    waits = f", which waits for {home}" if home else ""
    message = f"a key in {request.shard_id} is locked by a transaction across shards{waits}"
    return _reply(
        request, Status.UNAVAILABLE, message, ErrorInfo(ErrorReason.KEY_LOCKED), locked=True, knows_stuck=True
    )


def failed(request: Operation, message: str) -> Reply:
    """An error of the node itself: the request may have been done."""
    return _reply(request, Status.INTERNAL, message)


def unreadable(request: Operation, replica: Replica) -> Reply:
    """The request needs rows that are corrupt here. Gateways ask another replica; if there is none, the code is
    INTERNAL."""
    if len(replica.machine.members().voters) > 1:
        text = f"rows of {replica.shard_id} cannot be read on this node: ask another replica"
        return _reply(request, Status.UNAVAILABLE, text, _CORRUPT)
    text = f"rows of {replica.shard_id} are corrupt on disk, and no other replica has them: see `flotta status`"
    return _reply(request, Status.INTERNAL, text, _CORRUPT)


def moved(request: Operation, hints: Hints) -> Reply:
    """The node does not have the shard, or the shard has another epoch, or a child of it has the key."""
    shard_id = hints.home(request.shard_id, request.key)
    hint = hints.new_node(shard_id)
    shard = repr(shard_id[:_SHOWN_MAX])
    return Reply(
        call=request.call,
        code=Status.SHARD_MOVED,
        message=f"Shard has moved to: {hint}" if hint else f"shard_id: this node does not know where {shard} is",
        shard_id=shard_id,
        new_node_hint=hint,
    )


def not_leader(request: Operation, hints: Hints, known: RoleChange | Rejected | None) -> Reply:
    """The reply that redirects a request to the leader. `known` names the leader as far as Raft knows it."""
    hint = hints.leader(request.shard_id, known.leader if known is not None else 0)
    text = f"Not the leader. Leader hint: {hint}" if hint else "Not the leader. The leader is not known"
    return _reply(request, Status.NOT_LEADER, text, leader_hint=hint)


def without_result(request: Operation, outcome: Rejected | Unknown, hints: Hints) -> Reply:
    """A proposal or read barrier was refused, or its deadline passed."""
    if isinstance(outcome, Unknown):
        text = "the deadline passed"
        if KINDS[request.kind].is_write:
            text += "; the write may have happened"
        return _reply(request, Status.TIMEOUT, text)
    if outcome.reason in _NOT_LEADER:
        return not_leader(request, hints, outcome)
    if outcome.reason is RejectReason.UNKNOWN_GROUP:
        return moved(request, hints)
    if outcome.reason is RejectReason.OVERLOADED:
        return rate_limited(request)
    return unavailable(request, f"the storage node refused the request: {outcome.reason.value}")


def untimely(request: Operation, group_ms: int) -> Reply:
    """The request id of a write names a time that is too far from the shard's: a retry might not be recognised."""
    off_ms = (attempt_ms(request.request_id.encode()) or 0) - group_ms
    when = f"{abs(off_ms) // 1000} s {'from now' if off_ms > 0 else 'ago'}"
    message = (
        f"by the clock of the machine that sent it, this write was first tried {when}: too far from the cluster's time "
        "to be applied exactly once, so it was not applied; check that clock"
    )
    return _reply(request, Status.INVALID_ARGUMENT, message, _UNTIMELY, time_ms=group_ms, untimely=True)


def refused_by_mirror(request: Operation, request_id: str, replica: Replica, term: int) -> Reply | None:
    """The reply to a write that the shard cannot take because its table was a mirror. None: it can take the write.
    `term`: in which this replica leads.

    If the id names a time before the promotion, the source may have done the write. A planned promotion has imported
    its outcome then, which answers the retry. Without one, the write is refused, because the promotion may have been
    unsafe. A client none of whose attempts is in doubt then sends the write under a new id. A new leader knows whether
    there was a promotion once it has applied an entry of its own term."""
    progress = replica.mirror_progress()
    if progress is None:
        return None
    if not progress.ended_ms and replica.machine.applied_term() < term:
        return unavailable(request, f"the new leader of {replica.shard_id} has not applied all earlier entries yet")
    if not began_before(request_id, progress.ended_ms) or _is_recorded(replica, request.key, request_id):
        return None
    message = "this write was first tried before its table was promoted, perhaps at the source; it was not applied here"
    group_ms = replica.machine.group_time_ms()
    return _reply(request, Status.INVALID_ARGUMENT, message, _UNTIMELY, time_ms=group_ms, untimely=True)


def _is_recorded(replica: Replica, key: bytes, request_id: str) -> bool:
    """Whether the shard has the outcome of a write. If the record expires before the write is applied, the id is
    untimely by then (`core/dedup.py`)."""
    state = replica.state()
    raw_id = request_id.encode()
    if state is None or len(key) > KEY_BYTES_MAX or len(raw_id) > REQUEST_ID_BYTES_MAX:
        return False
    try:
        return any(records_of(replica.machine.view(), [row_key(state.table.encode(), key, raw_id)]))
    except StateCorrupt:
        return False  # refusing the write is always safe


def written(request: Operation, result: WriteResult, hints: Hints, now_ms: int, group_ms: int) -> Reply:
    """The outcome of a committed write. `now_ms`: the cluster's time when it was proposed. `group_ms`: the shard's time
    now."""
    time_ms = now_ms if request.request_id else 0
    if result.kind is _WRITTEN and not result.duplicate:
        return Reply(
            call=request.call,
            code=_OK,
            version=result.version,
            shard_id=request.shard_id,
            revision=result.revision,
            time_ms=time_ms,
        )
    if result.kind is WriteKind.SHARD_MOVED:
        return moved(request, hints)
    if result.kind is WriteKind.DEDUP_UNTIMELY:
        return untimely(request, group_ms)
    if result.kind is WriteKind.LOCKED:
        return locked(request)
    if result.kind is WriteKind.VIOLATION:
        return violated(request, result.violation, result.revision)
    if result.kind is WriteKind.EXPIRY_PASSED:
        info = ErrorInfo(ErrorReason.EXPIRY_PASSED, key=request.key)
        text = describe_passed_expiry(request.key)
        is_logged = bool(request.request_id)
        return _reply(request, Status.PRECONDITION_FAILED, text, info, revision=result.revision, decided=is_logged)
    code, message = _WRITE_CODES[result.kind]
    version = result.version
    revision = result.revision
    duplicate = result.duplicate
    info = ErrorInfo(ErrorReason.REQUEST_ID_REUSED) if result.kind is WriteKind.DEDUP_CONFLICT else NO_INFO
    return _reply(
        request, code, message, info, version=version, revision=revision, duplicate=duplicate, time_ms=time_ms
    )


def describe_passed_expiry(key: bytes) -> str:
    return f"the expiry time for key {key[:64]!r} has passed, so nothing was written"


def got(request: Operation, row: bytes | None, revision: int, guarantee: ReadConsistency) -> Reply:
    """The reply to a get. `row`: the stored one, if it has not expired."""
    frame = RequestRules.get_reply(request.call, request.head_only, request.shard_id, row, revision, guarantee)
    return ReplyFrame.FromString(frame).replies[0]


def unreached(request: Operation, revision: int) -> Reply:
    """The session's revision is greater than the shard's, even after a read barrier: it belongs to another shard."""
    text = (
        f"session_revision is {request.session_revision}, but {request.shard_id} has only reached {revision}; a "
        "session's revision belongs to one shard"
    )
    return _reply(request, Status.PRECONDITION_FAILED, text, revision=revision)
