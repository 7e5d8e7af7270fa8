"""The gateway gives a transaction's puts the positions that storage nodes will give them."""

import pytest
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.queries import QueryRanges
from flotta_gateway.core.index_positions import add_heads, extract
from flotta_proto.flotta.indexes_pb2 import ExtractRequest
from flotta_proto.flotta.kv_pb2 import ScanResponse
from flotta_proto.flotta.txn_pb2 import IndexRead
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from flotta_runtime.checks.requests import check_index_reads
from flotta_storage.core.index_catalog import POSITION_AT, IndexSpec
from flotta_storage.core.keys import data_key
from flotta_storage.core.rows import encode_row

TAG = {"path": "$tag", "type": "STR"}
TEXT = {"path": "a", "type": "STR", "default_part": b"s:none#"}
LIST = {"path": "a", "type": "STR", "is_list": True}
VALUES = [b'{"a": "x"}', b'{"a": ["x", "y", "x"]}', b'{"a": []}', b'{"a": 1}', b"{}", b"7", b"", b"\xff"]


def index_of(*fields, extraction=2, unique=False):
    return IndexDefinition(name="i", fields=fields, extraction=extraction, unique=unique)


@pytest.mark.parametrize("unique", [False, True])
@pytest.mark.parametrize(("field", "extraction"), [(TEXT, 0), (TEXT, 2), (LIST, 2)])
def test_positions_equal_those_of_stored_rows(field, extraction, unique):
    index = index_of(TAG, field, extraction=extraction, unique=unique)
    rows = [{"key": key, "value": value} for key in (b"k", b"{t}k", b"!q{t}") for value in VALUES]
    request = ExtractRequest(index=index, rows=rows)
    for row, answer in zip(request.rows, extract(request, "default"), strict=True):
        entries = IndexSpec.of(index).entries([(data_key(row.key), encode_row(1, 2, 3, 0, row.value))])
        assert answer.positions == [entry[POSITION_AT:] for entry in entries]


@pytest.mark.parametrize(
    ("index", "rows", "problem"),
    [
        (index_of(), [], "fields has 0 entries"),
        (index_of(TEXT, extraction=9), [], "from a newer release"),
        (index_of({"path": "a", "type": "DECIMAL"}, extraction=0), [], "its extraction cannot read"),
        (index_of({"path": "$updated", "type": "DATETIME"}), [], "gets only at the commit"),
        (index_of(TEXT), [{}] * 1_001, "rows has 1001 entries; the limit is 1000"),
        (index_of(TEXT), [{"key": b"k" * 1_025}], "a key in rows is 1025 bytes"),
    ],
)
def test_invalid_request_is_refused(index, rows, problem):
    with pytest.raises(InvalidArgument, match=problem):
        list(extract(ExtractRequest(index=index, rows=rows), "default"))


def page_with_heads(row_count):
    keys = [b"%d" % number for number in range(row_count)]
    page = ScanResponse(entries=[{"key": key, "value": b'{"a": ["x", "y", "z"]}'} for key in keys], positions=keys)
    add_heads(page, index_of(LIST), QueryRanges({b"s:x#": b"", b"s:z#": b""}, b"", b""), keys_only=True)
    return page


def test_row_has_a_position_for_each_matching_item_up_to_the_limit():
    page = page_with_heads(5_000)
    assert page.positions[:4] == [b"s:x#0", b"s:z#0", b"s:x#1", b"s:z#1"]
    assert not any(entry.value for entry in page.entries)
    with pytest.raises(InvalidArgument, match="more than 10000 items"):
        page_with_heads(5_001)


def test_ranges_of_a_commit_are_limited_in_number_and_size():
    largest = IndexRead(start=b"a" * 2_048, end=b"b" * 2_048)
    check_index_reads([largest] * 1_024 + [IndexRead()] * 1_976)
    with pytest.raises(InvalidArgument, match="3001 queries; the limit is 3000"):
        check_index_reads([IndexRead()] * 3_001)
    with pytest.raises(InvalidArgument, match="starts and ends in queries"):
        check_index_reads([largest] * 1_025)
