"""The native router of a gateway, which makes the first attempt at simple requests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from flotta_native import FastPathRouter
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    DECIDE_KEYED,
    DECIDE_QUERIED,
    DELETE,
    PUT,
    TXN,
    Operation,
    OperationFrame,
    OperationKind,
    Reply,
    ReplyFrame,
)
from flotta_runtime.rpc.turn_service import NativeAttempt, TurnCall

if TYPE_CHECKING:
    from tests.simulation.worlds.commits.gateway import CommitGateway

COMMITTING = (DECIDE, DECIDE_KEYED, DECIDE_QUERIED, TXN, PUT, DELETE)
Tried = tuple[float, list[NativeAttempt]]
"""The age of a call in ms, and the attempts with which Python gets it."""


class CommitRouter:
    def __init__(self, gateway: CommitGateway, router: FastPathRouter, paths: Sequence[str]) -> None:
        self._gateway, self._world, self._router = gateway, gateway.world, router
        self._nodes = list(self._world.nodes.values())  # by link
        self._methods = {path: number for number, path in enumerate(paths)}
        self._calls: dict[int, tuple[Callable[[bytes], None], Callable[[Tried], None]]] = {}
        self._commits: set[int] = set()
        self._timer: asyncio.TimerHandle | None = None
        router.serve(paths)
        for link, node in enumerate(self._nodes):
            router.add_link(link, node.name)

    def offer(
        self, path: str, call: TurnCall, respond: Callable[[bytes], None], give_back: Callable[[Tried], None]
    ) -> bool:
        """False if the router leaves the call to Python at once. It may give a batch back in several parts."""
        now_us = self._world.scheduler.now_us
        if not self._router.offer(
            call.call, self._methods[path], call.message, remaining_ms=call.remaining_ms, now_us=now_us
        ):
            return False
        self._calls[call.call] = (respond, give_back)
        self._turn()
        return True

    def forget(self, number: int) -> None:
        """The call has its answer, or its client has gone."""
        if self._calls.pop(number, None) is not None:
            self._router.forget(number, self._world.scheduler.now_us)
            self._world.loop.call_soon(self._turn)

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
        for number, response, tried in self._router.take_done():
            if number not in self._calls:
                continue
            respond, give_back = self._calls[number]
            if response is not None:
                respond(response)
            elif tried is not None:
                give_back((tried[0], [NativeAttempt(*attempt) for attempt in tried[1]]))
        if self._timer is not None:
            self._timer.cancel()
        if due_us is not None:
            self._timer = world.loop.call_later((due_us - world.scheduler.now_us) / 1e6 + 0.001, self._turn)

    def _arrive(self, link: int, request: Operation) -> None:
        if self._gateway.link_to(self._nodes[link].name).loses_messages:
            return
        if request.call in self._commits:
            return  # duplicates stand for retries, and the router never retries a write
        if request.kind in COMMITTING:
            self._commits.add(request.call)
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
