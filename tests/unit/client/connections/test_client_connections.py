"""A client in a second event loop, and in a forked child."""

import asyncio
import os

import flotta
import pytest
import uvloop
from flotta import AsyncClient, Client
from flotta_proto.flotta.txn_pb2 import OpenTablesResponse
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.loop_thread import LoopThread


@pytest.fixture
def gateway():
    """In a thread of its own, as a process elsewhere would be."""
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway().start())
        yield gateway
        loop.run(gateway.kill())


def test_one_client_serves_two_event_loops(gateway):
    """A client made with its module; `asyncio.run` twice, as pytest-asyncio and scripts do."""
    client = AsyncClient(gateway.address, timeout_ms=2_000)

    async def use(value):
        await client.put("k", value)
        return (await client.get("k")).value

    assert [asyncio.run(use("1")), asyncio.run(use("2"))] == [b"1", b"2"]

    async def enter(value):
        async with client:
            return await use(value)

    assert [asyncio.run(enter("3")), asyncio.run(enter("4"))] == [b"3", b"4"]
    assert len(client._calls.connections._by_owner) <= 1, "connections of loops that are over are kept"


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_sockets_of_closed_loops_do_not_wait_for_the_garbage_collector(gateway, new_loop):
    """`async_to_sync` makes a loop for each call."""
    client = AsyncClient(gateway.address, timeout_ms=20_000)
    connections = []

    async def use():
        await client.put("k", "v")
        (pool,) = client._calls.connections.here()._channels._pools.values()
        connections.extend(pool.connections)

    for _ in range(3):
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(use())
    assert [connection._wire.socket.fileno() >= 0 for connection in connections] == [False, False, True]


def test_ping_reports_whether_a_gateway_is_reachable():
    with pytest.raises(flotta.UnavailableError), Client("127.0.0.1:1", timeout_ms=300) as client:
        client.ping()


def test_forked_child_does_not_close_its_parents_snapshot(tmp_path, monkeypatch):
    log, client = tmp_path / "told", Client("localhost")

    def exchange(method, request, attempts, **_):
        with log.open("a") as file:
            file.write(f"{method.path.rpartition('/')[2]}\n")
        return OpenTablesResponse(status={"code": Status.OK}, snapshots=[{}])

    monkeypatch.setattr(client._calls.cluster, "exchange", exchange)
    with client.snapshot() as view:
        child = os.fork()
        if not child:
            try:
                client._calls.connections.here().exchange = exchange
                view.__exit__(None, None, None)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert log.read_text() == "OpenTables\n"
    assert log.read_text() == "OpenTables\nClose\n"
