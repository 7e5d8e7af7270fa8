"""The connections of a client: a pool for each address and kind of call.

Invariants:
- Callers that need a connection at the same time share one attempt to open it, and a second if that stays silent.
- A call that a connection provably did not send is retried at once on another one. No other call is retried here.
- Once this client has noticed new TLS files, new calls get new connections, and running calls keep theirs.
- After `close` no connection is open or opened, and backoff waits are interrupted.
"""

from __future__ import annotations

import logging
import math
import time
import weakref
from collections.abc import Callable, Iterator
from copy import copy
from dataclasses import dataclass, field
from functools import partial
from itertools import count

from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX
from flotta_runtime.tls.process_tls import Tls, TlsError

from flotta._async.connection import AsyncConnection
from flotta._async.primitives import Event, Interrupt, from_any_thread
from flotta._core.requests.attempts import Attempts
from flotta._observers.running_calls import note_retries
from flotta.transport.calls import SHORT, Kind, Rpc
from flotta.transport.dial import NameLookup, connect_timeout, dial
from flotta.transport.status import Code, RpcError, lost, not_sent, too_long
from flotta.transport.wire import Wire

TLS_CHECK_S = 1.0
CONNECTIONS_MAX = 256  # in one pool
DIAL_S = 30.0  # afterwards another attempt to connect begins, as when a resolver hangs
SECOND_DIAL_S = 2.0  # a NAT may have dropped the first attempt, or a load balancer may have given it to a hung server
REDIAL_S = 0.02  # for this long, a failed attempt to connect also answers other callers
RESENDS_MAX = 3  # of a call that connections refuse, before its caller hears of it
CLOSED = "the client is closed"
TOO_MANY_PINGS = (
    "%s closed a connection with GOAWAY too_many_pings. This client now pings it less often, and so notices failures "
    "later. Let the proxy accept HTTP/2 pings without a rate limit."
)

_LOG = logging.getLogger("flotta")


@dataclass
class _Dialing:
    """A connection attempt in progress, which all its callers share."""

    done: Event = field(default_factory=Event)
    valid_until_s: float = field(default_factory=lambda: time.monotonic() + DIAL_S)
    second_dial_s: float = field(default_factory=lambda: time.monotonic() + SECOND_DIAL_S)
    late_callers: Iterator[int] = field(default_factory=count)  # `next` is atomic
    has_connected: bool = False
    lookup: NameLookup = field(default_factory=NameLookup)  # of the first attempt


@dataclass
class _Pool:
    """The connections to one address for one kind of call."""

    connections: list[AsyncConnection] = field(default_factory=list)
    dialing: _Dialing | None = None
    failure: RpcError | None = None  # of the last attempt, which says more than that a newer one has not ended yet
    ping_refusals: int = 0

    def note_ping_refusal(self, address: str) -> None:
        """Connections that pinged equally often count as one refusal."""
        for connection in self.connections.copy():
            core = connection.core
            if core.http2.has_pinged_too_often and core.ping_refusals == self.ping_refusals:
                self.ping_refusals += 1
                _LOG.warning(TOO_MANY_PINGS, address)


class AsyncChannels:
    """The connection pools of a client.

    Calls raise RpcError. It is UNAVAILABLE and not sent if no server was reached.
    """

    def __init__(self, tls: Tls | None) -> None:
        self.tls = tls
        self._pools: dict[tuple[str, Kind], _Pool] = {}
        self._checked_s = time.monotonic()
        self._generation = 0 if tls is None else tls.generation
        self._closed = Event()

    @property
    def are_closed(self) -> bool:
        return self._closed.is_set()

    async def call(
        self,
        address: str,
        call: Rpc,
        reach_s: Callable[[float], float] = float,
        before_sending: Callable[[], None] | None = None,
    ) -> Rpc:
        """The attempt that has a reply. `reach_s`: how long connecting may take, given the time that is left."""
        if len(call.message) > MESSAGE_BYTES_MAX:
            raise too_long(len(call.message), MESSAGE_BYTES_MAX)
        resends = 0
        while True:
            connection = self._usable(address, call.kind) or await self._connect(
                address, call.kind, reach_s(call.deadline_s - time.monotonic())
            )
            if before_sending is not None:
                before_sending()
            try:
                await connection.call(call)
                if call.reply is not None:
                    return call
            except BaseException as error:
                if isinstance(error, Interrupt) and call.on_late_reply is not None and call.stream is not None:
                    connection.linger(call, partial(self._end_late, connection, call))
                else:
                    self._give_up(connection, call)
                raise
            failure = self._give_up(connection, call)
            if (
                failure.was_sent
                or failure.is_failover
                or failure.code is not Code.UNAVAILABLE
                or resends == RESENDS_MAX
            ):
                raise failure
            call, resends = call.again(), resends + 1

    async def stream(self, address: str, call: Rpc, reach_s: float) -> AsyncStream:
        """Begin a call with many replies. Connecting may take `reach_s`."""
        connection = self._usable(address, call.kind) or await self._connect(address, call.kind, reach_s)
        stream = AsyncStream(connection, call)
        connection.post(connection.core.submit, call)
        return stream

    def must_leave(self, address: str) -> bool:
        """Whether the server has announced that it stops soon. True once, so that a single call fails over."""
        pool = self._pools.get((address, SHORT))
        if pool is not None:
            for connection in pool.connections:
                if connection.core.is_leaving and not connection.core.was_left:
                    connection.core.was_left = True
                    return True
        return False

    def suspect(self, address: str) -> None:
        """Notify the connections to a server that a call has left it."""
        for kind in Kind:
            if pool := self._pools.get((address, kind)):
                for connection in pool.connections.copy():
                    connection.core.suspect()

    async def close(self) -> None:
        """Close the connections; their calls fail."""
        self._closed.set()
        for pool in list(self._pools.values()):
            if pool.dialing is not None:
                pool.dialing.done.set()
        self.close_sockets()

    def close_sockets(self) -> None:
        """The part of `close` that also works after the owner is gone."""
        for pool in list(self._pools.values()):
            for connection in pool.connections.copy():
                connection.close(CLOSED)

    async def backoff(self, attempts: Attempts) -> bool:
        """Pause between two attempts. False: there is no time for another one, or the channels were closed."""
        if not attempts.has_time_for_pause() or await self._closed.wait(attempts.next_pause_s()):
            return False
        if not attempts.has_time_for_attempt():
            return False
        note_retries()
        return True

    def _end_late(self, connection: AsyncConnection, call: Rpc) -> None:
        if call.reply is None:
            self._give_up(connection, call)
        elif call.on_late_reply is not None:
            call.on_late_reply(call.reply)

    def _give_up(self, connection: AsyncConnection, call: Rpc) -> RpcError:
        failure = call.failure or connection.cancel(call)
        if connection.core.is_unresponsive:  # what has silenced it has probably silenced the others
            connection.core.is_unresponsive = False
            self.retire(Kind.SHORT, Kind.ALONE, Kind.WAITING)
        return failure

    def _usable(self, address: str, kind: Kind) -> AsyncConnection | None:
        if self.tls is not None:
            self._refresh_files(self.tls)
        pool = self._pools.get((address, kind))
        if pool is not None:
            for connection in pool.connections:
                if connection.is_usable():
                    return connection
        return None

    async def _connect(self, address: str, kind: Kind, timeout_s: float) -> AsyncConnection:
        end_s = time.monotonic() + timeout_s
        pool = self._pools.setdefault((address, kind), _Pool())
        while not self.are_closed:
            if connection := self._usable(address, kind):
                return connection
            dialing = pool.dialing
            if dialing is None or dialing.valid_until_s <= time.monotonic():
                if sum(not connection.core.ended for connection in pool.connections) >= CONNECTIONS_MAX:
                    raise not_sent(f"all connections to it are full; the limit is {CONNECTIONS_MAX}")
                dialing = _Dialing()
                dialing.lookup = self._dial(pool, address, kind, dialing)
                pool.dialing = dialing  # only now, so that an interrupt leaves none that never ends
            if dialing.second_dial_s < end_s and await self._needs_second_dial(dialing):
                self._dial(pool, address, kind, dialing)
            if not self._closed.is_set() and not await dialing.done.wait(end_s - time.monotonic()):
                raise copy(pool.failure) or connect_timeout(timeout_s, dialing.lookup)
            if failure := copy(pool.failure):
                raise failure
        raise not_sent(CLOSED)

    async def _needs_second_dial(self, dialing: _Dialing) -> bool:
        """Wait until it is due. True for only one of the callers that wait."""
        if self.are_closed or await dialing.done.wait(dialing.second_dial_s - time.monotonic()):
            return False
        return next(dialing.late_callers) == 0

    def _dial(self, pool: _Pool, address: str, kind: Kind, dialing: _Dialing) -> NameLookup:
        return dial(address, self.tls, kind, from_any_thread(partial(self._adopt, pool, address, kind, dialing)))

    def _adopt(self, pool: _Pool, address: str, kind: Kind, dialing: _Dialing, result: Wire | RpcError) -> None:
        if dialing.has_connected:
            if not isinstance(result, RpcError):
                result.close()
            return
        try:
            if isinstance(result, RpcError):
                pool.failure = result
                return
            pool.note_ping_refusal(address)
            if pool.ping_refusals:
                result.core.ping_less(pool.ping_refusals)
            connection = AsyncConnection(result, kind)
            pool.failure = None
            pool.connections.append(connection)
            dialing.has_connected = True
            for ended in [other for other in pool.connections.copy() if other.core.ended]:
                pool.connections.remove(ended)
            if self.are_closed:
                connection.close(CLOSED)
        except OSError as error:  # no descriptor is left
            pool.failure = not_sent(str(error))
        finally:
            dialing.valid_until_s = time.monotonic() + REDIAL_S if pool.failure else 0.0
            dialing.done.set()

    def retire(self, *kinds: Kind) -> None:
        """Give new calls of these kinds new connections."""
        for (_, kind), pool in list(self._pools.items()):
            if kind in kinds:
                for connection in pool.connections.copy():
                    connection.retire()

    def _refresh_files(self, tls: Tls) -> None:
        """Check the TLS files, at most once a second."""
        now_s = time.monotonic()
        if now_s - self._checked_s < TLS_CHECK_S:
            return
        self._checked_s = now_s
        try:
            tls.refresh()
        except TlsError as error:
            _LOG.error("the replaced TLS files cannot be used; keeping the old ones: %s", error)
        if (generation := tls.generation) != self._generation:  # another client may have refreshed the same files
            self.retire(*Kind)
            self._generation = generation


class AsyncStream:
    """A call with many replies, for one reader. Its end raises RpcError, also with the code OK."""

    def __init__(self, connection: AsyncConnection, call: Rpc) -> None:
        self._connection = connection
        self._call = call
        weakref.finalize(self, setattr, call, "is_abandoned", True).atexit = False

    async def headers(self) -> dict[str, str]:
        """The server's initial metadata; empty if the stream has ended without any."""
        call = self._call
        await self._connection.wait(
            call, lambda: self._has_ended() or bool(call.stream and call.stream.headers), math.inf
        )
        return (call.stream and call.stream.headers) or {}

    async def peek(self, timeout_s: float) -> bytes | None:
        """The next message, which stays the next one until `advance`; None if none comes in time."""
        call = self._call
        core = self._connection.core
        if not self._is_ready():
            if call.stream is not None and core.http2.owes_window(call.stream):
                self.flush()
            await self._connection.wait(call, self._is_ready, time.monotonic() + timeout_s)
        failure = call.failure or (lost(core.ended or "the call was cancelled") if self._has_ended() else None)
        if call.stream is not None and call.stream.messages:  # after `failure`: messages come before the end
            return call.stream.messages[0]
        if failure is not None:
            raise call.failure or failure
        return None

    def advance(self) -> None:
        if self._call.stream is not None:
            self._call.stream.messages.popleft()

    async def read(self) -> bytes:
        while (message := await self.peek(math.inf)) is None:
            pass
        self.advance()
        return message

    def flush(self) -> None:
        """Send what the call's `source` returns."""
        self._connection.post(self._connection.core.resume, self._call)

    def cancel(self) -> None:
        """End the call. A read that waits then ends, too."""
        self._connection.cancel(self._call)

    def _has_ended(self) -> bool:
        return self._call.is_abandoned or self._call.is_done() or bool(self._connection.core.ended)

    def _is_ready(self) -> bool:
        return bool(self._call.stream and self._call.stream.messages) or self._has_ended()
