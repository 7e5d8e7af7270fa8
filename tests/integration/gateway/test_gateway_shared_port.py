"""Several gateways serve one port, and each keeps a port of its own."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import grpc.aio
import pytest
from flotta import AsyncClient
from flotta.command_line import overview
from flotta_cluster.health.processes import CoordinatorAnswer, Peer
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta.gateways_pb2 import GatewayList
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.config.settings_load import SettingsError, load_settings
from flotta_runtime.process.tasks import TaskFailed

from scripts.free_ports import free_port
from tests.harness.gateway.fake_cluster import FakeCoordinator
from tests.harness.waiting import until

OWN_CONNECTION = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]


def puts_of(gateway):
    labels = {"code": "OK", "operation": "PUT"}
    return gateway.metrics.registry.get_sample_value("flotta_gateway_requests_total", labels) or 0


async def put_on_a_new_connection(port):
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", options=OWN_CONNECTION) as channel:
        assert (await KvGatewayStub(channel).Put(gw.PutRequest(key=b"k", value=b"v"))).status.code == gw.Status.OK


@pytest.fixture
def join(cluster, start_gateway):
    """Starts a gateway, and waits until it listens on the shared port."""

    async def join(port):
        before = listeners(port)
        started = await start_gateway(cluster, shared_port=port)
        await until(lambda: listeners(port) > before)
        return started

    return join


def listeners(port):
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    return sum(row[1] == f"0100007F:{port:04X}" and row[3] == "0A" for row in rows)


async def test_a_gateway_without_a_shard_map_takes_no_connections(cluster, start_gateway, join):
    port = free_port()
    await join(port)
    late = await FakeCoordinator(cluster.state).start()
    late.leads = late.watchable = False
    try:
        await start_gateway(cluster, shared_port=port, coordinators=(late.address,))
        await until(lambda: late.gets > 1)
        assert listeners(port) == 1
        late.leads = late.watchable = True
        await until(lambda: listeners(port) == 2)
    finally:
        await late.kill()


async def test_connections_are_spread_and_the_port_outlives_a_gateway(join):
    port = free_port()
    first, _ = await join(port)
    second, own_port = await join(port)
    for _ in range(40):  # all go to one gateway once in 2**39 runs
        await put_on_a_new_connection(port)
    await until(lambda: puts_of(first) + puts_of(second) == 40)
    assert puts_of(first) and puts_of(second)
    await first.stop()
    for _ in range(10):
        await put_on_a_new_connection(port)
    assert (await own_port.Put(gw.PutRequest(key=b"k", value=b"v"))).status.code == gw.Status.OK


async def test_a_client_keeps_writing_while_its_gateway_stops(cluster, join):
    port, written, stop = free_port(), [], asyncio.Event()
    first, _ = await join(port)

    async def write(client):
        while not stop.is_set():
            value = b"%d" % len(written)
            await client.put(b"k", value)
            written.append(value)

    async with AsyncClient(f"127.0.0.1:{port}", timeout_ms=30_000) as client, asyncio.TaskGroup() as tasks:
        tasks.create_task(write(client))
        await until(lambda: len(written) > 5)
        second, _ = await join(port)
        await first.stop()
        await until(lambda: puts_of(second) > 5)
        stop.set()
    assert [operation.value for operation in cluster.shards.applied] == written


async def test_a_port_is_shared_only_if_every_process_asks_for_it(cluster, start_gateway, join):
    alone, _ = await start_gateway(cluster)
    refused, _ = await start_gateway(cluster, shared_port=alone.port)
    with pytest.raises(TaskFailed, match=rf"StartupError: .*:{alone.port} .* must have it as their shared_port"):
        await refused.wait()
    port = free_port()
    await join(port)
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", port))


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ("--shared-port 7000", "shared_port 7000 is also the port of listen"),
        ("--shared-port 7000 --listen 0.0.0.0:7001 --advertise db1:7000", "also the port of advertise"),
        ("--transport grpcio", "transport: this setting was removed, .* remove it .from flag --transport"),
        ("--shared-port 65536", "shared_port: .*65535"),
        ("--shared-port 0", "shared_port: .* 1"),
    ],
)
def test_unusable_settings_are_refused(flags, words):
    with pytest.raises(SettingsError, match=words):
        load_settings(GatewaySettings, flags.split(), {"KVDB_INTERNAL_GRPC_TOKEN": "t"})


async def test_status_lists_each_gateway_once(join, monkeypatch):
    port = free_port()
    own = sorted([f"127.0.0.1:{(await join(port))[0].port}" for _ in range(2)])

    async def ask_coordinator(address, *_):
        return CoordinatorAnswer(Peer(address, "leader"), gateways=GatewayList(gateways=[{"address": a} for a in own]))

    monkeypatch.setattr(overview, "ask_coordinator", ask_coordinator)
    for named in ([f"127.0.0.1:{port}"], [f"127.0.0.1:{port}", *own]):
        status = await overview.gather(named, ["coordinator"], 10_000)
        assert sorted(peer.address for peer in status.gateways) == own
