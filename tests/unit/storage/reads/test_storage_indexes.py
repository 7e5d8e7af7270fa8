"""Secondary indexes in a shard's state machine: maintenance, builds, uniqueness, splits and cursors."""

import json
from random import Random
from unittest.mock import patch

import pytest
from flotta_consensus.api import NoFailpoints
from flotta_proto.flotta.cross_shard_pb2 import Finish, Prepare
from flotta_proto.flotta.mirror_pb2 import Step
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_storage.applier import runs
from flotta_storage.calls.calls_command import RoundKind
from flotta_storage.core import keys
from flotta_storage.core.index_catalog import POSITION_AT, IndexPhase, IndexSpec, SecondRules
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.core.shard_state import FORMAT_TIMED_IDS_LEDGER
from flotta_storage.core.writes import WriteKind
from flotta_storage.cross_shard.part_commands import finish_payload, prepare_payloads
from flotta_storage.deletion.clear_command import ClearKind, clear_payload
from flotta_storage.indexes.build_commands import VIOLATIONS_MAX, build_payload, define_payload, tighten_payload
from flotta_storage.mirrors.mirror_command import StepKind, begin_payload, mirror_payload
from flotta_storage.replicas.digest import digest
from flotta_storage.split.child_machines import begin_children, complete_children
from flotta_storage.split.early_copy import ChildPlan, EarlyCopy
from flotta_storage.split.split_commands import Split, SplitKind, prune_payload, split_payload
from flotta_storage.txns.txn_command import TxnKind

from tests.harness.storage.log_entries import txn_payload, write_payload
from tests.unit.storage.indexed_shard import PLAIN, Shard, document, txn_of
from tests.unit.storage.split_children import CHILDREN, REGISTRY, T0, VOTERS, content, entry, make, records

pytestmark = pytest.mark.slow

UNIQUE = PLAIN._replace(unique=True)
STRICT = PLAIN._replace(rules=SecondRules(is_strict=True))
PLAN = ChildPlan("default", 3, {child.shard_index: child.group for child in CHILDREN})


def check_entries(machine):
    expected = []
    for row_key, row in machine.view().scan(keys.DATA_PREFIX, keys.DATA_END):
        field = json.loads(value_of(row))["a"]
        part = "-:#" if field is None else f"s:{field}#" if isinstance(field, str) else "!"
        expected.append(part.encode() + row_key[1:])
    assert [key[POSITION_AT:] for key, _ in machine.view().scan(b"i", b"j")] == sorted(expected)


@pytest.mark.parametrize("spec", [PLAIN, UNIQUE, STRICT])
@pytest.mark.parametrize("seed", range(3))
def test_entries_follow_all_writers_however_the_log_is_batched(spec, seed):
    shard, other, random, ready_steps = Shard(), Shard(), Random(seed), 0
    for step, _ in enumerate(shard.churn(random, 900)):
        if step == 40:
            shard.do(define_payload(1, [spec]))
        if random.random() < 0.2:
            other.do(*shard.log[len(other.log) :])
            assert content(other.machine) == content(shard.machine)
        if step > 40 and shard.index.phase is IndexPhase.READY:
            ready_steps += 1
            check_entries(shard.machine)
            rows = shard.machine.view().scan(keys.DATA_PREFIX, keys.DATA_END)
            live = [
                value_of(row) for _, row in rows if row.endswith(b'"}') and not header_of(row).expired(shard.now_ms)
            ]
            assert not spec.unique or len(live) == len(set(live))
    assert ready_steps > 100
    assert not any(key.startswith(keys.PENDING_ENTRY_PREFIX) for key, _ in content(shard.machine))


def test_early_and_late_children_are_equal():
    shard, late, random = Shard(), Shard(), Random(1)
    shard.load(**{f"{letter}{number}": "a" for letter in "kz" for number in range(12)})
    shard.do(define_payload(1, [PLAIN]))
    copy = EarlyCopy(shard.machine, PLAN, begin_children(shard.engine, PLAN, NoFailpoints(), large=False))
    for _ in shard.churn(random, 150):
        if copy.pending:
            copy.step(2)
    assert shard.do(split_payload(T0, Split(3, 1, VOTERS, CHILDREN))) is SplitKind.SPLIT
    assert shard.index.phase is IndexPhase.FILLING
    children = complete_children(copy, records(shard.machine), REGISTRY)()
    late.do(*shard.log)
    assert not late.do(define_payload(2, []))
    late.build()
    assert list(map(content, make(late.engine, late.machine))) == list(map(content, children))
    visible = late.query().part.count
    assert late.do(prune_payload(0)).rows and late.query().part.count == visible
    for machine in (late.machine, *children):
        check_entries(machine)
        assert machine.kept_row(keys.SHARD_KEY)[0] > FORMAT_TIMED_IDS_LEDGER


def test_drop_removes_entries_and_is_not_undone_by_an_older_map():
    shard = Shard(UNIQUE)
    shard.put("x", "a")
    shard.prepare(y="b")
    copy = EarlyCopy(shard.machine, PLAN, {})
    assert shard.do(define_payload(3, [])) and not shard.do(define_payload(2, [UNIQUE]))
    assert not copy.is_valid
    assert not any(key.startswith((b"i", keys.PENDING_ENTRY_PREFIX)) for key, _ in content(shard.machine))
    assert shard.put("z", "a").kind is WriteKind.OK


def test_large_clear_must_cover_all_rows():
    shard = Shard(PLAIN)
    shard.load(z="a", **{f"k{number}": "a" for number in range(1_001)})
    assert shard.do(clear_payload(T0, 1, b"k", b"l")).kind is ClearKind.CHANGING
    assert shard.do(clear_payload(T0, 1, b"k", b"")).kind is ClearKind.DONE
    assert shard.index.phase is IndexPhase.READY
    check_entries(shard.machine)


@pytest.mark.parametrize(("end", "phase"), [(b"l", IndexPhase.FILLING), (b"", IndexPhase.READY)])
def test_mirror_step_that_deletes_unread(end, phase):
    shard = Shard(PLAIN)
    shard.do(begin_payload(1))
    shard.load(z="a", **{f"k{number}": "a" for number in range(1_001)})
    step = Step(after={"copy": 1}, cleared={"end": end}, rows=[{"key": b"k1", "value": document("a"), "version": 1}])
    step.before.copy = 1
    assert shard.do(mirror_payload(T0, 1, step.SerializeToString())).kind is StepKind.DONE
    assert shard.index.phase is phase
    shard.build()
    check_entries(shard.machine)


def test_duplicates_are_refused_and_recorded():
    shard = Shard(UNIQUE)
    shard.put("holder", "a")
    assert shard.prepare(x="a").encoded == b"\x05name"
    assert shard.call("x", "a", "4", is_single=False).kind is RoundKind.CHANGED
    for _ in range(2):
        assert shard.put("x", "a", request_id="1").violation == b"\x05name"
        outcomes = [shard.txn("2", x="a"), shard.decide("3", x="a"), shard.call("x", "a", "4").earlier[0][1]]
        assert {(outcome.kind, outcome.encoded) for outcome in outcomes} == {(TxnKind.REFUSED, b"\x05name")}
        shard.put("holder", "b")
    assert shard.machine.view().get(b"dx") is None
    assert shard.put("x", 7).violation == b"\x06name"


def test_check_stops_at_the_first_of_many_holders(monkeypatch):
    shard, seen, key_of = Shard(UNIQUE), [], IndexSpec.key_of
    shard.load(**{f"k{number}": "a" for number in range(500)})
    shard.prepare(other="b")
    monkeypatch.setattr(IndexSpec, "key_of", lambda spec, stored: seen.append(stored) or key_of(spec, stored))
    assert shard.put("x", "a").kind is WriteKind.VIOLATION
    assert len(seen) < 10


def test_swaps_nulls_and_expired_rows_are_not_duplicates():
    shard = Shard(UNIQUE)
    assert shard.txn(x="a", y="a").kind is TxnKind.REFUSED
    assert shard.txn(x="a", y="ab", v=None, w=None).kind is shard.txn(x="ab", y="a", ttl_ms=5).kind is TxnKind.DONE
    shard.now_ms += 5
    assert shard.put("z", "a").kind is WriteKind.OK
    assert shard.put("y", "a").kind is WriteKind.VIOLATION


def test_open_part_locks_its_old_and_new_values():
    shard = Shard(UNIQUE)
    shard.put("x", "a", ttl_ms=5)
    vote = shard.prepare(x="c").vote
    shard.now_ms += 5
    for field in "ac":
        assert shard.put("y", field, request_id=field).kind is WriteKind.LOCKED
        assert shard.txn(y=field).vote == shard.call("y", field).vote == vote.revision
        assert shard.prepare(y=field).is_locked
    ranges = [(b"s:a", b"s:b"), (b"s:b", b"s:c"), (b"s:c", b"")]
    assert [shard.query(start=start, end=end).locked for start, end in ranges] == [{b"x"}, set(), {b"x"}]
    shard.finish(vote)
    assert [shard.put("y", field, request_id=field).kind for field in "ac"] == [WriteKind.OK, WriteKind.VIOLATION]


def test_verification_waits_for_parts_from_before_the_backfill_ended():
    shard = Shard()
    shard.put("x", "a")
    shard.do(define_payload(1, [UNIQUE]))
    vote = shard.prepare(y="a").vote
    assert shard.build() is IndexPhase.VERIFYING
    shard.finish(vote)
    assert shard.build() is IndexPhase.DUPLICATES


@pytest.mark.parametrize("rows_max", [1, 100])
def test_restored_duplicates_are_listed_until_repaired(rows_max):
    shard = Shard(UNIQUE)
    for number in range(20):
        shard.put(f"m{number}", "0", ttl_ms=1)
        shard.now_ms += 1
    shard.load(**{f"{side}{number}": str(number) for side in "az" for number in range(7)})
    for number in range(7):
        assert shard.build(rows_max) is IndexPhase.DUPLICATES
        assert len(shard.index.violations) == min(VIOLATIONS_MAX, 7 - number)
        assert list(map(UNIQUE.key_of, shard.index.violations[0])) == [b"a%d" % number, b"z%d" % number]
        assert shard.put("new", str(number)).kind is WriteKind.VIOLATION
        assert shard.put(f"a{number}", str(number)).kind is shard.put(f"z{number}", None).kind is WriteKind.OK
    assert shard.build(rows_max) is IndexPhase.READY


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("limits", [{"rows_max": 7}, {"rows_max": 200}, {"bytes_max": 999}])
def test_pages_return_each_live_row_once(reverse, limits):
    shard, rows = Shard(PLAIN), {f"k#{number}": str(number % 11) for number in range(300)}
    shard.load(bad=1, **rows)
    shard.put("expired", "5", ttl_ms=1)
    shard.now_ms += 1
    seen, rest = [], b""
    while rest or not seen:
        part = shard.query(reverse=reverse, **limits, **{"end" if reverse else "start": rest}).part
        seen += zip(part.keys, [KeyValue.FromString(row).key.decode() for row in part.entries], strict=True)
        rest = part.rest
    assert seen == sorted(((f"s:{field}#{key}".encode(), key) for key, field in rows.items()), reverse=reverse)
    assert shard.query(count_only=True).part.count == 300
    assert shard.query(start=b"!", end=b'"').part.keys == [b"!bad"]


async def test_digest_finds_a_stale_entry():
    shard = Shard(PLAIN)
    shard.put("x", "a")
    before = await digest(shard.replica)
    shard.engine.write(shard.engine.spaces()[0], [(PLAIN.bounds[0] + b"s:b#x", b"")], [])
    after = await digest(shard.replica)
    assert (before.wrong_index, after.wrong_index) == ("", "index 'name'")
    assert before.indexes_sha256 != after.indexes_sha256
    assert shard.query().part.count == 1


UNIQUE_LIST = UNIQUE._replace(rules=SecondRules(is_strict=True, list_at=0, skips_queues=True))


def test_strict_index_refuses_an_invalid_row_from_every_kind_of_write():
    shard = Shard(STRICT)
    assert shard.put("a", 7).kind is WriteKind.VIOLATION
    assert shard.txn(a="x", b=7).kind is TxnKind.REFUSED
    assert shard.call("a", 7).kind is RoundKind.REFUSED
    assert shard.prepare(a=7).kind is TxnKind.REFUSED
    assert shard.decide("id", a=7).kind is TxnKind.REFUSED
    assert not list(shard.machine.view().scan(keys.DATA_PREFIX, keys.DATA_END))
    assert shard.txn(a="x", b="x").kind is not TxnKind.REFUSED


def test_strict_index_refuses_an_invalid_put_that_its_batch_overwrites():
    shard = Shard(STRICT)
    puts = [write_payload(T0, b"a", document(field), False, 1, 0, 0, False, "") for field in (7, "x")]
    first, second = shard.machine.apply_many([entry(2 + len(shard.log) + at, put) for at, put in enumerate(puts)])
    assert (first.kind, second.kind is WriteKind.VIOLATION) == (WriteKind.VIOLATION, False)


def writes_in_one_run(kind, field):
    """Entries that write the field, and end with a valid row or none."""
    if kind == "puts":
        return [write_payload(T0, b"a", document(value), False, 1, 0, 0, False, "") for value in (field, "x")]
    if kind == "transactions":
        return [txn_payload(T0, 1, b"a", "", txn_of(a=value).SerializeToString()) for value in (field, "x")]
    prepare = Prepare(attempt={"id": bytes(16)}, group=10, epoch=1, txn=txn_of(a=field))
    payloads = [prepare_payloads[2](T0, prepare.SerializeToString())]
    if kind == "aborted part":
        payloads.append(finish_payload(T0, Finish(attempt_id=bytes(16)).SerializeToString()))
    return payloads


@pytest.mark.parametrize("kind", ["puts", "transactions", "part", "aborted part"])
@pytest.mark.parametrize("field", ["valid", 7])
def test_strict_index_checks_only_doubtful_runs_entry_by_entry(kind, field):
    machine = Shard(STRICT).machine
    kept = {key: machine.kept_row(key) for key in REGISTRY.kept_rows}
    with patch.object(runs, "first_obstacle", wraps=runs.first_obstacle) as check:
        made = runs.apply_run(machine.view(), kept, writes_in_one_run(kind, field), machine.applied_index() + 1, T0)
    assert check.called == (field != "valid")
    assert len(made.results) == (2 if field == "valid" and kind in ("puts", "transactions") else 1)


@pytest.mark.parametrize("spec", [STRICT, STRICT._replace(unique=True)])
def test_strict_build_reports_live_invalid_rows_until_they_are_repaired(spec):
    shard = Shard()
    shard.put("expired", 7, ttl_ms=1)
    shard.now_ms += 2
    for number in range(VIOLATIONS_MAX + 2):
        shard.put(f"k{number}", 7)
    shard.do(define_payload(1, [spec]))
    for number in range(VIOLATIONS_MAX + 2):
        assert shard.build() is IndexPhase.DUPLICATES
        assert [spec.key_of(entry) for entry in shard.index.violations[0]] == [b"k%d" % number]
        shard.put(f"k{number}", str(number))
    assert shard.build() is IndexPhase.READY


def test_strict_build_waits_for_a_part_from_before_the_index():
    shard = Shard()
    vote = shard.prepare(a=7).vote
    shard.do(define_payload(1, [STRICT]))
    assert shard.build() is IndexPhase.VERIFYING
    shard.finish(vote)
    assert shard.build() is IndexPhase.DUPLICATES


def test_index_that_becomes_strict_keeps_serving_and_finds_earlier_invalid_rows():
    shard = Shard(STRICT._replace(rules=SecondRules()))
    shard.put("a", "x")
    vote = shard.prepare(b=7).vote
    assert shard.do(tighten_payload(2, [STRICT]))
    assert shard.put("c", 7).kind is WriteKind.VIOLATION
    assert shard.build() is IndexPhase.VERIFYING
    shard.finish(vote)
    assert shard.query().part.count == 1
    assert shard.build() is IndexPhase.DUPLICATES
    shard.put("b", "y")
    assert shard.build() is IndexPhase.READY
    check_entries(shard.machine)


def test_index_that_becomes_strict_during_its_build_continues_it():
    shard = Shard()
    shard.load(a="x", b="y", c="z")
    shard.do(define_payload(1, [STRICT._replace(rules=SecondRules())]), build_payload(0, PLAIN.id, 2))
    shard.do(tighten_payload(2, [STRICT]))
    assert (shard.index.phase, shard.index.rows) == (IndexPhase.FILLING, 2)
    assert shard.build() is IndexPhase.READY
    check_entries(shard.machine)


def test_strict_index_accepts_restored_rows_and_reports_them():
    shard = Shard(STRICT)
    shard.load(a=7)
    assert shard.machine.view().get(keys.data_key(b"a")) is not None
    assert shard.build() is IndexPhase.DUPLICATES


def test_unique_list_lets_one_row_hold_each_item():
    shard = Shard(UNIQUE_LIST)
    for key, items in [("a", ["x", "y", "x"]), ("b", []), ("c", []), ("a", ["y", "z"]), ("b", ["x"])]:
        assert shard.put(key, items).kind is not WriteKind.VIOLATION
    assert shard.put("c", ["w", "z"]).kind is WriteKind.VIOLATION
    assert shard.txn(a=["x"], b=["y", "z"]).kind is not TxnKind.REFUSED


def test_only_a_unique_index_refuses_the_rows_of_queues():
    assert Shard(UNIQUE_LIST).put("!q{mail}b/1", ["x"]).kind is WriteKind.VIOLATION
    shard = Shard(UNIQUE_LIST._replace(unique=False))
    assert shard.put("!q{mail}b/1", 7).kind is not WriteKind.VIOLATION
    assert not list(shard.machine.view().scan(*PLAIN.bounds))


@pytest.mark.parametrize("reverse", [False, True])
def test_range_over_a_list_returns_a_row_at_each_item(reverse):
    shard = Shard(UNIQUE_LIST._replace(unique=False))
    shard.put("a", ["x", "z"])
    shard.put("expired", ["x", "y"], ttl_ms=1)
    shard.put("b", ["y", "z"])
    shard.now_ms += 2
    expected = sorted([b"s:x#a", b"s:y#b", b"s:z#a", b"s:z#b"], reverse=reverse)
    assert list(shard.query(reverse=reverse).part.keys) == expected
    part = shard.query(reverse=reverse, rows_max=3).part
    assert (list(part.keys), part.rest) == (expected[:3], expected[3] + b"\x00" * reverse)


def test_build_step_of_a_list_index_writes_a_bounded_number_of_entries():
    shard = Shard()
    for key in "abcdefgh":
        shard.put(key, [str(number) for number in range(1_000)])
    shard.do(define_payload(1, [UNIQUE_LIST._replace(unique=False)]), build_payload(0, PLAIN.id))
    assert (shard.index.phase, shard.index.rows) == (IndexPhase.FILLING, 5)
    assert shard.build(1_024) is IndexPhase.READY
    assert len(list(shard.machine.view().scan(*PLAIN.bounds))) == 8_000
