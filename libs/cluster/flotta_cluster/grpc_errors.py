"""Translates errors to gRPC statuses and back.

A server sends the status code of the error's class, its message, and trailers with its `ErrorInfo` and routing hints.
The caller gets the same error class back, so it never has to compare texts. Four classes of `errors.py` change: NoTable
comes back as NotFound, OtherCluster as Unavailable, ConnectionLost as Timeout, and LockLost as PreconditionFailed.
"""

from __future__ import annotations

from functools import partial

import grpc
import grpc.aio

from flotta_cluster import errors, kvdb_errors
from flotta_cluster.error_info import ErrorInfo

LEADER_HINT = "x-leader-hint"
SHARD_ID = "x-shard-id"
NEW_NODE_HINT = "x-new-node-hint"
RETRY_AFTER_MS = "x-retry-after-ms"
ERROR_NAME = "x-flotta-error"


def grpc_code(error: errors.ServiceError) -> grpc.StatusCode:
    return grpc.StatusCode[error.grpc_code]


def trailers(error: errors.ServiceError) -> tuple[tuple[str, str], ...]:
    """The trailing metadata of an error. Unknown hints are left out, never sent empty.

    `x-flotta-error` names the class where the gRPC code alone is ambiguous. It also marks an UNAVAILABLE that a server
    answered. After that the request was not carried out, unless the name is that of a Timeout; `errors.py` names the
    exceptions. gRPC itself reports UNAVAILABLE for a broken connection, after which it may have been.
    """
    needs_name = error.grpc_code in ("FAILED_PRECONDITION", "INVALID_ARGUMENT", "OUT_OF_RANGE", "UNAVAILABLE")
    hints = (
        (LEADER_HINT, error.leader_hint),
        (SHARD_ID, error.shard_id),
        (NEW_NODE_HINT, error.new_node_hint),
        (RETRY_AFTER_MS, error.retry_after_ms),
        (ERROR_NAME, error.name if needs_name else ""),
    )
    return (*((key, str(value)) for key, value in hints if value), *error.info.to_trailers())


def metadata_value(metadata: grpc.aio.Metadata | None, key: str) -> str | None:
    if metadata is None:
        return None
    for name, value in metadata:
        if name == key:
            return value if isinstance(value, str) else value.decode("ascii", "replace")
    return None


def from_rpc_error(error: grpc.aio.AioRpcError) -> errors.ServiceError:
    """The error that a server sent. Never raises; an unknown code becomes an UnexpectedError."""
    service_error = _without_info(error)
    trailing = error.trailing_metadata()
    service_error.info = ErrorInfo.of_trailers(partial(metadata_value, trailing))
    return service_error


def _without_info(error: grpc.aio.AioRpcError) -> errors.ServiceError:
    trailing = error.trailing_metadata()
    details = error.details() or error.code().name
    shard_id = metadata_value(trailing, SHARD_ID)
    code = error.code()
    if code is grpc.StatusCode.FAILED_PRECONDITION:
        return _failed_precondition(trailing, details, shard_id)
    if code is grpc.StatusCode.UNAVAILABLE:
        name = metadata_value(trailing, ERROR_NAME)
        if not name:
            # gRPC reported a broken connection, and the request may have arrived. `server.Channel.reach` lets a caller
            # check before the request whether the server can be reached at all.
            return errors.ConnectionLost(details, shard_id=shard_id)
        if name == errors.Unfinished.name:
            return errors.Unfinished(details, shard_id=shard_id)
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED:
        text = metadata_value(trailing, RETRY_AFTER_MS)
        return errors.RateLimited(details, retry_after_ms=int(text) if text and text.isdecimal() else 0)
    if code is grpc.StatusCode.INVALID_ARGUMENT:
        if metadata_value(trailing, ERROR_NAME) == errors.PayloadTooLarge.name:
            return errors.PayloadTooLarge(details)
        return errors.InvalidArgument(details)
    if code is grpc.StatusCode.OUT_OF_RANGE and metadata_value(trailing, ERROR_NAME) == errors.HistoryCompacted.name:
        return errors.HistoryCompacted(details)
    return _BY_CODE.get(code, errors.UnexpectedError)(details, shard_id=shard_id)


def _failed_precondition(trailing: grpc.aio.Metadata | None, details: str, shard_id: str | None) -> errors.ServiceError:
    name = metadata_value(trailing, ERROR_NAME) or kvdb_errors.error_name(details)
    leader = metadata_value(trailing, LEADER_HINT) or kvdb_errors.leader_hint(details)
    moved = metadata_value(trailing, NEW_NODE_HINT)
    if name == errors.NotLeader.name or leader is not None:
        return errors.NotLeader(leader, shard_id=shard_id)
    if name == errors.ShardMoved.name or moved is not None:
        return errors.ShardMoved(shard_id or "", moved)
    if name == errors.VersionMismatch.name:
        return errors.VersionMismatch(details, shard_id=shard_id)
    return errors.PreconditionFailed(details, shard_id=shard_id)


_BY_CODE: dict[grpc.StatusCode, type[errors.ServiceError]] = {
    grpc.StatusCode.NOT_FOUND: errors.NotFound,
    grpc.StatusCode.ALREADY_EXISTS: errors.AlreadyExists,
    grpc.StatusCode.OUT_OF_RANGE: errors.OutOfRange,
    grpc.StatusCode.UNAVAILABLE: errors.Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: errors.Timeout,
    grpc.StatusCode.UNAUTHENTICATED: errors.Unauthenticated,
    grpc.StatusCode.PERMISSION_DENIED: errors.PermissionDenied,
}
