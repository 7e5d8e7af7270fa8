"""A shard's chunk of a scan matches a model for any bounds, and is read in small steps between other work."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest
from flotta_cluster.hashing import shard_index
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, READ_YOUR_WRITES, KeyValue, Status
from flotta_replica.merged_keys import KeyRanges, merge_scans
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.rows import encode_row
from flotta_storage.core.shard_state import Stage, new_shard_state
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.scans.chunks import STEP_ROWS, Chunk
from flotta_storage.scans.scan_requests import RUNNING_MAX
from hypothesis import given
from hypothesis import strategies as st

from tests.harness.storage.native_reader import read_part
from tests.unit.storage.handler_setup import Setup, get, put
from tests.unit.storage.storage_support import DictView

pytestmark = pytest.mark.slow

NOW_MS = 1_000
KEYS = st.binary(min_size=1, max_size=3)
BOUNDS = st.binary(max_size=3)


class StreamedView(DictView):
    def stream_ranges(self, ranges: KeyRanges) -> Any:
        return merge_scans(self, ranges)


def view_of(rows: dict[bytes, tuple[bytes, int]], count: int = 1) -> DictView:
    """Keys with their values and expiries, in the store of shard 0 of `count`."""
    stored = dict(new_shard_rows("shard-0", "default", 0, count))
    stored |= {b"d" + key: encode_row(7, 1, 2, expire_ms, value) for key, (value, expire_ms) in rows.items()}
    return StreamedView(stored)


def piece(
    view: DictView, count: int = 1, stop_after: int = 0, step_rows: int = STEP_ROWS, **fields: Any
) -> pb.ScanPart:
    """The whole piece, or what it is after so many steps."""
    state = new_shard_state("shard-0", "default", 0, count)
    scan = pb.ScanRange(**{"rows_max": 1 << 16, "bytes_max": 1 << 20, **fields})
    return read_part(view, state, scan, NOW_MS, steps_max=stop_after, step_rows=step_rows)


def everything(view: DictView, count: int, bounds: dict[str, Any], reverse: bool, **fields: Any) -> list[bytes]:
    """The keys of all pieces, each beginning where the one before it says that the rest begins."""
    results: list[bytes] = []
    for _ in range(1_000):
        part = piece(view, count, **bounds, reverse=reverse, **fields)
        results += part.keys
        if not part.rest:
            return results
        bounds["end" if reverse else "start"] = part.rest
    raise AssertionError("it does not end")


@given(
    st.dictionaries(KEYS, st.tuples(st.binary(max_size=90), st.sampled_from([0, NOW_MS, NOW_MS + 1])), max_size=60),
    *(BOUNDS, BOUNDS, st.booleans(), st.integers(1, 3), st.integers(1, 5), st.sampled_from([0, 80, 200, 1 << 20])),
    st.sampled_from([1, 3, 128]),
)
def test_chunks_add_up_to_the_rows_of_the_model(
    rows: dict[bytes, tuple[bytes, int]],
    start: bytes,
    end: bytes,
    reverse: bool,
    count: int,
    rows_max: int,
    bytes_max: int,
    step_rows: int,
) -> None:
    view = view_of(rows, count)
    expected = sorted(
        (
            key
            for key, (_, expire_ms) in rows.items()
            if key >= start
            and (not end or key < end)
            and shard_index(key, count) == 0
            and (not expire_ms or expire_ms > NOW_MS)
        ),
        reverse=reverse,
    )
    bounds = {"start": start, "end": end, "step_rows": step_rows}
    assert everything(view, count, dict(bounds), reverse, rows_max=rows_max, bytes_max=1 << 20) == expected
    if bytes_max != 80:  # a value may be too large for that, which the caller has to see
        bytes_max = bytes_max and 200
        assert everything(view, count, dict(bounds), reverse, rows_max=3, bytes_max=bytes_max) == expected
    assert everything(view, count, dict(bounds), reverse, rows_max=9, bytes_max=80, keys_only=True) == expected
    counted = piece(view, count, **bounds, reverse=reverse, count_only=True)
    assert (counted.count, list(counted.keys), counted.rest) == (len(expected), [], b"")


def test_a_row_is_shown_as_it_is_stored() -> None:
    part = piece(view_of({b"a": (b"value", 0), b"b": (b"", NOW_MS + 5)}))
    entries = [KeyValue.FromString(entry) for entry in part.entries]
    assert entries == [
        KeyValue(key=b"a", value=b"value", version=7, create_time_ms=1, update_time_ms=2),
        KeyValue(key=b"b", version=7, create_time_ms=1, update_time_ms=2, expire_time_ms=NOW_MS + 5),
    ]
    assert (part.count, part.shard_id, part.shard_index, part.shard_count) == (2, "shard-0", 0, 1)
    only = piece(view_of({b"a": (b"value", 0), b"b": (b"", 0), b"c": (b"x" * 300, 0)}), keys_only=True)
    returned = [KeyValue.FromString(entry) for entry in only.entries]
    assert [(one.key, one.value, one.value_bytes) for one in returned] == [
        (b"a", b"", 5),
        (b"b", b"", 0),
        (b"c", b"", 300),
    ]
    assert all(one.HasField("value_bytes") for one in returned)


@pytest.mark.parametrize("reverse", [False, True])
def test_keys_only_scan_reports_correct_sizes_among_expired_rows(reverse: bool) -> None:
    view = view_of({b"a": (b"1", 0), b"b": (b"22", NOW_MS), b"c": (b"333", 0), b"d": (b"4444", 0)})
    for rows_max, sizes in (
        (9, {b"a": 1, b"c": 3, b"d": 4}),
        (2, {b"c": 3, b"d": 4} if reverse else {b"a": 1, b"c": 3}),
    ):
        part = piece(view, keys_only=True, reverse=reverse, rows_max=rows_max)
        returned = [KeyValue.FromString(entry) for entry in part.entries]
        assert {one.key: one.value_bytes for one in returned} == sizes


def test_oversized_row_is_named_and_returned_alone_on_request() -> None:
    view = view_of({b"a": (b"small", 0), b"b": (b"x" * 5_000, 0), b"c": (b"y" * 5_000, 0)})
    part = piece(view, bytes_max=1_000)
    assert (list(part.keys), part.rest) == ([b"a"], b"b")
    part = piece(view, bytes_max=1_000, start=b"b")
    assert (list(part.keys), part.rest) == ([], b"b")
    part = piece(view, bytes_max=0, start=b"b")
    assert (list(part.keys), part.rest) == ([b"b"], b"c")
    exactly = len(b"a") + len(b"small") + 48  # what a row is counted with
    assert list(piece(view, bytes_max=exactly).keys) == [b"a"]
    assert list(piece(view, bytes_max=exactly - 1).keys) == []


@pytest.mark.parametrize("reverse", [False, True])
def test_stopped_chunk_reports_where_to_resume(reverse: bool) -> None:
    rows = {b"%04d" % number: (b"v", 0) for number in range(3 * STEP_ROWS)}
    part = piece(view_of(rows), stop_after=1, reverse=reverse)
    assert len(part.keys) == STEP_ROWS
    rest = piece(view_of(rows), reverse=reverse, **{"end" if reverse else "start": part.rest})
    assert [*part.keys, *rest.keys] == sorted(rows, reverse=reverse)


def test_scan_makes_progress_through_expired_keys() -> None:
    rows = {b"%04d" % number: (b"v", NOW_MS) for number in range(3 * STEP_ROWS)}
    part = piece(view_of(rows), stop_after=1, rows_max=1)
    assert (part.count, part.rest) == (0, b"%04d\x00" % (STEP_ROWS - 1))


@pytest.mark.parametrize("children", [2, 3])
def test_small_chunk_of_a_shard_that_has_just_split_takes_two_steps(children: int) -> None:
    rows = {b"%04d" % number: (b"v", 0) for number in range(STEP_ROWS)}
    part = piece(view_of(rows, children), children, stop_after=2, rows_max=20)
    assert list(part.keys) == [key for key in rows if shard_index(key, children) == 0][:20]


def test_large_rows_are_not_all_held_at_once() -> None:
    class Counting(StreamedView):
        looked = 0

        def scan(self, *bounds: Any, **how: Any) -> Any:
            for row in super().scan(*bounds, **how):
                self.looked += 1
                yield row

    view = Counting(view_of({b"%04d" % number: (b"v" * 100_000, 0) for number in range(50)}).rows)
    part = piece(view, bytes_max=250_000)
    assert (len(part.keys), view.looked) == (2, 3)


# Through the handler


def scan(**fields: Any) -> pb.Operation:
    reading = {name: fields.pop(name) for name in ("consistency", "read_mode", "session_revision") if name in fields}
    more = {name: fields.pop(name) for name in ("epoch", "deadline_ms", "shard_id") if name in fields}
    asked = pb.ScanRange(**{"rows_max": 100, "bytes_max": 1 << 16, **fields})
    return pb.Operation(kind=pb.SCAN, scan=asked, **reading, **more)


def ended(setup: Setup, *requests: pb.Operation) -> list[pb.Reply]:
    """Begin them all, and run the passes until each has its answer."""
    results: list[pb.Reply] = []
    for call, request in enumerate(requests):
        request.call = call
        request.shard_id = request.shard_id or "shard-0"
    setup.handler.handle(requests, setup.into(results))
    while setup.passes:
        setup.passes.pop(0)()
    return sorted(results, key=lambda reply: reply.call)


def keys_of(reply: pb.Reply) -> list[bytes]:
    assert reply.code == Status.OK, reply
    return list(pb.ScanPart.FromString(reply.value).keys)


def filled(rows: int = 3, **fields: Any) -> Setup:
    setup = Setup(requests_max=5_000, bytes_max=1 << 26)
    setup.run(*(put(b"%04d" % number, **fields) for number in range(rows)))
    return setup


def test_strong_scan_waits_for_a_barrier_and_reports_its_state() -> None:
    setup = filled()
    setup.groups.on_barrier = lambda: setup.run(put(b"late"))
    (reply,) = ended(setup, scan())
    assert keys_of(reply) == [b"0000", b"0001", b"0002", b"late"]
    part = pb.ScanPart.FromString(reply.value)
    assert (part.revision, part.guarantee) == (reply.revision, pb.LINEARIZABLE)
    assert reply.revision == setup.groups.machine.applied_index()
    assert (setup.budget.requests, setup.budget.bytes) == (0, 0)


def test_corruption_and_faults_are_reported_and_other_scans_continue(monkeypatch: pytest.MonkeyPatch) -> None:
    setup, steps = filled(), iter([StateCorrupt("a bad block"), ValueError("ours")])
    step = Chunk.step

    def failing(chunk: Chunk) -> float:
        if (error := next(steps, None)) is not None:
            raise error
        return step(chunk)

    monkeypatch.setattr(Chunk, "step", failing)
    results: list[pb.Reply] = []
    setup.handler.handle([scan(shard_id="shard-0") for _ in range(3)], setup.into(results))
    setup.passes.pop(0)()
    with pytest.raises(ValueError, match="ours"):
        setup.passes.pop(0)()
    while setup.passes:
        setup.passes.pop(0)()
    assert [reply.code for reply in results] == [Status.INTERNAL, Status.INTERNAL, Status.OK]
    assert "no other replica has them" in results[0].message and "ValueError" in results[1].message


@pytest.mark.parametrize(("stage", "open_split"), [(Stage.SERVES, "open"), (Stage.TARGET, None)])
def test_count_leaves_out_the_keys_of_other_shards(monkeypatch, stage, open_split) -> None:
    setup = filled(300)
    state_of = Replica.state
    monkeypatch.setattr(Replica, "state", lambda replica: replace(state_of(replica), shard_count=2, stage=stage))
    monkeypatch.setattr(Replica, "open_split", lambda _: open_split)
    (reply,) = ended(setup, scan(count_only=True, rows_max=1_000))
    assert pb.ScanPart.FromString(reply.value).count == 150


def test_weak_scans_need_no_barrier() -> None:
    setup = filled()
    before = len(setup.groups.barriers)
    (reply,) = ended(setup, scan(consistency=EVENTUAL))
    assert (len(keys_of(reply)), reply.guarantee) == (3, pb.ANY)
    assert len(setup.groups.barriers) == before
    (reply,) = ended(setup, scan(read_mode=READ_YOUR_WRITES, session_revision=4, consistency=EVENTUAL))
    assert reply.guarantee == pb.SESSION
    (reply,) = ended(setup, scan(read_mode=READ_YOUR_WRITES, session_revision=400, consistency=EVENTUAL))
    assert reply.code == Status.PRECONDITION_FAILED


def test_slow_scan_still_sees_one_state() -> None:
    setup = filled(3 * STEP_ROWS)
    results: list[pb.Reply] = []
    request = scan(rows_max=1_000)
    request.shard_id = "shard-0"
    setup.handler.handle([request], setup.into(results))
    passes = 0
    while setup.passes:
        setup.passes.pop(0)()
        passes += 1
        setup.run(*(pb.Operation(kind=pb.DELETE, key=b"%04d" % number) for number in range(3 * STEP_ROWS)))
    assert passes > 3
    assert len(keys_of(results[0])) == 3 * STEP_ROWS


def test_scan_takes_one_step_per_pass_and_interleaves_with_reads() -> None:
    setup = filled(4 * STEP_ROWS)
    results: list[pb.Reply] = []
    for call in range(RUNNING_MAX + 3):
        request = scan(rows_max=1_000)
        request.call, request.shard_id = call, "shard-0"
        setup.handler.handle([request], setup.into(results))
    while setup.passes:
        assert len(setup.passes) == 1, "a pass is one step of one scan"
        setup.passes.pop(0)()
        assert setup.run(get(b"0000"))[0].code == Status.OK
    assert [len(keys_of(reply)) for reply in results] == [4 * STEP_ROWS] * (RUNNING_MAX + 3)


def slow_steps(setup: Setup, step_ms: int) -> Any:
    step = Chunk.step

    def timed_step(chunk: Chunk) -> float:
        setup.clock.advance(step_ms)
        return step(chunk)

    return patch.object(Chunk, "step", timed_step)


@pytest.mark.parametrize(
    ("rows", "step_ms", "other_work_ms", "answered"),
    [
        *((1, 0, 0, 16), (20, 0, 0, 7), (127, 0, 0, 1), (1, 2, 0, 2)),
        *((127, 0, 3, 1), (127, 0, 40, 11), (127, 10, 40, 5), (127, 0, 1_000, 16), (127, 10, 1_000, 7)),
    ],
)
def test_steps_share_a_pass_if_they_are_short_or_other_work_took_long(
    rows: int, step_ms: int, other_work_ms: int, answered: int
) -> None:
    setup = filled(STEP_ROWS)
    results: list[pb.Reply] = []
    setup.handler.handle([scan(shard_id="shard-0", rows_max=rows) for _ in range(20)], setup.into(results))
    setup.clock.advance(other_work_ms)
    with slow_steps(setup, step_ms):
        setup.passes.pop(0)()
    assert len(results) == answered
    while setup.passes:
        setup.passes.pop(0)()
    assert [len(keys_of(reply)) for reply in results] == [rows] * 20


def test_small_page_among_skipped_rows_takes_one_pass() -> None:
    """Expired rows are skipped like those that a split has left."""
    setup = filled(40, ttl_ms=100)
    setup.clock.advance(200)
    kept = [b"%04d" % number for number in range(0, 40, 2)]
    setup.run(*map(put, kept))
    results: list[pb.Reply] = []
    setup.handler.handle([scan(shard_id="shard-0", rows_max=9)], setup.into(results))
    setup.passes.pop(0)()
    assert [keys_of(reply) for reply in results] == [kept[:9]]


def test_half_of_the_timeout_is_reserved_for_the_reply() -> None:
    setup = filled(4 * STEP_ROWS)
    results: list[pb.Reply] = []
    request = scan(rows_max=1_000, deadline_ms=200)
    request.shard_id = "shard-0"
    setup.handler.handle([request], setup.into(results))
    with slow_steps(setup, 60):
        while setup.passes:
            setup.passes.pop(0)()
    part = pb.ScanPart.FromString(results[0].value)
    assert (len(part.keys), part.rest) == (2 * STEP_ROWS, b"%04d\x00" % (2 * STEP_ROWS - 1))


def test_overdue_rows_are_expired_first() -> None:
    setup = filled(2, ttl_ms=1_000)
    setup.run(put(b"lives"))
    assert len(keys_of(ended(setup, scan())[0])) == 3
    setup.clock.advance(2_000)
    before = len(setup.groups.proposals)
    (reply,) = ended(setup, scan())
    assert (keys_of(reply), reply.guarantee) == ([b"lives"], pb.LINEARIZABLE)
    assert len(setup.groups.proposals) == before + 1


def test_only_a_leader_can_expire() -> None:
    setup = filled(2, ttl_ms=1_000)
    setup.clock.advance(2_000)
    setup.groups.leads = False
    (reply,) = ended(setup, scan())
    assert reply.code == Status.NOT_LEADER
    assert len(keys_of(ended(setup, scan(consistency=EVENTUAL))[0])) == 2


def test_stale_map_is_reported_and_an_unknown_epoch_is_served() -> None:
    setup = filled()
    stale, unknown, elsewhere = ended(setup, scan(epoch=9), scan(), scan(shard_id="shard-9"))
    assert (stale.code, elsewhere.code) == (Status.SHARD_MOVED, Status.SHARD_MOVED)
    assert elsewhere.new_node_hint == "host-2:1"
    assert len(keys_of(unknown)) == 3


def test_invalid_scans_are_refused() -> None:
    setup = filled()
    answers = ended(
        setup,
        *(scan(rows_max=0), scan(rows_max=1 << 17), scan(bytes_max=1 << 30), scan(start=b"k" * 1_026)),
        *(scan(end=b"k" * 1_026), scan(consistency=9), scan(start=b"z", end=b"a")),
    )
    assert [reply.code for reply in answers] == [Status.INVALID_ARGUMENT] * 6 + [Status.OK]
    words = ["scan.rows_max is 0", "131072", "1073741824", "1026 bytes", "scan.end", "consistency"]
    assert all(word in reply.message for word, reply in zip(words, answers, strict=False))
    assert keys_of(answers[6]) == []


@pytest.mark.parametrize(("unsent_bytes", "code"), [(0, Status.OK), (100_001, Status.RATE_LIMITED)])
def test_waiting_scans_are_refused_only_if_replies_fill_half_of_the_budget(unsent_bytes, code) -> None:
    setup = Setup(requests_max=100, bytes_max=200_000)
    results: list[pb.Reply] = []
    for call in range(50):
        request = scan(bytes_max=30_000)
        request.call = call
        request.shard_id = "shard-0"
        setup.handler.handle([request], setup.into(results))
    setup.budget.answered(0, 0, held=unsent_bytes)
    assert setup.run(put())[0].code == Status.OK
    while setup.passes:
        setup.passes.pop(0)()
    assert [reply.code for reply in results] == [code] * 50
    assert (setup.budget.requests, setup.budget.bytes) == (0, unsent_bytes)


def test_open_writes_in_most_of_the_budget_do_not_block_a_scan() -> None:
    setup = filled(3)
    assert setup.budget.take(setup.budget.bytes_max * 3 // 4)
    results: list[pb.Reply] = []
    request = scan()
    request.shard_id = "shard-0"
    setup.handler.handle([request], setup.into(results))
    while setup.passes:
        setup.passes.pop(0)()
    assert [reply.code for reply in results] == [Status.OK]


def test_stopping_node_answers_unfinished_scans() -> None:
    setup = filled(4 * STEP_ROWS)
    results: list[pb.Reply] = []
    request = scan(rows_max=1_000)
    request.shard_id = "shard-0"
    setup.handler.handle([request], setup.into(results))
    setup.passes.pop(0)()
    setup.handler.detach()
    assert [reply.code for reply in results] == [Status.UNAVAILABLE]
    while setup.passes:
        setup.passes.pop(0)()
    assert (len(results), setup.budget.requests, setup.budget.bytes) == (1, 0, 0)


@pytest.mark.parametrize(("group", "ahead", "barriers"), [(100, 0, 0), (100, 1, 1), (101, 0, 1)])
def test_the_barrier_of_a_frame_counts_once_its_entry_is_applied(group: int, ahead: int, barriers: int) -> None:
    setup = filled(2, ttl_ms=1_000)
    setup.clock.advance(2_000)
    request, results = scan(shard_id="shard-0"), list[pb.Reply]()
    barrier = pb.ReadBarrier(group_id=group, index=setup.groups.machine.applied_index() + ahead)
    setup.handler.handle([request], setup.into(results), barriers=[barrier])
    while setup.passes:
        setup.passes.pop(0)()
    assert (len(setup.groups.barriers), len(setup.groups.caught_up)) == (barriers, ahead)
    assert (results[0].code, keys_of(results[0])) == (Status.OK, []), "the rows have expired by the clock"
