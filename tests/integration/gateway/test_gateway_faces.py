"""A new face needs only a folder and one line of registration, and gets all features of the gateway."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
from flotta_gateway import faces
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.gateway.fake_cluster import FakeCluster

TOY = '''
"""Clients that send a key as it is, and get the value, or what went wrong, as text."""

import asyncio

import grpc
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.face_context import Face
from flotta_proto.flotta.storage_pb2 import GET, Operation
from flotta_runtime.security.method_access import AllowedCaller


class Look(GatewayCall):
    def __init__(self, key, deadline_ms, done):
        super().__init__(GET, key, deadline_ms, lambda key, reply, shard_count: reply.value, done)

    def to_node_request(self, limits):
        return Operation(kind=GET, key=self.key)

    def refusal(self, failure):
        return f"{failure.code.name}: {failure.message}".encode()


class Toy:
    def __init__(self, door):
        self._door = door

    async def Look(self, key, context):
        answer = asyncio.get_running_loop().create_future()
        self._door.dispatcher.submit([Look(key, self._door.deadline_ms(context), answer.set_result)])
        return await answer


def add(toy, server):
    server.add_registered_method_handlers("toy.Toy", {"Look": grpc.unary_unary_rpc_method_handler(toy.Look)})


def face(door):
    return Face(services=((add, Toy(door), "toy.Toy"),), callers=AllowedCaller.ANYBODY)
'''
Start = Callable[..., Awaitable[tuple[Any, Any]]]


@pytest.fixture
def toy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "toy").mkdir()
    (tmp_path / "toy" / "__init__.py").write_text(TOY)
    monkeypatch.setattr(faces, "__path__", [*faces.__path__, str(tmp_path)])
    monkeypatch.setattr(faces, "NAMES", (*faces.NAMES, "toy"))
    yield
    sys.modules.pop("flotta_gateway.faces.toy", None)


@pytest.mark.usefixtures("toy")
async def test_new_face_needs_only_a_module_and_registration(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster)
    await stub.Put(gw.PutRequest(key=b"k", value=b"seen by all"))
    async with grpc.aio.insecure_channel(f"127.0.0.1:{gateway.port}") as channel:
        look = channel.unary_unary("/toy.Toy/Look")
        assert await look(b"k") == b"seen by all"
        assert await look(b"absent") == b"NOT_FOUND: no such key"
        shard_id = gateway.core.maps.current.route_of(b"k").shard_id
        others = [node for node in cluster.nodes if node is not cluster.leader_of(shard_id)]
        cluster.move_leader(shard_id, others[0], tell=False)
        assert await look(b"k") == b"seen by all", "a hint is followed for it, too"
