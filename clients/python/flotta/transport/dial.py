"""Opens a connection in the background: name resolution, TCP, a CONNECT proxy, TLS, and a health check.

It does not run in the caller, so it survives a short timeout or an interrupt, and a slow resolver blocks no caller. The
addresses of a name are tried concurrently with staggered starts, as in Happy Eyeballs (RFC 8305).

Invariant: a connection is delivered only after a server has answered on it, even behind a proxy. Until then no request
is sent, so none is in doubt. A server below the floor gets no request, because it could ignore a part of it.
"""

from __future__ import annotations

import math
import os
import socket
import sys
import time
from binascii import b2a_base64
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import SplitResult, unquote_to_bytes

from flotta_cluster.health.health_call import BLOCKED, RELEASE
from flotta_runtime.tls.process_tls import Tls

from flotta._threads import Event, start_thread
from flotta.transport.calls import Kind, Rpc
from flotta.transport.core import Core
from flotta.transport.methods import HEALTH
from flotta.transport.server_releases import why_unsupported
from flotta.transport.socket_errors import NO_SIGPIPE, describe
from flotta.transport.status import Code, RpcError, not_sent
from flotta.transport.targets import proxy_for, target_of
from flotta.transport.wire import Wire

PIPELINE_VARIABLE = "FLOTTA_PIPELINE"
CONNECT_S = 5.0  # for each step with each address
STAGGER_S = 0.25
_SO_NOSIGPIPE = 0x1022  # from <sys/socket.h> on macOS
_PROXY_ANSWER_BYTES_MAX = 16 << 10


class _FailedAttempt(NamedTuple):
    """A failed attempt to connect.

    In sort order, an attempt that had connected comes last: its reason says the most.
    """

    had_connected: bool
    reason: str
    is_late: bool
    blocked_by: str = ""
    is_too_old: bool = False


class _BlockedServerError(ValueError):
    """The server reports that its event loop is blocked."""

    def __init__(self, details: str, cause: str) -> None:
        super().__init__(details)
        self.cause = cause


class _OldServerError(ValueError):
    """The server reports a release that this client does not support."""


class NameLookup:
    """The progress of a dial's lookup, for callers that time out."""

    name = ""  # empty before the lookup, and for an IP address
    ended_s = math.inf


def dial(address: str, tls: Tls | None, kind: Kind, deliver: Callable[[Wire | RpcError], None]) -> NameLookup:
    """Start to open a connection, in a thread if one can be started.

    `deliver` is called once, in any thread, with the connection or with the error.
    """
    attempt = _Dial(address, tls if tls is not None and tls.dials else None, kind, deliver)
    if not start_thread(attempt.run):
        attempt.run()
    return attempt.lookup


def connect_timeout(timeout_s: float, lookup: NameLookup) -> RpcError:
    """The error of a caller that has waited `timeout_s` for a dial. It names a lookup that took most of that time."""
    reason = f"no answer within {max(0.0, timeout_s):.1f} s"
    is_lookup_slow = bool(lookup.name) and lookup.ended_s > time.monotonic() - timeout_s / 2
    if is_lookup_slow:
        advice = "check the name servers (DNS), or raise the timeout"
        reason = f"the name {lookup.name} cannot be resolved in time: {advice}"
    failure = not_sent(reason)
    failure.is_connect_timeout = True
    failure.is_lookup_slow = is_lookup_slow
    return failure


class _Dial:
    """One attempt to open a connection."""

    def __init__(self, address: str, tls: Tls | None, kind: Kind, deliver: Callable[[Wire | RpcError], None]) -> None:
        self.lookup = NameLookup()
        self._address = address
        self._tls = tls
        self._kind = kind
        self._deliver = [deliver]  # empty once it was called
        self._proxy: SplitResult | None = None
        self._places: list[tuple[int, Any]] = []  # address family and address
        self._failures: list[_FailedAttempt] = []

    def run(self) -> None:
        try:
            self._target = target_of(self._address)
            self._proxy = proxy_for(self._target, os.environ)
            self._places = self._resolve()
        except (OSError, ValueError) as error:
            self._finish(not_sent(describe(error)))
        for place in self._places:
            ended = Event()
            attempt = partial(self._attempt, *place, ended)
            if place is self._places[-1] or not start_thread(attempt):
                attempt()
            ended.wait(STAGGER_S)
            if not self._deliver:
                return

    def _resolve(self) -> list[tuple[int, Any]]:
        if sys.platform != "win32" and self._target.path:
            return [(socket.AF_UNIX, self._target.path)]
        host, port = self._target[:2] if self._proxy is None else (self._proxy.hostname or "", self._proxy.port)
        is_numeric = ":" in host or host.replace(".", "").isdecimal()
        self.lookup.name = "" if is_numeric else host
        try:  # bytes need no codec, which takes long to import
            places = socket.getaddrinfo(host.encode() if host.isascii() else host, port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            raise ValueError(f"the name {host} cannot be resolved: {describe(error)}") from error
        finally:
            self.lookup.ended_s = time.monotonic()
        if sys.platform == "win32" and host == "localhost":  # Windows tries a closed port on ::1 for two seconds
            places.sort(key=lambda place: place[0] != socket.AF_INET)
        return [(family, place) for family, _, _, _, place in places]

    def _attempt(self, family: int, place: Any, ended: Event) -> None:
        is_connected = False
        unused = ExitStack()
        try:
            sock = unused.enter_context(socket.socket(family, socket.SOCK_STREAM))
            sock.settimeout(CONNECT_S)
            if sys.platform == "darwin":  # Python may lack MSG_NOSIGNAL there
                sock.setsockopt(socket.SOL_SOCKET, _SO_NOSIGPIPE, 1)
            sock.connect(place)
            is_connected = True
            if not self._target.path:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._finish(self._greet(sock)):
                unused.pop_all()
        except Exception as error:  # the callers get it as the reason
            is_late = isinstance(error, TimeoutError)
            reason = f"no answer within {CONNECT_S:.1f} s" if is_late else describe(error)
            blocked_by = error.cause if isinstance(error, _BlockedServerError) else ""
            is_too_old = isinstance(error, _OldServerError)
            self._failures.append(_FailedAttempt(is_connected, reason, is_late, blocked_by, is_too_old))
            if len(self._failures) == len(self._places):
                self._finish(self._failure(max(self._failures)))
        finally:
            unused.close()
            ended.set()

    def _greet(self, sock: socket.socket) -> Wire:
        """Everything after TCP."""
        authority = self._target.authority
        layer = None
        if self._proxy is not None:
            _tunnel(sock, self._proxy, authority)
        if self._tls is not None:
            from flotta.transport.tls_layer import TlsLayer  # megabytes that programs without TLS do not need

            layer = TlsLayer(sock, self._tls.client_context(), self._tls.files.server_name or self._target.host)
            authority = self._tls.files.server_name or authority
        pipelines = os.environ.get(PIPELINE_VARIABLE) != "0"
        core = Core(authority, self._kind, time.monotonic(), is_secure=layer is not None, pipelines=pipelines)
        _probe(wire := Wire(sock, core, layer))
        return wire

    def _failure(self, attempt: _FailedAttempt) -> RpcError:
        is_proxied = self._proxy is not None
        reason = f"through the proxy: {attempt.reason}" if is_proxied else attempt.reason
        failure = not_sent(reason)
        failure.is_proxied = is_proxied
        failure.is_too_old = attempt.is_too_old
        if attempt.blocked_by:
            failure.trailers = {BLOCKED: attempt.blocked_by}
        failure.is_connect_timeout = attempt.is_late and not is_proxied  # the proxy may be the silent one
        if self._tls is not None:
            from flotta_runtime.tls.certificate_problems import certificate_problem  # few programs need it

            failure.certificate = certificate_problem(self._tls, self._target.authority, reason)
        return failure

    def _finish(self, result: Wire | RpcError) -> bool:
        """False: another attempt was first."""
        try:
            deliver = self._deliver.pop()
        except IndexError:
            return False
        deliver(result)
        return True


def _tunnel(sock: socket.socket, proxy: SplitResult, authority: str) -> None:
    request = f"CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n".encode()
    if proxy.username is not None:
        secret = unquote_to_bytes(f"{proxy.username}:{proxy.password or ''}")
        request += b"Proxy-Authorization: Basic %b\r\n" % b2a_base64(secret, newline=False)
    sock.sendall(request + b"\r\n", NO_SIGPIPE)
    answer = b""
    while not answer.endswith(b"\r\n\r\n"):  # byte by byte: the server's first frames may follow at once
        if not (byte := sock.recv(1)) or len(answer) > _PROXY_ANSWER_BYTES_MAX:
            raise ValueError("it did not answer CONNECT")
        answer += byte
    status = answer.partition(b"\r\n")[0].decode("latin-1")
    if not status.partition(" ")[2].startswith("2"):
        raise ValueError(f"it answered CONNECT with {status!a}")


def _probe(wire: Wire) -> None:
    """Any answer but UNAVAILABLE proves that a server is there."""
    probe = Rpc(Kind.ALONE, HEALTH.path, b"", time.monotonic() + CONNECT_S)
    wire.jobs.append((wire.core.submit, probe))
    wire.exchange(read=False)
    while not probe.is_done() and not wire.core.ended:
        if (left_s := probe.deadline_s - time.monotonic()) <= 0:
            raise TimeoutError
        wire.wait(left_s)
        wire.exchange(read=True)
    if probe.failure is not None and probe.failure.code is Code.DEADLINE_EXCEEDED:
        raise TimeoutError
    if probe.failure is not None and probe.failure.code is Code.UNAVAILABLE:
        if cause := probe.trailers.get(BLOCKED):
            raise _BlockedServerError(probe.failure.details, cause)
        raise ValueError(probe.failure.details)
    if problem := why_unsupported(probe.trailers.get(RELEASE, "")):
        raise _OldServerError(problem)
    if not wire.core.is_usable():
        raise ValueError(wire.core.ended or "the server accepts no calls")
