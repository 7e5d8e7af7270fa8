"""Permissions, headers and errors of all requests from Primatomic's clients.

Invariant, where permissions are enforced: a client that may not use a namespace does not learn whether it exists, nor
does one with a wrong token. Only an attempt to create the namespace reveals that its name is taken.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

from flotta_cluster import errors
from flotta_cluster.error_info import ErrorInfo
from flotta_cluster.errors import InvalidArgument, KvCode
from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.tables.namespace_rows import lock_name_fault
from flotta_cluster.tables.namespaces import namespace_name_fault, table_of_namespace
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_proto.primatomic import kv_pb2
from flotta_runtime.security.credentials import PRESENTED, authorization_of

from flotta_gateway.core.missing import MissingKey
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.face_context import FaceContext

REQUEST: Final = "primatomic-request"
NAME_CHARS_MAX: Final = 128
_ERRORS: Final[dict[int, type[errors.ServiceError]]] = {
    KvCode.INVALID_ARGUMENT: errors.InvalidArgument,
    KvCode.PAYLOAD_TOO_LARGE: errors.InvalidArgument,
    KvCode.NOT_FOUND: MissingKey,
    KvCode.RATE_LIMITED: errors.RateLimited,
    KvCode.TIMEOUT: errors.Timeout,
    KvCode.UNAVAILABLE: errors.Unavailable,
    KvCode.NOT_LEADER: errors.Unavailable,
    KvCode.SHARD_MOVED: errors.Unavailable,
}


@asynccontextmanager
async def namespace_table(gateway: FaceContext, context: Any, namespace: str) -> AsyncIterator[str]:
    """The name of a namespace's table, which need not exist. Each request must enter this context before it uses the
    table or its client's permissions, since this identifies the client by its token. This refuses invalid names and,
    where permissions are enforced, invalid tokens and clients without any permission. The permission on the table is
    checked when a shard is asked. Inside the context, errors get the codes and texts that Primatomic's clients
    expect."""
    PRESENTED.set(authorization_of(context.invocation_metadata()))
    try:
        if not gateway.permissions.is_open:
            gateway.permissions.let_in(PRESENTED.get())
        if fault := namespace_name_fault(namespace):
            raise errors.InvalidArgument(f"namespace {fault}")
        yield table_of_namespace(namespace)
    except errors.Unauthenticated as error:
        raise errors.PermissionDenied(error.message) from error
    except (errors.NoTable, errors.PermissionDenied) as error:
        raise _foreign(gateway, namespace) from error
    except RequestFailed as failed:
        failure = failed.failure
        if failure.code in (KvCode.PERMISSION_DENIED, KvCode.NO_TABLE):
            raise _foreign(gateway, namespace) from failed
        raise _ERRORS.get(failure.code, errors.PreconditionFailed)(failure.message, failure.info) from failed


def _foreign(gateway: FaceContext, namespace: str) -> errors.PermissionDenied:
    """The error for a client without permission. Only clients who may read the namespace learn that it exists."""
    table = gateway.routing.maps.current.table(table_of_namespace(namespace))
    try:
        if table is not None and gateway.permissions.may(Right.READ, table.table_id):
            return errors.PermissionDenied(f"this credential may only read namespace {namespace[:200]!r}")
    except errors.Unauthenticated as error:  # the token has expired meanwhile
        return errors.PermissionDenied(error.message)
    return errors.PermissionDenied(f"there is no namespace {namespace[:200]!r} for this credential")


def checked_key(key: str) -> bytes:
    """The stored form of a key. Raises InvalidArgument for an invalid one."""
    encoded = key.encode()
    if not 0 < len(encoded) <= KEY_BYTES_MAX:
        raise errors.InvalidArgument(f"key must have 1 to {KEY_BYTES_MAX} bytes, not {len(encoded)}")
    return encoded


def checked_name(name: str) -> str:
    """The name of a lock or a region. Raises InvalidArgument for an invalid one."""
    if fault := lock_name_fault(name):
        raise errors.InvalidArgument(f"key {fault}")
    return name


def check(status: Status) -> None:
    """Raise a ServiceError for any status but OK."""
    if status.code == Status.OK:
        return
    if status.code in (Status.NO_TABLE, Status.PERMISSION_DENIED):
        raise errors.NoTable("")  # `namespace_table` gives both the same answer
    raise _ERRORS.get(status.code, errors.PreconditionFailed)(status.message, ErrorInfo.of_message(status.info))


def headers_of(context: Any, *names: str) -> dict[str, str]:
    """Those of these headers that the request has. Raises InvalidArgument for an empty or too long one."""
    headers = {str(name): value for name, value in context.invocation_metadata() or () if name in names}
    for name, value in headers.items():
        if not isinstance(value, str) or not 0 < len(value) <= NAME_CHARS_MAX:
            raise InvalidArgument(f"{name} must have 1 to {NAME_CHARS_MAX} characters")
    return headers


def request_id_of(context: Any) -> str:
    """The id by which the cluster recognises retries of a request; empty if the client gives none."""
    return headers_of(context, REQUEST).get(REQUEST, "")


def success_fields(request: Any) -> dict[str, Any]:
    """The fields that most successful responses have: an empty status, and the key and namespace of the request."""
    return {"key": request.key, "namespace": request.namespace, "status": kv_pb2.Status()}
