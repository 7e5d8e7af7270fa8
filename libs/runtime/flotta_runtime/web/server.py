"""The HTTP server of a service, and the small endpoint of coordinators, storage nodes and gateways.

/livez says whether the event loop runs, /readyz whether the service can work and why not, /metrics is for Prometheus,
and /healthz is /livez for probes made for Armada. This endpoint never reads request bodies. `bounds.py` limits
what connections may cost.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
from collections.abc import Awaitable, Callable, Generator, MutableMapping
from typing import Any

import uvicorn

from flotta_runtime.beats import until_beat_s
from flotta_runtime.config.addresses import join_address, split_address
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.monitoring.metrics import CONTENT_TYPE, Metrics
from flotta_runtime.network.listening import bind_all, close_all
from flotta_runtime.readiness import Readiness, ReadyMetric
from flotta_runtime.release import release
from flotta_runtime.security.metrics_access import OPEN_METRICS, MetricsAccess
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.process_tls import Tls
from flotta_runtime.web.bounds import bounded_http
from flotta_runtime.web.optional_tls import OptionalTlsAcceptor

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
AsgiApp = Callable[[Scope, Receive, Send], Awaitable[None]]

STATUS_PATHS = ("/livez", "/readyz", "/metrics", "/healthz")


class _Uvicorn(uvicorn.Server):
    """uvicorn without its signal handling, which is in `run.py`. `optional_tls`: the port also accepts plaintext."""

    def __init__(self, config: uvicorn.Config, *, optional_tls: bool) -> None:
        super().__init__(config)
        self._optional_tls = optional_tls
        self._acceptor: OptionalTlsAcceptor | None = None
        self.ready = asyncio.Event()
        self.stop_asked = asyncio.Event()

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None, None, None]:
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        if self._optional_tls and self.config.ssl is not None:
            await super().startup([])
            self._acceptor = OptionalTlsAcceptor(self._protocol, self.config.ssl, self.config.backlog)
            self._acceptor.start(sockets or ())
        else:
            await super().startup(sockets)
        self.ready.set()

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        if self._acceptor is not None:
            await self._acceptor.close()
        await super().shutdown(sockets)

    def _protocol(self) -> asyncio.Protocol:
        make: Callable[..., asyncio.Protocol] = self.config.http_protocol_class
        return make(config=self.config, server_state=self.server_state, app_state=self.lifespan.state)

    async def main_loop(self) -> None:
        """Replaces uvicorn's loop: wakes once a second for the Date header, and at once when asked to stop."""
        tenths = 0
        while not await self.on_tick(tenths):
            tenths = (tenths + 10) % 864_000
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(until_beat_s(1)):
                    await self.stop_asked.wait()


class HttpServer:
    """Serves an ASGI app on `listen` (host:port, port 0 picks one) from `start()` until `stop()`."""

    def __init__(
        self,
        app: AsgiApp,
        listen: str,
        *,
        connections_max: int = 256,
        grace_ms: int = 2_000,
        tls: Tls | None = None,
    ) -> None:
        self.listen = listen
        self.port = 0
        self._task: asyncio.Task[None] | None = None
        self._sockets: list[socket.socket] = []
        self._server = _Uvicorn(
            uvicorn.Config(
                _recording_plaintext(app, tls) if tls is not None and tls.is_optional else app,
                http=bounded_http(connections_max),
                ws="none",
                lifespan="off",
                loop="none",
                log_config=None,
                access_log=False,
                proxy_headers=False,  # allowlists check the address of the socket's peer, which no header can forge
                server_header=False,
                ssl_context_factory=None if tls is None or not tls.serves else lambda *_: tls.server_context(),
                backlog=connections_max,
                timeout_keep_alive=30,
                timeout_graceful_shutdown=max(1, grace_ms // 1000),
            ),
            optional_tls=tls is not None and tls.is_optional,
        )

    async def start(self) -> int:
        """Returns the port. Raises StartupError, which names the address, if the port cannot be bound."""
        host, port = split_address(self.listen)
        self._sockets = await to_thread(bind_all, host, port, self.listen, "HTTP")
        self.port = self._sockets[0].getsockname()[1]
        self.listen = join_address(host, self.port)
        self._task = asyncio.create_task(self._server.serve(self._sockets), name=f"http.{self.port}")
        ready = asyncio.create_task(self._server.ready.wait())
        await asyncio.wait([ready, self._task], return_when=asyncio.FIRST_COMPLETED)
        if not ready.done():
            ready.cancel()
            self._task.result()
            raise StartupError(f"the HTTP server on {self.listen} exited during startup")
        return self.port

    async def stop(self) -> None:
        """Close the port, and let open requests finish within the grace time."""
        self._server.should_exit = True
        self._server.stop_asked.set()
        if self._task is not None:
            await self._task
            self._task = None
        close_all(self._sockets)


def _recording_plaintext(app: AsgiApp, tls: Tls) -> AsgiApp:
    async def recording(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["scheme"] == "http" and scope["client"] is not None:
            tls.plaintext_clients.record([scope["client"][0]])
        await app(scope, receive, send)

    return recording


def status_app(metrics: Metrics, readiness: Readiness, access: MetricsAccess = OPEN_METRICS) -> AsgiApp:
    """The ASGI app that serves `/livez`, `/readyz` and `/metrics`.

    `readiness()` returns whether the service is ready, and the reason.
    """
    metrics.only(ReadyMetric).readiness = readiness

    async def answer(scope: Scope) -> tuple[int, str, bytes]:
        method, path = scope["method"], scope["path"]
        if path not in STATUS_PATHS:
            return 404, "application/json", b'{"error":"not found; this port serves /livez, /readyz and /metrics"}\n'
        if path == "/healthz":
            return 200, "text/plain", b""
        if method not in ("GET", "HEAD"):
            return 405, "application/json", b'{"error":"method not allowed; use GET"}\n'
        if path == "/metrics":
            if refusal := access.refusal(scope["headers"]):
                return 401, "application/json", json.dumps({"error": refusal}).encode() + b"\n"
            return 200, CONTENT_TYPE, await metrics.scraped()
        ready, reason = (True, "alive") if path == "/livez" else readiness()
        said = {"status": "ok" if ready else "unavailable", "reason": reason, "release": release()}
        body = json.dumps(said) + "\n"
        return 200 if ready else 503, "application/json", body.encode()

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        status, content_type, body = await answer(scope)
        headers = [(b"content-type", content_type.encode()), (b"content-length", str(len(body)).encode())]
        if status == 401:
            headers.append((b"www-authenticate", b"Bearer"))
        if status == 405:
            headers.append((b"allow", b"GET, HEAD"))
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else body})

    return app


class StatusServer(HttpServer):
    """The HTTP server for a service's probes and metrics. Logs its address, since the port may be any."""

    async def start(self) -> int:
        port = await super().start()
        get_logger("http").info("serves /livez, /readyz and /metrics", address=self.listen)
        return port


def status_server(
    metrics: Metrics, readiness: Readiness, listen: str, tls: Tls | None = None, access: MetricsAccess = OPEN_METRICS
) -> HttpServer:
    return StatusServer(status_app(metrics, readiness, access), listen, connections_max=64, grace_ms=1_000, tls=tls)
