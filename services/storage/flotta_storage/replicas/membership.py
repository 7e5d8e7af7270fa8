"""Asks the leader of a shard whether a replica here is still a member. Only the leader's answer removes a replica of a
live shard."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

import grpc.aio
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.storage_pb2_grpc import ShardsStub
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Channels, Dial

from flotta_storage.core.replica_decisions import AskMembership, MapView, MembershipAnswer

if TYPE_CHECKING:
    from flotta_proto.flotta.storage_pb2_grpc import ShardsAsyncStub

T = TypeVar("T")

ASK_TIMEOUT_MS = 4_000  # the asked node does a read barrier
ASKING_MAX = 8


class NodeClient:
    """Connections to other nodes, made when they are first needed."""

    def __init__(self, dial: Dial) -> None:
        self._channels = Channels(dial)
        self._log = get_logger("storage.nodes")

    async def ask(
        self,
        address: str,
        method: Callable[[ShardsAsyncStub], Callable[..., Awaitable[T]]],
        request: object,
        timeout_ms: int,
    ) -> T | None:
        """The answer of a node. None if the call fails, or if the address is empty, which means unknown."""
        if not address:
            return None
        link = self._channels[address]
        try:
            return await method(ShardsStub(link.grpc))(request, timeout=timeout_ms / 1000, metadata=link.metadata)
        except grpc.aio.AioRpcError as error:
            self._log.debug("a node has not answered", node=address, reason=error.details())
            return None

    async def close(self) -> None:
        await self._channels.close()


class MembershipClient:
    """Asks the nodes that may lead the shard one after the other, until one of them does."""

    def __init__(self, dial: Dial) -> None:
        self.nodes = NodeClient(dial)
        self._slots = asyncio.Semaphore(ASKING_MAX)

    async def ask(self, question: AskMembership, view: MapView) -> MembershipAnswer:
        request = pb.MembershipRequest(group_id=question.group, replica_id=question.replica)
        async with self._slots:
            for node_id in question.nodes:
                address = view.nodes.get(node_id, "")
                answer = await self.nodes.ask(address, lambda stub: stub.MembershipOf, request, ASK_TIMEOUT_MS)
                if answer is not None and answer.known:
                    return MembershipAnswer(question.group, question.replica, known=True, member=answer.member)
        return MembershipAnswer(question.group, question.replica, known=False, member=False)
