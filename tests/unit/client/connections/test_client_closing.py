"""Calls whose client is closed by another thread or task fail fast, with one of Flotta's errors. The error never claims
that a write was not done if it may have been."""

import asyncio
import contextlib
import threading
import time
from types import SimpleNamespace

import flotta
import pytest
from flotta import AsyncClient, Client, Put
from flotta._async import channels
from flotta.transport.calls import Kind, Rpc
from flotta_proto.kvdb import gateway_pb2 as gw
from grpc import StatusCode

from tests.harness.waiting import until

pytestmark = pytest.mark.slow

BUSY = gw.Status(code=gw.Status.RATE_LIMITED, message="busy", retry_after_ms=60_000)
CALLS = {
    "get": lambda client: client.get("k"),
    "put": lambda client: client.put("k", "v"),
    "scan": lambda client: list(client.scan()),
    "batch": lambda client: client.batch([Put("k", "v")]),
}


async def ended(call):
    """The result or error of a call that must finish."""
    async with asyncio.timeout(30):
        (result,) = await asyncio.gather(call, return_exceptions=True)
    return result


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("said", ["hang", BUSY], ids=["waiting", "pausing"])
async def test_close_fails_a_call_in_another_thread(gateway, name, said):
    gateway.script = [said]
    client = Client(gateway.address, timeout_ms=120_000)
    call = asyncio.create_task(asyncio.to_thread(CALLS[name], client))
    await until(lambda: gateway.seen)
    await asyncio.to_thread(client.close)
    result = await ended(call)
    assert isinstance(result[0] if isinstance(result, list) else result, flotta.FlottaError)


async def test_close_fails_a_call_without_cancelling_its_task(gateway):
    gateway.script = ["hang"]
    client = AsyncClient(gateway.address, timeout_ms=120_000)
    call = asyncio.create_task(client.put("k", "v"))
    await until(lambda: gateway.seen)
    await client.close()
    assert isinstance(await ended(call), flotta.OutcomeUnknownError)
    assert not call.cancelled()


async def test_cancelled_task_exits(gateway):
    gateway.script = ["hang"]
    client = AsyncClient(gateway.address, timeout_ms=120_000)
    call = asyncio.create_task(client.put("k", "v"))
    await until(lambda: gateway.seen)
    call.cancel()
    await client.close()
    assert isinstance(await ended(call), asyncio.CancelledError)


async def test_a_write_in_doubt_stays_in_doubt(gateway):
    """It was carried out and its answer lost; the repetition met an overload."""
    gateway.script = [StatusCode.UNAVAILABLE, BUSY]
    client = AsyncClient(gateway.address, timeout_ms=120_000)
    call = asyncio.create_task(client.put("k", "v"))
    await until(lambda: len(gateway.seen) == 2)
    await client.close()
    assert isinstance(await ended(call), flotta.OutcomeUnknownError)
    assert gateway.rows[b"k"].value == b"v"


async def test_calls_racing_with_close_raise_flotta_errors(gateway):
    """Whatever moment of a call the end falls into."""
    events = []

    def call_on(client, name, begun):
        with contextlib.suppress(threading.BrokenBarrierError):
            begun.wait(30)
        try:
            while True:
                CALLS[name](client)
        except Exception as error:
            events.append(error)

    for _ in range(10):
        client = Client(gateway.address)
        begun = threading.Barrier(5)
        threads = [asyncio.to_thread(call_on, client, name, begun) for name in ("get", "put") * 2]
        calling = asyncio.gather(*threads)
        await asyncio.to_thread(begun.wait, 30)
        await asyncio.to_thread(client.get, "other")
        await asyncio.to_thread(client.close)
        async with asyncio.timeout(30):
            await calling
    assert len(events) == 40
    assert [error for error in events if not isinstance(error, flotta.FlottaError)] == []


async def test_closed_client_raises_until_reentered(gateway):
    client = Client(gateway.address, timeout_ms=2_000)

    def use():
        client.put("k", "v")
        client.close()
        client.close()
        for call in (*CALLS.values(), Client.ping):
            with pytest.raises(flotta.UnavailableError, match="the client is closed"):
                call(client)
        with client:
            assert client.get("k").value == b"v"

    await asyncio.to_thread(use)


async def test_replaced_connections_close_with_the_client(gateway, monkeypatch):
    """A running call, such as a watch, has kept its connection when the TLS files were replaced."""
    monkeypatch.setattr(channels, "TLS_CHECK_S", 0)
    tls = SimpleNamespace(generation=0, refresh=lambda: None, dials=False)
    opened = channels.AsyncChannels(tls)
    gateway.script = ["hang", "hang"]
    calls = []
    for tls.generation in (0, 1):
        call = Rpc(Kind.ALONE, "/kvdb.gateway.KvGateway/Get", b"", time.monotonic() + 60)
        calls.append(asyncio.create_task(opened.call(gateway.address, call)))
        await until(lambda: len(gateway.seen) == len(calls))
    assert len(gateway.peers) == 2 and not calls[0].done()
    await opened.close()
    assert [error.details for error in await asyncio.gather(*calls, return_exceptions=True)] == [channels.CLOSED] * 2
