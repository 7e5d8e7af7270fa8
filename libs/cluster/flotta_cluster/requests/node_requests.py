"""Copies the common fields of clients' requests into those for storage nodes. Pure."""

from __future__ import annotations

from flotta_proto.flotta.storage_pb2 import Operation
from flotta_proto.kvdb.gateway_pb2 import DeleteRequest, GetRequest, PutRequest, RequestContext

from flotta_cluster import trace_context

KeyRequest = GetRequest | PutRequest | DeleteRequest


def add_trace(node_request: Operation, ctx: RequestContext) -> None:
    """Copies the client's trace context. A malformed one is left out, as W3C requires: a request never fails for its
    trace."""
    if ctx.traceparent and trace_context.parse(ctx.traceparent) is not None:
        node_request.traceparent = ctx.traceparent
        node_request.tracestate = trace_context.bounded_state(ctx.tracestate)
