"""Configures OpenTelemetry's exporter for OTLP over HTTP. It also reads the `OTEL_EXPORTER_OTLP_*` variables."""

from __future__ import annotations

import logging
import ssl
from pathlib import Path

import requests
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.util.re import parse_env_headers

from flotta_runtime.errors import StartupError
from flotta_runtime.monitoring.spans import throttle_log
from flotta_runtime.path_checks import is_dir


def _hide_header(record: logging.LogRecord) -> bool:
    """A malformed header, such as `Authorization: Bearer …`, often holds a secret."""
    record.msg = "ignoring a header in OTEL_EXPORTER_OTLP_HEADERS: write name=value, with commas between headers"
    record.args = ()
    return True


throttle_log(OTLPSpanExporter.__module__)  # it logs each attempt that fails
logging.getLogger(parse_env_headers.__module__).addFilter(_hide_header)


def _check_tls_files(session: requests.Session) -> None:
    """The exporter reads them only when it connects, and would drop every span."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if isinstance(session.verify, str):
        try:
            if not is_dir(Path(session.verify)):
                context.load_verify_locations(session.verify)
        except OSError as error:
            raise StartupError(f"OTEL_EXPORTER_OTLP_CERTIFICATE: cannot load {session.verify}: {error}") from error
    if session.cert:
        certificate, key = (session.cert, None) if isinstance(session.cert, str) else session.cert
        try:
            context.load_cert_chain(certificate, key, password="")  # without one, OpenSSL would prompt for it
        except OSError as error:
            files = f"{certificate} with the key in {key or certificate}"
            raise StartupError(f"OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE: cannot load {files}: {error}") from error


def otlp_exporter(endpoint: str) -> OTLPSpanExporter:
    """Connects without a proxy. Trusts the system's CAs, unless a variable names others."""
    session = requests.Session()
    session.trust_env = False
    exporter = OTLPSpanExporter(endpoint, session=session)
    _check_tls_files(session)
    if session.verify is True:  # requests would trust only its own list, which has no private CA
        system = ssl.get_default_verify_paths()
        session.verify = system.cafile or system.capath or True
    return exporter
