"""The rows of request ids, and their sweep. The tests of the applier cover lookups and records."""

from __future__ import annotations

import pytest
from flotta_embedded.testing import SimEngine
from flotta_replica.dedup import (
    ROW_KEY_BYTES_MAX,
    encode_record,
    expiry_key,
    fingerprint,
    row_key,
    row_of_expiry_key,
    split_row_key,
    sweep,
)
from flotta_replica.overlay import Layer
from hypothesis import given
from hypothesis import strategies as st

MARK = fingerprint(b"payload")


def layer() -> Layer:
    engine = SimEngine()
    engine.create("s")
    return Layer(engine.view("s"))


@given(
    table=st.binary(max_size=255),
    key=st.binary(max_size=300),
    request_id=st.binary(min_size=1, max_size=256),
    at_ms=st.integers(0, (1 << 64) - 1),
)
def test_keys_can_be_parsed_back(table: bytes, key: bytes, request_id: bytes, at_ms: int) -> None:
    row = row_key(table, key, request_id)
    assert split_row_key(row) == (table, key, request_id)
    assert row_of_expiry_key(expiry_key(at_ms, row)) == row


def test_errors_name_the_limits() -> None:
    with pytest.raises(ValueError, match="request id of 0 bytes"):
        row_key(b"t", b"k", b"")
    with pytest.raises(ValueError, match="request id of 257 bytes"):
        row_key(b"t", b"k", b"x" * 257)
    with pytest.raises(ValueError, match="over 255 or 65535"):
        row_key(b"t", b"k" * (ROW_KEY_BYTES_MAX + 1), b"id")


def test_standalone_sweep_is_bounded() -> None:
    overlay = layer()
    for at in range(7):
        row = row_key(b"t", b"k", b"%d" % at)
        overlay.write([(row, encode_record(at, MARK, b"")), (expiry_key(at, row), b"")])
    assert sweep(overlay, 100, 99, 10) == 0
    assert sweep(overlay, 100, 103, 3) == 3
    assert sweep(overlay, 100, 103, 3) == 1
    assert len(list(overlay.scan(b"q", b"r"))) == 2 * 3
