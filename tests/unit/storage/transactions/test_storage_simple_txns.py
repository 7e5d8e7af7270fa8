"""Which transactions are simple, so that a node proposes them without Python."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from flotta_cluster.errors import ServiceError
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.requests.txn_checks import point_keys
from flotta_cluster.values import NUMBER_MAX
from flotta_native import simple_txn_keys
from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, GetStep, PutStep, Step, Txn
from flotta_runtime.checks.requests import check_txn
from flotta_storage.core import keys
from google.protobuf.message import DecodeError

KEYS = (b"a", b"b", b"c", b"d")
VALUES = (b"", b"1", b"11", b"2")
ADDENDS = (0, 1, -1, -11, NUMBER_MAX, -NUMBER_MAX - 1)


def some_txn(rng: Random, revision: int) -> Txn:
    """Most are simple."""
    txn = Txn()
    for _ in range(rng.choice((0, 1, 1, 2))):
        target: Any = rng.choice((Compare.EXISTS, Compare.VALUE, Compare.VERSION))
        relation: Any = rng.randrange(2 if target == Compare.EXISTS else 4)
        version = rng.choice((0, max(0, revision - rng.randrange(4))))
        txn.compares.add(
            key=rng.choice(KEYS), target=target, relation=relation, value=rng.choice(VALUES), version=version
        )
    written = rng.choices(KEYS, k=rng.choice((1, 1, 2, 2)))
    unless_key = rng.choice(written) if rng.random() < 0.2 else None
    for key in written:
        put = {"key": key, "value": rng.choice(VALUES), "ttl_ms": rng.choice((0, 0, 1, 2, 50))}
        if unless_key is not None:
            txn.success.add(put_unless={**put, "unless_key": unless_key})
        elif rng.random() < 0.2:
            txn.success.add(add={"key": key, "number": rng.choice(ADDENDS)})
        elif rng.random() < 0.25:
            txn.success.add(rewrite=put)
        elif rng.random() < 0.4:
            txn.success.add(delete=DeleteStep(key=key))
        else:
            txn.success.add(put=put)
    return txn


def test_simple_transactions_are_valid_and_unchanged_in_python() -> None:
    rng, simple = Random(1), 0
    for _ in range(6_000):
        data = bytearray(some_txn(rng, 300).SerializeToString())
        at = rng.randrange(len(data))
        data[at : at + rng.randrange(2)] = rng.choices((0, 1, 2, 3, 4, 8, 10, 18, 24, 26, 32, 128), k=rng.randrange(3))
        found = simple_txn_keys(bytes(data))
        if found is None:
            continue
        simple += 1
        try:
            txn = Txn.FromString(bytes(data))
            txn.DiscardUnknownFields()
            assert check_txn(txn, RequestLimits(100)).writes
        except (DecodeError, ServiceError) as error:
            pytest.fail(f"{data!r}: {error}")
        assert txn.SerializeToString() == data
        assert found == [keys.data_key(key) for key in dict.fromkeys(point_keys(txn))]
    assert simple > 1_000


PUT = Step(put=PutStep(key=b"a"))


@pytest.mark.parametrize(
    "txn",
    [
        Txn(compares=[Compare(key=b"a")]),
        Txn(compares=[Compare(key=b"a", range_end=b"")], success=[PUT]),
        Txn(compares=[Compare(key=b"a", relation=Compare.LESS)], success=[PUT]),
        Txn(compares=[Compare(key=b"a")] * 1_024, success=[PUT]),
        Txn(success=[PUT, PUT]),
        Txn(success=[PUT], failure=[PUT]),
        Txn(success=[PUT], answer=b"x"),
        Txn(success=[Step(get=GetStep(key=b"a"))]),
        Txn(success=[Step(put=PutStep(key=b"a", previous=True))]),
        Txn(success=[Step(put=PutStep(key=b"a", ttl_ms=(1 << 42) + 1))]),
        Txn(success=[Step(put=PutStep(key=bytes(1025)))]),
        Txn(success=[Step(put=PutStep(value=b"no key"))]),
        Txn(success=[Step(delete=DeleteStep(key=b"a", range_end=b""))]),
    ],
)
def test_other_transactions_are_left_to_python(txn: Txn) -> None:
    assert simple_txn_keys(txn.SerializeToString()) is None
