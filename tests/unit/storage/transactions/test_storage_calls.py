"""Functions that run one after the other over one state, and `kv.calls@1`, which applies their writes atomically."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from flotta_cluster.requests.txn_checks import STEPS_MAX
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_proto.flotta.calls_pb2 import CallDone
from flotta_proto.flotta.txn_pb2 import CommitResponse, Told
from flotta_replica.machine import Machine
from flotta_storage.calls.call_txn import CallTxn, Round, TooEarly
from flotta_storage.calls.calls_command import RoundKind, RoundOutcome, calls_payload, done_of
from flotta_storage.command_registry import new_registry
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.keys import SHARD_KEY
from flotta_storage.core.rows import header_of
from flotta_storage.core.shard_state import decode_state
from flotta_storage.core.txn_limits import RANGE_ROWS_MAX
from flotta_storage.core.writes import Write
from flotta_storage.txns.txn_command import TxnKind

from tests.harness.storage.kv_writes import encode_payload, encode_write

NOW_MS = 1_700_000_000_000


class Shard:
    """One replica that applies entries, and runs functions over its state."""

    def __init__(self, shard_count: int = 1, table: str = "t1") -> None:
        rows = new_shard_rows(f"{table}-0", table, 0, shard_count)
        self.machine = Machine.create(SimEngine(), "g", new_registry(), members=Members((1 << 32 | 1,)), rows=rows)
        self.now_ms = NOW_MS

    def apply(self, payload: bytes) -> Any:
        (result,) = self.machine.apply_many([LogEntry(self.machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)])
        return result

    def put(self, key: bytes, value: bytes, ttl_ms: int = 0) -> None:
        self.apply(encode_payload(self.now_ms, encode_write(Write(key, value, ttl_ms=ttl_ms))))

    def round(self, **limits: Any) -> Round:
        raw = self.machine.view().get(SHARD_KEY)
        assert raw is not None
        return Round(self.machine.freeze(), decode_state(raw), self.now_ms, **limits)

    def log(self, its_round: Round, *done: CallDone) -> RoundOutcome:
        entry = its_round.entry()
        entry.done.extend(done)
        outcome = self.apply(calls_payload(self.now_ms, entry))
        assert isinstance(outcome, RoundOutcome)
        return outcome

    def values(self) -> dict[bytes, bytes]:
        return {key[1:]: row[33:] for key, row in self.machine.view().scan(b"d", b"e")}


def add(txn: CallTxn, key: bytes, number: int = 1) -> int:
    total = int(txn.get(key) or b"0") + number
    txn.put(key, b"%d" % total)
    return total


def test_functions_see_earlier_writes_and_commit_together() -> None:
    shard = Shard()
    shard.put(b"a", b"5")
    its = shard.round()
    for expected in (6, 7, 8):
        txn = CallTxn(its)
        assert add(txn, b"a") == expected and not txn.end()
    txn = CallTxn(its)
    add(txn, b"a", 100)
    txn.fail()
    with pytest.raises(RuntimeError, match="after its function had returned"):
        txn.get(b"a")
    txn = CallTxn(its)
    txn.put(b"b", b"1")
    assert [*txn.scan()] == [(b"a", b"8"), (b"b", b"1")]
    assert txn.delete(b"a") and not txn.delete(b"none") and not txn.end()
    outcome = shard.log(its)
    assert outcome.kind is RoundKind.DONE
    assert shard.values() == {b"b": b"1"}


@pytest.mark.parametrize(
    ("read", "other", "elsewhere"),
    [
        (lambda txn: txn.get(b"a"), b"a", b"m"),
        (lambda txn: txn.get(b"c"), b"c", b"m"),
        (lambda txn: [*txn.scan(prefix=b"a")], b"ab", b"m"),
        (lambda txn: [*txn.scan(limit=1)], b"Z", b"m"),
        (lambda txn: [*txn.scan(limit=1, reverse=True)], b"z", b"aa"),
    ],
)
def test_rows_that_were_read_must_be_unchanged(read: Callable[[CallTxn], Any], other: bytes, elsewhere: bytes) -> None:
    for changed in (False, True):
        shard = Shard()
        shard.put(b"a", b"1")
        shard.put(b"b", b"1")
        its = shard.round()
        txn = CallTxn(its)
        read(txn)
        txn.put(b"seen", b"1")
        assert not txn.end()
        if changed:
            shard.put(other, b"2")
        shard.put(elsewhere, b"nobody looked there")
        assert shard.log(its).kind is (RoundKind.CHANGED if changed else RoundKind.DONE)
        assert (b"seen" in shard.values()) is not changed


def test_rows_expiring_meanwhile_count_as_changed_and_leave_no_index() -> None:
    shard = Shard()
    shard.put(b"a", b"1", ttl_ms=10)
    its = shard.round()
    txn = CallTxn(its)
    add(txn, b"a")
    assert not txn.end()
    shard.now_ms += 10
    assert shard.log(its).kind is RoundKind.CHANGED
    its = shard.round()
    txn = CallTxn(its)
    assert add(txn, b"a") == 1 and not txn.end()
    assert shard.log(its).kind is RoundKind.DONE
    assert not [*shard.machine.view().scan(b"t", b"u")], "what expired is in no index any more"


def test_retry_gets_its_first_answer_and_other_calls_rerun() -> None:
    shard = Shard()

    def once(call: bytes, *others: CallDone) -> tuple[Round, RoundOutcome]:
        its = shard.round()
        txn = CallTxn(its)
        add(txn, b"a")
        assert not txn.end()
        stored_answer = Told(refusal="told").SerializeToString()
        return its, shard.log(its, done_of(b"k", "id", call, stored_answer), *others)

    assert once(b"call")[1].kind is RoundKind.DONE
    outcome = once(b"call", done_of(b"k", "new", b"call", b""))[1]
    assert outcome.kind is RoundKind.ANSWERED and [place for place, _ in outcome.earlier] == [0]
    assert Told.FromString(CommitResponse.FromString(outcome.earlier[0][1].encoded).answer).refusal == "told"
    assert once(b"another call")[1].earlier[0][1].kind is TxnKind.DEDUP_CONFLICT
    assert shard.values() == {b"a": b"1"}
    twice = done_of(b"k", "twice", b"call", b"")
    its = shard.round()
    assert shard.log(its, twice, twice).kind is RoundKind.CHANGED, "no call is done beside its own repeat"
    shard.now_ms += 3_600_000
    untimely = done_of(b"k", f"flotta:{NOW_MS}:1", b"call", b"")
    assert shard.log(shard.round(), untimely).earlier[0][1].kind is TxnKind.DEDUP_UNTIMELY


def test_limits_are_per_function_and_a_full_round_ends() -> None:
    shard = Shard()
    txn = CallTxn(shard.round(value_bytes_max=3))
    txn.put(b"a", b"long")
    assert txn.end() == "wrote a value of 4 bytes; the limit is 3"
    for number in range(RANGE_ROWS_MAX + 1):
        shard.put(b"%06d" % number, b"")
    its = shard.round()
    with pytest.raises(ValueError, match="looks at more than 10000 rows"):
        CallTxn(its).scan()
    assert its.is_full
    assert not shard.round().is_full


def test_keys_of_other_shards_are_noticed() -> None:
    shard = Shard(shard_count=2)
    found = set()
    for number in range(20):
        txn = CallTxn(shard.round())
        txn.put(b"%d" % number, b"")
        found.add(txn.spreads())
    assert found == {True, False}
    txn = CallTxn(shard.round())
    txn.scan()
    assert txn.spreads()


def test_deleted_and_recreated_row_counts_as_new() -> None:
    shard = Shard()
    shard.put(b"a", b"1")
    shard.now_ms += 5
    its = shard.round()
    first, second = CallTxn(its), CallTxn(its)
    assert first.delete(b"a") and not first.end()
    second.put(b"a", b"2")
    assert not second.end() and shard.log(its).kind is RoundKind.DONE
    row = shard.machine.view().get(b"da")
    assert row is not None and header_of(row).create_ms == shard.now_ms


def test_limits_count_live_rows_and_cannot_be_suppressed() -> None:
    shard = Shard()
    for number in range(20):
        shard.put(b"%02d" % number, b"")
    its = shard.round()
    for number in range(10):
        txn = CallTxn(its)
        ((key, _),) = txn.scan(limit=1)
        assert key == b"%02d" % number and txn.delete(key) and not txn.end()
    assert [key for key, _ in CallTxn(its).scan(limit=2, reverse=True)] == [b"19", b"18"]
    with pytest.raises(ValueError, match="at least 0"):
        CallTxn(its).scan(limit=-1)
    with pytest.raises(ValueError, match="prefix is empty"):
        CallTxn(its).scan(prefix=b"")
    with pytest.raises(TypeError, match="no truth value"):
        bool(CallTxn(its).scan(prefix=b"none"))
    txn = CallTxn(its)
    with pytest.raises(ValueError, match="more than 10000 keys"):
        for number in range(STEPS_MAX + 1):
            txn.get(b"none %d" % number)
    txn.put(b"caught", b"")
    assert "continued after the error" in txn.end()
    assert b"caught" not in its.written


@pytest.mark.parametrize("between", ["nothing", "another row", "its row", "the round is not done"])
def test_a_round_may_read_what_the_one_before_it_writes(between: str) -> None:
    """It runs while that one is logged. All of it holds if the first one did, and its rows are there still."""
    shard = Shard()
    shard.put(b"a", b"1")
    shard.put(b"gone", b"1")
    first = shard.round(name=b"first")
    txn = CallTxn(first)
    assert add(txn, b"a") == 2 and txn.delete(b"gone") and not txn.end()
    second = shard.round(name=b"second", before=first)
    txn = CallTxn(second)
    assert add(txn, b"a") == 3 and txn.get(b"gone") is None and add(txn, b"b") == 1 and not txn.end()
    txn = CallTxn(second)
    with pytest.raises(TooEarly):
        txn.scan()
    assert txn.is_early
    txn.fail()
    if between == "the round is not done":
        shard.put(b"a", b"5")
    held = shard.log(first).kind is RoundKind.DONE
    assert held is (between != "the round is not done")
    if between.endswith("row"):
        shard.put(b"a" if between == "its row" else b"c", b"9")
    found = shard.log(second).kind
    assert found is (RoundKind.DONE if between in ("nothing", "another row") else RoundKind.CHANGED)
    assert shard.values()[b"a"] == {"its row": b"9", "the round is not done": b"5"}.get(between, b"3")


def test_round_does_not_mistake_another_round_for_its_predecessor() -> None:
    shard = Shard()
    rounds = [shard.round(name=b"earlier")]
    add(txn := CallTxn(rounds[0]), b"a")
    assert not txn.end() and shard.log(rounds[0]).kind is RoundKind.DONE
    rounds.append(shard.round(name=b"lost"))
    add(txn := CallTxn(rounds[1]), b"a")
    assert txn.get(b"other") is None and not txn.end()
    rounds.append(shard.round(name=b"after it", before=rounds[1]))
    assert add(txn := CallTxn(rounds[2]), b"a") == 3 and not txn.end()
    shard.put(b"other", b"now it is there")
    assert [shard.log(one).kind for one in rounds[1:]] == [RoundKind.CHANGED] * 2
    assert shard.values()[b"a"] == b"1"
