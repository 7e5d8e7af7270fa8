"""A gateway's native transport in the simulator: calls arrive turn by turn, and go to the native router first. Time,
links and calls are simulated.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import grpc
from flotta_cluster.errors import ServiceError
from flotta_gateway.dispatch.fast_path_requests import open_router
from flotta_gateway.native_handlers import NativeHandlers
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta import indexes_pb2, kv_pb2, kv_tables_pb2, txn_pb2
from flotta_runtime.clock import Clock
from flotta_runtime.links import LinkOwner
from flotta_runtime.rpc.turn_service import NativeAttempt, Replier, TurnCall, TurnService
from flotta_runtime.security.credentials import PRESENTED, authorization_of
from flotta_runtime.security.method_access import OpenService
from flotta_sim.rpc import SimServer

from tests.simulation.worlds.cluster.links import SimLinks


class _Peer:
    """Implements `flotta_native.RpcPeer`."""

    address = "simulated"


class _Ordinary:
    """Stands for ordinary handlers. Its response is the call that the router has left to them."""

    paths = (
        "/flotta.kv.v1.Kv/Scan",
        "/flotta.kv.v2.Kv/Scan",
        "/flotta.txn.v1.CrossShard/Commit",
        "/flotta.txn.v1.CrossShard/CommitShared",
        "/flotta.indexes.v1.IndexQueries/Query",
    )
    requests = (
        kv_pb2.ScanRequest,
        kv_tables_pb2.ScanRequest,
        txn_pb2.CrossShardRequest,
        txn_pb2.CrossShardRequest,
        indexes_pb2.QueryRequest,
    )
    counts = (
        "pages_without_python",
        "pages_without_python",
        "commits_without_python",
        "commits_without_python",
        "queries_without_python",
    )

    def take(self, calls: Sequence[TurnCall], replier: Replier) -> None:
        for call in calls:
            replier.reply(call.call, call)

    def ended(self, calls: Sequence[int]) -> None:
        pass


class PlainWay:
    """Implements `flotta_runtime.links.LinkMaker` for the gateway and `Replier` for its turn services, with the router
    in between."""

    def __init__(self, settings: GatewaySettings, links: SimLinks, clock: Clock, count: Callable[[str], None]) -> None:
        self.router = open_router(settings)
        self._links = links
        self._clock = clock
        self._owners: dict[int, _Routed] = {}
        self._methods: list[tuple[TurnService, int]] = []
        self._calls: dict[int, tuple[TurnService, TurnCall, asyncio.Future[bytes]]] = {}
        self._number = 0
        self._given_back: set[int] = set()
        self._turn: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._count = count

    def now_us(self) -> int:
        return self._clock.monotonic_ms() * 1_000

    # -- links

    def connect(self, address: str, purpose: str, hello: bytes, owner: LinkOwner, timeout_ms: int) -> int:
        routed = _Routed(self, owner)
        routed.number = self._links.connect(address, purpose, hello, routed, timeout_ms)
        self._owners[routed.number] = routed
        return routed.number

    def wake(self, link: int) -> None:
        self._links.wake(link)

    def close(self, link: int, reason: str) -> None:
        self._links.close(link, reason)

    def gone(self, link: int) -> None:
        """Its owner has heard that it is down."""
        self._owners.pop(link, None)

    # -- calls

    def serve(self, server: SimServer, services: Sequence[TurnService], servicers: Mapping[str, Any]) -> None:
        """Their methods are served by them, and not by servicers. The router also sees the calls of `_Ordinary`."""
        services = [*services, _Ordinary()]
        self.router.serve([path for service in services for path in service.paths])
        for service in services:
            for index, path in enumerate(service.paths):
                _, name, method = path.split("/")
                behaviour: Any = partial(self._serve, len(self._methods))
                ordinary = getattr(servicers[name], method)
                if isinstance(service, _Ordinary):
                    behaviour = partial(
                        self._ordinary, behaviour, service.requests[index], ordinary, service.counts[index]
                    )
                elif isinstance(service, NativeHandlers):
                    behaviour = partial(self._ordinary, behaviour, service.methods[index].request, ordinary, "")
                handler = grpc.unary_unary_rpc_method_handler(behaviour, bytes, bytes)
                server.allow({name: OpenService()})  # they check permissions themselves
                server.add_registered_method_handlers(name, {method: handler})
                self._methods.append((service, index))

    async def _ordinary(
        self, serve: Any, request: Any, handler: Any, count: str, message: bytes, context: Any
    ) -> bytes:
        response = await serve(message, context)
        if not isinstance(response, TurnCall):
            if count:
                self._count(count)
            return response
        PRESENTED.set(authorization_of(context.invocation_metadata()))
        context.router_ms, context.router_attempts = response.tried or (0.0, ())
        context.was_routed = response.tried is not None
        return (await handler(request.FromString(message), context)).SerializeToString()

    async def _serve(self, number: int, message: bytes, context: Any) -> bytes:
        self._number += 1
        metadata, remaining_s = context.invocation_metadata(), context.time_remaining()
        remaining_ms = None if remaining_s is None else remaining_s * 1000
        service, method = self._methods[number]
        call = TurnCall(self._number, method, message, metadata, remaining_ms, _Peer())
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._calls[call.call] = (service, call, future)
        shown = authorization_of(metadata)
        if self.router.offer(
            call.call, number, message, authorization=shown, remaining_ms=remaining_ms, now_us=self.now_us()
        ):
            self.soon()
        else:
            service.take([call], self)
        try:
            return await future
        except asyncio.CancelledError:
            service.ended([call.call])
            raise
        finally:
            self.router.forget(call.call, self.now_us())
            del self._calls[call.call]
            self._given_back.discard(call.call)

    def soon(self) -> None:
        """The router has something to send, or to say."""
        if self._turn is None:
            self._turn = asyncio.get_running_loop().call_soon(self._end_turn)

    def _end_turn(self) -> None:
        self._turn = None
        due_us = self.router.expire(self.now_us())
        for link, frame in self.router.take_frames():
            self._owners[link].frames.append(frame)
            self._links.wake(link)
        for number, response, tried in self.router.take_done():
            if number not in self._calls or self._calls[number][2].done():
                continue  # its client has gone, or has its answer
            service, call, future = self._calls[number]
            if response is not None:
                self._count("answered_without_python")
                future.set_result(response)
            elif tried is not None:
                age_ms, attempts = tried
                is_more = number in self._given_back
                self._given_back.add(number)
                back = call._replace(
                    remaining_ms=None if call.remaining_ms is None else max(0.0, call.remaining_ms - age_ms),
                    message=b"" if is_more else call.message,
                    tried=(age_ms, [NativeAttempt(*attempt) for attempt in attempts]),
                )
                service.take([back], self)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        if due_us is not None:
            pause_s = max(0.001, (due_us - self.now_us()) / 1e6)
            self._timer = asyncio.get_running_loop().call_later(pause_s, self._end_turn)

    # -- Replier

    def reply(self, call: int, payload: bytes) -> None:
        self._settle(call, payload, None)

    def park(self, call: int) -> None:
        """No call waits for another here."""

    def fail(self, call: int, error: ServiceError) -> None:
        self._settle(call, b"", error)

    def pass_on(self, call: int) -> None:
        self._settle(call, self._calls[call][1], None)

    def _settle(self, call: int, payload: Any, error: ServiceError | None) -> None:
        future = self._calls[call][2]
        if future.done():
            return  # its client has gone
        if error is None:
            future.set_result(payload)
        else:
            future.set_exception(error)


class _Routed:
    """Implements `LinkOwner`: the router sees frames before their owner does, and sends some of its own."""

    def __init__(self, way: PlainWay, owner: LinkOwner) -> None:
        self._way = way
        self._owner = owner
        self.number = 0
        self.frames: deque[bytes] = deque()

    def up(self, greeting: bytes) -> None:
        self._owner.up(greeting)

    def frame(self, data: bytes) -> None:
        rest = self._way.router.replied(self.number, data, self._way.now_us())
        self._way.soon()
        if rest:
            self._owner.frame(rest)

    def set_silent(self, is_silent: bool) -> None:
        if is_silent:  # first, because the owner would use the router's own clock
            self._way.router.suspect_link(self.number, self._way.now_us())
            self._way.soon()
        self._owner.set_silent(is_silent)

    def down(self, reason: str) -> None:
        self._way.router.lose_link(self.number, reason, self._way.now_us())
        self._way.soon()
        self._way.gone(self.number)
        self._owner.down(reason)

    def next_frame(self) -> bytes:
        return self.frames.popleft() if self.frames else self._owner.next_frame()

    def not_taken(self) -> None:
        self._owner.not_taken()
