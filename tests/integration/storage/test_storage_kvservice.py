"""KvDB's own node API, health and metrics of a storage node, as a third-party client sees them."""

from __future__ import annotations

import asyncio
import threading
import urllib.request
from typing import Any

import grpc
import grpc.aio
import pytest
from flotta_cluster.hashing import shard_index
from flotta_proto.kvdb import kvstore_pb2 as kv
from flotta_proto.kvdb import replication_pb2, replication_pb2_grpc
from flotta_storage import app
from flotta_storage.app import StorageNode

from tests.harness.waiting import until
from tests.integration.storage.replica_steps import THREE
from tests.integration.storage.storage_cluster import METADATA, Cluster
from tests.integration.storage.unusual_rows import UNUSUAL_ROWS

NO_TEXT = b"\xff\x00\xfe\n"


def trailers(error: grpc.aio.AioRpcError) -> dict[str, str]:
    return {str(key): str(value) for key, value in error.trailing_metadata() or ()}


async def refused(call: Any) -> grpc.aio.AioRpcError:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value


async def leader_set(cluster: Cluster, key: bytes, value: bytes) -> None:
    shard = f"shard-{shard_index(key, cluster.coordinator.state.partitioning.num_shards)}"
    stub = cluster.kv(cluster.leader(shard))
    assert (await stub.Set(kv.KeyValueRequest(key=key, value=value), metadata=METADATA)).success


async def test_get_set_delete_ping(cluster: Cluster) -> None:
    await cluster.open(3)
    await cluster.create_shards(1, THREE)
    for key, value in UNUSUAL_ROWS:
        await leader_set(cluster, key, value)
    for node in THREE:
        stub = cluster.kv(node)
        assert (await stub.Ping(kv.PingRequest())).message == "pong"
        for key, value in UNUSUAL_ROWS:
            if value != NO_TEXT:
                assert (await stub.Get(kv.KeyRequest(key=key), metadata=METADATA)).value == value
        assert (await stub.Get(kv.KeyRequest(key=b"absent"), metadata=METADATA)).value == b""
    leader = cluster.kv(cluster.leader("shard-0"))
    assert (await leader.Delete(kv.DeleteRequest(key=b"empty"), metadata=METADATA)).success is True
    assert (await leader.Delete(kv.DeleteRequest(key=b"empty"), metadata=METADATA)).success is False


async def test_head_has_the_applied_version_and_no_value(cluster: Cluster) -> None:
    await cluster.open(1)
    stub = cluster.kv("node-1")
    await until(lambda: stub.Ping(kv.PingRequest()), retry_on=(grpc.aio.AioRpcError,))
    early = await refused(stub.Set(kv.KeyValueRequest(key=b"k"), metadata=METADATA))
    assert (early.code(), trailers(early)["x-write-outcome"]) == (grpc.StatusCode.UNAVAILABLE, "not-applied")
    await cluster.create_shards(1, ("node-1",))
    await leader_set(cluster, b"k", b"value")
    await leader_set(cluster, b"later", b"value")
    head = await stub.Get(kv.KeyRequest(key=b"k", head_only=True), metadata=METADATA)
    assert (head.found, head.value) == (True, b"")
    assert head.applied_version > head.version > 0


async def test_error_names_a_value_that_kvdb_cannot_parse(cluster: Cluster) -> None:
    """KvDB declares it as `string`: its gateway had said that it failed to read the message."""
    await cluster.open(1)
    await cluster.create_shards(1, ["node-1"])
    stub = cluster.kv("node-1")
    for value in (b"\xf5\xff", b"cut \xe2\x82", b"\xed\xa0\x80"):
        await leader_set(cluster, "schlüssel".encode(), value)
        error = await refused(stub.Get(kv.KeyRequest(key="schlüssel".encode()), metadata=METADATA))
        assert error.code() is grpc.StatusCode.INVALID_ARGUMENT  # KvDB's gateway does not ask the others as well
        assert (error.details() or "").startswith("the value of key schlüssel is not UTF-8")
    await leader_set(cluster, b"k", "значение\0".encode())
    assert (await stub.Get(kv.KeyRequest(key=b"k"), metadata=METADATA)).value.decode() == "значение\0"


async def test_reads_of_a_follower_are_never_stale(cluster: Cluster) -> None:
    await cluster.open(3)
    await cluster.create_shards(1, THREE)
    followers = [cluster.kv(node) for node in THREE if node != cluster.leader("shard-0")]
    for number in range(12):
        await leader_set(cluster, b"k", b"%d" % number)
        read = await followers[number % 2].Get(kv.KeyRequest(key=b"k"), metadata=METADATA)
        assert read.value == b"%d" % number


async def test_redirects_carry_the_trailers_that_kvdb_clients_read(cluster: Cluster) -> None:
    await cluster.open(4)
    await cluster.create_shards(1, THREE)
    leader = cluster.leader("shard-0")
    where = cluster.nodes[leader].address
    follower = next(node for node in THREE if node != leader)
    await cluster.until(lambda: (shard := cluster.nodes["node-4"].model.shard("shard-0")) and shard.leader == leader)
    set_k = kv.KeyValueRequest(key=b"k", value=b"v")
    error = await refused(cluster.kv(follower).Set(set_k, metadata=METADATA))
    assert (error.code(), error.details()) == (
        grpc.StatusCode.FAILED_PRECONDITION,
        f"Not the leader. Leader hint: {where}",
    )
    assert trailers(error)["x-leader-hint"] == where
    assert "x-shard-id" not in trailers(error)
    error = await refused(cluster.kv("node-4").Get(kv.KeyRequest(key=b"k"), metadata=METADATA))
    assert (error.code(), error.details()) == (grpc.StatusCode.FAILED_PRECONDITION, f"Shard has moved to: {where}")
    assert trailers(error)["x-new-node-hint"] == where
    assert trailers(error)["x-shard-id"] == "shard-0"


async def test_invalid_requests_are_refused(cluster: Cluster) -> None:
    await cluster.open(1)
    stub = cluster.kv("node-1")
    error = await refused(stub.Get(kv.KeyRequest(key=b"k"), metadata=METADATA))
    assert (error.code(), error.details()) == (grpc.StatusCode.UNAVAILABLE, "Shard map not initialized")
    await cluster.create_shards(1, ["node-1"])
    error = await refused(stub.Set(kv.KeyValueRequest(key=b"k", value=b"v")))
    assert (error.code(), error.details()) == (
        grpc.StatusCode.UNAUTHENTICATED,
        "Missing or invalid internal gRPC token",
    )
    error = await refused(stub.Set(kv.KeyValueRequest(key=b"", value=b"v"), metadata=METADATA))
    assert (error.code(), error.details()) == (grpc.StatusCode.INVALID_ARGUMENT, "key must not be empty")
    error = await refused(stub.ReplicateSet(kv.ReplicateSetRequest(key=b"k"), metadata=METADATA))
    assert error.code() is grpc.StatusCode.FAILED_PRECONDITION
    error = await refused(stub.ReplicateDelete(kv.ReplicateDeleteRequest(key=b"k"), metadata=METADATA))
    assert "replication between storage nodes is Raft" in (error.details() or "")
    replication = replication_pb2_grpc.ReplicationServiceStub(cluster.channel("node-1"))
    error = await refused(replication.Replicate(replication_pb2.ReplicationRequest(key=b"k"), metadata=METADATA))
    assert error.code() is grpc.StatusCode.UNIMPLEMENTED
    assert (await stub.Get(kv.KeyRequest(key=b"k"), metadata=METADATA)).value == b""


async def test_shutdown_replies_and_stops_the_node(cluster: Cluster) -> None:
    await cluster.open(1)
    node = cluster.nodes.pop("node-1")
    answer = await cluster.kv("node-1").Shutdown(kv.ShutdownRequest(), metadata=METADATA)
    assert answer.message == "goodbye"
    await node.wait()
    await cluster.start("node-1")


async def http(port: int, path: str) -> tuple[int, str]:
    def read() -> tuple[int, str]:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()

    return await asyncio.to_thread(read)


async def test_readiness_and_metrics(cluster: Cluster) -> None:
    await cluster.open(3)
    await cluster.create_shards(2, THREE)
    await leader_set(cluster, b"k", b"v")
    port = cluster.nodes["node-1"].http_port

    async def ready() -> bool:
        code, text = await http(port, "/readyz")
        return code == 200 and "2 replicas" in text

    await until(ready)
    _, metrics = await http(port, "/metrics")
    assert "flotta_storage_replicas 2.0" in metrics
    total = 0
    for node in THREE:
        count = cluster.nodes[node].metrics.registry.get_sample_value("flotta_storage_operations_total", {"code": "OK"})
        total += int(count or 0)
    assert total == 1
    await asyncio.gather(*(cluster.stop(node) for node in ("node-2", "node-3")))

    async def leaderless() -> bool:
        code, text = await http(port, "/readyz")
        return code == 503 and "has no known leader" in text

    await until(leaderless)
    assert (await http(port, "/livez"))[0] == 200


async def test_starting_node_reports_what_it_waits_for(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    open_backend, join = app.open_backend, StorageNode._join
    said: list[str] = []
    starting: list[StorageNode] = []

    async def joined(node: StorageNode) -> None:
        if node.backend is None:
            said.append(node._readiness()[1])
        await join(node)
        starting.append(node)

    def opened(*given: Any) -> Any:
        said.append(starting[-1]._readiness()[1])
        return open_backend(*given)

    monkeypatch.setattr(StorageNode, "_join", joined)
    monkeypatch.setattr(app, "open_backend", opened)
    await cluster.open(1)
    assert said == ["no coordinator has admitted this node yet", "the node is opening its data"]


async def test_thread_that_read_the_log_ends_so_that_its_memory_can_be_reused(cluster: Cluster, monkeypatch) -> None:
    open_backend = app.open_backend
    threads = []

    def opened(*given: Any) -> Any:
        threads.append(threading.current_thread())
        return open_backend(*given)

    async def has_ended() -> bool:
        return not threads[0].is_alive()

    monkeypatch.setattr(app, "open_backend", opened)
    await cluster.open(1)
    await until(has_ended)
