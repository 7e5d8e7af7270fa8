"""Rounds of embedded databases, as the native module packs them."""

from __future__ import annotations

import pytest
from flotta_native import pack_round
from flotta_proto.flotta.database_pb2 import Round
from hypothesis import given
from hypothesis import strategies as st

ROWS = st.dictionaries(st.binary(max_size=200), st.none() | st.binary(max_size=20_000), max_size=5)


@given(st.binary(max_size=20), st.binary(max_size=16), st.binary(max_size=16), ROWS, st.booleans())
def test_packed_round_matches_the_protobuf_encoding(
    head: bytes, after: bytes, name: bytes, rows: dict[bytes, bytes | None], kept: bool
) -> None:
    message = Round(after=after, name=name, deleted=[key for key, value in rows.items() if value is None], kept=kept)
    for key, value in rows.items():
        if value is not None:
            message.put.append(key)
            message.values.append(value)
    assert pack_round(head, after, name, rows, kept) == head + message.SerializeToString()


def test_rows_are_bytes() -> None:
    with pytest.raises(TypeError):
        pack_round(b"", b"a", b"n", {b"key": "text"}, False)  # type: ignore[dict-item]
