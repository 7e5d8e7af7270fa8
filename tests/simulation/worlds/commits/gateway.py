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
from flotta_proto.flotta import indexes_pb2, kv_tables_pb2, txn_pb2
from flotta_proto.flotta.indexes_pb2_grpc import IndexQueriesStub
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.storage_pb2 import Operation, OperationKind, Reply
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, SnapshotsStub, TransactionsStub
from flotta_runtime.rpc.turn_service import TurnCall
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from tests.simulation.worlds.commits.router import COMMITTING, CommitRouter, Tried

if TYPE_CHECKING:
    from tests.simulation.worlds.commits.site import CommitSite

_SERVICES = {
    KvStub: kv_tables_pb2.DESCRIPTOR.services_by_name["Kv"],
    TransactionsStub: txn_pb2.DESCRIPTOR.services_by_name["Transactions"],
    CrossShardStub: txn_pb2.DESCRIPTOR.services_by_name["CrossShard"],
    SnapshotsStub: txn_pb2.DESCRIPTOR.services_by_name["Snapshots"],
    IndexQueriesStub: indexes_pb2.DESCRIPTOR.services_by_name["IndexQueries"],
}
_PEER: Any = SimpleNamespace(address="client")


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
        paths = [_path_of(method) for service in _SERVICES.values() for method in service.methods]
        self._router = CommitRouter(self, fast_path.router, paths)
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
        """Serve a call as the native port does: the router has the first attempt."""
        described = _SERVICES[stub].methods_by_name[method]
        path, service = _path_of(described), self._services[stub]
        number = next(self._call_numbers)
        call = TurnCall(number, 0, request.SerializeToString(), None, timeout_s * 1000, _PEER)
        try:
            if isinstance(service, NativeHandlers) and path in service.paths:
                response = await self._take(service, path, call._replace(method=service.paths.index(path)))
            else:
                response = await self._handle(getattr(service, method), path, call, request)
        finally:
            self._router.forget(number)
        return None if self.is_dead else GetMessageClass(described.output_type).FromString(response)

    async def _handle(self, handler: Any, path: str, call: TurnCall, request: Any) -> bytes:
        """Serve a call whose handler is a coroutine."""
        routed: asyncio.Future[bytes | Tried] = self.world.loop.create_future()
        was_routed = self._router.offer(path, call, routed.set_result, routed.set_result)
        result = await asyncio.shield(routed) if was_routed else (0, [])
        if was_routed:
            outcome = "without_python" if isinstance(result, bytes) else "left_to_python"
            for kind in _kinds_of(request):
                self.world.transcript.count(f"{kind}_{outcome}")
        if isinstance(result, bytes):
            return result
        age_ms, attempts = result
        context = SimpleNamespace(
            time_remaining=lambda: (call.remaining_ms - age_ms) / 1000,
            peer=lambda: _PEER.address,
            router_attempts=attempts,
            router_ms=age_ms,
            was_routed=was_routed,
        )
        return (await handler(deepcopy(request), context)).SerializeToString()

    async def _take(self, service: NativeHandlers, path: str, call: TurnCall) -> bytes:
        """Serve a call of a turn service."""
        response: asyncio.Future[bytes] = self.world.loop.create_future()
        replier: Any = SimpleNamespace(
            reply=lambda _, payload: response.set_result(payload),
            fail=lambda _, error: response.set_exception(error),
            park=lambda _: None,
        )
        messages = iter([call.message])  # further parts of a batch come without it

        def respond(payload: bytes) -> None:
            self.world.transcript.count("calls_without_python")
            response.set_result(payload)

        def give_back(tried: Tried) -> None:
            if not response.done():
                self.world.transcript.count("calls_left_to_python")
                remaining_ms = max(0.0, call.remaining_ms - tried[0])
                rest = call._replace(message=next(messages, b""), remaining_ms=remaining_ms, tried=tried)
                service.take([rest], replier)

        if not self._router.offer(path, call, respond, give_back):
            service.take([call], replier)
        try:
            return await asyncio.shield(response)
        finally:
            service.ended([call.call])


def _path_of(method: MethodDescriptor) -> str:
    return f"/{method.containing_service.full_name}/{method.name}"


def _kinds_of(request: Any) -> list[str]:
    """What a routed request counts as."""
    if not isinstance(request, txn_pb2.CrossShardRequest):
        return ["pages"]
    return ["commits", "queries"] if any(table.queries for table in request.tables) else ["commits"]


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
                if is_repeated and call.kind in COMMITTING:  # the copy stands for a retry by the gateway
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
