"""The observer that creates OpenTelemetry's spans, by its conventions for database clients and for messaging."""

from __future__ import annotations

from asyncio import CancelledError
from functools import lru_cache, partial
from typing import Final, cast

from flotta_cluster import trace_context
from opentelemetry import context, trace

from flotta._core.tracing import is_suppressed, traceparent_of
from flotta._observers.call_info import ENQUEUE, JOB_RUN, CallInfo, SpanDetails
from flotta._observers.registry import Observer, OnEnd
from flotta.transport.targets import target_of

Attributes = dict[str, str | int]
_OPEN_SPANS: Final = context.create_key("flotta_open_spans")
_BATCH_SEND: Final = "queue.put_many"
_SENDS: Final = ("queue.put", _BATCH_SEND, ENQUEUE)
_FAILED_OUTCOMES: Final = ("retried", "dead", "lost")


def span_observer(provider: trace.TracerProvider | None, *, wants_keys: bool) -> Observer:
    tracer = trace.get_tracer("flotta", tracer_provider=provider)
    return Observer(partial(_begin, tracer), wants_keys=wants_keys)


def _begin(tracer: trace.Tracer, call: CallInfo, details: SpanDetails) -> OnEnd | None:
    """The span is current during the call, so inner calls and the gateway's spans are its children."""
    if is_suppressed():
        return None
    server = details.find_server()
    span = _start_span(tracer, call, details, server)
    if call.operation in _SENDS and span.get_span_context().is_valid:
        details.traceparent = traceparent_of(span.get_span_context())
    token = context.attach(trace.set_span_in_context(span, context.set_value(_OPEN_SPANS, (*_open_spans(), span))))

    def end(ended: CallInfo) -> None:
        # Otherwise the call ends in another task, or a span around it has ended first and must not be restored.
        if span in _open_spans():
            context.detach(token)
        try:
            if span.is_recording():
                span.set_attributes(_result_attributes(ended, details))
                _record_status(span, ended)
                if (last_server := details.find_server()) != server:
                    span.set_attributes(_server_attributes(last_server))
        finally:
            span.end()

    return end


def _open_spans() -> tuple[trace.Span, ...]:
    """The spans of the calls that the current context is derived from."""
    return cast(tuple[trace.Span, ...], context.get_value(_OPEN_SPANS) or ())


def _start_span(tracer: trace.Tracer, call: CallInfo, details: SpanDetails, server: str) -> trace.Span:
    """Samplers see only the attributes and links that a span starts with."""
    if call.operation == JOB_RUN:
        name = f"process {call.queue}"
        kind = trace.SpanKind.CONSUMER
        attributes = _messaging_attributes("process", call)
        attributes["messaging.message.id"] = call.job_id
        attributes["messaging.flotta.attempt"] = details.attempt
    elif call.operation in _SENDS:
        name = f"send {call.queue}"
        kind = trace.SpanKind.PRODUCER
        attributes = _messaging_attributes("send", call)
    else:
        name = f"{call.operation} {call.table}".rstrip()
        kind = trace.SpanKind.CLIENT
        attributes = {
            "db.system.name": "flotta",
            "db.operation.name": call.operation,
            "db.collection.name": call.table,
            "flotta.index": call.index,
            "flotta.queue": call.queue,
        }
    attributes = {key: value for key, value in attributes.items() if value} | _server_attributes(server)
    return tracer.start_span(name, kind=kind, attributes=attributes, links=_links_to(details.link))


def _messaging_attributes(operation: str, call: CallInfo) -> Attributes:
    return {
        "messaging.system": "flotta",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": call.queue,
    }


@lru_cache
def _server_attributes(address: str) -> Attributes:
    target = target_of(address)
    if target.path:
        return {"server.address": target.path}
    return {"server.address": target.host, "server.port": target.port}


def _links_to(traceparent: str) -> list[trace.Link]:
    producer = trace_context.parse(traceparent)
    if producer is None:
        return []
    flags = trace.TraceFlags(trace.TraceFlags.SAMPLED if producer.sampled else trace.TraceFlags.DEFAULT)
    linked = trace.SpanContext(int(producer.trace_id, 16), int(producer.span_id, 16), is_remote=True, trace_flags=flags)
    return [trace.Link(linked)]


def _result_attributes(call: CallInfo, details: SpanDetails) -> dict[str, str | int | list[str]]:
    attributes: dict[str, str | int | list[str]] = {}
    is_batch = call.operation == _BATCH_SEND
    if call.rows is not None:
        attributes["messaging.batch.message_count" if is_batch else "flotta.rows"] = call.rows
    if details.sent_job_id and not is_batch and call.rows != 0:  # a duplicate is no job
        attributes["messaging.message.id"] = details.sent_job_id
    if call.outcome:
        attributes["messaging.flotta.outcome"] = call.outcome
    if call.retries:
        attributes["flotta.retries"] = call.retries
    if call.reruns:
        attributes["flotta.reruns"] = call.reruns
    if call.keys:
        attributes["flotta.keys"] = [key.decode(errors="backslashreplace") for key in call.keys]
    return attributes


def _record_status(span: trace.Span, call: CallInfo) -> None:
    if _has_failed(call):
        span.set_attribute("error.type", call.outcome if call.error is None else _name_of(call.error))
        span.set_status(trace.StatusCode.ERROR)
    elif call.error is not None:
        span.set_attribute("flotta.interrupted_by", _name_of(call.error))


def _has_failed(call: CallInfo) -> bool:
    """As in OpenTelemetry's API, only an Exception fails a call. But a handler that exits has failed its job, so a run
    is excused only by a cancellation that the job survives."""
    if call.error is None:
        return call.outcome in _FAILED_OUTCOMES
    if call.operation != JOB_RUN:
        return issubclass(call.error, Exception)
    return call.outcome == "dead" or not issubclass(call.error, CancelledError)


def _name_of(error: type[BaseException]) -> str:
    return f"{error.__module__}.{error.__qualname__}".removeprefix("builtins.")
