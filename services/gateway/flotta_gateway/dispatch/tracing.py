"""A span for each request that its client traces. It is the parent of the storage node's span.

A request without a trace context costs no more than a check of that field. An abandoned request leaves no span,
because its outcome is never known.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flotta_proto.flotta.storage_pb2 import Operation, OperationKind

from flotta_gateway.dispatch.call import GatewayCall

if TYPE_CHECKING:
    from flotta_runtime.monitoring.spans import Tracer


class CallTracer:
    """Records a span for each request that its client traces."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer

    def follow(self, call: GatewayCall, node_request: Operation) -> None:
        """Report the outcome of the call, and make its span the parent of what the node reports."""
        name = OperationKind.Name(node_request.kind).capitalize()
        span = self._tracer.begin(f"kvdb.gateway.KvGateway/{name}", node_request.traceparent, node_request.tracestate)
        if span is None:
            return
        node_request.traceparent = self._tracer.traceparent(span)

        def ended(shard_id: str, failed: str) -> None:
            self._tracer.end(span, {"flotta.shard": shard_id, "flotta.status": failed or "OK"}, failed)

        call.ended = ended
