"""The replies to transactions that have an outcome."""

from __future__ import annotations

from typing import Final

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.requests.txn_checks import describe_bound
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_proto.kvdb.gateway_pb2 import ErrorInfo, Status

from flotta_storage.core.txn_limits import (
    ANSWER_BYTES_MAX,
    INDEX_FAILURES,
    KEPT_ANSWER_BYTES_MAX,
    RANGE_ROWS_MAX,
    READ_BYTES_MAX,
    REWRITTEN_BYTES_MAX,
    StepFailure,
)
from flotta_storage.requests import replies
from flotta_storage.requests.hints import Hints
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome

SPREAD: Final = (
    "the keys of a transaction must be in one shard, but these are not: use a table with one shard, or one "
    "with tags and keys such as {ann}:name and {ann}:age"
)
_REASONS: Final = {
    StepFailure.NO_NUMBER: ErrorReason.NOT_A_NUMBER,
    StepFailure.TOO_GREAT: ErrorReason.NUMBER_TOO_LARGE,
    StepFailure.EXPIRY_PASSED: ErrorReason.EXPIRY_PASSED,
    StepFailure.TOO_MUCH_READ: ErrorReason.TRANSACTION_TOO_LARGE,
    StepFailure.ANSWER_TOO_LARGE: ErrorReason.TRANSACTION_TOO_LARGE,
}


def txn_reply(request: Operation, outcome: TxnOutcome, hints: Hints, now_ms: int, group_ms: int) -> Reply:
    """The reply for the outcome of a transaction, or of the first attempt of a retried call.

    The times are as in `replies.written`.
    """
    if outcome.kind is TxnKind.SHARD_MOVED:
        return replies.moved(request, hints)
    if outcome.kind is TxnKind.DEDUP_UNTIMELY:
        return replies.untimely(request, group_ms)
    if outcome.kind is TxnKind.LOCKED:
        return replies.locked(request)
    if outcome.kind is TxnKind.REFUSED and outcome.encoded[0] in INDEX_FAILURES:
        return replies.violated(request, outcome.encoded, outcome.revision)
    reply = Reply(
        call=request.call,
        shard_id=request.shard_id,
        revision=outcome.revision,
        duplicate=outcome.duplicate,
        time_ms=now_ms if request.request_id else 0,
    )
    if outcome.kind is TxnKind.DONE:
        reply.code = Status.OK
        reply.value = outcome.encoded
    elif outcome.kind is TxnKind.REFUSED:
        refusal = _refusal(outcome.encoded)
        reply.code = Status.PRECONDITION_FAILED
        reply.message = refusal.message
        reply.info.CopyFrom(refusal.info)
        reply.decided = bool(request.request_id and refusal.info.key)
    elif outcome.kind is TxnKind.SPREAD:
        reply.code = Status.INVALID_ARGUMENT
        reply.message = SPREAD
        reply.info.reason = ErrorReason.SEVERAL_SHARDS
    else:
        reply.code = Status.INVALID_ARGUMENT
        reply.message = "request_id was already used with a different payload"
        reply.info.reason = ErrorReason.REQUEST_ID_REUSED
    return reply


def _refusal(encoded: bytes) -> Status:
    why = StepFailure(encoded[0])
    if why is StepFailure.ELSEWHERE:
        return Status.FromString(encoded[1:])
    if why is StepFailure.OUT_OF_BOUNDS:
        value, total, bound, key = encoded[1:].split(b" ", 3)
        info = ErrorInfo(reason=ErrorReason.OUT_OF_BOUNDS, key=key, value=value.decode())
        return Status(message=describe_bound(key, int(value), int(total), int(bound)), info=info)
    return Status(message=_refusal_text(encoded), info=ErrorInfo(reason=_REASONS[why], key=encoded[1:]))


def _refusal_text(encoded: bytes) -> str:
    why = StepFailure(encoded[0])
    key = encoded[1:65]
    return {
        StepFailure.NO_NUMBER: f"the value of key {key!r} is not a whole number of at most 19 digits",
        StepFailure.TOO_GREAT: f"the value of key {key!r} would be out of range: a number has 63 bits and a sign",
        StepFailure.EXPIRY_PASSED: replies.describe_passed_expiry(key),
        StepFailure.TOO_MUCH_READ: f"the transaction scans more than {RANGE_ROWS_MAX} rows of ranges, or more than "
        f"{READ_BYTES_MAX >> 20} MiB of rows, or touches more than {REWRITTEN_BYTES_MAX >> 20} MiB of values",
        StepFailure.ANSWER_TOO_LARGE: "the answer to the transaction would be too large: get fewer rows, or get"
        f" them alone (the limit is {ANSWER_BYTES_MAX >> 20} MiB,"
        f" or {KEPT_ANSWER_BYTES_MAX >> 20} MiB with a request id)",
    }[why]
