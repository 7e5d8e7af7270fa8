"""`kv.txn@1` on a machine: compares, steps and their results, and atomicity."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_proto.flotta.txn_pb2 import (
    AddStep,
    Compare,
    DeleteStep,
    GetStep,
    PutStep,
    Step,
    TouchStep,
    Txn,
)
from flotta_storage.core import keys
from flotta_storage.core.resharding.open_merges import CopyPhase
from flotta_storage.core.resharding.open_splits import Child
from flotta_storage.core.shard_state import Stage, decode_state
from flotta_storage.core.txn_limits import RANGE_ROWS_MAX, StepFailure
from flotta_storage.core.writes import Write
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.merge import merge_source
from flotta_storage.split.split_commands import Split, SplitKind, split_payload
from flotta_storage.txns.txn_command import TxnKind

from tests.harness.storage.kv_writes import encode_payload, encode_write
from tests.harness.storage.log_entries import txn_payload
from tests.unit.storage.txn_shard import NOW_MS, Shard

pytestmark = pytest.mark.slow


def put(key: bytes, value: bytes, **more: Any) -> Step:
    return Step(put=PutStep(key=key, value=value, **more))


def get(key: bytes, **more: Any) -> Step:
    return Step(get=GetStep(key=key, **more))


def delete(key: bytes, **more: Any) -> Step:
    return Step(delete=DeleteStep(key=key, **more))


def test_compares_of_a_row() -> None:
    shard = Shard()
    version = shard.put(b"k", b"5")
    there, absent = {"key": b"k"}, {"key": b"none"}
    assert shard.holds(**there) and not shard.holds(**absent)
    assert not shard.holds(**there, relation=Compare.NOT_EQUAL) and shard.holds(**absent, relation=Compare.NOT_EQUAL)
    value, of_version = {"target": Compare.VALUE}, {"target": Compare.VERSION}
    for relation, than_4, than_5 in (
        (Compare.EQUAL, False, True),
        (Compare.NOT_EQUAL, True, False),
        (Compare.GREATER, True, False),
        (Compare.LESS, False, False),
    ):
        assert shard.holds(**there, **value, relation=relation, value=b"4") is than_4
        assert shard.holds(**there, **value, relation=relation, value=b"5") is than_5
        assert not shard.holds(**absent, **value, relation=relation, value=b"5"), "a missing row has no value"
    assert shard.holds(**there, **of_version, version=version) and shard.holds(**absent, **of_version, version=0)
    assert not shard.holds(**there, **of_version, version=0)


def test_compares_of_a_range() -> None:
    shard = Shard()
    versions = [(key, shard.put(key, value)) for key, value in ((b"a", b"1"), (b"b", b"2"), (b"c", b"3"))]
    value: dict[str, Any] = {"target": Compare.VALUE, "value": b"2"}
    assert shard.holds(key=b"a", range_end=b"c", relation=Compare.LESS, **value | {"value": b"3"})
    assert not shard.holds(key=b"a", range_end=b"", relation=Compare.LESS, **value | {"value": b"3"})
    assert shard.holds(key=b"b", range_end=b"", relation=Compare.NOT_EQUAL, target=Compare.VALUE, value=b"1")
    assert not shard.holds(key=b"x", range_end=b"", relation=Compare.NOT_EQUAL, **value), "without rows it is false"
    assert shard.holds(key=b"", range_end=b"") and not shard.holds(key=b"x", range_end=b"")
    rows: dict[str, Any] = {"key": b"a", "range_end": b"c", "target": Compare.ROWS}
    digest = digest_of_rows(versions[:2])
    assert shard.holds(**rows, value=digest)
    shard.put(b"c", b"4")
    assert shard.holds(**rows, value=digest), "it is outside"
    shard.put(b"aa", b"")
    assert not shard.holds(**rows, value=digest)
    assert shard.holds(**rows, value=digest, relation=Compare.NOT_EQUAL)


def test_steps_see_what_earlier_ones_did_and_share_a_revision() -> None:
    shard = Shard()
    old = shard.put(b"b", b"old")
    steps = [put(b"a", b"1"), get(b"a"), put(b"b", b"2", previous=True), delete(b"a", previous=True)]
    steps += [get(b"", range_end=b"")]
    answer = shard.done(Txn(success=steps))
    _, got, replaced, deleted, left = answer.results
    assert [(row.key, row.value, row.version) for row in got.rows] == [(b"a", b"1", answer.version)]
    assert [(row.value, row.version) for row in replaced.rows] == [(b"old", old)]
    assert (deleted.count, deleted.rows[0].value) == (1, b"1")
    assert [(row.key, row.value, row.version) for row in left.rows] == [(b"b", b"2", answer.version)]
    assert answer.version > old


def test_only_one_branch_runs() -> None:
    shard = Shard()
    txn = Txn(
        compares=[Compare(key=b"lock", relation=Compare.NOT_EQUAL)],
        success=[put(b"lock", b"mine")],
        failure=[get(b"lock")],
    )
    assert shard.done(txn).succeeded
    again = shard.done(txn)
    assert (again.succeeded, again.results[0].rows[0].value, again.version) == (False, b"mine", 0)


def test_ranges_are_read_in_pages_and_counted() -> None:
    shard = Shard()
    for number in range(10):
        shard.put(b"%d" % number, b"x" * 100)
    every: dict[str, Any] = {"key": b"", "range_end": b""}
    answer = shard.done(
        Txn(
            success=[
                get(**every, limit=3),
                get(**every, limit=10, reverse=True, keys_only=True),
                get(**every, count_only=True),
                get(**every, bytes_max=250),
                get(**every, bytes_max=1),
            ]
        )
    )
    first, backwards, counted, some, total = answer.results
    assert ([row.key for row in first.rows], first.more) == ([b"0", b"1", b"2"], True)
    assert ([row.key for row in backwards.rows], backwards.more) == ([b"%d" % n for n in range(9, -1, -1)], False)
    assert (counted.count, len(counted.rows)) == (10, 0)
    assert (some.count, some.more, total.count, total.more) == (2, True, 1, True)


def test_a_range_is_deleted_with_its_index_rows() -> None:
    shard = Shard()
    for key in (b"a", b"b", b"c"):
        shard.put(key, b"v", ttl_ms=1_000)
    assert shard.done(Txn(success=[delete(b"a", range_end=b"c")])).results[0].count == 2
    expiries = list(shard.machine.view().scan(keys.EXPIRY_PREFIX, keys.EXPIRY_END))
    assert [keys.split_expiry_key(key)[1] for key, _ in expiries] == [b"c"]
    assert shard.done(Txn(success=[delete(b"none")])).results[0].count == 0


def test_numbers_are_incremented_and_rows_touched() -> None:
    shard = Shard()
    add = Txn(success=[Step(add=AddStep(key=b"hits", number=-5))])
    assert [shard.done(add).results[0].number for _ in range(2)] == [-5, -10]
    shard.put(b"hits", b"7", ttl_ms=1_000)
    shard.done(add)
    touched = shard.done(Txn(success=[Step(touch=TouchStep(key=key, ttl_ms=2_000)) for key in (b"hits", b"none")]))
    assert [result.count for result in touched.results] == [1, 0]
    shard.now_ms += 1_000
    assert shard.done(Txn(success=[get(b"hits")])).results[0].rows[0].value == b"2", "touched, it lives on"
    shard.now_ms += 1_000
    assert not shard.done(Txn(success=[get(b"hits")])).results[0].rows


def test_an_expired_row_is_not_there_and_can_be_replaced() -> None:
    shard = Shard()
    shard.put(b"k", b"old", ttl_ms=1_000)
    shard.now_ms += 1_000
    absent = Txn(compares=[Compare(key=b"k", relation=Compare.NOT_EQUAL)], success=[put(b"k", b"new")])
    assert shard.done(absent).succeeded
    shard.apply(expire_payload(shard.now_ms + 5_000))
    assert shard.done(Txn(success=[get(b"k")])).results[0].rows[0].value == b"new", "no index row was left over"


@pytest.mark.parametrize(
    ("step", "encoded"),
    [
        (Step(add=AddStep(key=b"text", number=1)), bytes((StepFailure.NO_NUMBER,)) + b"text"),
        (Step(add=AddStep(key=b"most", number=1)), bytes((StepFailure.TOO_GREAT,)) + b"most"),
        (get(b"", range_end=b""), bytes((StepFailure.TOO_MUCH_READ,))),
    ],
)
def test_failed_transaction_changes_nothing(step: Step, encoded: bytes) -> None:
    shard = Shard()
    shard.put(b"text", b"1.5")
    shard.put(b"most", b"%d" % ((1 << 63) - 1))
    if step.HasField("get"):
        shard.apply(*(encode_payload(NOW_MS, encode_write(Write(b"%d" % n))) for n in range(RANGE_ROWS_MAX)))
    outcome = shard.run(Txn(success=[put(b"first", b"1"), step]))
    assert (outcome.kind, outcome.encoded) == (TxnKind.REFUSED, encoded)
    assert not shard.holds(key=b"first")


def test_retry_gets_the_first_answer() -> None:
    shard = Shard()
    add = Txn(success=[Step(add=AddStep(key=b"k", number=1))])
    first = shard.run(add, "id")
    shard.now_ms += 599_000
    again = shard.run(add, "id")
    assert (again.duplicate, again.encoded, again.revision) == (True, first.encoded, first.revision)
    other = shard.run(Txn(success=[Step(add=AddStep(key=b"k", number=2))]), "id")
    assert other.kind is TxnKind.DEDUP_CONFLICT
    shard.now_ms += 1_000
    assert not shard.run(add, "id").duplicate, "the window is over"
    assert shard.run(add, f"flotta:{shard.now_ms - 600_000}:x").kind is TxnKind.DEDUP_UNTIMELY
    refused = Txn(success=[Step(add=AddStep(key=b"text", number=1))])
    shard.put(b"text", b"x")
    assert shard.run(refused, "bad").kind is TxnKind.REFUSED
    shard.put(b"text", b"1")
    assert shard.run(refused, "bad").kind is TxnKind.REFUSED, "a refusal is an outcome too"


def test_keys_of_other_shards_are_refused() -> None:
    shard = Shard(shard_count=2)
    state = decode_state(shard.machine.view().get(keys.SHARD_KEY) or b"")
    ours = next(b"%d" % n for n in range(99) if state.owns(b"%d" % n))
    theirs = next(b"%d" % n for n in range(99) if not state.owns(b"%d" % n))
    assert shard.run(Txn(success=[put(ours, b"")]), epoch=1).kind is TxnKind.DONE
    assert shard.run(Txn(success=[put(ours, b""), put(theirs, b"")]), epoch=1).kind is TxnKind.SPREAD
    assert shard.run(Txn(success=[get(ours, range_end=b"")]), epoch=1).kind is TxnKind.SPREAD
    assert shard.run(Txn(success=[put(ours, b"")]), epoch=2).kind is TxnKind.SHARD_MOVED


def test_merge_history_notes_every_row() -> None:
    shard = Shard(shard_count=1)
    shard.put(b"gone", b"")
    shard.apply(merge_source.start_history_payload(NOW_MS))
    assert decode_state(shard.machine.view().get(keys.SHARD_KEY) or b"").stage is Stage.SOURCE
    shard.run(Txn(success=[put(b"a", b"1"), put(b"b", b"2"), delete(b"gone")]), "id")
    page = merge_source.page_of(shard.machine.view(), CopyPhase.CHANGES, b"")
    assert page is not None
    present = {key: row is not None for key, row in page.rows}
    assert {key[1:]: there for key, there in present.items() if key[:1] == b"d"} == {
        b"a": True,
        b"b": True,
        b"gone": False,
    }
    assert sum(key[:1] == b"q" for key in present) == 1


def test_history_page_can_end_within_a_transaction() -> None:
    """Their values may have grown by then, and a page has to fit into a message."""
    shard = Shard()
    shard.apply(merge_source.start_history_payload(NOW_MS))
    names = [b"%02d" % number for number in range(12)]
    shard.run(Txn(success=[put(name, b"x" * (1 << 20)) for name in names]))
    cursor, found, pages = b"", [], 0
    while True:
        page = merge_source.page_of(shard.machine.view(), CopyPhase.CHANGES, cursor)
        assert page is not None and sum(len(row or b"") for _, row in page.rows) <= 2 << 20
        found += [key[1:] for key, _ in page.rows]
        cursor, pages = page.cursor, pages + 1
        if not page.more:
            break
    assert found == names and pages > 5


def test_retry_after_a_split_gets_the_same_answer() -> None:
    shard = Shard()
    spread = Txn(success=[put(b"%d" % number, b"") for number in range(9)])
    first = shard.run(spread, "id")
    state = decode_state(shard.machine.view().get(keys.SHARD_KEY) or b"")
    (kind,) = shard.apply(split_payload(NOW_MS, Split(2, state.conf_index, (1 << 32 | 1,), (Child("t1-1", 9, 1, 1),))))
    assert kind is SplitKind.SPLIT
    assert decode_state(shard.machine.view().get(keys.SHARD_KEY) or b"").owns(b"k"), "by which it was routed"
    assert (shard.run(spread, "id").encoded, shard.run(spread, "other").kind) == (first.encoded, TxnKind.SPREAD)


def test_work_and_memory_are_bounded() -> None:
    shard = Shard()
    shard.apply(*(encode_payload(NOW_MS, encode_write(Write(b"%04d" % n))) for n in range(6_000)))
    counts = [get(b"", range_end=b"", count_only=True)] * 9
    again = shard.run(Txn(success=[delete(b"", range_end=b""), *counts]))
    assert (again.kind, again.encoded) == (TxnKind.REFUSED, bytes((StepFailure.TOO_MUCH_READ,)))
    for number in range(70):
        shard.put(b"long%d" % number, b"x" * (1 << 20))
    for count, kind in ((60, TxnKind.DONE), (70, TxnKind.REFUSED)):
        compares = [Compare(key=b"long%d" % number) for number in range(count)]
        assert shard.run(Txn(compares=compares)).kind is kind
    touches = [Step(touch=TouchStep(key=b"long%d" % number)) for number in range(20)]
    assert shard.run(Txn(success=touches)).kind is TxnKind.REFUSED


@pytest.mark.parametrize("seed", range(8))
def test_it_does_not_matter_which_entries_are_applied_together(seed: int) -> None:
    rng = Random(seed)
    names = [b"%d" % number for number in range(6)]

    def step() -> Step:
        key = rng.choice(names)
        return rng.choice(
            [
                put(key, b"%d" % rng.randrange(9), ttl_ms=rng.choice((0, 40)), previous=True),
                get(key),
                get(key, range_end=b"", limit=rng.randrange(4)),
                delete(key),
                delete(key, range_end=key + b"~", previous=True),
                Step(add=AddStep(key=key, number=3)),
                Step(touch=TouchStep(key=key, ttl_ms=rng.choice((0, 40)))),
            ]
        )

    payloads = []
    for number in range(120):
        stamp_ms = NOW_MS + number * 7
        if rng.random() < 0.4:
            write = Write(rng.choice(names), b"5", delete=rng.random() < 0.3, ttl_ms=0)
            payloads.append(encode_payload(stamp_ms, encode_write(write)))
            continue
        compares = [Compare(key=rng.choice(names), relation=rng.randrange(2))] if rng.random() < 0.5 else []
        txn = Txn(compares=compares, success=[step() for _ in range(rng.randrange(1, 5))], failure=[step()])
        request_id = rng.choice(("", "", f"id-{number // 3}"))
        payloads.append(txn_payload(stamp_ms, 0, b"k", request_id, txn.SerializeToString()))
    together, alone = Shard(), Shard()
    assert together.apply(*payloads) == [result for payload in payloads for result in alone.apply(payload)]
    assert dict(together.machine.view().scan(b"", None)) == dict(alone.machine.view().scan(b"", None))
