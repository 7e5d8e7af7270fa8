"""The native router of a gateway, which makes the first attempt at simple commits."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from flotta_native import FastPathRouter
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    DECIDE_QUERIED,
    Operation,
    OperationFrame,
    OperationKind,
    Reply,
    ReplyFrame,
)
from flotta_proto.flotta.txn_pb2 import CrossShardRequest, CrossShardResponse

if TYPE_CHECKING:
    from tests.simulation.worlds.commits.gateway import CommitGateway

UNTRIED = (0, ())
ROUTED_METHODS = ("Commit",)


class CommitRouter:
    def __init__(self, gateway: CommitGateway, router: FastPathRouter) -> None:
        self._gateway, self._world, self._router = gateway, gateway.world, router
        self._nodes = list(self._world.nodes.values())  # by link
        self._numbers = count(1)
        self._calls: dict[int, asyncio.Future[Any]] = {}
        self._decides: set[int] = set()
        self._timer: asyncio.TimerHandle | None = None
        router.serve([f"/flotta.txn.v1.CrossShard/{name}" for name in ROUTED_METHODS])
        for link, node in enumerate(self._nodes):
            router.add_link(link, node.name)

    async def commit(
        self, name: str, request: CrossShardRequest, timeout_s: float
    ) -> tuple[CrossShardResponse | None, Any]:
        """The response, or else the age and the attempts with which Python gets the call."""
        number, now_us = next(self._numbers), self._world.scheduler.now_us
        method = ROUTED_METHODS.index(name)
        if not self._router.offer(
            number, method, request.SerializeToString(), remaining_ms=timeout_s * 1000, now_us=now_us
        ):
            return None, UNTRIED
        self._calls[number] = done = self._world.loop.create_future()
        self._turn()
        try:
            response, tried = await asyncio.shield(done)
        except asyncio.CancelledError:
            self._router.forget(number, self._world.scheduler.now_us)
            raise
        self._world.transcript.count("commits_left_to_python" if response is None else "commits_without_python")
        if any(table.queries for table in request.tables):
            self._world.transcript.count("queries_left_to_python" if response is None else "queries_without_python")
        return (None, tried) if response is None else (CrossShardResponse.FromString(response), UNTRIED)

    def set_connected(self, address: str, is_up: bool) -> None:
        link = list(self._world.nodes).index(address)
        if is_up:
            self._router.add_link(link, address)
        else:
            self._router.lose_link(link, "closed", self._world.scheduler.now_us)
            self._turn()

    def _turn(self) -> None:
        world = self._world
        due_us = self._router.expire(world.scheduler.now_us)
        for link, frame in self._router.take_frames():
            for request in OperationFrame.FromString(frame).operations:
                world.before_message(self._gateway, request.kind)
                if not self._gateway.is_dead:
                    world.delays.send(request.kind, partial(self._arrive, link, request), is_reply=False)
        for number, *result in self._router.take_done():
            self._calls.pop(number).set_result(result)
        if self._timer is not None:
            self._timer.cancel()
        if due_us is not None:
            self._timer = world.loop.call_later((due_us - world.scheduler.now_us) / 1e6 + 0.001, self._turn)

    def _arrive(self, link: int, request: Operation) -> None:
        if self._gateway.link_to(self._nodes[link].name).loses_messages:
            return
        if request.call in self._decides:
            return  # duplicates stand for retries, and the router never retries a decide
        if request.kind in (DECIDE, DECIDE_QUERIED):
            self._decides.add(request.call)
        text = f"{OperationKind.Name(request.kind)} {request.call} {request.key!r} by the router"
        self._world.transcript.note(request.shard_id, text)

        def answer(replies: list[Reply], size: int) -> None:
            self._world.delays.send(request.kind, partial(self._reply, link, replies), is_reply=True)

        self._nodes[link].handler.handle([request], answer)

    def _reply(self, link: int, replies: list[Reply]) -> None:
        if self._gateway.link_to(self._nodes[link].name).loses_messages:
            return
        self._router.replied(link, ReplyFrame(replies=replies).SerializeToString(), self._world.scheduler.now_us)
        self._turn()
