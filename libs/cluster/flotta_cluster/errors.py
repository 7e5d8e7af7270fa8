"""The errors that requests can fail with, and how each looks in gRPC, HTTP and KvDB's protocol. Pure.

Services raise a `ServiceError`. `grpc_errors.py` translates it for gRPC and the admin service for HTTP, both from the
class attributes here. This module imports only `error_info.py`, so every `core/` may use it.

Invariant: an error whose `effect` is NONE promises that the request was not carried out, except in these cases:
- Clients of Armada get Unavailable for a Timeout, and PreconditionFailed for an UnexpectedError (`armada_errors.py`).
- An operator's command may fail with Unavailable after the change, or after a part of it. The admin service
  reports the effect as UNKNOWN then.
- If the deletion of a range fails with any error, some shards may have deleted their keys. The SDK reports
  the effect as PARTIAL then.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, ClassVar

from flotta_cluster.error_info import NO_INFO, Effect, ErrorInfo

if TYPE_CHECKING:
    from flotta_proto.flotta.storage_pb2 import Reply
    from flotta_proto.kvdb.gateway_pb2 import Status


class KvCode(enum.IntEnum):
    """The numbers of `kvdb.gateway.Status.Code`."""

    CODE_UNSPECIFIED = 0
    OK = 1
    INVALID_ARGUMENT = 2
    NOT_FOUND = 3
    ALREADY_EXISTS = 4
    VERSION_MISMATCH = 5
    PRECONDITION_FAILED = 6
    RATE_LIMITED = 7
    PAYLOAD_TOO_LARGE = 8
    UNAVAILABLE = 9
    TIMEOUT = 10
    INTERNAL = 11
    NOT_LEADER = 12
    SHARD_MOVED = 13
    NO_TABLE = 100
    PERMISSION_DENIED = 101


def duplicate_index(answer: Reply | Status) -> str:
    """The unique index that has refused a write; empty for any other answer, such as a write that is in doubt."""
    is_refused = int(answer.code) in (KvCode.PRECONDITION_FAILED, KvCode.INVALID_ARGUMENT)  # the latter across shards
    return answer.duplicate_index if is_refused else ""


class ServiceError(Exception):
    """Base of all expected errors. `message` is one clear sentence for the caller, and `info` is for programs.

    `shard_id`, `leader_hint` (host:port), `new_node_hint` (host:port) and `retry_after_ms` are None or 0 when unknown.
    """

    grpc_code: ClassVar[str] = "INTERNAL"  # name of a grpc.StatusCode
    kv_code: ClassVar[KvCode] = KvCode.INTERNAL
    http_status: ClassVar[int] = 500
    name: ClassVar[str] = "INTERNAL_ERROR"  # the `error` field of HTTP bodies
    effect: ClassVar[Effect] = Effect.NONE  # the codes above imply it, so it needs no field in gRPC

    def __init__(
        self,
        message: str,
        info: ErrorInfo = NO_INFO,
        *,
        shard_id: str | None = None,
        leader_hint: str | None = None,
        new_node_hint: str | None = None,
        retry_after_ms: int = 0,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.info = info
        self.shard_id = shard_id
        self.leader_hint = leader_hint
        self.new_node_hint = new_node_hint
        self.retry_after_ms = retry_after_ms

    @property
    def reason(self) -> str:
        """An `ErrorReason`; empty if the class says all that is known."""
        return self.info.reason


class InvalidArgument(ServiceError):
    """The request cannot succeed as it is. The message names the field, and its limit if it has one."""

    grpc_code = "INVALID_ARGUMENT"
    kv_code = KvCode.INVALID_ARGUMENT
    http_status = 400
    name = "INVALID_ARGUMENT"


class NotFound(ServiceError):
    """The requested item does not exist."""

    grpc_code = "NOT_FOUND"
    kv_code = KvCode.NOT_FOUND
    http_status = 404
    name = "NOT_FOUND"


class NoTable(ServiceError):
    """The requested table does not exist."""

    grpc_code = "NOT_FOUND"
    kv_code = KvCode.NO_TABLE
    http_status = 404
    name = "NO_TABLE"

    def __init__(self, table: str) -> None:
        super().__init__(f"there is no table {table!r}; create it first, with `flotta table create`")


class AlreadyExists(ServiceError):
    """A create-only request found an existing item, or a retried request differs from the first one."""

    grpc_code = "ALREADY_EXISTS"
    kv_code = KvCode.ALREADY_EXISTS
    http_status = 409
    name = "ALREADY_EXISTS"


class VersionMismatch(ServiceError):
    """The key has another version than the request expects."""

    grpc_code = "FAILED_PRECONDITION"
    kv_code = KvCode.VERSION_MISMATCH
    http_status = 412
    name = "VERSION_MISMATCH"


class PreconditionFailed(ServiceError):
    """The system is not in the state that this request needs."""

    grpc_code = "FAILED_PRECONDITION"
    kv_code = KvCode.PRECONDITION_FAILED
    http_status = 412
    name = "PRECONDITION_FAILED"


class LockLost(PreconditionFailed):
    """The lock that guards a write no longer has the writer's fencing token."""

    name = "LOCK_LOST"


class RateLimited(ServiceError):
    """Too much work is waiting, or the caller is over a limit. It may try again after `retry_after_ms`."""

    grpc_code = "RESOURCE_EXHAUSTED"
    kv_code = KvCode.RATE_LIMITED
    http_status = 429
    name = "RATE_LIMITED"

    def __init__(self, message: str, info: ErrorInfo = NO_INFO, *, retry_after_ms: int) -> None:
        super().__init__(message, info, retry_after_ms=retry_after_ms)


class PayloadTooLarge(ServiceError):
    """A key, value or request is larger than allowed. The message names the field and the limit."""

    grpc_code = "INVALID_ARGUMENT"
    kv_code = KvCode.PAYLOAD_TOO_LARGE
    http_status = 413
    name = "PAYLOAD_TOO_LARGE"


class OutOfRange(ServiceError):
    """The requested position is beyond the end of the data."""

    grpc_code = "OUT_OF_RANGE"
    kv_code = KvCode.INVALID_ARGUMENT
    http_status = 416
    name = "OUT_OF_RANGE"


class HistoryCompacted(ServiceError):
    """The changes after a watch's position are no longer known, or the position belongs to other shards, another table
    or another cluster. The client reads the rows again, and watches from there."""

    grpc_code = "OUT_OF_RANGE"
    kv_code = KvCode.PRECONDITION_FAILED
    http_status = 410
    name = "COMPACTED"


class Unavailable(ServiceError):
    """The request was not carried out, and may succeed later: no leader, no map, or a node that is down. The module's
    docstring names the exceptions."""

    grpc_code = "UNAVAILABLE"
    kv_code = KvCode.UNAVAILABLE
    http_status = 503
    name = "UNAVAILABLE"


class OtherCluster(Unavailable):
    """The request was sent for another cluster than the one that got it."""

    name = "OTHER_CLUSTER"


class Timeout(ServiceError):
    """The deadline passed. The request may have been carried out, or may still be."""

    grpc_code = "DEADLINE_EXCEEDED"
    kv_code = KvCode.TIMEOUT
    http_status = 504
    name = "TIMEOUT"
    effect = Effect.UNKNOWN


class ConnectionLost(Timeout):
    """The connection broke before the answer came. The request may have been carried out."""

    name = "CONNECTION_LOST"


class Unfinished(Timeout):
    """The change was made, but what its caller waits for did not happen in time. A retry of the request, with the same
    token if it has one, waits again.

    For gRPC this is UNAVAILABLE: clients of all releases retry the request then.
    """

    grpc_code = "UNAVAILABLE"
    effect = Effect.PARTIAL


class NotLeader(ServiceError):
    """This replica does not lead. `leader_hint` is None when the leader is unknown."""

    grpc_code = "FAILED_PRECONDITION"
    kv_code = KvCode.NOT_LEADER
    http_status = 503
    name = "NOT_LEADER"

    def __init__(self, leader_hint: str | None = None, *, shard_id: str | None = None) -> None:
        # KvDB's clients read the address after the words "Leader hint: ".
        super().__init__(
            f"Not the leader. Leader hint: {leader_hint}" if leader_hint else "Not the leader. The leader is not known",
            leader_hint=leader_hint,
            shard_id=shard_id,
        )


class ShardMoved(ServiceError):
    """This node does not have the shard, or has it with another epoch. Mostly the caller's shard map is out of date."""

    grpc_code = "FAILED_PRECONDITION"
    kv_code = KvCode.SHARD_MOVED
    http_status = 410
    name = "SHARD_MOVED"

    def __init__(self, shard_id: str, new_node_hint: str | None = None) -> None:
        super().__init__(
            f"Shard has moved to: {new_node_hint or ''}".rstrip(), shard_id=shard_id, new_node_hint=new_node_hint
        )


class Unauthenticated(ServiceError):
    """The caller showed no credentials, or wrong ones."""

    grpc_code = "UNAUTHENTICATED"
    kv_code = KvCode.PERMISSION_DENIED
    http_status = 401
    name = "UNAUTHENTICATED"


class PermissionDenied(ServiceError):
    """The caller's credential lacks a permission."""

    grpc_code = "PERMISSION_DENIED"
    kv_code = KvCode.PERMISSION_DENIED
    http_status = 403
    name = "PERMISSION_DENIED"


class UnexpectedError(ServiceError):
    """An unexpected failure. The log has details, under the id in the message if there is one."""

    effect = Effect.UNKNOWN
