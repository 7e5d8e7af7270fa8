"""Recognises the clients that use locks, and tracks whether they are still alive.

For each of its claims, a client that sends a session name is alive until `SILENT_MS` after its last request about this
claim has ended, or `RETRY_MS` if that request broke off while it only waited. Any other client is alive while its
connection is open. grpc.aio does not say when a connection ends, so there all clients must keep sending requests. A
proxy closes and shares its connections, so behind one only sessions identify clients (`locks_need_session`).
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary, ref

from flotta_cluster.errors import InvalidArgument
from flotta_runtime.clock import Clock

from flotta_gateway.faces.primatomic.namespace_access import headers_of

SILENT_MS: Final = 10_000
RETRY_MS: Final = 1_000  # a killed client looks like one that has lost its connection, and is about to retry
SESSION: Final = "primatomic-session"
CLAIM: Final = "primatomic-claim"
NO_SESSION: Final = (
    f"the metadata {SESSION} is missing: send a random name of this client in it. If no proxy is between clients and "
    "gateways, you can instead set locks_need_session = false on the gateways, so that a connection identifies a client"
)
SESSION_PARTS: Final = re.compile(r"(.+):[0-9a-f]{16,}(?:/(.*))?", re.DOTALL)  # credential, secret, name


class LockClient(NamedTuple):
    """The client of a request. `claim` is its own name for the acquisition, if it has given one."""

    session: str
    claim: str
    connection: ref[Any] | None  # None: the client is there while it is heard
    park: Callable[[], None] | None  # called before a long wait


def public_name(session: str) -> str:
    """The part of a session that other clients may see. The rest is secret: it proves that a request comes from this
    client.

    If the session does not match `SESSION_PARTS`, all of it after the first colon may be secret."""
    match = SESSION_PARTS.fullmatch(session)
    if match is None:
        return session.partition(":")[0]
    credential, name = match.groups()
    return f"{credential} at {name}" if name else credential


class ClientPresence:
    """Whether the client that holds a claim is still there."""

    __slots__ = ("_clock", "_connection", "_until_ms")

    def __init__(self, clock: Clock, connection: ref[Any] | None) -> None:
        self._clock = clock
        self._connection = connection
        self._until_ms = clock.monotonic_ms() + SILENT_MS

    def seen(self) -> None:
        """The client was heard just now."""
        self._until_ms = self._clock.monotonic_ms() + SILENT_MS

    def expect_retry(self) -> None:
        """The client's request has broken off, so it is gone unless it is heard again soon."""
        self._until_ms = self._clock.monotonic_ms() + RETRY_MS

    def __bool__(self) -> bool:
        if self._connection is not None:
            return self._connection() is not None
        return self._clock.monotonic_ms() < self._until_ms


class LockClients:
    """Identifies the client of each lock request, and tracks whether it is still alive."""

    def __init__(self, *, need_session: bool) -> None:
        self._need_session = need_session
        self._connections: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
        self._secret = secrets.token_hex(8)  # for clients that are known by their address only

    def client_of(self, context: Any, credential: str) -> LockClient:
        """The client of a request. Its session contains the credential, so that clients with other credentials cannot
        use it. Raises InvalidArgument if the request needs a session and has none."""
        headers = headers_of(context, SESSION, CLAIM)
        park = getattr(context, "park", None)
        if SESSION in headers:
            return LockClient(f"{credential}:{headers[SESSION]}", headers.get(CLAIM, ""), None, park)
        if self._need_session:
            raise InvalidArgument(NO_SESSION)
        get_connection = getattr(context, "connection", None)
        if get_connection is None:
            return LockClient(f"{credential}:{self._secret}/{context.peer()}", "", None, park)
        connection = get_connection()
        if connection not in self._connections:
            self._connections[connection] = f"{secrets.token_hex(8)}/{context.peer()}"
        return LockClient(f"{credential}:{self._connections[connection]}", "", ref(connection), park)
