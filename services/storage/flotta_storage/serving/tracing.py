"""A span for each request that carries a sampled trace context, from its arrival until its answer is handed over."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from flotta_proto.flotta.storage_pb2 import Operation, OperationKind, Reply
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_storage.requests.connection import Answer

if TYPE_CHECKING:
    from flotta_runtime.monitoring.spans import Tracer


class RequestTracer:
    """Records spans for the traced requests of a frame.

    Puts itself between the handler and the `Answer` of a frame that has traced requests.
    """

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer

    def around(self, requests: Sequence[Operation], answer: Answer) -> Answer:
        spans = {}
        for request in requests:
            if request.traceparent and request.kind in OperationKind.values():
                name = f"flotta.storage.v1.Shards/{OperationKind.Name(request.kind).capitalize()}"
                span = self._tracer.begin(name, request.traceparent, request.tracestate)
                if span is not None:
                    spans[request.call] = span
        if not spans:
            return answer

        def ended(replies: list[Reply], taken: int) -> None:
            for reply in replies:
                span = spans.pop(reply.call, None)
                if span is not None:
                    code = Status.Code.Name(reply.code)
                    attributes = {"flotta.shard": reply.shard_id, "flotta.status": code}
                    self._tracer.end(span, attributes, "" if reply.code == Status.OK else code)
            answer(replies, taken)

        return ended
