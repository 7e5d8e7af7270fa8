"""Simple requests on real gateways and nodes bypass Python, and nothing is lost when the fast path fails."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import Path

import grpc
import pytest
from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.kvdb.gateway_pb2 import (
    EVENTUAL,
    READ_YOUR_WRITES,
    STRONG,
    WAL_SYNC,
    GetRequest,
    PutRequest,
    ReadOptions,
    RequestContext,
    Status,
    WriteOptions,
)
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.security.method_access import token_metadata

from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.waiting import until

CLIENTS = 8
SHARDS = 3


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[WholeCluster]:
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(SHARDS, 1)
        yield cluster


@pytest.fixture
async def replicated(tmp_path: Path) -> AsyncIterator[WholeCluster]:
    async with running(tmp_path, nodes=3, backup_dir=None) as cluster:
        await cluster.create(SHARDS, 3)
        yield cluster


async def test_acknowledged_puts_survive_node_failures(replicated: WholeCluster) -> None:
    """Without request ids nothing is sent twice, so a put whose answer was lost is in doubt, and no other one is."""
    cluster = replicated
    assert cluster.gateway is not None
    stop, acknowledged, refused = asyncio.Event(), dict[bytes, bytes](), list[str]()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{cluster.gateway.port}") as channel:
        stub = KvGatewayStub(channel)

        async def client(number: int) -> None:
            turn = 0
            while not stop.is_set():
                turn += 1
                key, value = b"%d/%d" % (number, turn % 50), b"%d" % turn
                answer = await stub.Put(PutRequest(key=key, value=value), timeout=10)
                if answer.status.code == Status.OK:
                    acknowledged[key] = value
                else:
                    acknowledged.pop(key, None)  # it may have one of two values
                    refused.append(Status.Code.Name(answer.status.code))
                await asyncio.sleep(0.04)  # else the clients take the machine from the nodes

        async with asyncio.TaskGroup() as clients:
            for number in range(CLIENTS):
                clients.create_task(client(number))
            for node_id in ("node-1", "node-2"):
                before = len(acknowledged)
                await until(lambda before=before: has_new_writes(acknowledged, before))
                await cluster.nodes.pop(node_id).stop()
                await cluster.start_node(node_id)
            before = len(acknowledged)
            await until(lambda: has_new_writes(acknowledged, max(before, 50)))
            stop.set()
        assert set(refused) <= {"WRITE_OUTCOME_UNKNOWN"}, refused
        assert len(acknowledged) > 50
        for key, value in acknowledged.items():
            assert (await stub.Get(GetRequest(key=key), timeout=10)).kv.value == value, key
    assert cluster.gateway.core.fast_path.router.calls_open() == 0


async def has_new_writes(acknowledged: dict[bytes, bytes], before: int) -> bool:
    await asyncio.sleep(0.2)
    return len(acknowledged) > before or len(acknowledged) > 50


async def test_almost_all_simple_requests_bypass_python(cluster: WholeCluster) -> None:
    assert cluster.gateway is not None
    dispatcher = cluster.gateway.core.dispatcher
    for turn in range(60):
        await cluster.client.put(f"key-{turn % 20}", b"v")
        assert (await cluster.client.get(f"key-{turn % 20}")) is not None
    assert await cluster.client.get("absent") is None
    attempts = dispatcher._number // 2
    assert attempts < 20, "but for those that found no leader yet"
    cluster.gateway.metrics.render()
    for operation, code, expected in (("PUT", "OK", 60), ("GET", "OK", 60), ("GET", "NOT_FOUND", 1)):
        labels = {"operation": operation, "code": code}
        counted = cluster.gateway.metrics.registry.get_sample_value("flotta_gateway_requests_total", labels)
        assert counted == expected, labels


async def test_requests_with_context_and_options_bypass_python(cluster: WholeCluster) -> None:
    """As KvDB's load tools and sessions of the SDK send them. Who asked is counted all the same."""
    assert cluster.gateway is not None
    ctx = RequestContext(request_id="id", tenant_id="dev", principal="k6", traceparent=f"00-{7:032x}-{7:016x}-01")
    strong = ReadOptions(consistency=STRONG, read_mode=READ_YOUR_WRITES)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{cluster.gateway.port}") as channel:
        stub = KvGatewayStub(channel)
        for key in range(20):  # until there is a link to every leader
            await cluster.client.put(b"%d" % key, b"v")
        before = cluster.gateway.core.dispatcher._number
        for turn in range(10):
            key = b"%d" % turn
            ends = WriteOptions(durability=WAL_SYNC, ttl_ms=600_000)
            put = await stub.Put(PutRequest(ctx=ctx, key=key, value=b"mortal", options=ends), timeout=10)
            session = ReadOptions(consistency=EVENTUAL, read_mode=READ_YOUR_WRITES, session_revision=put.revision)
            session.session_shard_count = put.shard_count
            exactly = WriteOptions(if_version_equals=put.version)
            for options in (strong, session):
                got = await stub.Get(GetRequest(ctx=ctx, key=key, options=options), timeout=10)
                assert (got.kv.value, got.kv.version) == (b"mortal", put.version)
                assert got.kv.expire_time_ms > got.kv.create_time_ms
            another = RequestContext(request_id="another", tenant_id="dev", principal="k6")
            replaced = await stub.Put(PutRequest(ctx=another, key=key, value=b"new", options=exactly), timeout=10)
            assert replaced.status.code == Status.OK
        assert cluster.gateway.core.dispatcher._number == before
    cluster.gateway.metrics.render()
    labels = {"tenant": "dev", "principal": "k6"}
    counted = cluster.gateway.metrics.registry.get_sample_value("flotta_gateway_caller_requests_total", labels)
    assert counted == 40


async def test_revoked_token_is_refused_immediately(cluster: WholeCluster) -> None:
    assert cluster.gateway is not None and cluster.leader is not None
    digest = sha256(b"secret").hexdigest()
    shown = (("authorization", "Bearer secret"),)
    async with (
        grpc.aio.insecure_channel(f"127.0.0.1:{cluster.gateway.port}") as channel,
        grpc.aio.insecure_channel(cluster.coordinator) as leader,
    ):
        stub, access = KvGatewayStub(channel), AccessStub(leader)
        internal = token_metadata("token")
        await access.Create(pb.CreateRequest(name="another", by="ann"), metadata=internal)
        await access.Create(pb.CreateRequest(name="app", digest=digest, by="ann"), metadata=internal)
        grant = pb.Grant(scope=pb.TABLE, table="default", right=pb.WRITE)
        await access.Grant(pb.GrantRequest(name="app", grant=grant, by="ann"), metadata=internal)

        async def code() -> object:
            try:
                return (await stub.Put(PutRequest(key=b"k", value=b"v"), metadata=shown, timeout=10)).status.code
            except grpc.aio.AioRpcError as error:
                return error.code()

        async def is_allowed() -> bool:
            return await code() == Status.OK

        await until(is_allowed)
        router = cluster.gateway.core.fast_path.router
        before = cluster.gateway.core.dispatcher._number
        for _ in range(20):
            assert await is_allowed()
        assert cluster.gateway.core.dispatcher._number - before < 20, "the router has learnt it"
        await access.Drop(pb.DropRequest(name="app", by="ann"), metadata=internal)

        async def is_refused() -> bool:
            return await code() is grpc.StatusCode.UNAUTHENTICATED

        await until(is_refused)
        assert all([await is_refused() for _ in range(5)])
        assert router.calls_open() == 0
