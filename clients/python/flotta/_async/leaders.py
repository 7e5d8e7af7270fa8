"""Requests without a gateway: a smart client follows the shard map, and sends to the storage nodes itself. EVENTUAL
reads go to any replica of the shard, all other requests to its leader if one is known.

Invariants:
- A batch's requests for one key are sent one at a time, in order. If the outcome of one is unknown, or it could
  still succeed on a retry, the later ones for that key are not sent.
- A request that follows a node's hint carries no epoch: the node checks that it owns the key.
- A table counts as missing only if it is not on a map that was requested after the call began: the table may be new.
"""

from __future__ import annotations

import itertools
import math
import random
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NoReturn

from flotta_cluster.cluster_ids import cluster_metadata
from flotta_cluster.errors import KvCode
from flotta_cluster.retry import Failure, Fate
from flotta_cluster.shard_map import Route, TableRoutes
from flotta_proto.flotta import storage_pb2
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.tls.process_tls import Tls

from flotta._async.channels import CLOSED, AsyncChannels, AsyncStream
from flotta._async.map_watch import AsyncMapWatch
from flotta._async.primitives import Background, Event, Lock, run_all
from flotta._async.scheduling.client_state import ClientState
from flotta._core import plaintext
from flotta._core.messages import Request, Response
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.routing import (
    Item,
    Outcome,
    answer_missing_table,
    drop_answered,
    item_of,
    next_frame,
    settle,
)
from flotta.errors import CertificateError, InvalidArgumentError, PermissionDeniedError, UnavailableError
from flotta.transport.calls import TOKEN_HEADER, Kind, Metadata, Rpc
from flotta.transport.dial import CONNECT_S
from flotta.transport.methods import service
from flotta.transport.status import Code, RpcError, lost, not_sent

ATTEMPT_TIMEOUT_S = 1.5  # for a request that may be sent again
CHECKS = ("x-flotta-checks", "credentials")
"""Without this, nodes refuse tables that `anonymous` may not write. A smart client has no credential to check: its
internal token gives it all permissions."""

_Sent = tuple[Item, Route]

_EXECUTE = service(storage_pb2, "Shards")["Execute"]
GREETING = "x-flotta-accepted"
GREETING_TIMEOUT_S = 1.5


class AsyncNodeStream:
    """One stream of requests to a storage node, shared by all calls. It starts connecting when it is created.

    Invariants:
    - Nothing is sent before the node's greeting, so a stream that the node refuses leaves no request in doubt.
    - Each request gets one outcome: the node's reply, or an error that says whether the node may have the request.
    - When the stream ends, all calls that wait on it are woken.
    """

    def __init__(self, channels: AsyncChannels, address: str, metadata: Metadata) -> None:
        self._waiting: dict[int, Callable[[Reply | None], None]] = {}  # None: the stream has ended
        self._unsent: dict[int, Operation] = {}  # a caller that gives up removes its own
        self._stream: AsyncStream | None = None
        self._numbers = itertools.count(1)
        self._greeted = Event()
        self.ended = ""  # the reason, once the stream has ended
        self.leaving = False
        self._background = Background(partial(self._read, channels, address, metadata), self._cancel)

    @property
    def usable(self) -> bool:
        return not (self.ended or self.leaving)

    async def stop(self) -> None:
        """End the stream; the outcome of requests that wait for a reply is unknown."""
        await self._background.stop()

    async def ask(self, requests: Sequence[Operation], timeout_s: float) -> list[Outcome]:
        """The outcome of each request within the time."""
        deadline_s = time.monotonic() + timeout_s
        greeting_s = min(timeout_s, GREETING_TIMEOUT_S)
        if not await self._greeted.wait(greeting_s):
            code = Code.DEADLINE_EXCEEDED if timeout_s < GREETING_TIMEOUT_S else Code.UNAVAILABLE
            return [RpcError(code, f"no greeting within {greeting_s:.1f} s", was_sent=False)] * len(requests)
        if not self.usable or self._stream is None:
            return [not_sent(self.ended or "the node is stopping")] * len(requests)
        numbered = {next(self._numbers): request for request in requests}
        replies: dict[int, Reply] = {}
        done = Event()

        def take(reply: Reply | None) -> None:
            if reply is not None:
                replies[reply.call] = reply
            if reply is None or len(replies) == len(numbered):
                done.set()

        try:
            self._waiting.update(dict.fromkeys(numbered, take))
            self._unsent.update(numbered)
            self._stream.flush()
            if not self.ended:  # its end may have woken the callers before these requests were registered
                await done.wait(max(0.0, deadline_s - time.monotonic()))
        finally:
            for number in numbered:
                self._waiting.pop(number, None)
                self._unsent.pop(number, None)
        failure = lost(self.ended or f"no answer within {timeout_s:.1f} s")
        return [replies.get(number, failure) for number in numbered]

    def _cancel(self) -> None:
        if self._stream is not None:
            self._stream.cancel()

    async def _read(self, channels: AsyncChannels, address: str, metadata: Metadata) -> None:
        ended = "the stream was closed"
        call = Rpc(Kind.STREAM, _EXECUTE.path, b"", math.inf, metadata)
        call.source = partial(next_frame, self._unsent)
        try:
            stream = self._stream = await channels.stream(address, call, CONNECT_S)
            if GREETING in await stream.headers():
                self._greeted.set()
            while True:
                frame = _EXECUTE.parse(await stream.read())
                self.leaving = self.leaving or frame.leaving
                for reply in frame.replies:
                    if take := self._waiting.pop(reply.call, None):
                        take(reply)
        except RpcError as error:
            ended = str(error) if error.code else "the node ended the stream"
            if error.code is Code.UNAUTHENTICATED:
                ended = "UNAUTHENTICATED: the node refuses this internal_token; it must be that of the cluster"
        finally:
            self.ended = ended
            self._cancel()
            self._greeted.set()
            for take in list(self._waiting.values()):
                take(None)


class AsyncLeaders(ClientState):
    """The shard map and the connections to storage nodes."""

    def __init__(self, coordinators: Sequence[str], internal_token: str, tls: Tls | None) -> None:
        super().__init__()
        self._metadata = ((TOKEN_HEADER, internal_token), CHECKS) if internal_token else ()
        self._needs_loopback = bool(internal_token) and tls is None
        self._checked_version = 0  # of the last map whose nodes may all get the token
        self._channels = AsyncChannels(tls)
        self.rest = self._channels.rest
        self.close_sockets = self._channels.close_sockets
        self._streams: dict[str, AsyncNodeStream] = {}
        self._opening = Lock()
        self.map = AsyncMapWatch(coordinators, self._channels, secrets_for=self._secrets_for)

    async def close(self) -> None:
        """Close the connections; calls that wait fail."""
        await self._channels.close()  # first, so that nothing below waits for a connection
        await self.map.stop()
        streams, self._streams = self._streams, {}
        for stream in streams.values():
            await stream.stop()

    async def call(self, table: str, request: Request, attempts: Attempts) -> Response:
        """The response to a request about one key."""
        return (await self.call_many(table, [request], attempts))[0]

    async def call_many(self, table: str, requests: Sequence[Request], attempts: Attempts) -> list[Response]:
        """The response to each request of a batch, in order."""
        began_s = time.monotonic()
        await self.ping(attempts)
        items = [item_of(request) for request in requests]
        chains: dict[bytes, deque[Item]] = {}
        for item in items:
            chains.setdefault(item.key, deque()).append(item)
        while True:
            for chain in chains.values():
                drop_answered(chain)
            chains = {key: chain for key, chain in chains.items() if chain}
            if not chains:
                break
            heads = [chain[0] for chain in chains.values()]
            is_settled = self.map.asked_s > began_s  # read before the map, which may change meanwhile
            routes = self.map.current.table(table)
            if routes is not None:
                later = await self._send_once(routes, heads, attempts)
            else:
                later = answer_missing_table(table, heads, is_settled)
            if later:
                async with self._opening:
                    self.map.fetch_soon()
                attempts.pause_at_least(
                    max((item.last.retry_after_ms for item in later if item.last is not None), default=0)
                )
                if await self.rest(attempts):
                    continue
            for item in later:
                item.out_of_time()
        return [item.response for item in items if item.response is not None]

    async def exchange(self, *_: Any, **__: Any) -> NoReturn:
        """Scans, watches, transactions, functions, snapshots and tables are the work of gateways."""
        raise InvalidArgumentError(
            "a smart client supports only get, put, delete and batch; use a gateway client for everything else: "
            'Client("host:7000")'
        )

    scan = open_stream = exchange

    async def ping(self, attempts: Attempts) -> None:
        """Return once there is a shard map."""
        async with self._opening:
            await self.map.start()
        if not (await self.map.known.wait(attempts.left_s()) and self.map.current.version):
            if self.map.mixed:
                raise InvalidArgumentError(self.map.mixed)
            if self.map.refusal:
                raise PermissionDeniedError("the coordinators refuse this internal_token; it must be the cluster's")
            if self.map.certificate:
                raise CertificateError(f"there is no shard map: {self.map.certificate}")
            raise UnavailableError(f"there is no shard map: {self.map.trouble}")
        current = self.map.current
        if self._needs_loopback and current.version != self._checked_version:
            hosts = plaintext.hosts_of(sorted(current.addresses()))
            plaintext.require_loopback("internal_token", hosts, plaintext.ARGUMENT_REMEDIES)
            self._checked_version = current.version

    def _secrets_for(self, address: str) -> Metadata:
        """A hint can name a host that neither the caller nor the map has named."""
        is_forbidden = self._needs_loopback and plaintext.forbidden_host(plaintext.hosts_of([address])) is not None
        return () if is_forbidden else self._metadata

    async def _send_once(self, table: TableRoutes, items: Sequence[Item], attempts: Attempts) -> Sequence[Item]:
        """Send each item once. Returns the items to send again after a pause."""
        groups: dict[tuple[str, bool], list[_Sent]] = {}
        later: list[Item] = []
        now_ms = SYSTEM_CLOCK.elapsed_ms()
        for item in items:
            if not item.begin(now_ms):
                continue
            route = table.route_of(item.key)
            if route is None:
                later.append(item)
                continue
            item.keep_session(route)
            address = item.addressed(route, random.random())
            if not address:
                message = "no node of the shard is known"
                item.last = Failure(Fate.NOT_SENT, KvCode.UNAVAILABLE, message, shard_id=route.shard_id)
                later.append(item)
                continue
            item.node_request.shard_id = route.shard_id
            item.node_request.epoch = 0 if item.hint else route.epoch
            groups.setdefault((address, item.safe), []).append((item, route))
        sending = [partial(self._ask, address, group, safe, attempts) for (address, safe), group in groups.items()]
        for (address, _), outcomes in zip(groups, await run_all(sending), strict=True):
            for item, route, outcome in outcomes:
                if settle(item, address, outcome, route):
                    later.append(item)
        return later

    async def _ask(
        self, address: str, group: Sequence[_Sent], safe: bool, attempts: Attempts
    ) -> list[tuple[Item, Route, Outcome]]:
        timeout_s = min(attempts.left_s(), ATTEMPT_TIMEOUT_S) if safe else attempts.left_s()
        for item, _ in group:
            item.node_request.deadline_ms = max(1, int(timeout_s * 1000))
        outcomes: Sequence[Outcome] = [not_sent(CLOSED)] * len(group)
        if not self._channels.are_closed:
            stream = await self._stream(address)
            outcomes = await stream.ask([item.node_request for item, _ in group], timeout_s)
        return [(item, route, outcome) for (item, route), outcome in zip(group, outcomes, strict=True)]

    async def _stream(self, address: str) -> AsyncNodeStream:
        async with self._opening:
            stream = self._streams.get(address)
            if stream is None or not stream.usable:
                metadata = (*self._secrets_for(address), *cluster_metadata(self.map.current.cluster_id))
                stream = self._streams[address] = AsyncNodeStream(self._channels, address, metadata)
            return stream
