"""Which conditions on values the client decides, and how."""

from __future__ import annotations

import pytest
from flotta._core.value_comparisons import holds, needs_client
from flotta._core.values import Values
from flotta_proto.flotta.txn_pb2 import Compare, Txn


def condition(relation: str, value: bytes) -> Compare:
    return Compare(key=b"k", target=Compare.VALUE, relation=relation, value=value)


@pytest.mark.parametrize(
    ("less", "greater"),
    [
        (b"9", b"10"),
        (b"-2", b"-1"),
        (b"9.50", b"10"),
        (b"009", b"010"),
        (b"9" * 5_000, b"1" + b"0" * 5_000),
        (b"10", b"a"),
    ],
    ids=["counter", "negative", "fraction", "padded", "long", "text"],
)
def test_numbers_are_ordered_by_value(less: bytes, greater: bytes) -> None:
    assert holds(condition("GREATER", less), greater, None)
    assert holds(condition("LESS", greater), less, None)
    for stored in (less, None):
        assert not holds(condition("GREATER", less), stored, None)
        assert not holds(condition("GREATER", greater), stored, None)
        assert not holds(condition("LESS", less), stored, None)


@pytest.mark.parametrize(
    ("relation", "value", "kind", "incremented", "expected"),
    [
        ("GREATER", b"10", None, b"other", True),
        ("LESS", b"10", int, b"other", True),
        ("LESS", b"10", str, b"k", True),
        ("LESS", b"10", str, b"other", False),
        ("LESS", b"12e4", None, b"k", False),
        ("EQUAL", b"10", None, b"k", False),
        ("EQUAL", b"[]", list, b"other", True),
    ],
)
def test_shard_decides_what_it_can(
    relation: str, value: bytes, kind: type | None, incremented: bytes, expected: bool
) -> None:
    txn = Txn(failure=[{"add": {"key": incremented}}])
    assert needs_client(condition(relation, value), txn, None if kind is None else Values(kind)) == expected
