"""Turns on a service's spans. OpenTelemetry is an extra, and slow to import, so only a service with an endpoint loads
it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flotta_runtime.errors import StartupError
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.process.program import how_to_install

if TYPE_CHECKING:
    from flotta_runtime.monitoring.spans import Tracer


def open_tracer(endpoint: str | None, service: str, metrics: Metrics, node: str = "") -> Tracer | None:
    """None without an endpoint. StartupError if the extra is missing, or an `OTEL_*` variable is invalid."""
    if endpoint is None:
        return None
    try:
        from flotta_runtime.monitoring.otlp import otlp_exporter
        from flotta_runtime.monitoring.spans import Tracer
    except ImportError as error:
        text = f"otlp_endpoint needs the packages of the extra `tracing`: {error}; {how_to_install('server,tracing')}"
        raise StartupError(text) from error
    try:
        tracer = Tracer(otlp_exporter(endpoint), service, node)
    except ValueError as error:
        raise StartupError(f"cannot start tracing: {error}") from error
    tracer.watch(metrics)
    return tracer
