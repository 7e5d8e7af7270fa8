"""Scan rows, as the native module encodes them."""

from __future__ import annotations

import pytest
from flotta_native import take_rows
from flotta_proto.flotta.storage_pb2 import ScanPart
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_storage.core.rows import encode_row
from hypothesis import given
from hypothesis import strategies as st

NUMBERS = st.integers(0, (1 << 64) - 1)


@given(st.binary(min_size=1, max_size=1024), st.binary(max_size=300), NUMBERS, NUMBERS, NUMBERS, NUMBERS)
def test_row_matches_the_protobuf_encoding(
    key: bytes, value: bytes, version: int, created: int, updated: int, expires: int
) -> None:
    row = encode_row(version, created, updated, expires, value)
    for keys_only, fields in ((False, {"value": value}), (True, {"value_bytes": len(value)})):
        block, count, _, end, overdue = take_rows(
            [(b"d" + key, row)], 1, [], 0, None, 1, 1 << 20, True, keys_only, False, False, []
        )
        message = KeyValue(
            key=key, version=version, create_time_ms=created, update_time_ms=updated, expire_time_ms=expires, **fields
        )
        part = ScanPart(keys=[key], entries=[message.SerializeToString()])
        assert (block, count, end, overdue) == (part.SerializeToString(), 1, 1, False)


def test_rows_of_an_index_are_listed_under_their_own_positions() -> None:
    live = (b"dk", encode_row(1, 1, 1, 0, b"v"))
    expired = (b"dx", encode_row(1, 1, 1, 5, b"v"))
    positions = [b"a#k", b"b#x", b"c#k", b"d#k"]
    block, *_ = take_rows([live, expired, live, live], 1, [], 9, None, 2, 1 << 20, True, False, False, False, positions)
    assert ScanPart.FromString(block).keys == [b"a#k", b"c#k"]


def test_another_format_is_an_error() -> None:
    with pytest.raises(ValueError, match="another format"):
        take_rows([(b"dk", b"\x02" + bytes(40))], 1, [], 0, None, 1, None, True, False, False, False, [])
