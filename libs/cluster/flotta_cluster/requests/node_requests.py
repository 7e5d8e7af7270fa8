"""Turns the `GetRequest`, `PutRequest` and `DeleteRequest` of KvDB into requests for storage nodes, and refuses invalid
ones. Flotta's clients send the same messages. Gateways use this module for the requests that their
native router leaves to Python. Pure.

Most gets and puts have only a key and a value. A fast path handles them first, since looking at unset fields takes most
of the time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, Operation
from flotta_proto.kvdb.gateway_pb2 import DeleteRequest, GetRequest, PutRequest, RequestContext, WriteOptions

from flotta_cluster import trace_context
from flotta_cluster.requests import request_checks
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

if TYPE_CHECKING:
    from flotta_proto.kvdb import kvstore_pb2 as kvstore

KeyRequest = GetRequest | PutRequest | DeleteRequest

_VERSION_OF_NO_ROW = 2**64 - 1


def _get(request: GetRequest, _: RequestLimits) -> Operation:
    key = request.key
    if 0 < len(key) <= KEY_BYTES_MAX and not request.HasField("ctx") and not request.HasField("options"):
        return Operation(kind=GET, key=key, head_only=request.head_only)
    request_checks.check_get(request)
    options = request.options
    node_request = Operation(
        kind=GET,
        key=key,
        consistency=options.consistency,
        read_mode=options.read_mode,
        max_staleness_ms=options.max_staleness_ms,
        session_revision=options.session_revision,
        head_only=request.head_only,
    )
    add_trace(node_request, request.ctx)
    return node_request


def _put(request: PutRequest, limits: RequestLimits) -> Operation:
    key = request.key
    value = request.value
    if (
        0 < len(key) <= KEY_BYTES_MAX
        and len(value) <= limits.value_bytes_max
        and not request.HasField("ctx")
        and not request.HasField("options")
    ):
        return Operation(kind=PUT, key=key, value=value)
    request_checks.check_put(request, limits)
    ctx = request.ctx
    node_request = Operation(kind=PUT, key=key, value=value, request_id=ctx.request_id)
    add_options(node_request, request.options)
    add_trace(node_request, ctx)
    return node_request


def _delete(request: DeleteRequest, _: RequestLimits) -> Operation:
    request_checks.check_delete(request)
    node_request = Operation(kind=DELETE, key=request.key, request_id=request.ctx.request_id)
    add_options(node_request, request.options)
    add_trace(node_request, request.ctx)
    return node_request


NODE_REQUEST: dict[int, Callable[[Any, RequestLimits], Operation]] = {GET: _get, PUT: _put, DELETE: _delete}
"""By kind: makes the request for a storage node, without call number, route and deadline, which differ for each
attempt. Raises the errors of `request_checks`."""


def node_request_of(request: KeyRequest, limits: RequestLimits) -> Operation:
    if isinstance(request, PutRequest):
        kind = PUT
    elif isinstance(request, GetRequest):
        kind = GET
    else:
        kind = DELETE
    return NODE_REQUEST[kind](request, limits)


def add_options(
    node_request: Operation, options: WriteOptions | kvstore.KeyValueRequest | kvstore.DeleteRequest
) -> None:
    """Copies the TTL and the conditions of a put or a delete. For a client, version 0 is that of an absent key. For a
    storage node it is no condition, so the node gets an equivalent one."""
    node_request.ttl_ms = options.ttl_ms
    node_request.if_not_exists = options.if_not_exists
    if not options.HasField("if_version_equals"):
        return
    if options.if_version_equals:
        node_request.if_version_equals = options.if_version_equals
    elif node_request.kind == DELETE:
        node_request.if_version_equals = _VERSION_OF_NO_ROW
    else:
        node_request.if_not_exists = True


def add_trace(node_request: Operation, ctx: RequestContext) -> None:
    """Copies the client's trace context. A malformed one is left out, as W3C requires: a request never fails for its
    trace."""
    if ctx.traceparent and trace_context.parse(ctx.traceparent) is not None:
        node_request.traceparent = ctx.traceparent
        node_request.tracestate = trace_context.bounded_state(ctx.tracestate)
