"""Clients without an SDK query an index with values as text."""

import json

import pytest
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta.indexes_pb2_grpc import IndexesStub, IndexQueriesStub
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.slow_splits import ask, put

ROWS = {
    b"a": {"who": "Zoë #1", "n": -5, "at": "2027-01-01T00:30:00+01:00", "price": "19.90", "paid": True},
    b"b": {"who": "Zoë #1", "n": 10, "at": "2027-01-01T00:00:00Z", "price": "2", "paid": False},
    b"c": {"who": "\\N", "n": 9},
    b"d": {"n": 1},
    b"e": {"who": "", "n": 2},
}
INDEXES = {
    "who": {"who": "STR", "n": "INT"},
    "folded": {"who": "STR_IGNORE_CASE"},
    "at": {"at": "DATETIME"},
    "price": {"paid": "BOOL", "price": "DECIMAL"},
}
ZOE = {"values": ["Zoë #1"]}


@pytest.fixture(scope="module")
def cluster():
    with small_cluster(shards=2) as calm:
        for key, row in ROWS.items():
            put(calm, key, json.dumps(row).encode())
        for name, fields in INDEXES.items():
            index = {"name": name, "fields": [{"path": path, "type": kind} for path, kind in fields.items()]}
            ask(calm, IndexesStub, "Create", pb.CreateIndexRequest(table="default", index=index))
        calm.wait(5_000)
        yield calm


def query(cluster, request):
    return cluster.call(IndexQueriesStub, "QueryText", request)


@pytest.mark.parametrize(
    ("index", "conditions", "keys"),
    [
        ("who", {"equals": [ZOE]}, b"ab"),
        ("who", {"equals": [ZOE], "start": "-4"}, b"b"),
        ("who", {"equals": [ZOE], "end": "10"}, b"a"),
        ("who", {"equals": [ZOE], "scan": {"reverse": True}}, b"ba"),
        ("who", {"equals": [{"values": ["\\N"]}]}, b"c"),
        ("who", {"equals": [{"values": [""]}]}, b"e"),
        ("who", {"equals": [{"or_null": True}]}, b"d"),
        ("who", {"equals": [{"values": ["\\N", "Zoë #1"], "or_null": True}]}, b"adcb"),
        ("who", {"equals": [{}]}, b""),
        ("who", {"start": ""}, b"eabc"),
        ("who", {"end": ""}, b""),
        ("folded", {"prefix": "zO"}, b"ab"),
        ("at", {"end": "2026-12-31T23:59:59.999999999Z"}, b"a"),
        ("price", {"equals": [{"values": ["true"]}, {"values": ["19.9"]}]}, b"a"),
    ],
)
def test_pages_have_the_matching_rows_in_order(cluster, index, conditions, keys):
    request = pb.TextQueryRequest(index=index, **conditions)
    request.scan.limit = 1
    returned = b""
    while True:
        page = query(cluster, request)
        assert page.status.code == Status.OK, page.status
        returned += b"".join(entry.key for entry in page.entries)
        if not page.next_page_token:
            break
        request.scan.page_token = page.next_page_token
    assert returned == keys


@pytest.mark.parametrize(
    ("conditions", "field"),
    [
        ({"equals": [ZOE, {"values": ["ten"]}]}, "equals[1]"),
        ({"equals": [ZOE], "start": "1" * 27}, "start"),
        ({"equals": [ZOE], "end": ""}, "end"),
        ({"equals": [ZOE, {}, {}]}, "equals"),
        ({"equals": [ZOE, {}], "start": "1"}, "equals"),
        ({"equals": [{"values": ["x"] * 1_001}]}, "equals[0]"),
        ({"equals": [{"values": ["x" * 1_025]}]}, "equals[0]"),
        ({"prefix": ""}, "prefix"),
        ({"prefix": "a", "end": "b"}, "prefix"),
    ],
)
def test_bad_condition_is_refused_with_its_field(cluster, conditions, field):
    status = query(cluster, pb.TextQueryRequest(index="who", **conditions)).status
    assert (status.code, status.info.field) == (Status.INVALID_ARGUMENT, field)


def test_unknown_condition_is_refused(cluster):
    request = pb.TextQueryRequest.FromString(pb.TextQueryRequest(index="who").SerializeToString() + b"\x78\x01")
    assert query(cluster, request).status.code == Status.INVALID_ARGUMENT


def test_missing_index_and_table_have_their_own_codes(cluster):
    assert query(cluster, pb.TextQueryRequest(index="other")).status.code == Status.NOT_FOUND
    assert query(cluster, pb.TextQueryRequest(table="other", index="who")).status.code == Status.NO_TABLE
