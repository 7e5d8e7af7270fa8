"""Configures OpenTelemetry's exporter for OTLP over HTTP. It also reads the `OTEL_EXPORTER_OTLP_*` variables."""

from __future__ import annotations

import ssl

import requests
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter

from flotta_runtime.monitoring.spans import throttle_log

throttle_log(OTLPSpanExporter.__module__)  # it logs each attempt that fails


def otlp_exporter(endpoint: str) -> OTLPSpanExporter:
    """Connects without a proxy. Trusts the system's CAs, unless a variable names others."""
    session = requests.Session()
    session.trust_env = False
    exporter = OTLPSpanExporter(endpoint, session=session)
    if session.verify is True:  # requests would trust only its own list, which has no private CA
        system = ssl.get_default_verify_paths()
        session.verify = system.cafile or system.capath or True
    return exporter
