"""The index compares of prepares and decides, and the locks that they meet and take."""

import itertools
import json

import pytest
from flotta_cluster.hashing import shard_index
from flotta_cluster.requests.query_checks import QUERIED_ROWS_MAX
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_proto.flotta import cross_shard_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.index_catalog import IndexSpec, SecondRules
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import writers_of
from flotta_storage.core.rows import encode_row
from flotta_storage.core.writes import WriteKind
from flotta_storage.cross_shard import index_compares
from flotta_storage.cross_shard.home_commands import decide_payloads
from flotta_storage.cross_shard.part_commands import finish_payload, prepare_payloads
from flotta_storage.deletion.clear_command import ClearKind, clear_payload
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.indexes.build_commands import build_payload, define_payload
from flotta_storage.txns.txn_command import TxnKind

from tests.harness.storage.log_entries import txn_payload
from tests.harness.storage.shard_entries import write_entry

BY_ROOM = IndexSpec(1, "by_room", False, (("room", 1, b""),), SecondRules())
NAMES = [b"k%d" % number for number in range(8)]
A, B, C, _ = [key for key in NAMES if shard_index(key, 2) == 1]
FOREIGN = next(key for key in NAMES if shard_index(key, 2) == 0)


def booking(key, room, ttl_ms=0):
    return Txn(success=[{"put": {"key": key, "value": json.dumps({"room": room}).encode(), "ttl_ms": ttl_ms}}])


def blue(*rows):
    return pb.IndexCompare(index_id=1, start=b"s:blue#", end=b"s:blue$", digest=digest_of_rows(rows))


class Shard:
    """The second of two shards, which still stores a blue booking of the first."""

    def __init__(self, version=4):
        self._version = version
        self.now_ms = 1_700_000_000_000
        self._numbers = itertools.count()
        foreign = (keys.data_key(FOREIGN), encode_row(1, 1, 1, 0, b'{"room": "blue"}'))
        rows = [*new_shard_rows("t1-1", "t1", 1, 2, has_timed_ids=True), foreign]
        self.machine = Machine.create(SimEngine(), "g", new_registry(), members=Members((1 << 32 | 1,)), rows=rows)
        self.apply(define_payload(1, [BY_ROOM]), build_payload(0, 1))

    def apply(self, *payloads):
        numbered = enumerate(payloads, self.machine.applied_index() + 1)
        return list(self.machine.apply_many([LogEntry(at, 2, EntryKind.NORMAL, data) for at, data in numbered]))

    def write(self, txn):
        return self.apply(txn_payload(self.now_ms, 1, A, "", txn.SerializeToString()))[0]

    def book(self, key, room="blue", ttl_ms=0):
        return key, self.write(booking(key, room, ttl_ms)).revision

    def payload(self, step, *queries, txn=None):
        fields = {"attempt": {"id": b"%016d" % next(self._numbers)}, "epoch": 1, "txn": txn, "queries": queries}
        encoders, message = (prepare_payloads, pb.Prepare) if step == "prepare" else (decide_payloads, pb.Decide)
        return encoders[self._version if queries else 2](self.now_ms, message(**fields).SerializeToString())

    def check(self, step, *queries, txn=None):
        return summary(self.apply(self.payload(step, *queries, txn=txn))[0])

    def abort_all(self):
        for part in read_ledger(self.machine.view()).parts:
            self.apply(finish_payload(self.now_ms, pb.Finish(attempt_id=part.attempt_id).SerializeToString()))


def summary(result):
    if not isinstance(result, Verdict):
        return result.kind.name.lower()
    if result.is_locked:
        return "locked"
    return {Verdict.PREPARED: "holds", Verdict.COMMITTED: "holds", Verdict.CONFLICT: "conflict"}[result.kind]


@pytest.fixture(params=[3, 4])
def shard(request):
    return Shard(request.param)


@pytest.fixture(params=["prepare", "decide"])
def step(request):
    return request.param


def test_a_compare_sees_only_live_valid_rows_of_its_shard_and_range(shard, step):
    row = shard.book(A)
    shard.book(B, ttl_ms=5)
    shard.book(C, room=7)
    shard.now_ms += 5
    assert [shard.check(step, query) for query in (blue(), blue((A, row[1] + 1)))] == ["conflict"] * 2
    assert shard.check(step, blue(row), blue()) == "conflict"
    assert shard.check(step, blue(row)) == "holds"


def test_entries_of_one_batch_see_each_other(shard):
    payloads = [shard.payload("decide", blue(), txn=booking(key, "blue")) for key in (A, B)]
    assert list(map(summary, shard.apply(*payloads))) == ["holds", "conflict"]


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        (booking(B, "blue"), "locked"),
        (booking(A, "red"), "locked"),
        (Txn(success=[{"delete": {"key": A}}]), "locked"),
        (booking(B, "red"), "holds"),
        (Txn(compares=[{"key": A}]), "holds"),
    ],
    ids=["moves in", "moves out", "deletes", "elsewhere", "only reads"],
)
def test_only_an_open_part_that_changes_the_range_is_a_lock(shard, step, written, expected):
    row = shard.book(A)
    assert shard.check("prepare", txn=written) == "holds"
    assert shard.check(step, blue(row)) == expected


@pytest.mark.parametrize(
    ("written", "is_locked"),
    [
        (booking(B, "blue"), True),
        (booking(A, "red"), True),
        (booking(A, "blue"), True),
        (Txn(success=[{"delete": {"key": A}}]), True),
        (booking(B, "blues"), False),
    ],
    ids=["moves in", "moves out", "stays", "deletes", "elsewhere"],
)
def test_a_query_locks_only_its_range(step, written, is_locked):
    shard = Shard()
    assert shard.check("prepare", blue(shard.book(A))) == "holds"
    assert shard.write(written).kind is (TxnKind.LOCKED if is_locked else TxnKind.DONE)
    assert shard.check(step, txn=written) == ("locked" if is_locked else "holds")
    shard.abort_all()
    assert shard.write(written).kind is TxnKind.DONE


def test_each_put_of_a_batch_meets_the_lock_by_itself():
    shard = Shard()
    assert shard.check("prepare", blue()) == "holds"
    puts = [write_entry(shard.now_ms, 1, A, b'{"room": "%s"}' % room) for room in (b"red", b"blue", b"green")]
    assert [result.kind for result in shard.apply(*puts)] == [WriteKind.OK, WriteKind.LOCKED, WriteKind.OK]


def test_a_query_blocks_clears_and_after_a_drop_of_its_index_all_writes():
    shard = Shard()
    assert shard.check("prepare", blue()) == "holds"
    assert shard.apply(clear_payload(shard.now_ms, 1, b"x", b"y"))[0].kind is ClearKind.LOCKED
    shard.apply(define_payload(2, []))
    assert shard.write(booking(A, "red")).kind is TxnKind.LOCKED
    assert shard.apply(write_entry(shard.now_ms, 1, A))[0].kind is WriteKind.LOCKED
    assert shard.write(Txn(success=[{"get": {"key": A}}])).kind is TxnKind.DONE


def test_a_prepare_of_version_3_blocks_all_writes_but_no_read_and_a_decide_blocks_nothing():
    shard = Shard(3)
    assert shard.check("decide", blue()) == "holds"
    assert not read_ledger(shard.machine.view()).parts
    assert shard.check("prepare", blue()) == shard.check("prepare", blue()) == "holds"
    assert shard.write(booking(A, "red")).kind is TxnKind.LOCKED
    assert shard.apply(clear_payload(shard.now_ms, 1, b"x", b"y"))[0].kind is ClearKind.LOCKED
    assert [shard.check(step, txn=booking(A, "red")) for step in ("prepare", "decide")] == ["locked"] * 2
    assert shard.write(Txn(success=[{"get": {"key": A}}])).kind is TxnKind.DONE
    shard.abort_all()
    assert shard.write(booking(A, "red")).kind is TxnKind.DONE


def test_a_found_row_is_not_seen_to_expire_before_the_decision(shard, step):
    row = shard.book(A, ttl_ms=5)
    shard.book(B, "red", ttl_ms=5)
    assert shard.check("prepare", blue(row)) == "holds"
    shard.now_ms += 5
    assert shard.apply(expire_payload(shard.now_ms))[0].swept == 1, "only the red one"
    assert writers_of(shard.machine.view(), [A], shard.now_ms) != [0]
    assert shard.check(step, blue()) == "locked"
    shard.abort_all()
    assert shard.check(step, blue()) == "holds"


def test_a_missing_or_incomplete_index_is_a_conflict(shard, step):
    shard.apply(define_payload(2, []))
    assert shard.check(step, blue()) == "conflict"
    shard.apply(define_payload(3, [BY_ROOM]))
    assert shard.check(step, blue()) == "conflict"
    shard.apply(build_payload(0, 1))
    assert shard.check(step, blue()) == "holds"


def test_a_range_that_has_outgrown_the_row_limit_is_a_conflict(shard, step, monkeypatch):
    assert index_compares.RANGE_ROWS_MAX >= QUERIED_ROWS_MAX, "or a valid request would conflict in every run"
    monkeypatch.setattr(index_compares, "RANGE_ROWS_MAX", 1)
    first = shard.book(A)
    assert shard.check("decide", blue(first)) == "holds"
    shard.book(B)
    assert shard.check(step, blue(first)) == "conflict"


def test_too_many_expired_rows_are_a_conflict_until_they_are_deleted(shard, step, monkeypatch):
    monkeypatch.setattr(index_compares, "RANGE_ROWS_MAX", 1)
    shard.book(A, ttl_ms=5)
    shard.book(B, ttl_ms=5)
    shard.now_ms += 5
    assert shard.check(step, blue()) == "conflict"
    shard.apply(expire_payload(shard.now_ms))
    assert shard.check(step, blue()) == "holds"


def test_too_much_to_read_is_refused(shard, step, monkeypatch):
    monkeypatch.setattr(index_compares, "READ_BYTES_MAX", 90)
    first = shard.book(A)
    assert shard.check("decide", blue(first)) == "holds"
    second = shard.book(B)
    assert shard.check(step, blue(first, second)) == "refused"


def test_finishes_share_one_write_while_a_range_is_locked():
    shard = Shard()
    green = pb.IndexCompare(index_id=1, start=b"s:green#", end=b"s:green$", digest=digest_of_rows([]))
    assert shard.check("prepare", green) == "holds"
    votes = [shard.apply(shard.payload("prepare", txn=booking(key, "blue")))[0].vote for key in (A, B, C)]
    _, *parts = read_ledger(shard.machine.view()).parts
    finishes = [
        pb.Finish(attempt_id=part.attempt_id, decision={"votes": [vote]})
        for part, vote in zip(parts, votes, strict=True)
    ]
    finishes[1].ClearField("decision")
    writes_before = shard.machine.version
    shard.apply(*(finish_payload(shard.now_ms, finish.SerializeToString()) for finish in finishes))
    assert shard.machine.version == writes_before + 1
    assert shard.check("decide", blue((A, votes[0].revision), (C, votes[2].revision))) == "holds"
    assert list(shard.machine.view().scan(keys.PENDING_ENTRY_PREFIX, keys.PENDING_ENTRY_PREFIX + b"\xff")) == []


def test_decides_without_rows_share_one_write_while_a_range_is_locked():
    shard = Shard()
    assert shard.check("prepare", blue()) == "holds"
    queries = [blue(), blue((A, 1)), blue()]
    writes_before = shard.machine.version
    results = shard.apply(
        *(shard.payload("decide", query) for query in queries), shard.payload("decide", txn=booking(A, "blue"))
    )
    assert list(map(summary, results)) == ["holds", "conflict", "holds", "locked"]
    assert shard.machine.version == writes_before + 2
