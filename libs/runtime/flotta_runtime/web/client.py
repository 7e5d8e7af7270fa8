"""Sends one request to an HTTP server outside the cluster, with limits on the time and size of its answer.

`urllib` applies its timeout to each read, so a server that sends single bytes never exceeds it. Here an open connection
is closed at the deadline. Redirects are refused: the answer must come from the configured host.
"""

from __future__ import annotations

import http.client
import socket
import threading
import urllib.error
import urllib.request
from collections.abc import Mapping
from contextlib import suppress
from typing import IO, Any, Final

from flotta_runtime.release import release
from flotta_runtime.tls.ssl_contexts import client_ssl_context

LOCATION_CHARS_MAX: Final = 200


def fetch_url(
    url: str,
    *,
    limit_s: float,
    bytes_max: int,
    headers: Mapping[str, str] | None = None,
) -> bytes:
    """The body of the answer; blocking. Finding the server and connecting to it may take longer than `limit_s`.
    Uses the proxy that the environment names. Raises OSError for every failure. Its text leaves out the URL,
    which may have a password, but names the target of a redirect."""
    sockets = _Sockets()
    request = urllib.request.Request(url, headers={"User-Agent": f"flotta/{release()}", **(headers or {})})
    timer = threading.Timer(limit_s, sockets.cut)
    timer.daemon = True
    timer.start()
    try:
        with urllib.request.build_opener(NoRedirects(), _WebHandler(sockets)).open(request, timeout=limit_s) as answer:
            content: bytes = answer.read(bytes_max + 1)
    except urllib.error.HTTPError as error:
        error.close()
        raise
    except http.client.InvalidURL:  # its text has a part of the URL
        raise OSError("the URL has no valid host and port") from None
    except (OSError, http.client.HTTPException, ValueError) as error:
        if sockets.are_cut or isinstance(getattr(error, "reason", error), TimeoutError):
            raise TimeoutError(_late(limit_s)) from error
        raise (error if isinstance(error, OSError) else OSError(f"its answer is not HTTP: {error}")) from error
    finally:
        timer.cancel()
    if sockets.are_cut:  # the content may be incomplete
        raise TimeoutError(_late(limit_s))
    if len(content) > bytes_max:
        raise OSError(f"the answer has more than {bytes_max} bytes")
    return content


def _late(limit_s: float) -> str:
    return f"the full response did not arrive within {limit_s:g} s"


class NoRedirects(urllib.request.HTTPRedirectHandler):
    """Turns a redirect into an error that names its target."""

    def redirect_request(
        self, req: urllib.request.Request, fp: IO[bytes], code: int, msg: str, headers: Any, newurl: str
    ) -> None:
        raise urllib.error.HTTPError(
            req.full_url, code, f"redirects are not followed; it names {newurl[:LOCATION_CHARS_MAX]!r}", headers, fp
        )


class _Sockets:
    """The sockets of one request."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: list[socket.socket] = []
        self.are_cut = False

    def add(self, sock: socket.socket) -> None:
        with self._lock:
            self._open.append(sock)
            late = self.are_cut
        if late:
            self.cut()

    def cut(self) -> None:
        """Shut the sockets down, so that a pending read ends."""
        with self._lock:
            self.are_cut = True
            for sock in self._open:
                with suppress(OSError):
                    socket.socket.shutdown(sock, socket.SHUT_RDWR)  # not TLS's own: another thread reads


class _WebHandler(urllib.request.HTTPHandler, urllib.request.HTTPSHandler):
    """Opens connections whose sockets are in `sockets`."""

    def __init__(self, sockets: _Sockets) -> None:
        super().__init__()
        self._sockets = sockets

    def http_open(self, req: urllib.request.Request) -> http.client.HTTPResponse:
        return self.do_open(self._tracked(http.client.HTTPConnection), req)

    def https_open(self, req: urllib.request.Request) -> http.client.HTTPResponse:
        return self.do_open(self._tracked(http.client.HTTPSConnection), req, context=client_ssl_context())

    def _tracked(self, kind: type[http.client.HTTPConnection]) -> Any:
        sockets = self._sockets

        class Connection(kind):  # type: ignore[misc, valid-type]
            """An HTTP connection that adds its socket to `sockets`."""

            def connect(self) -> None:
                super().connect()
                sockets.add(self.sock)

            def _tunnel(self) -> None:
                """Also bounds the answer of a proxy, which `connect` waits for."""
                sockets.add(self.sock)
                super()._tunnel()

        return Connection
