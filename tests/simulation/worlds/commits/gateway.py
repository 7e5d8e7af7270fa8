"""A gateway: the real faces and dispatcher. Each request to a node, and each reply, is a message of its own."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import replace
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from flotta_cluster.shard_map import ShardMap
from flotta_gateway.core.deadlines import DeadlineLimits
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.fast_path_requests import FastPathRequests, open_router
from flotta_gateway.dispatch.permissions import Permissions
from flotta_gateway.dispatch.reply_memory import ReplyMemory
from flotta_gateway.dispatch.storage_link import Attempt, Reason, Unanswered
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.cross_shard import CrossShardService
from flotta_gateway.faces.flotta.indexes import IndexQueriesService
from flotta_gateway.faces.flotta.kv_handlers import TableKvHandlers
from flotta_gateway.faces.flotta.snapshots import SnapshotsService
from flotta_gateway.faces.flotta.txns import TransactionHandlers
from flotta_gateway.native_handlers import NativeHandlers
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta.indexes_pb2_grpc import IndexQueriesStub
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    DECIDE_KEYED,
    DECIDE_QUERIED,
    DELETE,
    PUT,
    TXN,
    Operation,
    OperationKind,
    Reply,
)
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, SnapshotsStub, TransactionsStub
from flotta_runtime.rpc.turn_service import TurnCall

from tests.simulation.worlds.commits.router import ROUTED_METHODS, CommitRouter

if TYPE_CHECKING:
    from tests.simulation.worlds.commits.site import CommitSite

_COMMITTING = (DECIDE, DECIDE_KEYED, DECIDE_QUERIED, TXN, PUT, DELETE)


class CommitGateway:
    """Also the `Maps` and the `StorageLinks` of its dispatcher."""

    answered = True

    def __init__(self, world: CommitSite, settings: GatewaySettings, current: ShardMap) -> None:
        self.world, self.current = world, current
        self.is_dead = False  # then it sends nothing, and its clients get no answer
        self._links = {address: _MessageLink(self, address) for address in world.nodes}
        self._fast_path = fast_path = FastPathRequests(open_router(settings), Permissions())
        fast_path.map_changed(current)
        if world.has_concurrent_scans:
            fast_path.router.limit_pages(settings.scan_rows_max, settings.scan_page_bytes_max, settings.scan_bytes_max)
        self._call_numbers = count(1)
        self._router = CommitRouter(self, fast_path.router)
        self.dispatcher = Dispatcher(
            self, self, world.uncounted, world, world.rng.random, settings, fast_path=fast_path
        )
        routing = Routing(self.dispatcher, self, world)
        scanner = Scanner(routing, fast_path.router)
        limits = DeadlineLimits(settings.deadline_default_ms, settings.deadline_max_ms)
        watches = SimpleNamespace(memory=ReplyMemory(world))
        context = FaceContext(
            self.dispatcher, None, routing, scanner, world, watches, limits, settings, jitter=world.rng.random
        )
        self._services = {
            KvStub: TableKvHandlers(context),
            TransactionsStub: TransactionHandlers(context),
            CrossShardStub: CrossShardService(context),
            SnapshotsStub: SnapshotsService(context),
            IndexQueriesStub: IndexQueriesService(context),
        }

    @property
    def asked_ms(self) -> int:
        return self.world.monotonic_ms()

    def refresh_soon(self) -> None:
        """Maps come by themselves."""

    def take_map(self, following: ShardMap) -> None:
        if following.version > self.current.version:
            self.current = following
            self._fast_path.map_changed(following)
            self.dispatcher.map_changed()

    def link_to(self, address: str) -> _MessageLink:
        return self._links[address]

    def set_connected(self, address: str, is_up: bool) -> None:
        self._links[address].is_up = is_up
        self._router.set_connected(address, is_up)

    async def serve(self, stub: Any, method: str, request: Any, timeout_s: float) -> Any:
        answer, (age_ms, attempts) = None, (0, ())
        if stub is CrossShardStub and method in ROUTED_METHODS:
            answer, (age_ms, attempts) = await self._router.commit(method, request, timeout_s)
        service = self._services[stub]
        if isinstance(service, NativeHandlers) and method in (names := [path.split("/")[2] for path in service.paths]):
            answer = await self._take(service, names.index(method), request, timeout_s)
        elif answer is None:
            context = SimpleNamespace(time_remaining=lambda: timeout_s - age_ms / 1000, router_attempts=attempts)
            context.peer = lambda: "client"
            context.router_ms = age_ms
            answer = await getattr(service, method)(deepcopy(request), context)
        return None if self.is_dead else answer

    async def _take(self, service: NativeHandlers, method: int, request: Any, timeout_s: float) -> Any:
        """Serve a call as the native port does."""
        number = next(self._call_numbers)
        response: asyncio.Future[bytes] = self.world.loop.create_future()
        replier: Any = SimpleNamespace(
            reply=lambda _, payload: response.set_result(payload),
            fail=lambda _, error: response.set_exception(error),
            park=lambda _: None,
        )
        peer: Any = SimpleNamespace(address="client")
        service.take([TurnCall(number, method, request.SerializeToString(), None, timeout_s * 1000, peer)], replier)
        try:
            return service.methods[method].response.FromString(await asyncio.shield(response))
        finally:
            service.ended([number])


class _MessageLink:
    """Implements `AttemptLink`."""

    is_up, is_cut, requests_open = True, False, 0

    def __init__(self, gateway: CommitGateway, address: str) -> None:
        self.address, self._gateway, self._world = address, gateway, gateway.world

    @property
    def loses_messages(self) -> bool:
        return self.is_cut or self._world.nodes[self.address].is_down

    def submit(self, attempts: Sequence[Attempt[GatewayCall]]) -> Unanswered[GatewayCall] | None:
        if not self.is_up:
            return Unanswered(attempts, Reason.NOT_SENT, "the connection was refused")
        for attempt in attempts:
            self._world.before_message(self._gateway, attempt.owner.kind)
            if not self._gateway.is_dead:
                call = attempt.owner
                is_repeated = self._world.delays.send(call.kind, partial(self._arrive, attempt), is_reply=False)
                if is_repeated and call.kind in _COMMITTING:  # the copy stands for a retry by the gateway
                    call.history = replace(call.history, in_doubt=True)
        return None

    def has_sent(self, attempt: Attempt[GatewayCall]) -> bool:
        return True

    def forget(self, attempt: Attempt[GatewayCall]) -> bool:
        attempt.dropped = True
        return True

    def _arrive(self, attempt: Attempt[GatewayCall]) -> None:
        request, node = Operation.FromString(attempt.payload), self._world.nodes[self.address]
        if self.loses_messages:
            return
        text = f"{OperationKind.Name(request.kind)} {attempt.number} {request.key!r} {request.request_id[-6:]}"
        self._world.transcript.note(request.shard_id, text)
        node.handler.handle([request], partial(self._answer, attempt))

    def _answer(self, attempt: Attempt[GatewayCall], replies: Sequence[Reply], size: int) -> None:
        self._world.delays.send(attempt.owner.kind, partial(self._reply, attempt, replies[0]), is_reply=True)

    def _reply(self, attempt: Attempt[GatewayCall], reply: Reply) -> None:
        if not attempt.dropped and not self.loses_messages:
            attempt.dropped = True
            self._gateway.dispatcher.replied(self.address, [(attempt, reply)])
