"""Direct reads are answered as the request handler answers them."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace
from itertools import product
from unittest import mock

import pytest
from flotta_consensus.api import EntryKind, LogEntry
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, STRONG, Status
from flotta_storage.core.shard_state import Stage
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.connection import FRAME_BYTES, JOINED_BYTES, Connection
from flotta_storage.scans.chunks import STEP_BYTES, STEP_ROWS
from flotta_storage.scans.scan_requests import PASS_MS, RUNNING_MAX
from flotta_storage.serving.fast_path_reads import FastPathReads

from tests.harness.storage.log_entries import write_payload
from tests.unit.storage.handler_setup import Setup, Silent, get, put

SHARD = "shard-0"


class Gets:
    """A link, and those that have its frames."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.gets = setup.fast_path
        self.connection = Connection(setup.budget, Silent(), lambda: None)

    def take(self, requests: Sequence[pb.Operation], index: int = 0) -> tuple[list[pb.Reply], list[pb.Operation]]:
        """The replies, and what is left for the request handler."""
        barrier = pb.ReadBarrier(group_id=100, index=index or self.setup.groups.machine.applied_index())
        return self.take_frame(pb.OperationFrame(operations=requests, barriers=[barrier]))

    def take_without_barrier(self, *requests: pb.Operation) -> tuple[list[pb.Reply], list[pb.Operation]]:
        return self.take_frame(pb.OperationFrame(operations=requests))

    def take_frame(self, frame: pb.OperationFrame) -> tuple[list[pb.Reply], list[pb.Operation]]:
        left = self.gets.take(frame.SerializeToString(), self.connection)
        found = list[pb.Reply]()
        while serialised := self.connection.take_serialised():
            found += pb.ReplyFrame.FromString(serialised).replies
        return found, list(pb.OperationFrame.FromString(left).operations)


def gets_of(keys: Sequence[bytes], **fields: int) -> list[pb.Operation]:
    return [get(key, call=call, shard_id=SHARD, epoch=1, **fields) for call, key in enumerate(keys)]


def test_both_paths_give_the_same_answers() -> None:
    setup, chance = Setup(), random.Random(7)
    link = Gets(setup)
    keys = [b"key-%d" % number for number in range(80)]
    for key in chance.sample(keys, 50):
        ttl_ms = chance.choice([0, 0, 0, 500, 60_000])
        assert setup.run(put(key, chance.randbytes(chance.randrange(60)), ttl_ms=ttl_ms))[0].code == Status.OK
    setup.clock.advance(1_000)
    setup.run(put(b"another"))  # group time advances
    for fields in ({}, {"head_only": 1}, {"consistency": STRONG, "deadline_ms": 900}):
        requests = gets_of([chance.choice(keys) for _ in range(90)], **fields)
        found, left = link.take(requests)
        assert not left
        assert found == setup.run(*requests), fields
        assert {reply.code for reply in found} == {Status.OK, Status.NOT_FOUND}


def test_what_needs_a_decision_is_left_to_the_request_handler() -> None:
    setup = Setup()
    link = Gets(setup)
    setup.run(put(b"k"), put(b"short", ttl_ms=500))
    applied = setup.groups.machine.applied_index()
    setup.clock.advance(501)
    short, plain, stale, of_others = gets_of([b"short", b"k", b"k", b"k"])
    stale.epoch, of_others.shard_id = 7, "shard-9"
    found, left = link.take([plain, stale, of_others])
    assert ([reply.call for reply in found], left) == ([1], [stale, of_others])
    assert link.take([short]) == ([], [short]), "group time has to be moved on first"
    assert link.take([plain], applied + 1) == ([], [plain]), "the state may miss something"
    assert setup.groups.caught_up == [100]
    assert link.take_without_barrier(plain) == ([], [plain])
    of_another_group = pb.OperationFrame(operations=[plain], barriers=[pb.ReadBarrier(group_id=101, index=1)])
    assert link.take_frame(of_another_group) == ([], [plain])
    setup.budget.bytes = setup.budget.bytes_max + 1
    assert link.take([plain]) == ([], [plain]), "unread answers use the whole budget"
    setup.budget.bytes = 0
    link.gets.detach()
    assert link.take([plain]) == ([], [plain])


def reads_with(**fields: int) -> list[pb.Operation]:
    """A get of a row, one of none, one of a row that has expired by the clock alone, a page and a count."""
    reads = gets_of([b"k", b"absent", b"short"], **fields)
    for count_only in (False, True):
        scan = pb.ScanRange(rows_max=9, bytes_max=999, count_only=count_only)
        reads.append(pb.Operation(call=len(reads), kind=pb.SCAN, shard_id=SHARD, epoch=1, scan=scan, **fields))
    return reads


def test_weaker_reads_are_answered_exactly_if_the_request_handler_needs_no_barrier() -> None:
    setup = Setup()
    link = Gets(setup)
    setup.run(put(b"k"), put(b"short", ttl_ms=500))
    setup.clock.advance(501)
    (replica,) = setup.replicas
    revision = replica.applied_revision()
    guarantees = set()
    options = product(range(4), range(4), (0, 50), (0, revision, revision + 1), (None, 50, 51))
    for consistency, read_mode, staleness_ms, session_revision, age_ms in options:
        setup.groups.fresh = None if age_ms is None else setup.groups.now_ms() - age_ms
        requests = reads_with(
            consistency=consistency,
            read_mode=read_mode,
            max_staleness_ms=staleness_ms,
            session_revision=session_revision,
        )
        found, left = link.take_without_barrier(*requests)
        link.connection.sent()
        expected = list[pb.Reply]()
        with mock.patch.object(setup.groups, "read_barrier_with"):
            setup.handler.handle(requests, setup.into(expected))
            setup.run_passes()
        setup.budget.requests = setup.budget.bytes = 0  # of the reads that wait for a barrier
        expected = [reply for reply in expected if reply.code in (Status.OK, Status.NOT_FOUND)]
        assert found == expected, requests[0]
        assert left == ([] if found else requests)
        guarantees |= {reply.guarantee for reply in found}
    assert guarantees == {pb.SESSION, pb.BOUNDED, pb.ANY}


def test_a_weaker_read_sees_the_entries_that_catching_up_applies() -> None:
    setup = Setup()
    link = Gets(setup)
    machine = setup.groups.machine
    (eventual,) = gets_of([b"k"], consistency=EVENTUAL)
    assert link.take_without_barrier(eventual)[0][0].code == Status.NOT_FOUND
    payload = write_payload(setup.stamps.now_ms(), b"k", b"new", False, 1, 0, 0, False, "")
    entry = LogEntry(machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)
    with mock.patch.object(setup.groups, "catch_up", side_effect=lambda _: machine.apply_many([entry])):
        found, _ = link.take_without_barrier(eventual, eventual)
    assert [(reply.value, reply.revision) for reply in found] == [(b"new", machine.revision(entry.index))] * 2


def test_other_requests_of_a_frame_are_left() -> None:
    link = Gets(Setup())
    (eventual,) = gets_of([b"k"], consistency=EVENTUAL)
    others = [put(b"k", call=8, shard_id=SHARD, epoch=1), get(call=9, shard_id=SHARD, epoch=1)]
    found, left = link.take_without_barrier(others[0], eventual, others[1])
    assert ([reply.call for reply in found], left) == ([0], others)


@pytest.mark.parametrize("has_spans", [False, True])
def test_traced_reads_are_left_if_the_node_makes_spans(has_spans: bool) -> None:
    setup = Setup()
    link = Gets(setup)
    link.gets = FastPathReads(setup.shards, has_spans=has_spans)
    link.gets.attach(setup.scans)
    traced = get(shard_id=SHARD, epoch=1, consistency=EVENTUAL, traceparent="00-trace")
    assert link.take_without_barrier(traced)[1] == [traced] * has_spans


def test_an_open_lane_notices_that_a_row_expires() -> None:
    setup = Setup()
    link = Gets(setup)
    setup.run(put(b"short", ttl_ms=5_000))
    requests = reads_with()[2:]
    for step_ms, left in ((0, []), (4_500, []), (499, []), (1, requests)):
        setup.clock.advance(step_ms)
        assert link.take(requests)[1] == left


@pytest.mark.parametrize("event", ["remove", "clear", "restore", "detach"])
def test_no_lane_keeps_the_rows_of_a_replaced_replica(event: str) -> None:
    setup = Setup()
    link = Gets(setup)
    link.take(gets_of([b"k"]))
    assert link.gets.lanes
    events = {
        "remove": lambda: setup.replicas.remove(100),
        "clear": setup.replicas.clear,
        "restore": lambda: setup.replicas.ledger_changed(100),
        "detach": link.gets.detach,
    }
    events[event]()
    assert not link.gets.lanes


def test_get_of_a_handed_over_key_is_left_to_the_request_handler() -> None:
    setup, (hot, other) = Setup(), gets_of([b"hot", b"other"])
    link = Gets(setup)
    setup.run(put(b"hot"))
    setup.replicas.of_shard(SHARD).holds.committing[1] = {b"hot"}
    assert link.take([hot]) == ([], [hot])
    assert link.take([other])[1] == []


def test_large_values_are_sent_one_by_one() -> None:
    """A link takes no frame of any length, and clients that wait for one barrier come together."""
    setup, value = Setup(bytes_max=1 << 26), bytes(FRAME_BYTES)
    setup.run(put(b"small"))
    machine = setup.groups.machine
    payload = write_payload(setup.stamps.now_ms(), b"large", value, False, 1, 0, 0, False, "")
    machine.apply_many([LogEntry(machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)])
    link, requests = Gets(setup), gets_of([b"small", b"large", b"small", b"large", b"large", b"small"])
    barrier = pb.ReadBarrier(group_id=100, index=machine.applied_index())
    frame = pb.OperationFrame(operations=requests, barriers=[barrier])
    assert not link.gets.take(frame.SerializeToString(), link.connection)
    frames = list(iter(link.connection.take_serialised, b""))
    replies = [list(pb.ReplyFrame.FromString(reply).replies) for reply in frames]
    assert [len(some) for some in replies] == [1] * 6
    assert [reply.call for some in replies for reply in some] == list(range(6))
    assert all(reply.value == value for some in replies for reply in some if reply.call in (1, 3, 4))


def test_a_sealed_shard_answers_nothing() -> None:
    """It keeps its epoch until the merge is known."""
    setup = Setup()
    link = Gets(setup)
    setup.run(put())
    (plain,) = gets_of([b"k"])
    (replica,) = setup.replicas
    state = replica.state()
    assert state is not None
    with mock.patch.object(Replica, "state", return_value=replace(state, stage=Stage.SEALED)):
        assert link.take([plain]) == ([], [plain])
    assert link.take([plain])[1] == []


def test_answers_count_until_they_are_sent() -> None:
    setup = Setup()
    link = Gets(setup)
    frame = b"x" * (JOINED_BYTES // 2)
    for _ in range(3):
        link.connection.answer_frames([frame], 2)
    assert (setup.budget.requests, setup.budget.bytes) == (0, 3 * len(frame))
    taken = link.connection.take_serialised()
    assert taken == 2 * frame
    link.connection.put_back_serialised(taken)
    assert link.connection.take_serialised() == taken
    link.connection.sent()
    assert (setup.budget.bytes, link.connection.unsent_bytes, link.connection.answered) == (len(frame), len(frame), 6)
    link.connection.close()
    link.connection.answer_frames([frame], 1)
    assert (setup.budget.bytes, link.connection.take_serialised()) == (0, b"")


def test_a_row_of_another_format_and_a_malformed_frame_are_left() -> None:
    setup = Setup()
    link = Gets(setup)
    requests = gets_of([b"k"])
    with mock.patch.object(setup.groups.machine.view(), "multi_get", return_value=[b"\x02" + bytes(60)]):
        assert link.take(requests) == ([], requests)
    assert link.gets.take(b"\x0a", link.connection) == b"\x0a"


def test_scans_that_are_left_keep_their_frame_barriers() -> None:
    setup = Setup()
    link = Gets(setup)
    setup.run(put(b"k"))
    scan = pb.Operation(call=7, kind=pb.SCAN, shard_id=SHARD, epoch=1, scan=pb.ScanRange(rows_max=0))
    barriers = [pb.ReadBarrier(group_id=100, index=setup.groups.machine.applied_index())]
    for gets in ([], gets_of([b"k"])):
        frame = pb.OperationFrame(operations=[scan, *gets], barriers=barriers)
        left = link.gets.take(frame.SerializeToString(), link.connection)
        assert pb.OperationFrame.FromString(left) == pb.OperationFrame(operations=[scan], barriers=barriers)
        assert link.connection.answered == len(gets)


def scans_of(*ranges: pb.ScanRange) -> list[pb.Operation]:
    return [pb.Operation(call=n, kind=pb.SCAN, shard_id=SHARD, epoch=1, scan=one) for n, one in enumerate(ranges)]


def take_scans(link: Gets, requests: Sequence[pb.Operation], ahead: int = 0) -> tuple[list[pb.Reply], list[int]]:
    """The replies, and the calls that are left for the request handler."""
    barrier = pb.ReadBarrier(group_id=100, index=link.setup.groups.machine.applied_index() + ahead)
    frame = pb.OperationFrame(operations=requests, barriers=[barrier])
    left = pb.OperationFrame.FromString(link.gets.take(frame.SerializeToString(), link.connection))
    link.setup.run_passes()
    replies = list(pb.ReplyFrame.FromString(b"".join(iter(link.connection.take_serialised, b""))).replies)
    replies += (link.connection.take() or pb.ReplyFrame()).replies
    link.connection.sent()
    return replies, [request.call for request in left.operations]


def test_both_paths_give_the_same_scans() -> None:
    setup, chance = Setup(), random.Random(7)
    link = Gets(setup)
    for number in range(40):
        setup.run(put(b"%02d" % number, chance.randbytes(number), ttl_ms=chance.choice([0, 500, 60_000])))
    setup.clock.advance(1_000)
    setup.run(put(b"another"))  # advances group time
    for _ in range(60):
        flag = chance.choice(["reverse", "keys_only", "count_only"])
        scan = pb.ScanRange(start=b"%02d" % chance.randrange(40), end=chance.choice([b"", b"30"]))
        scan.rows_max, scan.bytes_max = chance.choice([1, 5, 1_000]), chance.choice([1, 200, 10_000])
        setattr(scan, flag, chance.random() < 0.7)
        expected = list[pb.Reply]()
        setup.handler.handle(scans_of(scan), setup.into(expected))
        while setup.passes:
            setup.passes.pop(0)()
        assert take_scans(link, scans_of(scan)) == (expected, [])
    assert (setup.budget.requests, setup.budget.bytes) == (0, 0)


def test_scans_that_cannot_be_read_now_are_left_to_the_request_handler() -> None:
    setup = Setup()
    link = Gets(setup)
    for number in range(STEP_ROWS + 1):
        setup.run(put(b"%03d" % number))
    setup.run(put(b"short", ttl_ms=500))
    setup.clock.advance(501)
    few = pb.ScanRange(rows_max=2, bytes_max=1_000)
    long, overdue = (
        pb.ScanRange(end=b"a", rows_max=999, bytes_max=1 << 17),
        pb.ScanRange(start=b"s", rows_max=2, bytes_max=99),
    )
    requests = scans_of(long, few, overdue, few, few, pb.ScanRange(bytes_max=9), few, few, few, few)
    requests[3].epoch, requests[4].shard_id = 7, "shard-9"
    found, left = take_scans(link, requests)
    assert ([reply.call for reply in found], left) == ([1, 6, 7, 8, 9, 0], [2, 3, 4, 5]), (
        "the long one ends in the queue"
    )
    assert take_scans(link, scans_of(few), ahead=1) == ([], [0]), "the state may miss something"
    assert setup.groups.caught_up == [100]
    (replica,) = setup.replicas
    replica.machine.version += 1  # as the entry of a seal does
    with mock.patch.object(Replica, "state", return_value=replace(replica.state(), stage=Stage.SEALED)):  # type: ignore[type-var]
        assert take_scans(link, scans_of(few)) == ([], [0])
    setup.budget.answered(0, 0, held=setup.budget.bytes_max // 2 + 1)
    assert take_scans(link, scans_of(few)) == ([], [0]), "scans have half of the budget"


@pytest.mark.parametrize(
    ("rows", "value_bytes", "answered"), [(1, 1, 128), (STEP_ROWS // 2, 1, 16), (1, STEP_BYTES // 2, 16)]
)
def test_arriving_scans_take_a_bounded_number_of_steps_at_once(rows: int, value_bytes: int, answered: int) -> None:
    setup = Setup(bytes_max=64 << 20)
    link = Gets(setup)
    machine = setup.groups.machine
    for number in range(rows):
        payload = write_payload(1, b"%d" % number, bytes(value_bytes), False, 1, 0, 0, False, "")
        machine.apply_many([LogEntry(machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)])
    requests = scans_of(*[pb.ScanRange(rows_max=1_000, bytes_max=STEP_BYTES)] * 200)
    assert [len(link.take(requests)[0]) for _ in range(2)] == [answered] * 2


def test_no_further_scan_of_a_frame_begins_after_the_time_of_a_pass() -> None:
    setup = Setup()
    setup.run(put(b"key", ttl_ms=60_000))
    with mock.patch.object(setup.stamps, "of", side_effect=lambda _: setup.clock.advance(PASS_MS) or 1):
        _, left = take_scans(Gets(setup), scans_of(*[pb.ScanRange(rows_max=2, bytes_max=999)] * 3))
    assert left == [1, 2]


def test_long_scans_continue_in_the_state_in_which_they_began() -> None:
    setup = Setup(requests_max=1_000)
    link = Gets(setup)
    keys = [b"%03d" % number for number in range(2 * STEP_ROWS)]
    setup.run(*map(put, keys))
    requests = scans_of(*[pb.ScanRange(rows_max=999, bytes_max=1 << 17)] * (RUNNING_MAX + 1))
    assert link.take(requests) == ([], requests[RUNNING_MAX:]), "the open chunks are bounded"
    setup.run(*(pb.Operation(kind=pb.DELETE, key=key) for key in keys))
    setup.run_passes()
    replies = link.connection.take().replies
    assert [pb.ScanPart.FromString(reply.value).keys for reply in replies] == [keys] * RUNNING_MAX
    link.connection.sent()
    assert (setup.budget.requests, setup.budget.bytes) == (0, 0)


def test_a_scan_for_a_closed_connection_returns_its_budget() -> None:
    setup = Setup()
    link = Gets(setup)
    setup.run(put(b"key"))
    link.connection.close()
    assert take_scans(link, scans_of(pb.ScanRange(rows_max=2, bytes_max=1_000))) == ([], [])
    assert (setup.budget.requests, setup.budget.bytes) == (0, 0)
