"""Scan rows, as the native module encodes them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from flotta_proto.flotta.storage_pb2 import ScanPart, ScanRange
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_storage.core.rows import encode_row
from flotta_storage.core.shard_state import new_shard_state
from hypothesis import given
from hypothesis import strategies as st

from tests.harness.storage.native_reader import read_part

NUMBERS = st.integers(0, (1 << 64) - 1)


def part_of(key: bytes, row: bytes, keys_only: bool = False) -> ScanPart:
    view = SimpleNamespace(stream_ranges=lambda _: iter([(b"d" + key, row)]))
    return read_part(view, new_shard_state("shard-0", "default", 0, 1), ScanRange(rows_max=1, keys_only=keys_only))


@given(st.binary(min_size=1, max_size=1024), st.binary(max_size=300), NUMBERS, NUMBERS, NUMBERS, NUMBERS)
def test_row_matches_the_protobuf_encoding(
    key: bytes, value: bytes, version: int, created: int, updated: int, expires: int
) -> None:
    row = encode_row(version, created, updated, expires, value)
    for keys_only, fields in ((False, {"value": value}), (True, {"value_bytes": len(value)})):
        part = part_of(key, row, keys_only)
        message = KeyValue(
            key=key, version=version, create_time_ms=created, update_time_ms=updated, expire_time_ms=expires, **fields
        )
        assert (part.keys, part.entries, part.count) == ([key], [message.SerializeToString()], 1)


def test_another_format_is_an_error() -> None:
    with pytest.raises(ValueError, match="another format"):
        part_of(b"k", b"\x02" + bytes(40))
