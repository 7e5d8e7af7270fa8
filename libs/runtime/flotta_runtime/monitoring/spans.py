"""A service's spans, made and queued by OpenTelemetry's SDK.

A process makes spans only for requests that the client sampled (`traceparent`), and starts no traces itself. It leaves
OpenTelemetry's global provider and current context alone.

Invariants: no request waits for the collector. At most `SPANS_MAX` finished spans wait to be sent; spans beyond that,
and those of an export that fails, are counted and dropped.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ParentBased
from opentelemetry.trace import Span, SpanKind, StatusCode, TraceState, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.threads import run_in_daemon_thread
from flotta_runtime.throttle import Throttle

SPANS_MAX: Final = 4_096
BATCH_SPANS_MAX: Final = 512
BATCH_EVERY_MS: Final = 1_000
FLUSH_TIMEOUT_S: Final = 2.0
_HEADERS: Final = TraceContextTextMapPropagator()


def throttle_log(name: str) -> None:
    """Limits one of OpenTelemetry's loggers to one line of each kind in a minute."""
    throttle = Throttle(SYSTEM_CLOCK, period_ms=60_000)
    logging.getLogger(name).addFilter(lambda record: throttle.admit(record.msg) is not None)


throttle_log(TraceState.__module__)  # it logs each malformed `tracestate`, which any client can send


def _in_batches(exporter: SpanExporter) -> SpanProcessor:
    return BatchSpanProcessor(exporter, SPANS_MAX, BATCH_EVERY_MS, BATCH_SPANS_MAX)


class _CountingExporter(SpanExporter):
    """Counts the outcomes of another exporter. Only the processor's thread changes the counts."""

    def __init__(self, exporter: SpanExporter) -> None:
        self._exporter = exporter
        self.sent = 0
        self.failed = 0

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        result = self._exporter.export(spans)
        if result is SpanExportResult.SUCCESS:
            self.sent += len(spans)
        else:
            self.failed += len(spans)
        return result

    def shutdown(self) -> None:
        self._exporter.shutdown()


class Tracer:
    """Makes spans, which a thread passes to the exporter until `close()`."""

    def __init__(
        self,
        exporter: SpanExporter,
        service: str,
        node: str = "",
        *,
        new_processor: Callable[[SpanExporter], SpanProcessor] = _in_batches,
    ) -> None:
        names = {"service.name": f"flotta-{service}", **({"service.instance.id": node} if node else {})}
        self._exporter = _CountingExporter(exporter)
        self._provider = TracerProvider(ParentBased(root=ALWAYS_OFF), Resource.create(names), shutdown_on_exit=False)
        self._provider.add_span_processor(new_processor(self._exporter))
        self._tracer = self._provider.get_tracer("flotta")
        self._queued = 0
        self._overflowed = 0

    def watch(self, metrics: Metrics) -> None:
        metrics.read_counter(
            "flotta_trace_spans_sent_total", "Spans accepted by the collector.", lambda: self._exporter.sent
        )
        metrics.read_counter(
            "flotta_trace_spans_dropped_total",
            "Spans that were dropped.",
            lambda: self._exporter.failed + self._overflowed,
        )

    def begin(self, name: str, traceparent: str, tracestate: str = "") -> Span | None:
        """None if the request is not traced: no trace context, a malformed one, or one that is not sampled."""
        parent = _HEADERS.extract({"traceparent": traceparent, "tracestate": tracestate})
        span = self._tracer.start_span(name, parent, SpanKind.SERVER)
        return span if span.is_recording() else None

    def traceparent(self, span: Span) -> str:
        """The header that makes the span the parent of work in another process."""
        headers: dict[str, str] = {}
        _HEADERS.inject(headers, set_span_in_context(span))
        return headers["traceparent"]

    def end(self, span: Span, attributes: Mapping[str, str], error: str = "") -> None:
        """The span's work is done. `error` says what failed, if anything."""
        if self._queued - self._exporter.sent - self._exporter.failed >= SPANS_MAX:
            self._overflowed += 1  # the processor would drop one without counting it
            return
        self._queued += 1
        span.set_attributes(attributes)
        if error:
            span.set_status(StatusCode.ERROR, error)
        span.end()

    async def close(self) -> None:
        """Call this after the last span has ended. Waits up to `FLUSH_TIMEOUT_S` for the collector."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_TIMEOUT_S):
                await run_in_daemon_thread(self._provider.shutdown)
