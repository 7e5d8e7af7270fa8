"""A session's revision is valid only while the shard count is unchanged. Otherwise the read becomes STRONG."""

from __future__ import annotations

import pytest
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_proto.flotta.storage_pb2 import GET, PUT, Operation
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.unit.gateway.gateway_support import SHARDS, Cluster


def read(cluster: Cluster, count: int, times: int = 6, **options: int) -> list[Operation]:
    """What the nodes are asked; each time through both of them, if any may answer."""
    marked = gw.ReadOptions(read_mode=gw.READ_YOUR_WRITES, session_revision=7, session_shard_count=count, **options)  # type: ignore[arg-type]
    request = gw.GetRequest(key=b"k", options=marked)
    cluster.dispatcher.submit([KvCall(GET, request, 6_000, lambda _: None) for _ in range(times)])
    return cluster.sent()


@pytest.mark.parametrize("count", [0, SHARDS])
async def test_same_or_unset_shard_count_keeps_the_session_revision(count: int) -> None:
    cluster = Cluster()
    sent = read(cluster, count, consistency=gw.EVENTUAL)
    assert {(one.consistency, one.session_revision) for one in sent} == {(gw.EVENTUAL, 7)}
    assert all(node.frames for node in cluster.nodes.values()), "any replica may answer"
    cluster.dispatcher.close()


@pytest.mark.parametrize("consistency", [gw.EVENTUAL, gw.CONSISTENCY_UNSPECIFIED])
async def test_different_shard_count_makes_the_read_strong(consistency: int) -> None:
    cluster = Cluster()
    sent = read(cluster, SHARDS * 2, consistency=consistency)
    assert {(one.consistency, one.read_mode, one.session_revision) for one in sent} == {(gw.STRONG, 0, 0)}
    assert sum(bool(node.frames) for node in cluster.nodes.values()) == 1, "the leader alone answers"
    cluster.dispatcher.close()


async def test_responses_include_the_shard_count() -> None:
    cluster = Cluster()
    results: list[bytes] = []
    cluster.dispatcher.submit([KvCall(GET, gw.GetRequest(key=b"k"), 6_000, results.append)])
    cluster.answer(value=b"v", revision=3)
    cluster.dispatcher.submit([KvCall(PUT, gw.PutRequest(key=b"k", value=b"v"), 6_000, results.append)])
    cluster.answer(version=4, revision=4)
    got, put = gw.GetResponse.FromString(results[0]), gw.PutResponse.FromString(results[1])
    assert (got.status.code, got.kv.value, got.revision, got.shard_count) == (Status.OK, b"v", 3, SHARDS)
    assert (put.status.code, put.revision, put.shard_count) == (Status.OK, 4, SHARDS)
    cluster.dispatcher.close()


@pytest.mark.parametrize("code", [Status.NOT_FOUND, Status.ALREADY_EXISTS, Status.VERSION_MISMATCH])
async def test_refusals_include_the_revision(code: int) -> None:
    cluster = Cluster()
    results: list[bytes] = []
    cluster.dispatcher.submit([KvCall(GET, gw.GetRequest(key=b"k"), 6_000, results.append)])
    create = gw.PutRequest(key=b"k", value=b"v", options=gw.WriteOptions(if_not_exists=True))
    cluster.dispatcher.submit([KvCall(PUT, create, 6_000, results.append)])
    cluster.answer(code, revision=9)
    got, put = gw.GetResponse.FromString(results[0]), gw.PutResponse.FromString(results[1])
    assert (got.status.code, got.revision, got.shard_count) == (code, 9, SHARDS)
    assert (put.status.code, put.revision, put.shard_count) == (code, 9, SHARDS)
    cluster.dispatcher.close()
