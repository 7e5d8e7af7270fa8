"""Scans at a gateway: page order across shards, expired rows, and bad input."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import pytest
from flotta_proto.flotta.kv_pb2 import BatchItem, BatchRequest, BatchResponse, ScanRequest, ScanResponse
from flotta_proto.kvdb import gateway_pb2 as pb

from tests.harness.cluster.conformance_support import GARBAGE, MIB, Endpoints, changes_nothing, names, refused, trace
from tests.harness.waiting import wait_until

BATCH = "/flotta.kv.v1.Kv/Batch"
SCAN = "/flotta.kv.v1.Kv/Scan"
PREFIX = b"scan:"
ROWS = {b"scan:%04d" % number: b"value %d" % number for number in range(700)}


def batch(endpoints: Endpoints, items: list[BatchItem]) -> None:
    answer = endpoints.gateway.ask(BATCH, BatchRequest(items=items), BatchResponse)
    for result in answer.results:
        response = getattr(result, result.WhichOneof("response"))
        assert response.status.code in (pb.Status.OK, pb.Status.NOT_FOUND), response.status


def put(key: bytes, value: bytes, **options: Any) -> BatchItem:
    return BatchItem(put=pb.PutRequest(key=key, value=value, options=pb.WriteOptions(**options)))


@pytest.fixture(scope="module")
def written(endpoints: Endpoints) -> Iterator[None]:
    batch(endpoints, [put(key, value) for key, value in ROWS.items()])
    yield
    batch(endpoints, [BatchItem(delete=pb.DeleteRequest(key=key)) for key in ROWS])


@pytest.fixture
def rows(endpoints: Endpoints, written: None) -> Endpoints:
    return endpoints


def page(endpoints: Endpoints, **fields: Any) -> ScanResponse:
    answer: ScanResponse = endpoints.gateway.ask(SCAN, ScanRequest(**fields), ScanResponse)
    return answer


def pages(endpoints: Endpoints, **fields: Any) -> list[ScanResponse]:
    responses: list[ScanResponse] = []
    token = b""
    while not responses or token:
        responses.append(page(endpoints, page_token=token, **fields))
        assert responses[-1].status.code == pb.Status.OK, responses[-1].status
        token = responses[-1].next_page_token
    return responses


def shown(responses: list[ScanResponse]) -> list[tuple[bytes, bytes]]:
    return [(entry.key, entry.value) for response in responses for entry in response.entries]


def test_all_rows_of_all_shards_in_order(rows: Endpoints) -> None:
    responses = pages(rows, prefix=PREFIX, limit=100)
    assert shown(responses) == sorted(ROWS.items())
    assert 7 <= len(responses) <= 30
    assert {shard.shard_id for response in responses for shard in response.shards} == {"shard-0", "shard-1"}
    assert {shard.guarantee for response in responses for shard in response.shards} == {pb.LINEARIZABLE}
    assert all(shard.revision for response in responses for shard in response.shards)
    first = responses[0].entries[0]
    assert first.version and first.create_time_ms == first.update_time_ms > 0
    assert shown(pages(rows, prefix=PREFIX, reverse=True)) == sorted(ROWS.items(), reverse=True)
    names_only = pages(rows, prefix=PREFIX, keys_only=True)
    assert shown(names_only) == [(key, b"") for key in sorted(ROWS)]
    counted = pages(rows, prefix=PREFIX, count_only=True)
    assert (sum(response.count for response in counted), shown(counted)) == (len(ROWS), [])
    part = pages(rows, start=b"scan:0100", end=b"scan:0200", limit=30, options=pb.ReadOptions(consistency=pb.EVENTUAL))
    assert shown(part) == sorted(ROWS.items())[100:200]
    assert {shard.guarantee for response in part for shard in response.shards} == {pb.ANY}


def test_scan_reflects_acknowledged_writes_and_deletes(endpoints: Endpoints) -> None:
    for number in range(5):
        key = b"fresh:%d" % number
        batch(endpoints, [put(key, b"v")])
        assert [name for name, _ in shown(pages(endpoints, prefix=b"fresh:"))] == [key]
        batch(endpoints, [BatchItem(delete=pb.DeleteRequest(key=key))])
        assert shown(pages(endpoints, prefix=b"fresh:")) == []


def keys_of_shards(endpoints: Endpoints) -> int:
    return sum({shard_id: keys for (shard_id, _), (_, keys, _) in trace(endpoints).replicas.items()}.values())


def test_expired_rows_are_omitted(endpoints: Endpoints) -> None:
    keys_before = keys_of_shards(endpoints)
    batch(endpoints, [put(b"brief:%d" % number, b"v", ttl_ms=1) for number in range(20)])
    batch(endpoints, [put(b"brief:long", b"v", ttl_ms=600_000)])
    time.sleep(0.05)
    responses = pages(endpoints, prefix=b"brief:")
    assert [entry.key for response in responses for entry in response.entries] == [b"brief:long"]
    assert responses[0].entries[0].expire_time_ms > 0
    assert sum(response.count for response in pages(endpoints, prefix=b"brief:", count_only=True)) == 1
    # Sweeping is written to the shards' logs: not while another test watches these.
    wait_until(lambda: keys_of_shards(endpoints) <= keys_before + 1, "expired rows are swept", max_pause_s=0.1)


def test_pages_of_large_rows_are_bounded(endpoints: Endpoints) -> None:
    large = {b"large:%d" % number: bytes(300_000) for number in range(6)} | {b"large:9": bytes(16 * MIB)}
    for key, value in large.items():
        batch(endpoints, [put(key, value)])
    responses = pages(endpoints, prefix=b"large:", limit_bytes=MIB)
    assert shown(responses) == sorted(large.items())
    assert all(
        response.ByteSize() < MIB + 10_000
        for response in responses
        if b"large:9" not in [row.key for row in response.entries]
    )
    batch(endpoints, [BatchItem(delete=pb.DeleteRequest(key=key)) for key in large])


def test_bad_input_is_named_and_changes_nothing(rows: Endpoints) -> None:
    token = page(rows, prefix=PREFIX, limit=10).next_page_token

    def all_of_them() -> None:
        for fields, words in (
            ({"start": b"b", "end": b"a"}, ("start", "end")),
            ({"limit": 10_001}, ("limit", "10001", "10000")),
            ({"limit": 0xFFFFFFFF}, ("limit", "4294967295")),
            ({"limit_bytes": 1 << 31}, ("limit_bytes", "2147483648", str(4 * MIB))),
            ({"prefix": b"k" * 1_025}, ("prefix", "1025", "1024")),
            ({"prefix": PREFIX, "page_token": token[:-1]}, ("page_token", "corrupt")),
            ({"prefix": b"other", "page_token": token}, ("page_token", "another scan")),
            ({"keys_only": True, "count_only": True}, ("count_only",)),
            ({"options": pb.ReadOptions(consistency=77)}, ("options.consistency", "77")),  # type: ignore[arg-type]
            ({"options": pb.ReadOptions(read_mode=77)}, ("options.read_mode", "77")),  # type: ignore[arg-type]
            ({"options": pb.ReadOptions(session_revision=7)}, ("options.session_revision",)),
        ):
            answer = page(rows, **fields)  # type: ignore[arg-type]
            assert (answer.status.code, len(answer.entries)) == (pb.Status.INVALID_ARGUMENT, 0), fields
            names(answer.status.message, *words)
        refused(rows.gateway.raw(SCAN, GARBAGE), "INVALID_ARGUMENT", "flotta.kv.v1.ScanRequest")

    changes_nothing(rows, all_of_them)
