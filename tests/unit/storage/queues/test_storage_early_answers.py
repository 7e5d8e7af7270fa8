"""Which writes the Raft host answers by itself, and what is left for the request handler."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace

import pytest
from flotta_cluster.hashing import shard_index
from flotta_consensus.api import AnswerPlan, Members, StateCorrupt
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.txn_pb2 import AddStep, PutStep, Step, Txn
from flotta_proto.kvdb import gateway_pb2
from flotta_proto.kvdb.coordinator_pb2 import IndexField
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.dedup import row_key
from flotta_storage.core.dedup import SKEW_MS
from flotta_storage.core.index_catalog import IndexCatalog, IndexSpec, SecondRules, ShardIndex
from flotta_storage.core.resharding.open_merges import CopyPhase, MergeSource, OpenMerge
from flotta_storage.core.writes import WriteKind, WriteResult
from flotta_storage.merge.merge_source import SourcePage
from flotta_storage.merge.merge_target import copy_payload, merge_payload, start_merge_payload
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome

from tests.unit.storage.handler_setup import Setup, get, put


def test_only_the_host_answers_plain_puts_from_a_link() -> None:
    setup, found = Setup(), list[pb.Reply]()
    requests = [
        put(b"plain", epoch=1),
        put(b"of a program that knows no epoch"),
        put(b"once", epoch=1, request_id="id"),
        put(b"short", epoch=1, ttl_ms=9_000),
        pb.Operation(kind=pb.DELETE, key=b"gone", epoch=1),
        put(b"plain too", epoch=1),
    ]
    for call, request in enumerate(requests, 1):
        request.call, request.shard_id = call, "shard-0"
    setup.handler.handle(requests, setup.into(found), link=3)
    (plan,) = setup.groups.plans
    assert plan == AnswerPlan(3, 1, 0, 0, setup.stamps.now_ms(), b"shard-0", [1, 0, 3, 4, 0, 6], 1)
    assert [reply.call for reply in found] == [2, 5]
    assert (setup.observer.completed, setup.budget.requests, setup.budget.bytes) == (4, 0, 0)
    setup.handler.handle([requests[2], requests[0]], setup.into(found), link=3)
    assert setup.groups.plans[1].calls == [0, 1], "the shard has seen its request id"
    assert (found[-1].call, found[-1].duplicate) == (3, True)
    setup.handler.handle([requests[0]], setup.into(found))
    assert len(found) == 4 and len(setup.groups.plans) == 2, "what comes by another way is answered there"


def test_node_stops_if_an_early_answer_contradicts_the_result() -> None:
    setup = Setup()
    setup.groups.index_offset = 1
    request = put(epoch=1, call=1, shard_id="shard-0")
    with pytest.raises(RuntimeError, match=r"answered with revision 3, but its result is .*revision=2"):
        setup.handler.handle([request], setup.into([]), link=3)


def test_a_read_without_a_barrier_sees_what_the_host_has_answered() -> None:
    setup = Setup()
    setup.run(get(), put())
    assert not setup.groups.caught_up, "a barrier brings it"
    setup.run(get(consistency=gateway_pb2.EVENTUAL))
    assert setup.groups.caught_up == [100]


def test_gets_that_arrive_with_a_barrier_need_no_other() -> None:
    setup, lanes, found = Setup(), Lanes(), list[pb.Reply]()
    setup.handler.open_lanes(lanes)
    request = get(call=1, shard_id="shard-0", epoch=1)

    def read(*barriers: tuple[int, int]) -> int:
        """How many ReadIndex were asked for."""
        before = len(setup.groups.barriers)
        sent_barriers = [pb.ReadBarrier(group_id=group, index=index) for group, index in barriers]
        setup.handler.handle([request], setup.into(found), 3, sent_barriers)
        setup.end_turn()
        return len(setup.groups.barriers) - before

    setup.run(put())
    applied = setup.groups.machine.applied_index()
    assert (read(), lanes.led) == (1, {"shard-0": 100})
    lanes.led.clear()
    assert (read((100, applied)), lanes.led) == (0, {})
    assert read((100, applied + 1)) == 1, "the state may miss something"
    assert setup.groups.caught_up == [100]
    assert read((101, applied)) == 1, "that was another group's"
    assert [reply.code for reply in found] == [Status.OK] * 4


def test_read_error_defers_the_answer_until_apply(monkeypatch: pytest.MonkeyPatch) -> None:
    setup, found = Setup(), list[pb.Reply]()

    def failing_read(keys: Sequence[bytes]) -> list[bytes | None]:
        raise StateCorrupt("a block cannot be read")

    monkeypatch.setattr(setup.groups.machine, "view", lambda: SimpleNamespace(multi_get=failing_read))
    request = put(epoch=1, call=1, shard_id="shard-0", request_id="id")
    setup.handler.handle([request], setup.into(found), link=3)
    assert (setup.groups.plans, [reply.code for reply in found]) == ([], [Status.OK])


class Lanes:
    """The lanes of `flotta_native.FastPathLanes`."""

    def __init__(self) -> None:
        self.open: dict[str, dict[str, int]] = {}
        self.led: dict[str, int] = {}
        self.busy = (0, 0)

    def open_lane(self, shard_id: str, group: int, **state: int) -> None:
        self.open[shard_id] = {"group": group, **state}

    def open_gets(self, shard_id: str, group: int) -> None:
        self.led[shard_id] = group

    def close_lanes(self) -> None:
        self.open.clear()

    def in_work(self) -> tuple[int, int]:
        return self.busy


def test_lane_opens_on_writes_and_closes_when_conditions_may_change() -> None:
    setup, lanes = Setup(), Lanes()
    setup.handler.open_lanes(lanes)

    def send(*requests: pb.Operation, link: int = 3) -> None:
        for call, request in enumerate(requests, 1):
            request.call, request.shard_id = call, "shard-0"
        setup.handler.handle(requests, setup.into([]), link=link)

    send(put(epoch=2), get())
    send(put(epoch=1, request_id="id"), put(epoch=1, if_not_exists=True), put(epoch=1), link=0)
    assert not lanes.open, "these are refused, write nothing, or come by another way"
    send(put(epoch=1, request_id="another"), put(epoch=1, ttl_ms=9))
    now_ms = setup.stamps.now_ms()
    times = {"group_ms": now_ms, "time_ms": now_ms, "stamp_ms": now_ms}
    expected = {"group": 100, "epoch": 1, "applied": 4, "revision_base": 0, "value_bytes_max": 64, **times}
    expected["default_ttl_ms"] = 0
    expected["ids_until_ms"] = now_ms + SKEW_MS  # one is recorded
    expected |= {
        "no_untimed_ids_at": None,
        "promoted_ms": 0,
        "txn_version_max": 3,
        "takes_parts": True,
        "unlocked": 4,
        "has_unique_index": False,
        "strict_indexes": [],
        "shard_index": 0,
        "shard_count": 1,
        "has_tags": False,
        "reserved_keys": frozenset(),
    }
    assert lanes.open == {"shard-0": expected}
    lanes.open.clear()
    send(pb.Operation(kind=pb.DELETE, key=b"k", epoch=1))
    assert lanes.open
    lanes.busy = (100, 10)
    assert [reply.code for reply in setup.run(put())] == [Status.RATE_LIMITED], "the host has as many as are allowed"
    lanes.busy = (0, 0)
    setup.handler.no_puts = "the disk is full"
    assert not lanes.open
    send(put(epoch=1), pb.Operation(kind=pb.DELETE, key=b"k", epoch=1))
    assert not lanes.open, "the delete is admitted, but its lane would take puts"
    setup.handler.no_puts = ""
    send(put(epoch=1))
    assert lanes.open
    setup.handler.detach()
    assert not lanes.open


@pytest.mark.parametrize("obstacle", ["unused", "closed", "deposed", "too early"])
def test_only_busy_lanes_are_renewed(obstacle: str) -> None:
    setup, lanes = Setup(), Lanes()
    setup.handler.open_lanes(lanes)
    request = put(epoch=1)
    request.shard_id = "shard-0"
    setup.handler.handle([request], setup.into([]), link=3)

    def renews(after_ms: int) -> bool:
        lanes.open.clear()
        setup.clock.advance(after_ms)
        setup.handler.fast_path_applied([], [])
        return bool(lanes.open)

    assert renews(700)
    if obstacle != "unused":
        setup.run(put())
    if obstacle == "closed":
        setup.replicas.gate_changed()
    setup.groups.leads = obstacle != "deposed"
    assert not renews(699 if obstacle == "too early" else 700)
    assert renews(1) == (obstacle == "too early")


def test_a_simple_transaction_opens_the_lane_if_its_shard_admits_it() -> None:
    setup, lanes = Setup(), Lanes()
    setup.handler.open_lanes(lanes)
    simple = Step(put=PutStep(key=b"k", value=b"v"))

    def opens(step: Step, epoch: int = 1) -> bool:
        value = Txn(success=[step]).SerializeToString()
        request = pb.Operation(call=1, kind=pb.TXN, shard_id="shard-0", epoch=epoch, key=b"k", value=value)
        setup.handler.handle([request], setup.into([]), 3)
        return lanes.open.pop("shard-0", None) is not None

    assert opens(simple) and opens(Step(add=AddStep(key=b"k", number=1)))
    assert not opens(simple, epoch=2) and not opens(Step(delete={"key": b"k", "previous": True}))
    setup.handler.no_puts = "the disk is full"
    assert not opens(simple)


def test_undecided_writes_are_answered_by_their_results() -> None:
    setup, kinds = Setup(), (pb.PUT, pb.DELETE, pb.TXN, pb.DELETE)
    requests = [pb.Operation(call=call, kind=kind, shard_id="shard-0") for call, kind in enumerate(kinds, 1)]
    requests[0].request_id = "id"
    results = {
        7: WriteResult(WriteKind.OK, 7, 7),
        9: WriteResult(WriteKind.NOT_FOUND, 9),
        10: TxnOutcome(TxnKind.DONE, 10, b"\x10\x01"),
        11: None,
    }
    frame = setup.handler.undecided_applied(100, pb.OperationFrame(operations=requests).SerializeToString(), results)
    assert [
        (one.call, one.code, one.revision, one.value, one.time_ms) for one in pb.ReplyFrame.FromString(frame).replies
    ] == [
        (1, Status.OK, 7, b"", setup.stamps.now_ms()),
        (2, Status.NOT_FOUND, 9, b"", 0),
        (3, Status.OK, 10, b"\x10\x01", 0),
        (4, Status.TIMEOUT, 0, b"", 0),
    ]


def test_a_lane_leaves_out_request_ids_that_a_merge_may_have_brought() -> None:
    """Those of a source that was ahead are recorded at times that the shard has yet to come to. Once it has, the memory
    of the host may still be from before."""
    setup, lanes = Setup(shard_count=2), Lanes()
    setup.handler.open_lanes(lanes)
    machine, now_ms = setup.groups.machine, setup.stamps.now_ms()

    def do(payload: bytes) -> None:
        setup.groups.propose_many_with(100, [payload], lambda _: None, 1_000)

    def ids_until_ms(epoch: int) -> int:
        own = next(key for key in (b"%d" % n for n in range(99)) if shard_index(key, 2) == 0)
        setup.handler.handle([put(own, call=1, shard_id="shard-0", epoch=epoch)], setup.into([]), 3)
        return lanes.open.pop("shard-0")["ids_until_ms"]

    assert ids_until_ms(epoch=1) == 0, "there are none"
    recorded_ms = now_ms + 5
    row = row_key(b"default", b"k", b"flotta:%d:x" % (recorded_ms + SKEW_MS))
    page = SourcePage(1, 1, 0, CopyPhase.WHOLE, b"", rows=((row, recorded_ms.to_bytes(8, "big") + bytes(33)),))
    source = MergeSource("shard-1", 101, 1)
    do(start_merge_payload(now_ms, OpenMerge(7, 1, (source,))))
    do(copy_payload(now_ms, 7, source, page))
    do(merge_payload(now_ms, 7))
    assert machine.group_time_ms() < recorded_ms
    assert ids_until_ms(epoch=2) == recorded_ms + SKEW_MS, "it names no later time"
    setup.clock.advance(9)
    setup.run(put(request_id="id"))
    assert ids_until_ms(epoch=2) == recorded_ms + SKEW_MS, "the host knows those that came since"


def test_lane_has_the_last_index_without_records_of_untimed_ids() -> None:
    setup, lanes = Setup(), Lanes()
    setup.handler.open_lanes(lanes)

    def none_at(request_id: str) -> int:
        setup.handler.handle([put(call=1, shard_id="shard-0", epoch=1, request_id=request_id)], setup.into([]), 3)
        return lanes.open.pop("shard-0")["no_untimed_ids_at"]

    first = none_at("")
    assert [none_at(request_id) for request_id in ("", "id", "another", "")] == [first + 1, *[first + 2] * 3]


def test_node_stops_if_a_host_answer_contradicts_the_result() -> None:
    setup = Setup()
    ok = WriteResult(WriteKind.OK, 7, 7)
    setup.handler.fast_path_applied([7, 7], [ok, TxnOutcome(TxnKind.DONE, 7)])
    assert setup.observer.completed == 2
    moved = WriteResult(WriteKind.SHARD_MOVED, 7)
    for revision, result in ((8, ok), (7, moved), (7, TxnOutcome(TxnKind.SPREAD, 7))):
        with pytest.raises(RuntimeError, match=rf"a write was answered with revision {revision}, but its result is"):
            setup.handler.fast_path_applied([revision], [result])


def test_full_voters_stop_transactions_and_keep_the_lane_closed(monkeypatch) -> None:
    setup, lanes, found = Setup(), Lanes(), list[pb.Reply]()
    setup.handler.open_lanes(lanes)
    joint = Members((1 << 32 | 1,), outgoing=(1 << 32 | 1, 2 << 32 | 1))
    monkeypatch.setattr(type(setup.replicas.of_shard("shard-0").machine), "members", lambda _: joint)
    setup.shards.hints._account.full_nodes = {"node-2": "needs space"}
    value = Txn(success=[Step(put=PutStep(key=b"k", value=b"v"))]).SerializeToString()
    txn = pb.Operation(call=1, kind=pb.TXN, shard_id="shard-0", epoch=1, key=b"k", value=value)
    delete = pb.Operation(call=2, kind=pb.DELETE, shard_id="shard-0", epoch=1, key=b"k")
    setup.handler.handle([txn, delete], setup.into(found), 3)
    assert [reply.call for reply in found if reply.code == Status.RATE_LIMITED] == [1]
    assert not lanes.open


@pytest.mark.parametrize(("unique", "calls"), [(False, [[1, 0]]), (True, [])])
def test_host_answers_only_puts_that_no_index_can_refuse(unique: bool, calls: list[list[int]], monkeypatch) -> None:
    by_age = IndexSpec(1, "by_age", unique, (("age", IndexField.INT, b""),), SecondRules(is_strict=True))
    monkeypatch.setattr(Replica, "indexes", lambda _: IndexCatalog(1, [ShardIndex(by_age)]))
    setup = Setup()
    requests = [
        pb.Operation(kind=pb.PUT, key=b"k", value=value, epoch=1, call=call, shard_id="shard-0")
        for call, value in enumerate((b'{"age": 7}', b'{"age": "seven"}'), 1)
    ]
    setup.handler.handle(requests, setup.into([]), link=3)
    assert [plan.calls for plan in setup.groups.plans] == calls
