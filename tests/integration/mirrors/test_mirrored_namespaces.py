"""Clients of Primatomic at a cluster that mirrors another one: Paris follows Rome."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any, NamedTuple

import grpc.aio
import pytest
import pytest_asyncio
from flotta_gateway.faces.primatomic.keys import CREATE_AT_SOURCE
from flotta_gateway.faces.primatomic.locks import OF_SOURCE
from flotta_proto.primatomic import kv_pb2, locks_pb2, memory_pb2
from flotta_proto.primatomic.kv_pb2_grpc import KeyValueServiceStub
from flotta_proto.primatomic.locks_pb2_grpc import HolderServiceStub, LockServiceStub
from flotta_proto.primatomic.memory_pb2_grpc import MemoryServiceStub

from tests.harness.cluster.whole_cluster import WholeCluster
from tests.harness.mirrors.two_sites import address_of, two_sites

APP = "app"
pytestmark = pytest.mark.asyncio(loop_scope="module")


class Site(NamedTuple):
    keys: Any
    locks: Any
    holders: Any
    memory: Any


async def site_of(cluster: WholeCluster, stack: AsyncExitStack) -> Site:
    channel = await stack.enter_async_context(grpc.aio.insecure_channel(address_of(cluster)))
    stubs = KeyValueServiceStub, LockServiceStub, HolderServiceStub, MemoryServiceStub
    return Site(*(stub(channel) for stub in stubs))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def sites(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[tuple[Site, Site]]:
    """Shared: each test has keys of its own."""
    async with AsyncExitStack() as stack:
        clusters = await stack.enter_async_context(two_sites(tmp_path_factory.mktemp("sites")))
        rome, paris = [await site_of(cluster, stack) for cluster in clusters]
        await rome.keys.CreateNamespace(kv_pb2.CreateNamespaceRequest(namespace=APP))
        await clusters.shown(f"ns/{APP}")
        yield rome, paris


async def refusal(call: Any) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code(), caught.value.details() or ""


async def test_keys_and_regions_are_written_at_source_and_mirrored(sites: tuple[Site, Site]) -> None:
    rome, paris = sites
    key: dict[str, Any] = {"namespace": APP, "key": "k"}
    await paris.keys.PutKey(kv_pb2.PutKeyRequest(**key, value=b"1"))
    for number in range(1, 6):
        swap = kv_pb2.CompareAndSwapRequest(**key, expected=b"%d" % number, newValue=b"%d" % (number + 1))
        assert (await paris.keys.CompareAndSwap(swap)).swapped
    for site in sites:
        assert (await site.keys.GetKey(kv_pb2.GetKeyRequest(**key))).value == b"6"
    await paris.keys.DeleteKey(kv_pb2.DeleteKeyRequest(**key))
    for site in sites:
        assert await refusal(site.keys.GetKey(kv_pb2.GetKeyRequest(**key))) == (
            grpc.StatusCode.NOT_FOUND,
            "there is no key 'k' in namespace 'app'",
        )

    await paris.memory.AllocateMemory(memory_pb2.AllocateMemoryRequest(**key, size_bytes=100_000))
    await paris.memory.WriteMemory(memory_pb2.WriteMemoryRequest(**key, offset=70_000, data=b"middle"))
    await paris.memory.WriteMemory(memory_pb2.WriteMemoryRequest(**key, offset=70_003, data=b"DLE"))
    await paris.memory.ResizeMemory(memory_pb2.ResizeMemoryRequest(**key, size_bytes=70_005))
    for site in sites:
        read = memory_pb2.ReadMemoryRequest(**key, offset=69_999)
        assert (await site.memory.ReadMemory(read)).data == b"\0midDL"
    await paris.memory.FreeMemory(memory_pb2.FreeMemoryRequest(**key))
    assert (await refusal(rome.memory.DescribeMemory(memory_pb2.DescribeMemoryRequest(**key))))[0] == (
        grpc.StatusCode.NOT_FOUND
    )


async def test_locks_are_held_at_the_source(sites: tuple[Site, Site]) -> None:
    rome, paris = sites
    lock: dict[str, Any] = {"namespace": APP, "key": "l"}
    session = (("primatomic-session", "holder"),)
    refused = (grpc.StatusCode.FAILED_PRECONDITION, OF_SOURCE)
    for call in (
        paris.locks.CreateLock(locks_pb2.CreateLockRequest(**lock)),
        paris.locks.AcquireLock(locks_pb2.AcquireLockRequest(**lock), metadata=session),
        paris.locks.ReleaseLock(locks_pb2.ReleaseLockRequest(**lock), metadata=session),
        paris.locks.DescribeRWLock(locks_pb2.DescribeLockRequest(**lock)),
        paris.locks.ForceReleaseLock(locks_pb2.ForceReleaseLockRequest(**lock)),
        paris.holders.KeepAlive(locks_pb2.KeepAliveRequest(namespace=APP), metadata=session),
    ):
        assert await refusal(call) == refused
    await rome.locks.CreateLock(locks_pb2.CreateLockRequest(**lock))
    token = (await rome.locks.AcquireLock(locks_pb2.AcquireLockRequest(**lock), metadata=session)).token
    put = kv_pb2.PutKeyRequest(namespace=APP, key="guarded", value=b"v")

    def guarded(token: int) -> Any:
        guard = locks_pb2.Guard(lock="l", token=token)
        return paris.holders.PutKey(locks_pb2.GuardedPutRequest(put=put, guard=guard))

    await guarded(token)
    assert (await paris.keys.GetKey(kv_pb2.GetKeyRequest(namespace=APP, key="guarded"))).value == b"v"
    assert (await refusal(guarded(token + 1)))[0] == grpc.StatusCode.FAILED_PRECONDITION


async def test_namespaces_are_created_at_the_source(sites: tuple[Site, Site]) -> None:
    _, paris = sites
    create = paris.keys.CreateNamespace
    assert (await create(kv_pb2.CreateNamespaceRequest(namespace=APP))).namespace == APP
    refused = (grpc.StatusCode.FAILED_PRECONDITION, CREATE_AT_SOURCE.format("new"))
    assert await refusal(create(kv_pb2.CreateNamespaceRequest(namespace="new"))) == refused
