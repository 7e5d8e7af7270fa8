"""What the native checks make of clients' requests, and the words of each refusal."""

from __future__ import annotations

import re
from pathlib import Path
from random import Random
from typing import Any

import pytest
from flotta_cluster.error_info import NO_INFO, ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.requests.request_limits import TTL_MS_MAX
from flotta_native import RequestRules
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, READ_TXN, TXN, Operation
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, Txn
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_runtime.checks.refusals import SENTENCES
from flotta_runtime.checks.requests import check_part, check_scan_options, check_txn, known_bytes, node_request_of

LIMITS = RequestLimits(value_bytes_max=10)
PLAIN = "without `previous`,"
REQUESTS = {GET: gw.GetRequest, PUT: gw.PutRequest, DELETE: gw.DeleteRequest}
UNKNOWN_FIELDS = b"\xa0\x7f\x01\xa9\x7f" + bytes(8)  # a varint and a fixed64
PUT_K = {"put": {"key": b"k"}}
ACROSS = "in a transaction across shards"


def node_request(kind: int, **fields: Any) -> Operation:
    return node_request_of(kind, REQUESTS[kind](**{"key": b"k"} | fields), LIMITS)


def test_each_native_rule_has_a_sentence() -> None:
    source = (Path(__file__).parents[4] / "native/src/fast_path/refusal.rs").read_text("utf-8")
    assert re.findall(r"^    ([A-Z]\w+),$", source, re.MULTILINE) == list(SENTENCES)


@pytest.mark.parametrize(
    ("kind", "fields", "expected"),
    [
        (GET, {"head_only": True, "ctx": {"request_id": "id"}}, {"head_only": True}),
        (GET, {"options": {"consistency": gw.STRONG, "max_staleness_ms": 5}}, {}),
        (GET, {"options": {"consistency": gw.EVENTUAL, "read_mode": gw.READ_YOUR_WRITES}}, {}),
        (
            GET,
            {"options": {"read_mode": gw.READ_YOUR_WRITES, "session_revision": 7, "session_shard_count": 2}},
            {"read_mode": gw.READ_YOUR_WRITES, "session_revision": 7},
        ),
        (PUT, {"value": bytes(10), "ctx": {"request_id": "id"}}, {"value": bytes(10), "request_id": "id"}),
        (
            PUT,
            {"options": {"ttl_ms": TTL_MS_MAX, "if_version_equals": 7}},
            {"ttl_ms": TTL_MS_MAX, "if_version_equals": 7},
        ),
        (PUT, {"options": {"if_version_equals": 0}}, {"if_not_exists": True}),
        (DELETE, {"options": {"if_version_equals": 0}}, {"if_version_equals": 2**64 - 1}),
    ],
)
def test_request_for_the_node(kind: Any, fields: dict[str, Any], expected: dict[str, Any]) -> None:
    assert node_request(kind, **fields) == Operation(kind=kind, key=b"k", **expected)


@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        (GET, {"key": b""}, "Key cannot be empty"),
        (DELETE, {"key": bytes(1025)}, "key is 1025 bytes long; the limit is 1024"),
        (GET, {"ctx": {"request_id": "é" * 129}}, "ctx.request_id is 258 bytes long; the limit is 256"),
        (PUT, {"ctx": {"tenant_id": "t" * 257}}, "ctx.tenant_id is 257 bytes long; the limit is 256"),
        (PUT, {"ctx": {"principal": "p" * 257}}, "ctx.principal is 257 bytes long; the limit is 256"),
        (GET, {"options": {"consistency": -1}}, "options.consistency has the unknown value -1"),
        (GET, {"options": {"read_mode": 3}}, "options.read_mode has the unknown value 3"),
        (
            GET,
            {"options": {"session_revision": 1}},
            "options.session_revision has an effect only with options.read_mode READ_YOUR_WRITES; set both",
        ),
        (PUT, {"options": {"durability": 4}}, "options.durability has the unknown value 4"),
        (
            DELETE,
            {"options": {"require_idempotency": True}},
            "ctx.request_id is empty, but options.require_idempotency needs one",
        ),
        (PUT, {"options": {"ttl_ms": 2**64 - 1}}, f"options.ttl_ms is {2**64 - 1}; the limit is {TTL_MS_MAX}"),
        (
            PUT,
            {"options": {"if_not_exists": True, "if_version_equals": 1}},
            "options.if_not_exists and options.if_version_equals are mutually exclusive",
        ),
        (DELETE, {"options": {"if_not_exists": True}}, "options.if_not_exists does not apply to a delete"),
        (DELETE, {"options": {"ttl_ms": 1}}, "options.ttl_ms does not apply to a delete"),
    ],
)
def test_invalid_request(kind: int, fields: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        node_request(kind, **fields)
    assert caught.value.message == message


def test_refusal_has_reason_field_size_and_limit() -> None:
    with pytest.raises(PayloadTooLarge) as large:
        node_request(PUT, value=bytes(11))
    assert large.value.info == ErrorInfo(ErrorReason.VALUE_TOO_LARGE, "value", 11, 10)
    with pytest.raises(InvalidArgument) as long:
        check_txn(Txn(failure=[PUT_K, {"delete": {"range_end": bytes(1026)}}]), LIMITS)
    assert long.value.info == ErrorInfo(ErrorReason.TOO_LONG, "txn.failure[1].range_end", 1026, 1025)
    with pytest.raises(InvalidArgument, match="a scan reads them all") as scan:
        check_scan_options(ScanRequest(options=gw.ReadOptions(session_revision=1)))
    assert scan.value.info == NO_INFO


def test_unknown_and_duplicate_fields_count_as_in_protobuf() -> None:
    put = gw.PutRequest.FromString(b"\x12\x01a\x12\x01k" + UNKNOWN_FIELDS)
    assert node_request_of(PUT, put, LIMITS) == Operation(kind=PUT, key=b"k")
    known = Txn(success=[PUT_K]).SerializeToString()
    assert check_txn(Txn.FromString(UNKNOWN_FIELDS + known), LIMITS).serialised == known


def test_checks_leave_absent_messages_absent() -> None:
    table = CrossShardRequest.Table()
    assert not check_part(table.txn, LIMITS, has_queries=True).writes
    scan = ScanRequest()
    check_scan_options(scan)
    assert table.SerializeToString() == scan.SerializeToString() == b""


@pytest.mark.parametrize(
    ("step", "kind", "makes_rows", "version"),
    [
        ({"get": {"key": b"k", "range_end": b""}}, READ_TXN, False, 1),
        ({"delete": {"key": b"k", "previous": True}}, TXN, False, 1),
        ({"touch": {"key": b"k"}}, TXN, True, 1),
        ({"rewrite": {"key": b"k"}}, TXN, True, 2),
        ({"put_unless": {"key": b"k", "unless_key": b"k"}}, TXN, True, 2),
        ({"restore": {"key": b"k", "create_time_ms": 1}}, TXN, True, 3),
        ({"bounded_add": {"key": b"k", "min": 0, "max": 0}}, TXN, True, 3),
    ],
)
def test_effects_of_a_step(step: Any, kind: int, makes_rows: bool, version: int) -> None:
    checked = check_txn(Txn(compares=[Compare(key=b"first")], failure=[step]), RequestLimits())
    assert (checked.first_key, checked.kind) == (b"first", kind)
    assert (checked.makes_rows, checked.version) == (makes_rows, version)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({}, "txn has neither compares nor steps"),
        ({"success": [PUT_K] * 10_001}, "txn has 10001 compares and steps; the limit is 10000"),
        ({"compares": [{"range_end": b""}] * 1_001}, "txn has 1001 ranges; the limit is 1000"),
        ({"success": [PUT_K], "answer": b"a"}, "txn.answer is only for functions"),
        ({"success": [PUT_K, {}]}, "txn.success[1] is empty, or of a kind that this release does not support"),
        ({"compares": [{}]}, "txn.compares[0].key must not be empty"),
        ({"compares": [{"key": b"k", "target": 4}]}, "txn.compares[0].target has the unknown value 4"),
        ({"compares": [{"key": b"k", "relation": -2}]}, "txn.compares[0].relation has the unknown value -2"),
        (
            {"compares": [{"key": b"k", "relation": Compare.LESS}]},
            "txn.compares[0].relation must be EQUAL or NOT_EQUAL for EXISTS, which has no order",
        ),
        ({"compares": [{"key": b"k", "version": 7}]}, "txn.compares[0].version is set, but target is EXISTS"),
        ({"compares": [{"key": b"k", "value": b"v"}]}, "txn.compares[0].value is set, but target is EXISTS"),
        (
            {"compares": [{"key": b"k", "target": Compare.VERSION, "value": b"v"}]},
            "txn.compares[0].value is set, but target is VERSION",
        ),
        ({"compares": [{"key": b"k", "target": Compare.ROWS}]}, "txn.compares[0].value has 0 bytes; a digest of rows"),
        ({"failure": [{"get": {"key": b"b", "range_end": b"a"}}]}, "txn.failure[0].key comes after its range_end"),
        (
            {"success": [{"put_unless": {"key": b"a", "unless_key": b"k"}}], "failure": [PUT_K]},
            "txn.success[0].unless_key must be the key of a put_unless in the same list and shard",
        ),
        ({"success": [{"bounded_add": {"key": b"k"}}]}, "txn.success[0].value may need 20 bytes, and the limit is 10"),
        ({"success": [{"add": {"key": b"k"}}]}, "txn.success[0].value may need 20 bytes, and the limit is 10"),
        ({"success": [{"restore": {"key": b"k"}}]}, "txn.success[0].create_time_ms must be at least 1"),
        ({"success": [{"touch": {"key": b"k", "ttl_ms": TTL_MS_MAX + 1}}]}, "txn.success[0].ttl_ms is 4398046511105;"),
    ],
)
def test_invalid_transaction(fields: dict[str, Any], message: str) -> None:
    with pytest.raises((InvalidArgument, PayloadTooLarge)) as caught:
        check_txn(Txn(**fields), LIMITS)
    assert caught.value.message.startswith(message)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"min": 1, "max": 0}, "txn.success[0].min is greater than its max"),
        ({"min": 0, "max": -1}, "txn.success[0].min is greater than its max"),
        ({"ttl_ms": TTL_MS_MAX + 1}, "txn.success[0].ttl_ms is 4398046511105;"),
    ],
)
def test_invalid_bounded_add(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        check_part(Txn(success=[{"bounded_add": {"key": b"k", **fields}}]), RequestLimits())
    assert caught.value.message.startswith(message)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"failure": [PUT_K]}, "txn.failure and txn.answer must be empty"),
        ({"compares": [{"range_end": b""}]}, "txn.compares[0].target must be ROWS for a range"),
        *(
            ({"success": [PUT_K, step]}, f"txn.success[1] must be a put, a bounded_add or a delete of one key, {PLAIN}")
            for step in (
                {"get": {"key": b"k"}},
                {"touch": {"key": b"k"}},
                {"put": {"key": b"k", "previous": True}},
                {"delete": {"key": b"k", "previous": True}},
                {"delete": {"key": b"k", "range_end": b""}},
            )
        ),
    ],
)
def test_valid_transaction_that_cannot_span_shards(fields: dict[str, Any], message: str) -> None:
    check_txn(Txn(**fields), LIMITS)
    with pytest.raises(InvalidArgument) as caught:
        check_part(Txn(**fields), LIMITS)
    assert caught.value.message == f"{message} {ACROSS}"


INCREMENT_WITH_TTL: dict[str, Any] = {
    "compares": [{"key": b"k"}],
    "success": [{"add": {"key": b"k", "number": 1}}],
    "failure": [{"add": {"key": b"k", "number": 1}}, {"touch": {"key": b"k", "ttl_ms": 9}}],
}


@pytest.mark.parametrize(
    ("fields", "is_simple"),
    [
        (INCREMENT_WITH_TTL, True),
        ({"success": [PUT_K] * 2_000}, True),
        ({"compares": [{"key": b"k"}]}, False),
        ({"compares": [{"range_end": b""}], "success": [PUT_K]}, False),
        ({"success": [PUT_K], "failure": [{"get": {"key": b"k"}}]}, False),
        ({"success": [{"put": {"key": b"k", "previous": True}}]}, False),
        ({"success": [{"delete": {"key": b"k", "previous": True}}]}, False),
        ({"success": [{"restore": {"key": b"k", "create_time_ms": 1}}]}, True),
        ({"success": [{"put": {"value": b"no key"}}]}, False),
    ],
)
def test_transactions_that_a_lane_takes(fields: dict[str, Any], is_simple: bool) -> None:
    assert RequestRules.is_simple_txn(Txn(**fields).SerializeToString()) == is_simple


def test_a_lane_takes_only_the_encoding_of_protobuf() -> None:
    """Otherwise a retry that Python proposes would have another fingerprint."""
    rng = Random(1)
    taken = 0
    for _ in range(20_000):
        data = bytearray(Txn(**INCREMENT_WITH_TTL).SerializeToString())
        at = rng.randrange(len(data))
        data[at : at + rng.randrange(3)] = rng.choices((0, 1, 2, 3, 4, 8, 10, 16, 18, 26, 34, 128), k=rng.randrange(3))
        if RequestRules.is_simple_txn(bytes(data)):
            taken += 1
            assert known_bytes(Txn.FromString(bytes(data))) == data
    assert taken > 1_000
