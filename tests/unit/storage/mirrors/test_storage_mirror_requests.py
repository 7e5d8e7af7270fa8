"""The steps of mirrors as gateways send them, and writes of clients around a promotion."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.hashing import shard_index
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.values import value_of
from flotta_consensus.api import EntryKind, LogEntry, Rejected, RejectReason, Unknown
from flotta_coordinator.core.tables.staged_tables import WRITES_MEANWHILE
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.locks_pb2 import LockRequest
from flotta_proto.flotta.mirror_pb2 import Progress, Step
from flotta_proto.flotta.txn_pb2 import (
    CallManyRequest,
    CallManyResponse,
    CallRequest,
    GetStep,
    Invocation,
    PutStep,
    Txn,
)
from flotta_proto.flotta.txn_pb2 import Step as TxnStep
from flotta_proto.kvdb import coordinator_pb2, gateway_pb2
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf, TableOptions
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.group_time import AHEAD_MS
from flotta_storage.calls.call_requests import Calls
from flotta_storage.calls.functions import Functions
from flotta_storage.core.unsafe_recovery import REVISIONS_SKIPPED
from flotta_storage.mirrors.mirror_requests import REVISIONS_AHEAD
from flotta_storage.mirrors.step_checks import VERSION_MAX

from tests.harness.refusals import code_and_reason
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.transactions.shop_functions import registry
from tests.unit.storage.handler_setup import at_once, get, put
from tests.unit.storage.mirror_node import Node
from tests.unit.storage.mirror_support import first_page, gone, row, step

REFUSED = Status.PRECONDITION_FAILED


def test_shard_reports_its_progress_and_accepts_steps() -> None:
    node = Node()
    assert node.progress() == Progress() and len(node.groups.barriers) == 1
    first = first_page([row(b"a", b"1")])
    assert node.progress(first) == node.progress() == first.after
    assert node.run(get(b"a"))[0].value == b"1"
    later = step(first.after, Progress(copy=1, whole=True, revision=11), gone(b"a"))
    assert node.progress(later) == later.after
    assert node.progress(later) == node.progress(first) == later.after, "the gateway sees that it was not taken"
    assert node.run(get(b"a"))[0].code == Status.NOT_FOUND


def test_a_step_that_lost_the_race_is_not_logged() -> None:
    node = Node()
    first = first_page([row(b"a", b"1")])
    node.progress(first)
    proposals = len(node.groups.proposals)
    assert node.progress(first) == node.progress(step(Progress(copy=1), Progress(copy=1, revision=3))) == first.after
    assert len(node.groups.proposals) == proposals
    node.groups.term += 1
    assert node.progress(first) == first.after
    assert len(node.groups.proposals) == proposals + 1, "a new leader may not have applied the place where it begins"


def test_stopped_mirror_takes_no_step_but_its_promotion() -> None:
    node = Node()
    first = first_page([row(b"a", b"1")])
    node.progress(first)
    node.rule(TableOptions(read_only=True, mirror=MirrorOf(copy=1, rolled_back=True)))
    reply = node.send(step(first.after, Progress(copy=1, whole=True, revision=11), gone(b"a")))
    assert reply.code == Status.UNAVAILABLE
    assert node.progress() == first.after
    assert node.promote()
    assert node.run(get(b"a"))[0].value == b"1"


def test_mirror_does_not_accept_client_writes() -> None:
    node = Node()
    text = "table default follows a table of another cluster: write through a gateway that has `mirror_source`"
    (reply,) = node.run(put())
    assert (reply.code, reply.message, reply.mirrored) == (REFUSED, text, True)


def test_source_rows_never_replace_client_rows() -> None:
    node = Node(copy=0)
    node.run(put(b"mine"))
    text = "clients wrote to shard-0 before it became a mirror, so nothing is copied into it"
    for copy in (1, 2):  # an operator may order another copy
        node.follow(copy)
        for asked in (b"", first_page(copy=copy)):
            reply = node.send(asked)
            assert (reply.code, reply.message) == (REFUSED, text)
    assert node.run(get(b"mine"))[0].code == Status.OK


def test_write_in_flight_counts_as_a_client_write() -> None:
    """It comes to the log just before the entry that makes the shard a mirror's."""
    node = Node(copy=0)
    propose = node.groups.propose_many_with

    def slow(group: int, payloads: Sequence[bytes], *more: Any) -> None:
        node.groups.propose_many_with = propose  # type: ignore[method-assign]
        node.follow(0)
        node.run(put(b"mine"))
        node.follow(1)
        propose(group, payloads, *more)

    node.follow(1)
    node.groups.propose_many_with = slow  # type: ignore[method-assign]
    assert node.send(first_page()).code == REFUSED
    assert node.run(get(b"mine"))[0].code == Status.OK


def test_rejected_first_step_is_not_mistaken_for_a_client_write() -> None:
    node = Node()
    late = step(Progress(copy=1, revision=3), Progress(copy=1, revision=4))
    assert node.progress(late) == node.progress() == Progress()
    assert node.progress(first_page()) == first_page().after


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (b"\xff", "value is not a flotta.mirror.v1.Step"),
        (step(Progress(), Progress(revision=1)), "after.copy must be at least 1"),
        (
            step(Progress(copy=1), Progress(copy=2)),
            "before.copy is 1, it must be after.copy, 2, also where a copy begins",
        ),
        (first_page([row(b"")]), f"rows: a key has 0 bytes, it must have 1 to {KEY_BYTES_MAX}"),
        (
            first_page([gone(b"x" * (KEY_BYTES_MAX + 1))]),
            f"rows: a key has {KEY_BYTES_MAX + 1} bytes, it must have 1 to {KEY_BYTES_MAX}",
        ),
        (first_page([row(b"a", version=0)]), f"rows: b'a' has version 0, it must be 1 to {VERSION_MAX}"),
        (
            first_page([row(b"a", version=VERSION_MAX + 1)]),
            f"rows: b'a' has version {VERSION_MAX + 1}, it must be 1 to {VERSION_MAX}",
        ),
    ],
)
def test_invalid_step_is_refused(value: Step | bytes, text: str) -> None:
    node = Node(copy=2)
    reply = node.send(value)
    assert (reply.code, reply.message) == (Status.INVALID_ARGUMENT, text)
    assert not node.groups.proposals


def test_revisions_rise_above_the_versions_of_the_source_once() -> None:
    node = Node()
    first = first_page([row(b"a", version=5_000)])
    assert node.progress(first) == first.after
    assert node.revision > 5_000 + REVISIONS_AHEAD
    before = node.revision
    later = step(first.after, Progress(copy=1, whole=True, revision=11), row(b"a", b"2", before - 1))
    assert node.progress(later) == later.after and node.revision == before + 1
    highest = step(later.after, Progress(copy=1, whole=True, revision=12), row(b"a", b"3", VERSION_MAX))
    assert node.progress(highest) == highest.after
    node.promote()
    (reply,) = node.run(put(b"a"))
    assert reply.code == Status.OK and reply.version > VERSION_MAX


def test_a_shard_without_rows_rises_above_the_revision_of_its_source() -> None:
    """The source gave these versions to keys that it has deleted since."""
    node = Node()
    node.progress(first_page(revision=1 << 40))
    assert node.revision > 1 << 40


def test_promotion_skips_versions_that_the_mirror_never_saw() -> None:
    node = Node()
    node.progress(first_page([row(b"a", version=42)], revision=42))
    node.promote()
    (reply,) = node.run(put(b"a"))
    assert reply.version > 42 + REVISIONS_SKIPPED + WRITES_MEANWHILE


def test_breaking_a_mirror_loop_skips_no_versions() -> None:
    """The other cluster follows this shard, and would take the gap for an unsafe recovery."""
    node = Node()
    at = node.progress(first_page())
    end = step(at, Progress(copy=1, whole=True, revision=at.revision, ended_ms=1))
    end.source_is_mirror = True
    assert node.progress(end).ended_ms and node.revision < 2 * REVISIONS_AHEAD


def test_next_leader_takes_the_step_after_revisions_were_raised() -> None:
    node = Node()
    node.progress(first_page())
    propose = node.groups.propose_many_with
    later = step(first_page().after, Progress(copy=1, whole=True, revision=11), row(b"a", version=5_000))

    def lose_last(group: int, payloads: Sequence[bytes], done: Any, *more: Any) -> None:
        lost = Rejected(RejectReason.LOST)
        propose(group, payloads[:-1], lambda outcomes: done([*outcomes, lost]), *more)

    node.groups.propose_many_with = lose_last  # type: ignore[method-assign]
    assert node.send(later).code == Status.NOT_LEADER
    node.groups.propose_many_with = propose  # type: ignore[method-assign]
    revision = node.revision
    assert revision > 5_000 and node.progress() == first_page().after
    assert node.progress(later) == later.after and node.revision == revision + 1, "they are high enough"


def test_fast_source_clock_does_not_advance_group_time() -> None:
    node = Node()
    now_ms = node.stamps.now_ms()
    at = first_page([row(b"a", at_ms=now_ms + 500)])
    node.progress(at)
    assert node.machine.group_time_ms() == now_ms + 500
    (reply,) = node.run(get(b"a"))
    assert reply.update_time_ms == now_ms + 500, "correct clocks differ by as much"
    for revision in range(11, 31):
        after = Progress(copy=1, whole=True, revision=revision)
        at = step(at.after, after, row(b"a", b"%d" % revision, at_ms=now_ms + 3_600_000))
        assert node.progress(at) == after
    assert node.machine.group_time_ms() == now_ms + AHEAD_MS
    assert node.run(get(b"a"))[0].update_time_ms == now_ms + AHEAD_MS


def test_temporary_conditions_block_a_step() -> None:
    node = Node(bytes_max=1_000)
    page = first_page([row(b"a")])
    reply = node.send(first_page(copy=2))
    text = "this node does not know yet that shard-0 takes copy 2 of another table"
    assert (reply.code, reply.message) == (Status.UNAVAILABLE, text)
    assert node.send(page, epoch=2).code == Status.SHARD_MOVED
    node.groups.leads = False
    assert node.send(page).code == node.send().code == Status.NOT_LEADER
    node.groups.leads = True
    node.groups.outcome = node.groups.read_outcome = Unknown("deadline")
    assert node.send(page).code == node.send().code == Status.TIMEOUT
    node.groups.outcome = node.groups.read_outcome = None
    node.budget.take(900)
    reply = node.run(pb.Operation(kind=pb.MIRROR, value=page.SerializeToString()))[0]
    assert reply.code == Status.RATE_LIMITED
    node.budget.answered(1, 900)
    assert node.progress() == Progress()
    node.follow(0)
    assert node.send(page).code == Status.UNAVAILABLE


def test_full_disk_allows_deletions_and_promotions() -> None:
    node = Node()
    first = first_page([row(b"a"), row(b"b")])
    node.progress(first)
    node.handler.no_puts = "the disk is full"
    later = Progress(copy=1, whole=True, revision=11)
    reply = node.send(step(first.after, later, gone(b"a"), row(b"c")))
    assert (reply.code, reply.message) == (Status.RATE_LIMITED, "the disk is full") and reply.retry_after_ms
    assert node.progress() == first.after
    assert node.progress(step(first.after, later, gone(b"a"))) == later
    assert node.promote() == node.machine.group_time_ms()


def test_a_row_of_another_shard_is_named_as_the_reason() -> None:
    node = Node(shard_count=2)
    foreign = next(key for key in (b"%d" % number for number in range(99)) if shard_index(key, 2))
    reply = node.send(first_page([row(foreign)]))
    text = "rows: one of them does not belong to shard-0: the source has a different number of shards"
    assert (reply.code, reply.message) == (REFUSED, text)


def test_an_ended_mirror_says_so_whatever_the_map_says() -> None:
    node = Node()
    node.progress(first_page([row(b"a")]))
    ended_ms = node.promote()
    proposals = len(node.groups.proposals)
    expected = first_page().after
    expected.ended_ms = ended_ms
    for late in (first_page(), first_page(copy=9), step(first_page().after, expected), b""):
        assert node.progress(late) == expected
    assert len(node.groups.proposals) == proposals


def old_and_new(node: Node) -> tuple[str, str]:
    """Ids of writes that were first tried before the promotion, and after it."""
    node.progress(first_page())
    node.clock.advance(10)
    ended_ms = node.promote()
    return f"flotta:{ended_ms - 1}:x", f"flotta:{ended_ms}:x"


def check_refused(reply: pb.Reply, node: Node) -> None:
    """The SDK sends the write under another id then, unless an attempt is in doubt."""
    text = "this write was first tried before its table was promoted, perhaps at the source; it was not applied here"
    assert (reply.code, reply.message) == (Status.INVALID_ARGUMENT, text)
    assert reply.untimely and reply.time_ms == node.machine.group_time_ms()


def test_a_write_from_before_the_promotion_may_be_at_the_source() -> None:
    node = Node()
    old, new = old_and_new(node)
    txn = Txn(success=[TxnStep(put=PutStep(key=b"t", value=b"v"))]).SerializeToString()
    for kind, value in ((pb.PUT, b"v"), (pb.TXN, txn), (pb.DELETE, b"")):
        ids = [f"{old}{kind}", f"{new}{kind}", f"mine{kind}", ""]
        asked = [pb.Operation(kind=kind, key=b"k", value=value, request_id=one) for one in ids]
        refused, *done = node.run(*asked)
        check_refused(refused, node)
        codes = [Status.OK, Status.NOT_FOUND, Status.NOT_FOUND] if kind == pb.DELETE else [Status.OK] * 3
        assert [reply.code for reply in done] == codes


def test_a_new_leader_applies_earlier_entries_before_it_takes_writes() -> None:
    """The promotion may be among them. Otherwise it would not know which ids are from before."""
    node = Node()
    node.progress(first_page([row(b"a")]))
    txn = Txn(success=[TxnStep(put=PutStep(key=b"a", value=b"v"))]).SerializeToString()
    reading = Txn(success=[TxnStep(get=GetStep(key=b"a"))]).SerializeToString()
    writes = [put(b"a"), pb.Operation(kind=pb.TXN, key=b"a", value=txn), pb.Operation(kind=pb.CLEAR)]
    reads = [get(b"a"), pb.Operation(kind=pb.READ_TXN, key=b"a", value=reading)]
    assert {reply.code for reply in node.run(*writes)} == {REFUSED}
    node.follow(0)
    node.groups.term += 1
    for reply in node.run(*writes):
        text = "the new leader of shard-0 has not applied all earlier entries yet"
        assert (reply.code, reply.message) == (Status.UNAVAILABLE, text)
    assert [reply.code for reply in node.run(*reads)] == [Status.OK] * 2
    node.machine.apply_many([LogEntry(node.machine.applied_index() + 1, node.groups.term, EntryKind.EMPTY, b"")])
    assert [reply.code for reply in node.run(*writes)] == [Status.OK] * 3


def test_the_locks_of_a_mirror_are_kept_elsewhere() -> None:
    node = Node()
    for what in ("acquire", "release", "renew", "listen"):
        asked = LockRequest()
        getattr(asked, what).SetInParent()
        (reply,) = node.run(pb.Operation(kind=pb.LOCK, key=b"k", value=asked.SerializeToString()))
        assert code_and_reason(reply) == (REFUSED, ErrorReason.READ_ONLY)


def test_no_lane_takes_writes_from_before_the_promotion() -> None:
    node, opened = Node(), list[int]()
    _, new = old_and_new(node)

    class Lanes:
        def in_work(self) -> tuple[int, int]:
            return 0, 0

        def close_lanes(self) -> None: ...

        def open_lane(self, shard_id: str, group: int, *, ids_until_ms: int, promoted_ms: int, **state: int) -> None:
            opened.extend((ids_until_ms, promoted_ms))

    lanes: Any = Lanes()
    node.handler.open_lanes(lanes)
    request = put(call=1, shard_id="shard-0", epoch=1)
    node.handler.handle([request], node.into([]), link=3)
    assert opened == [int(new.split(":")[1])] * 2


async def test_calls_from_before_the_promotion_are_refused_even_in_batches() -> None:
    node = Node()
    old, new = old_and_new(node)
    calls = Calls(node.shards, Functions(registry, 1_000), at_once)
    found, is_over = list[pb.Reply](), asyncio.Event()
    take = node.into(found)

    def answer(replies: Sequence[pb.Reply], size: int) -> None:
        take(replies, size)
        if len(found) == 4:
            is_over.set()

    label = Invocation(function="label", arguments=[value_of(b"k"), value_of(1)])

    def one(request_id: str) -> CallRequest:
        return CallRequest(key=b"k", ctx=gateway_pb2.RequestContext(request_id=request_id), call=label)

    common: dict[str, Any] = {"shard_id": "shard-0", "epoch": 1, "key": b"k"}
    alone = [
        pb.Operation(call=call, kind=pb.CALL, value=label.SerializeToString(), request_id=name, **common)
        for call, name in enumerate((new, old, new + "2"))
    ]
    many = CallManyRequest(calls=[one(new + "3"), one(old + "4"), one(new + "5")]).SerializeToString()
    calls.take([*alone, pb.Operation(call=3, kind=pb.CALL_MANY, value=many, **common)], answer)
    running = asyncio.create_task(calls.run())
    await asyncio.wait_for(is_over.wait(), 30)
    running.cancel()
    first, refused, second, together = sorted(found, key=lambda reply: reply.call)
    check_refused(refused, node)
    results = CallManyResponse.FromString(together.value).results
    assert [first.code, second.code, *(result.status.code for result in results)] == [
        *(Status.OK, Status.OK),
        *(Status.OK, Status.INVALID_ARGUMENT, Status.OK),
    ]
    assert [result.untimely for result in results] == [False, True, False]
    assert node.run(get(b"k"))[0].value == b"4"


async def test_function_replies_name_the_revision_they_depend_on() -> None:
    """A gateway that sends calls on for a mirror waits for this revision."""
    node = Node()
    node.rule(coordinator_pb2.TableOptions())
    calls = Calls(node.shards, Functions(registry, 1_000), at_once)
    found, is_over = list[pb.Reply](), asyncio.Event()

    def answer(replies: Sequence[pb.Reply], size: int) -> None:
        node.into(found)(replies, size)
        if len(found) == 2:
            is_over.set()

    put_one = CallRequest(key=b"k", call=Invocation(function="label", arguments=[value_of(b"k"), value_of(1)]))
    reserve = Invocation(function="reserve", arguments=[value_of("tea"), value_of(1)])
    common: dict[str, Any] = {"shard_id": "shard-0", "epoch": 1, "key": b"k"}
    many = CallManyRequest(calls=[put_one, put_one]).SerializeToString()
    asked = [
        pb.Operation(call=0, kind=pb.CALL_MANY, value=many, **common),
        pb.Operation(call=1, kind=pb.CALL, value=reserve.SerializeToString(), request_id="r", **common),
    ]
    calls.take(asked, answer)
    running = asyncio.create_task(calls.run())
    await asyncio.wait_for(is_over.wait(), 30)
    running.cancel()
    together, refused = sorted(found, key=lambda reply: reply.call)
    assert (together.code, refused.code) == (Status.OK, REFUSED)
    assert together.revision == refused.revision == node.run(get(b"k"))[0].revision > 0
