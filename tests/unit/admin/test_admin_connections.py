"""Connections in use stay open when the pool is over its limit."""

from __future__ import annotations

import asyncio
from functools import partial
from types import SimpleNamespace
from typing import Any

import grpc
import grpc.aio
from flotta_admin.cluster.node_clients import CHANNELS_MAX, NodeCommands
from flotta_proto.flotta import storage_pb2
from flotta_runtime.rpc.server import Channels

SILENT = "node-0:1"


class Nodes:
    """All nodes but one answer at once. Its call ends after all others, or when its connection closes."""

    def __init__(self, count: int) -> None:
        self.left = count - 1
        self.silent: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.open: set[str] = set()

    def dial(self, address: str) -> Any:
        self.open.add(address)

        def method(path: str, **options: Any) -> Any:
            return partial(self.answer, address)

        async def close() -> None:
            self.open.discard(address)
            if address == SILENT:
                self.silent.cancel()

        calls = SimpleNamespace(unary_unary=method, unary_stream=method, stream_unary=method, stream_stream=method)
        return SimpleNamespace(grpc=calls, metadata=(), close=close)

    async def answer(self, address: str, request: Any, **options: Any) -> Any:
        if address == SILENT:
            return await self.silent
        self.left -= 1
        if not self.left:
            self.silent.set_exception(grpc.aio.AioRpcError(grpc.StatusCode.DEADLINE_EXCEEDED))
        return storage_pb2.SurveyResponse(map_version=1)


async def test_a_silent_node_does_not_delay_the_answers_of_others() -> None:
    nodes = Nodes(CHANNELS_MAX + 6)
    orders = NodeCommands(nodes.dial, 1_000)
    requests = [orders.survey(f"node-{number}:1", "shard-0") for number in range(CHANNELS_MAX + 6)]
    answers = await asyncio.gather(*requests)
    assert [number for number, answer in enumerate(answers) if answer is None] == [0]
    assert len(nodes.open) == CHANNELS_MAX
    await orders.close()
    assert not nodes.open


async def test_only_idle_connections_are_evicted() -> None:
    nodes = Nodes(0)
    connections = Channels(nodes.dial, 2)
    async with connections.to("a"), connections.to("b"), connections.to("c"):
        assert nodes.open == {"a", "b", "c"}
    async with connections.to("d"):
        assert nodes.open == {"c", "d"}
    await connections.close()
    assert not nodes.open
