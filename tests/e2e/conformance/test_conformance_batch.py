"""Batches at a gateway: results keep their positions, bad input changes nothing, and each key keeps its order."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import flotta
import pytest
from flotta import AsyncClient, Delete, Get, Put
from flotta_proto.flotta.kv_pb2 import BatchItem, BatchRequest, BatchResponse
from flotta_proto.kvdb import gateway_pb2 as pb

from tests.harness.cluster.conformance_support import (
    GARBAGE,
    MIB,
    Answer,
    Endpoints,
    Http,
    changes_nothing,
    names,
    refused,
)

BATCH = "/flotta.kv.v1.Kv/Batch"
ITEMS_MAX = 1_000
BYTES_MAX = 33 * MIB // 2


def put(key: bytes, value: bytes = b"v", **fields: Any) -> BatchItem:
    return BatchItem(put=pb.PutRequest(key=key, value=value, **fields))


def get(key: bytes) -> BatchItem:
    return BatchItem(get=pb.GetRequest(key=key))


def delete(key: bytes) -> BatchItem:
    return BatchItem(delete=pb.DeleteRequest(key=key))


def send(endpoints: Endpoints, items: Sequence[BatchItem]) -> Answer:
    return endpoints.gateway.raw(BATCH, BatchRequest(items=items).SerializeToString())


def ask(endpoints: Endpoints, *items: BatchItem) -> list[Any]:
    """Each item's response, in place."""
    answer = send(endpoints, items)
    assert answer.code.name == "OK", answer
    results = BatchResponse.FromString(answer.body).results
    assert [result.WhichOneof("response") for result in results] == [item.WhichOneof("operation") for item in items]
    return [getattr(result, result.WhichOneof("response") or "") for result in results]


def codes(responses: Sequence[Any]) -> list[str]:
    return [pb.Status.Code.Name(response.status.code) for response in responses]


def test_largest_batch_spans_all_shards(endpoints: Endpoints) -> None:
    keys = [b"many-%d" % number for number in range(ITEMS_MAX)]
    puts = ask(endpoints, *(put(key, b"value of " + key) for key in keys))
    assert set(codes(puts)) == {"OK"}
    assert {response.status.shard_id for response in puts} == {"shard-0", "shard-1"}
    gets = ask(endpoints, *map(get, keys))
    assert [(response.kv.key, response.kv.value) for response in gets] == [(key, b"value of " + key) for key in keys]
    assert [response.kv.version for response in gets] == [response.version for response in puts]
    assert set(codes(ask(endpoints, *map(delete, keys)))) == {"OK"}
    assert set(codes(ask(endpoints, *map(get, keys)))) == {"NOT_FOUND"}


def test_items_succeed_and_fail_independently(endpoints: Endpoints) -> None:
    first = pb.WriteOptions(if_not_exists=True)
    ask(endpoints, delete(b"new"))
    assert codes(ask(endpoints, put(b"there"), delete(b"not there"))) == ["OK", "NOT_FOUND"]
    responses = ask(
        endpoints,
        put(b"there", b"again", options=first),
        put(b"new", b"n", options=first),
        put(b"there", b"x", options=pb.WriteOptions(if_version_equals=1)),
        put(b""),
        put(b"k" * 1_025),
        get(b"not there"),
        get(b"there"),
        put(b"idless", options=pb.WriteOptions(require_idempotency=True)),
    )
    assert codes(responses) == [
        *("ALREADY_EXISTS", "OK", "VERSION_MISMATCH", "INVALID_ARGUMENT", "INVALID_ARGUMENT"),
        *("NOT_FOUND", "OK", "INVALID_ARGUMENT"),
    ]
    assert responses[6].kv.value == b"v"
    names(responses[3].status.message, "Key cannot be empty")
    names(responses[4].status.message, "key", "1025", "1024")
    names(responses[7].status.message, "ctx.request_id")


def test_items_of_one_key_run_in_order(endpoints: Endpoints) -> None:
    items = [put(b"ordered", b"%d" % number) for number in range(20)]
    mixed = [item for number, write in enumerate(items) for item in (write, get(b"ordered"), put(b"o-%d" % number))]
    responses = ask(endpoints, *mixed, delete(b"ordered"), get(b"ordered"))
    assert codes(responses) == ["OK"] * 61 + ["NOT_FOUND"]
    values = [response.kv.value for response in responses if isinstance(response, pb.GetResponse) and response.kv.value]
    assert values == [b"%d" % number for number in range(20)]
    versions = [response.version for response in responses[:60:3]]
    assert versions == sorted(set(versions))


def test_request_ids_make_items_idempotent(endpoints: Endpoints) -> None:
    once = pb.WriteOptions(require_idempotency=True)
    items = [put(b"once-%d" % n, ctx=pb.RequestContext(request_id=f"batch-{n}"), options=once) for n in range(10)]
    first = [response.version for response in ask(endpoints, *items)]
    again = ask(endpoints, *items)
    assert ([response.version for response in again], set(codes(again))) == (first, {"OK"})


def test_invalid_batch_changes_nothing(endpoints: Endpoints) -> None:
    def all_of_them() -> None:
        items = [put(b"too-many-%d" % number) for number in range(ITEMS_MAX + 1)]
        refused(send(endpoints, items), "INVALID_ARGUMENT", "items", str(ITEMS_MAX + 1), str(ITEMS_MAX))
        refused(send(endpoints, [put(b"a"), BatchItem()]), "INVALID_ARGUMENT", "items[1]", "get, put or delete")
        large = send(endpoints, [put(b"large-%d" % number, bytes(BYTES_MAX // 3 + 50_000)) for number in range(3)])
        refused(large, "INVALID_ARGUMENT", "items", str(BYTES_MAX))
        assert large.trailers["x-flotta-error"] == "PAYLOAD_TOO_LARGE"
        huge = send(endpoints, [put(b"large-%d" % number, bytes(6 * MIB)) for number in range(3)])
        refused(huge, "RESOURCE_EXHAUSTED", "larger than", str(17 * MIB))
        refused(endpoints.gateway.raw(BATCH, GARBAGE), "INVALID_ARGUMENT", "flotta.kv.v1.BatchRequest")
        assert ask(endpoints) == []

    changes_nothing(endpoints, all_of_them)


def test_batch_of_only_invalid_items_changes_nothing(endpoints: Endpoints) -> None:
    def all_of_them() -> None:
        bad = ask(
            endpoints, put(b""), put(b"k" * 2_000), delete(b""), put(b"k", options=pb.WriteOptions(ttl_ms=1 << 43))
        )
        assert set(codes(bad)) == {"INVALID_ARGUMENT"}

    changes_nothing(endpoints, all_of_them)


def test_largest_value_fits_and_excess_items_fail_individually(endpoints: Endpoints) -> None:
    value = bytes(16 * MIB)
    assert codes(ask(endpoints, put(b"largest", value))) == ["OK"]
    assert codes(ask(endpoints, put(b"small", b"s"))) == ["OK"]
    responses = ask(endpoints, get(b"largest"), get(b"small"), get(b"largest"))
    assert sorted(codes(responses)) == ["OK", "OK", "PAYLOAD_TOO_LARGE"]
    assert responses[1].kv.value == b"s"
    assert codes(ask(endpoints, delete(b"largest"), delete(b"small"))) == ["OK", "OK"]


def test_items_and_requests_are_counted(endpoints: Endpoints) -> None:
    port = Http(int(endpoints.gateway.address.rpartition(":")[2]) + 10_000)

    def counts() -> tuple[float, float]:
        lines = port.call("GET", "/metrics")[1].splitlines()
        operations = [
            line for line in lines if line.startswith('flotta_gateway_requests_total{code="OK",operation="PUT"')
        ]
        handled = [line for line in lines if "grpc_server_handled_total" in line and 'grpc_method="Batch"' in line]
        good = [line for line in handled if 'grpc_code="OK"' in line]
        return tuple(sum(float(line.rpartition(" ")[2]) for line in lines) for lines in (operations, good))  # type: ignore[return-value]

    ask(endpoints, put(b"counted"))
    before = counts()
    ask(endpoints, *(put(b"counted-%d" % number) for number in range(30)))
    after = counts()
    assert (after[0] - before[0], after[1] - before[1]) == (30, 1)


def test_sdk_batches_work(endpoints: Endpoints) -> None:
    """Invalid or oversized requests fail permanently. Reporting overload would cause useless retries."""

    async def all_of_it() -> None:
        async with AsyncClient(endpoints.gateway.address, timeout_ms=20_000) as client:
            results = await client.batch(
                [Put("sdk", "1"), Get("sdk"), Put("sdk", "2", if_absent=True), Delete("sdk")], return_errors=True
            )
            assert isinstance(results[0], int) and isinstance(results[3], int) and results[0] < results[3]
            assert isinstance(results[1], flotta.Entry) and results[1].value == b"1"
            assert isinstance(results[2], flotta.AlreadyExistsError)
            with pytest.raises(flotta.InvalidArgumentError, match="the limit is 1000"):
                await client.batch([Get("k")] * (ITEMS_MAX + 1))
            for value in (bytes(BYTES_MAX // 3 + 50_000), bytes(6 * MIB)):
                with pytest.raises(flotta.PayloadTooLargeError):
                    await client.batch([Put(f"k{n}", value) for n in range(3)])

    asyncio.run(all_of_it())
