"""Observers of calls that last for one block."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from flotta import observers
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter


@contextmanager
def added(function: Callable[[observers.CallInfo], object]) -> Iterator[None]:
    observers.add(function)
    try:
        yield
    finally:
        observers.remove(function)


@contextmanager
def traced(provider: TracerProvider | None = None, *, keys: bool = False) -> Iterator[list[ReadableSpan]]:
    """The list is filled when the block ends."""
    exporter = InMemorySpanExporter()
    provider = provider or TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    spans: list[ReadableSpan] = []
    observers.start_tracing(provider, keys=keys)
    try:
        yield spans
    finally:
        observers.stop_tracing()
        spans += exporter.get_finished_spans()
