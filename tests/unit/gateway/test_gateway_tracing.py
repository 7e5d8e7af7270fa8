"""A client's trace context is propagated to the node. With a collector, the gateway adds its own span."""

from __future__ import annotations

import gc
import weakref

import pytest
from flotta_cluster.requests.node_requests import KeyRequest
from flotta_cluster.trace_context import parse
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_gateway.dispatch.tracing import CallTracer
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_runtime.monitoring.spans import Tracer
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from tests.unit.gateway.gateway_support import Cluster

Status = gw.Status
TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
SAMPLED = f"00-{TRACE}-00f067aa0ba902b7-01"


def asked(traceparent: str, tracestate: str = "") -> list[tuple[int, KeyRequest]]:
    ctx = gw.RequestContext(traceparent=traceparent, tracestate=tracestate)
    return [
        (GET, gw.GetRequest(key=b"k", ctx=ctx)),
        (PUT, gw.PutRequest(key=b"k", value=b"v", ctx=ctx)),
        (DELETE, gw.DeleteRequest(key=b"k", ctx=ctx)),
    ]


@pytest.mark.parametrize(
    ("given", "handed_on"), [(SAMPLED, SAMPLED), (SAMPLED[:-1] + "0", SAMPLED[:-1] + "0"), ("nonsense", ""), ("", "")]
)
async def test_only_a_valid_trace_context_reaches_the_node(given: str, handed_on: str) -> None:
    cluster = Cluster()
    answers: list[bytes] = []
    requests = asked(given, "vendor=x,other=y")
    cluster.dispatcher.submit([KvCall(kind, request, 6_000, answers.append) for kind, request in requests])
    state = "vendor=x,other=y" if handed_on else ""
    assert [(sent.traceparent, sent.tracestate) for sent in cluster.sent()] == [(handed_on, state)] * 3
    assert answers == []
    cluster.dispatcher.close()


async def test_spans_record_the_outcome_and_parent_the_node_spans() -> None:
    exporter = InMemorySpanExporter()
    tracer = Tracer(exporter, "gateway", new_processor=SimpleSpanProcessor)
    cluster = Cluster(traces=CallTracer(tracer))
    answers: list[bytes] = []
    calls = [KvCall(kind, request, 6_000, answers.append) for kind, request in asked(SAMPLED, "vendor=x")]
    cluster.dispatcher.submit(calls)
    contexts = [parse(sent.traceparent) for sent in cluster.sent()]
    assert {context.trace_id for context in contexts if context} == {TRACE}
    cluster.answer(Status.NOT_FOUND, message="no such key")
    bad = gw.GetRequest(key=b"k", ctx=gw.RequestContext(traceparent=SAMPLED, tenant_id="x" * 300))
    cluster.dispatcher.submit([KvCall(GET, bad, 6_000, answers.append)])
    assert len(answers) == 4
    spans = exporter.get_finished_spans()
    assert [span.name.rpartition("/")[2] for span in spans] == ["Get", "Put", "Delete"]
    assert [f"{span.context.span_id:016x}" for span in spans] == [context.span_id for context in contexts if context]
    assert [span.context.trace_state.to_header() for span in spans] == ["vendor=x"] * 3
    for span in spans:
        assert span.attributes["flotta.status"] == span.status.description == "NOT_FOUND"
        assert span.attributes["flotta.shard"].startswith("shard-")
    cluster.dispatcher.close()


async def test_a_traced_request_is_not_kept_once_it_is_answered() -> None:
    """Without waiting for the garbage collector: a value may have many megabytes."""
    tracer = Tracer(InMemorySpanExporter(), "gateway", new_processor=SimpleSpanProcessor)
    cluster = Cluster(traces=CallTracer(tracer))
    gc.disable()
    try:
        for code in (Status.OK, Status.NOT_FOUND):
            call = KvCall(PUT, asked(SAMPLED)[1][1], 6_000, lambda answer: None)
            kept = weakref.ref(call)
            cluster.dispatcher.submit([call])
            cluster.answer(code)
            del call
            assert kept() is None
    finally:
        gc.enable()
    cluster.dispatcher.close()
