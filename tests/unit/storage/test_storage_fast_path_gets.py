"""Plain gets that have their barriers are answered as the request handler answers them."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace
from unittest import mock

import pytest
from flotta_consensus.api import EntryKind, LogEntry
from flotta_native import GetRun
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import STRONG, Status
from flotta_storage.core.shard_state import Stage
from flotta_storage.core.writes import write_payload
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.connection import FRAME_BYTES, JOINED_BYTES, Connection
from flotta_storage.scans.scan_cursor import STEP_BYTES, STEP_ROWS
from flotta_storage.scans.scan_requests import PASS_MS, RUNNING_MAX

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
        frame = pb.OperationFrame(operations=requests, barriers=[barrier])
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
    assert link.take([plain, put(b"k", call=9, shard_id=SHARD, epoch=1)])[0] == []
    setup.budget.bytes = setup.budget.bytes_max + 1
    assert link.take([plain]) == ([], [plain]), "unread answers use the whole budget"
    setup.budget.bytes = 0
    link.gets.detach()
    assert link.take([plain]) == ([], [plain])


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


def test_rows_that_do_not_match_the_frame_are_an_error() -> None:
    barriers = [pb.ReadBarrier(group_id=100, index=5)]
    run = GetRun.of(pb.OperationFrame(operations=gets_of([b"k"]), barriers=barriers).SerializeToString())
    assert run is not None and (run.barriers, run.parts()) == ({100: 5}, [(SHARD, 1, [b"dk"])])
    with pytest.raises(ValueError, match="for each of the keys"):
        run.replies(0, [], 5, 5)
    with pytest.raises(IndexError):
        run.replies(1, [None], 5, 5)
    assert run.replies(0, [b"\x02 a row of another format, long enough for one"], 5, 5) is None
    assert GetRun.of(b"") is None and GetRun.of(b"\x0a") is None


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
    with mock.patch.object(Replica, "state", return_value=replace(replica.state(), stage=Stage.SEALED)):  # type: ignore[type-var]
        assert take_scans(link, scans_of(few)) == ([], [0])
    setup.budget.answered(0, 0, held=setup.budget.bytes_max // 2 + 1)
    assert take_scans(link, scans_of(few)) == ([], [0]), "scans have half of the budget"


@pytest.mark.parametrize(
    ("rows", "value_bytes", "answered"), [(1, 1, 128), (STEP_ROWS // 2, 1, 16), (1, STEP_BYTES // 2, 16)]
)
def test_arriving_scans_take_a_bounded_number_of_steps_in_a_turn(rows: int, value_bytes: int, answered: int) -> None:
    setup = Setup(bytes_max=64 << 20)
    link = Gets(setup)
    machine = setup.groups.machine
    for number in range(rows):
        payload = write_payload(1, b"%d" % number, bytes(value_bytes), False, 1, 0, 0, False, "")
        machine.apply_many([LogEntry(machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)])
    requests = scans_of(*[pb.ScanRange(rows_max=1_000, bytes_max=STEP_BYTES)] * 10)
    assert sum(len(link.take(requests)[0]) for _ in range(20)) == answered
    setup.end_turn()
    assert len(link.take(requests)[0]) == len(requests)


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
