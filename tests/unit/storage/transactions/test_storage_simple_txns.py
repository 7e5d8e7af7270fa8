"""Simple transactions have the same outcomes, rows and history notes in the native code as in Python."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from flotta_cluster.errors import ServiceError
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.requests.txn_checks import point_keys
from flotta_cluster.values import NUMBER_MAX
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_native import run_simple_txn, simple_txn_keys
from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, GetStep, PutStep, Step, Txn
from flotta_replica.machine import Machine
from flotta_runtime.checks.requests import check_txn
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.rows import encode_row
from flotta_storage.txns import txn_command
from flotta_storage.txns.txn_command import txn_payload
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


class Notes(list):
    def applied(self, notes) -> None:
        self.extend(notes)


def history(seed: int, make_txn: Callable[[Random, int], Txn] = some_txn) -> list[object]:
    """The outcomes, notes and rows after each batch of entries."""
    rng, notes, now_ms, seen = Random(seed), Notes(), 1_700_000_000_000, []
    rows = new_shard_rows("t1-0", "t1", 0, 1)
    machine = Machine.create(SimEngine(), "g", new_registry(), members=Members((1 << 32 | 1,)), rows=rows)
    machine.record(notes)
    for _ in range(150):
        first, entries = machine.applied_index() + 1, []
        for index in range(first, first + rng.randrange(1, 4)):
            txn, now_ms = make_txn(rng, index), now_ms + rng.randrange(2)
            request_id = rng.choice(("", f"id-{index}", f"id-{index - 1}"))
            payload = txn_payload(now_ms, 0, next(point_keys(txn), b""), request_id, txn.SerializeToString(), version=2)
            entries.append(LogEntry(index, 2, EntryKind.NORMAL, payload))
        seen.append((list(machine.apply_many(entries)), notes[:], list(machine.view().scan(b"", None))))
        notes.clear()
    return seen


@pytest.mark.parametrize("seed", range(3))
def test_the_native_code_does_what_python_does(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    runs = Counter[bool]()

    def counted(*arguments):
        done = run_simple_txn(*arguments)
        if done is not None:
            runs[bool(done[0])] += 1
        return done

    monkeypatch.setattr(txn_command, "run_simple_txn", counted)
    native = history(seed)
    assert runs[True] > 50 and runs[False] > 50, "compares held, and failed"
    monkeypatch.setattr(txn_command, "run_simple_txn", lambda *arguments: None)
    assert native == history(seed)


def test_adds_read_numbers_as_python_does(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = [b"-0", b"007", b"%d" % NUMBER_MAX, b"%d" % -NUMBER_MAX, b"9" * 19, b"-" + b"9" * 19]
    others = [b"", b"-", b"+1", b"--1", b" 1", b"1\n", b"1_0", b"0" * 20, "\u0661".encode()]

    def put_or_add(rng: Random, revision: int) -> Txn:
        if revision % 2:
            return Txn(success=[{"put": {"key": b"a", "value": rng.choice(numbers + others), "ttl_ms": revision % 7}}])
        return Txn(success=[{"add": {"key": b"a", "number": rng.choice(ADDENDS)}}])

    add = Txn(success=[{"add": {"key": b"a"}}]).SerializeToString()
    for text in numbers[:4] + others:
        done = run_simple_txn(add, lambda keys, text=text: [encode_row(1, 1, 1, 0, text)], 2, 2)
        assert (done is not None) == (text in numbers), text
    native = [history(seed, put_or_add) for seed in range(3)]
    monkeypatch.setattr(txn_command, "run_simple_txn", lambda *arguments: None)
    assert native == [history(seed, put_or_add) for seed in range(3)]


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


def test_long_and_malformed_rows_are_left_to_python() -> None:
    txn = Txn(success=[PUT]).SerializeToString()
    assert run_simple_txn(txn, lambda keys: [encode_row(1, 1, 1, 0, b"short")], 2, 2) is not None
    for row in (encode_row(1, 1, 1, 0, bytes(16 << 20)), b"\x09" + bytes(40), b""):
        assert run_simple_txn(txn, lambda keys, row=row: [row], 2, 2) is None
