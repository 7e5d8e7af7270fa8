"""An OpenTelemetry collector for tests, on loopback."""

from __future__ import annotations

import http.server
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from email.message import Message
from typing import NamedTuple

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from tests.harness.network.certificates import Pair


class Collected(NamedTuple):
    """A span, and the attributes of the process that sent it."""

    resource: dict[str, str]
    span: Span


@dataclass
class Collector:
    """Records the requests that arrive at `endpoint`, and answers them with `status`."""

    endpoint: str = ""
    status: int = 200
    spans: list[Collected] = field(default_factory=list)
    headers: list[Message] = field(default_factory=list)


@contextmanager
def running_collector(tls: Pair | None = None) -> Iterator[Collector]:
    collector = Collector()

    class Handler(http.server.BaseHTTPRequestHandler):
        """Takes OTLP over HTTP."""

        def do_POST(self) -> None:
            request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
            collector.headers.append(self.headers)
            for sender in request.resource_spans:
                resource = {pair.key: pair.value.string_value for pair in sender.resource.attributes}
                collector.spans += [Collected(resource, span) for scope in sender.scope_spans for span in scope.spans]
            self.send_response(collector.status)
            self.end_headers()

        def log_message(self, *_: object) -> None: ...

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tls.cert, tls.key)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        collector.endpoint = f"{'http' if tls is None else 'https'}://127.0.0.1:{server.server_port}/v1/traces"
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield collector
        finally:
            server.shutdown()
            thread.join()
