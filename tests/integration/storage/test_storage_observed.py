"""A request traced from its client through gateway and node, and a compaction that an operator requested."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from unittest import mock

import pytest
from flotta_gateway.app import start
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.rpc.grpcio_tls import open_channel
from flotta_runtime.security.method_access import token_metadata
from flotta_storage.metrics import engine_stats

from tests.harness.network.collector import Collector, running_collector
from tests.integration.storage.storage_cluster import TOKEN, Cluster, delete, get, put

TRACE, CLIENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
Status = gw.Status


@pytest.fixture
def collector() -> Iterator[Collector]:
    with running_collector() as running:
        yield running


async def test_a_trace_goes_from_the_client_to_the_node(
    cluster: Cluster, collector: Collector, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flotta_runtime.monitoring.spans.FLUSH_TIMEOUT_S", 60)  # a busy machine takes its time
    await cluster.start_coordinator()
    await cluster.start("node-1", otlp_endpoint=collector.endpoint)
    await cluster.create_shards(1, ["node-1"])
    await cluster.settle(put(b"warm", b"v"))
    gateway = await start(
        GatewaySettings(
            listen="127.0.0.1:0",
            http_listen="127.0.0.1:0",
            internal_token=TOKEN,
            coordinators=(f"127.0.0.1:{cluster.coordinator_port}",),
            otlp_endpoint=collector.endpoint,
            stop_timeout_ms=500,
        )
    )
    channel = open_channel(None, f"127.0.0.1:{gateway.port}", ())
    stub = KvGatewayStub(channel)
    sampled = gw.RequestContext(traceparent=f"00-{TRACE}-{CLIENT}-01")
    unsampled = gw.RequestContext(traceparent=f"00-{TRACE}-{CLIENT}-00")
    for ctx in (sampled, unsampled, gw.RequestContext()):
        assert (await stub.Put(gw.PutRequest(key=b"k", value=b"v", ctx=ctx))).status.code == Status.OK
    assert (await stub.Get(gw.GetRequest(key=b"absent", ctx=sampled))).status.code == Status.NOT_FOUND
    await channel.close()
    await gateway.stop()
    await cluster.stop("node-1")

    spans = {(sender["service.name"], span.name.rpartition("/")[2]): span for sender, span in collector.spans}
    assert len(collector.spans) == len(spans) == 4, collector.spans
    for kind, outcome in (("Put", ""), ("Get", "NOT_FOUND")):
        outer, inner = spans["flotta-gateway", kind], spans["flotta-storage", kind]
        assert (outer.trace_id.hex(), outer.parent_span_id.hex()) == (TRACE, CLIENT)
        assert (inner.trace_id.hex(), inner.parent_span_id) == (TRACE, outer.span_id)
        assert outer.status.message == inner.status.message == outcome
        assert outer.start_time_unix_nano <= inner.start_time_unix_nano


async def test_unreachable_collector_fails_no_request(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "0.5")  # in seconds; it leaves no time for a backoff
    with running_collector() as stopped:
        endpoint = stopped.endpoint
    await cluster.start_coordinator()
    node = await cluster.start("node-1", otlp_endpoint=endpoint)
    await cluster.create_shards(1, ["node-1"])
    traceparent = f"00-{TRACE}-{CLIENT}-01"
    (written,) = await cluster.settle(put(b"k", b"v", traceparent=traceparent))
    assert written.code == Status.OK
    await cluster.until(lambda: (node.metrics.registry.get_sample_value("flotta_trace_spans_dropped_total") or 0) > 0)


async def test_compaction_frees_the_space_of_deleted_rows(cluster: Cluster) -> None:
    await cluster.open(1)
    node = cluster.nodes["node-1"]
    await cluster.create_shards(2, ["node-1"])
    keys = [b"%d" % number for number in range(200)]
    stub, metadata = cluster.shards("node-1"), token_metadata(TOKEN)
    value_of = node.metrics.registry.get_sample_value

    async def compacted(expected: int) -> int:
        """Bytes in files, once so many replicas were compacted."""
        await cluster.until(lambda: value_of("flotta_storage_compactions_total") == expected)
        assert node.backend is not None
        return (await asyncio.to_thread(node.backend.engine.statistics))["table_bytes"]

    await cluster.settle_all(*(put(key, os.urandom(1000)) for key in keys), put(b"kept", b"v"))
    assert (await stub.Compact(pb.CompactRequest(), metadata=metadata)).replicas == 2
    assert await compacted(2) > 200_000
    await cluster.settle_all(*(delete(key) for key in keys))
    assert (await stub.Compact(pb.CompactRequest(shard_ids=["shard-0", "shard-9"]), metadata=metadata)).replicas == 1
    assert await compacted(3) > 50_000, "the other shard was not meant"
    assert (await stub.Compact(pb.CompactRequest(shard_ids=["shard-1"]), metadata=metadata)).replicas == 1
    assert await compacted(4) < 50_000
    replies = await cluster.settle_all(get(b"kept"), *(get(key) for key in keys))
    assert [reply.code for reply in replies] == [Status.OK, *[Status.NOT_FOUND] * len(keys)]


async def test_node_warns_about_tombstones_until_a_compaction(cluster: Cluster) -> None:
    await cluster.open(1)
    node = cluster.nodes["node-1"]
    await cluster.create_shards(1, ["node-1"])
    keys = [b"%d" % number for number in range(300)]
    await cluster.settle_all(*(put(key, b"v") for key in keys))
    await cluster.settle_all(*(delete(key) for key in keys))
    assert node.backend is not None and node.backend.stats is not None
    stats = node.backend.stats

    async def passed() -> int:
        """Marks that one look at all rows passes."""
        stats.read()
        before = stats.scan_counts.passed
        await cluster.digests("shard-0", ["node-1"])
        stats.read()
        return stats.scan_counts.passed - before

    with mock.patch.multiple(engine_stats, TOMBSTONES_MAX=len(keys), TOMBSTONES_PER_ROW_MAX=0):
        assert await passed() >= len(keys)
        await cluster.until(lambda: "marks-passed" in cluster.coordinator.notices["node-1"])
    assert "node-1: reads in the last minute skipped" in cluster.coordinator.notices["node-1"]["marks-passed"]
    value_of = node.metrics.registry.get_sample_value
    assert value_of("flotta_storage_marks_passed_total") == stats.scan_counts.passed
    assert value_of("flotta_storage_rows_returned_total") == stats.scan_counts.returned > 0
    assert (value_of("flotta_storage_memtable_bytes") or 0) > 0
    await cluster.shards("node-1").Compact(pb.CompactRequest(), metadata=token_metadata(TOKEN))
    await cluster.until(lambda: value_of("flotta_storage_compactions_total") == 1)
    assert await passed() < len(keys)
