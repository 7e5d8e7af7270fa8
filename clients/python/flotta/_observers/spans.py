"""The observer that creates OpenTelemetry's spans, by its conventions for database clients and for messaging."""

from __future__ import annotations

from functools import partial
from typing import Final

from opentelemetry import context, trace

from flotta._observers.call_info import JOB_RUN, CallInfo
from flotta._observers.registry import Observer, OnEnd

_MESSAGING_OPERATIONS: Final = {"queue.put": "send", "queue.put_many": "send", JOB_RUN: "process"}


def span_observer(provider: trace.TracerProvider | None, *, wants_keys: bool) -> Observer:
    tracer = trace.get_tracer("flotta", tracer_provider=provider)
    return Observer(partial(_begin, tracer), wants_keys=wants_keys)


def _begin(tracer: trace.Tracer, call: CallInfo) -> OnEnd:
    """The span is current during the call, so inner calls and the gateway's spans are its children."""
    span = _start_span(tracer, call)
    token = context.attach(trace.set_span_in_context(span))

    def end(ended: CallInfo) -> None:
        context.detach(token)
        if span.is_recording():
            _record_outcome(span, ended)
        span.end()

    return end


def _start_span(tracer: trace.Tracer, call: CallInfo) -> trace.Span:
    if operation := _MESSAGING_OPERATIONS.get(call.operation):
        name = f"{operation} {call.queue}"
        attributes = {
            "messaging.system": "flotta",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": call.queue,
            "messaging.message.id": call.job_id,
        }
    else:
        name = f"{call.operation} {call.table}".rstrip()
        attributes = {
            "db.system.name": "flotta",
            "db.operation.name": call.operation,
            "db.collection.name": call.table,
            "flotta.index": call.index,
            "flotta.queue": call.queue,
        }
    # A send would be a PRODUCER only if the job carried its context.
    kind = trace.SpanKind.CONSUMER if call.operation == JOB_RUN else trace.SpanKind.CLIENT
    return tracer.start_span(name, kind=kind, attributes={key: text for key, text in attributes.items() if text})


def _record_outcome(span: trace.Span, call: CallInfo) -> None:
    if call.rows is not None:
        is_batch = call.operation == "queue.put_many"
        span.set_attribute("messaging.batch.message_count" if is_batch else "flotta.rows", call.rows)
    if call.retries:
        span.set_attribute("flotta.retries", call.retries)
    if call.reruns:
        span.set_attribute("flotta.reruns", call.reruns)
    if call.keys:
        span.set_attribute("flotta.keys", [key.decode(errors="backslashreplace") for key in call.keys])
    if call.error is not None:
        span.set_attribute("error.type", f"{call.error.__module__}.{call.error.__qualname__}".removeprefix("builtins."))
        span.set_status(trace.StatusCode.ERROR)
