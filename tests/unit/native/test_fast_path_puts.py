"""Plain puts go from a link into the log, and their answers back, while the application only applies them."""

from __future__ import annotations

import select
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import flotta_native as native
import pytest
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_cluster.requests.txn_checks import NUMBER_BYTES_MAX
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_proto.flotta.cross_shard_pb2 import Decide, Finish, Prepare
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    DECIDE_QUERIED,
    DELETE,
    FINISH,
    GET,
    PREPARE,
    PUT,
    READ_TXN,
    TXN,
    Operation,
    OperationFrame,
    ReadBarrier,
    Reply,
    ReplyFrame,
)
from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, PutStep, Step, Txn
from flotta_proto.kvdb.coordinator_pb2 import IndexField
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.codec import wire_of
from flotta_replica.machine import Machine
from flotta_runtime.monitoring.metrics import Metrics
from flotta_storage.command_registry import new_registry
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.writes import decode_write
from flotta_storage.cross_shard.home_commands import decide_payloads
from flotta_storage.cross_shard.part_commands import finish_payload, prepare_payloads
from flotta_storage.replicas.replica_table import ReplicaTable
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.connection import Connections
from flotta_storage.serving.node_metrics import NodeMetrics
from flotta_storage.serving.request_links import _RequestLink
from flotta_storage.txns.txn_replies import txn_reply

from tests.harness.storage.log_commands import decode_command
from tests.harness.storage.log_entries import txn_payload, write_payload
from tests.unit.native.native_cluster import GROUP, replica
from tests.unit.native.native_links import TIMEOUT_S, Pair

GROUP_MS = 5_000
Applied = tuple[int, int, int, int, int, object]


class Node:
    """A leader with a gateway's link, and what its application polls."""

    def __init__(self, root: Path) -> None:
        self.pair = Pair()
        self.puts = native.FastPathLanes()
        self.host = native.RaftHost(1, str(root / "host"), applied={}, tick_ms=10, apply_delay_ms=20)
        self.host.create_group(GROUP, replica(1), [replica(1)])
        self.hub = self.pair.server.hub
        self.hub.attach_raft(self.host)
        self.puts.serve(self.hub, self.host)
        self.puts.add_link(self.pair.served)
        self.host.start()
        self.host.campaign(GROUP)
        self.applies: list[Applied] = []
        self.undecided: dict[int, Operation] = {}  # by index
        self.applied(1)  # the leader's own entry

    def applied(self, count: int) -> list[Applied]:
        deadline = time.monotonic() + TIMEOUT_S
        while len(self.applies) < count:
            assert time.monotonic() < deadline, self.applies
            select.select([self.host.notify_fd()], [], [], 0.1)
            polled = self.host.poll()
            self.applies.extend(polled.applies)
            for group, link, indexes, frame in polled.undecided:
                assert (group, link) == (GROUP, self.pair.served)
                self.undecided.update(zip(indexes, OperationFrame.FromString(frame).operations, strict=True))
        return self.applies[:count]

    def open_lane(self, ids_until_ms: int = 0, *, promoted_ms: int = 0, **more: Any) -> None:
        last = self.host.status()[0].last_index
        times = {"group_ms": GROUP_MS, "time_ms": GROUP_MS + 3, "stamp_ms": GROUP_MS + 5, "ids_until_ms": ids_until_ms}
        state: Any = {"epoch": 1, "applied": last, "revision_base": 100, "promoted_ms": promoted_ms, **times}
        self.puts.open_lane("s", GROUP, unlocked=last, **state, **{"value_bytes_max": 64, **more})

    def send(self, *operations: Operation) -> None:
        frame = OperationFrame(operations=operations).SerializeToString()
        assert self.pair.client.hub.send_many([(self.pair.link, frame)]) == []

    def answered(self) -> list[Reply]:
        (frame,) = self.pair.client.frames(self.pair.link, 1)
        return list(ReplyFrame.FromString(frame).replies)

    def handed_on(self) -> list[Operation]:
        """What came to Python."""
        (frame,) = self.pair.server.frames(self.pair.served, 1)
        return list(OperationFrame.FromString(frame).operations)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path)
    yield node
    node.host.stop()


def put(call: int, **fields: Any) -> Operation:
    return Operation(call=call, kind=PUT, shard_id="s", epoch=1, key=b"k", value=b"v", **fields)


def test_puts_are_committed_and_answered_before_the_application_sees_them(node: Node) -> None:
    node.send(put(7))
    assert node.handed_on() == [put(7)], "their handling is not decided yet"
    node.open_lane()
    get = Operation(call=9, kind=GET, shard_id="s", key=b"k")
    node.send(put(7), get, put(8))
    assert node.handed_on() == [get]
    ok = {"code": Status.OK, "shard_id": "s"}
    first = node.applied(1)[0][1]
    revisions = [100 + first + 1 + n for n in range(2)]
    expected = [Reply(call=7 + n, version=revisions[n], revision=revisions[n], **ok) for n in range(2)]  # type: ignore[arg-type]
    assert node.answered() == expected
    applies = node.applied(3)[1:]
    assert [(request, kind) for _, _, _, request, kind, _ in applies] == [
        (revision, native.APPLY_FAST_PATH) for revision in revisions
    ]
    _, _, _, _, _, payload = applies[0]
    assert isinstance(payload, bytes)
    stamp_ms = int.from_bytes(payload[1:9], "big")
    assert payload == write_payload(stamp_ms, b"k", b"v", False, 1, 0, 0, False, "") and stamp_ms >= GROUP_MS + 5
    frames, lost, unknown = node.puts.take_counts()
    assert (sum(count * times for count, times in frames.items()), lost, unknown) == (2, 0, 0)
    assert node.puts.in_work() == (0, 0)


def test_put_with_a_provably_new_request_id_takes_the_fast_path(node: Node) -> None:
    """The leader has seen its own log only, and a shard takes ids that are up to a minute ahead of its time."""
    node.open_lane()
    ids = [f"flotta:{GROUP_MS + ahead_ms}:{name}" for ahead_ms, name in ((60_000, "a"), (60_004, "b"), (60_005, "c"))]
    early, known, later = (put(call, request_id=name) for call, name in enumerate(ids, 1))
    node.send(known)
    (reply,) = node.answered()
    assert (reply.call, reply.code) == (2, Status.OK) and reply.time_ms >= GROUP_MS + 3
    ((_, _, _, _, _, payload),) = node.applied(2)[1:]
    assert isinstance(payload, bytes)
    stamp_ms = int.from_bytes(payload[1:9], "big")
    assert payload == write_payload(stamp_ms, b"k", b"v", False, 1, 0, 0, False, known.request_id)
    node.send(early, known, early, later)
    assert [reply.call for reply in node.answered()] == [3]
    node.applied(6)
    assert [one.call for one in node.undecided.values()] == [1, 2, 1], "they may have been done"
    node.open_lane(ids_until_ms=GROUP_MS + 60_010)
    brought, new = (put(call, request_id=f"flotta:{GROUP_MS + 60_000 + call}:d") for call in (10, 11))
    node.send(brought, new)
    assert [reply.call for reply in node.answered()] == [11]
    node.applied(8)
    assert [one.call for one in node.undecided.values()][3:] == [10], "a merge brought ids"
    node.open_lane(has_unique_index=True)
    node.send(put(12))
    node.applied(9)
    assert [one.call for one in node.undecided.values()][4:] == [12], "it may be a duplicate"


def test_put_with_an_untimed_id_takes_the_fast_path_if_no_older_entry_has_such_ids(node: Node) -> None:
    node.applied(1)
    before = node.host.status()[0].last_index
    node.open_lane(no_untimed_ids_at=before - 1)
    node.send(put(1, request_id="a"))
    node.applied(2)
    node.open_lane(no_untimed_ids_at=before)
    node.send(put(2, request_id="a"), put(3, request_id="b"), put(4, request_id="b"))
    assert [reply.call for reply in node.answered()] == [3]
    node.applied(5)
    assert [one.call for one in node.undecided.values()] == [1, 2, 4]


def write(kind: Any, call: int, **fields: Any) -> Operation:
    return Operation(**{"call": call, "kind": kind, "shard_id": "s", "epoch": 1, "key": b"k", **fields})


def simple_txn(value: bytes = b"v") -> bytes:
    compare = Compare(key=b"k", target=Compare.VERSION, version=300)
    steps = [Step(put=PutStep(key=b"k", value=value, ttl_ms=9)), Step(delete=DeleteStep(key=b"other"))]
    return Txn(compares=[compare], success=steps).SerializeToString()


INCREMENT = Txn(success=[{"add": {"key": b"k", "number": -3}}]).SerializeToString()


def test_undecided_writes_are_logged_identically_and_answered_by_python(node: Node) -> None:
    node.open_lane()
    writes = [
        put(1, if_not_exists=True, ttl_ms=5),
        put(2, if_version_equals=300, request_id="a"),
        put(3, request_id="of no time"),
        write(DELETE, 4),
        write(DELETE, 5, if_version_equals=7, request_id="b"),
        write(TXN, 6, value=simple_txn()),
        write(TXN, 7, value=simple_txn(), request_id="c"),
        write(TXN, 9, value=INCREMENT, request_id="d"),
    ]
    node.send(*writes)
    for one, (_, index, _, request, kind, payload) in zip(writes, node.applied(9)[1:], strict=True):
        assert isinstance(payload, bytes) and (request, kind) == (0, native.APPLY_NORMAL)
        stamp_ms, conditions = int.from_bytes(payload[1:9], "big"), (one.if_version_equals, one.if_not_exists)
        expected = write_payload(
            stamp_ms, b"k", one.value, one.kind == DELETE, 1, one.ttl_ms, *conditions, one.request_id
        )
        assert payload == (txn_payload(stamp_ms, 1, b"k", one.request_id, one.value) if one.kind == TXN else expected)
        assert node.undecided[index] == write(one.kind, one.call, epoch=0, request_id=one.request_id)
    node.send(put(8))
    assert [reply.call for reply in node.answered()] == [8], "the host has answered none of them"
    assert node.puts.in_work() == (0, 0)


def test_retry_of_an_undecided_write_is_also_undecided(node: Node) -> None:
    node.open_lane()
    first, second = (f"flotta:{GROUP_MS + 60_004}:{name}" for name in "ab")
    earlier = [write(DELETE, 1, request_id=first), write(TXN, 2, value=simple_txn(), request_id=second)]
    node.send(*earlier, put(3, request_id=first), put(4, request_id=second), put(5, request_id=second + "c"))
    assert [reply.call for reply in node.answered()] == [5]


def test_writes_that_python_may_refuse_are_left_to_it(node: Node) -> None:
    node.open_lane(promoted_ms=GROUP_MS)
    writes = [
        put(1, if_not_exists=True, if_version_equals=3),
        write(DELETE, 2, if_not_exists=True),
        write(DELETE, 3, ttl_ms=5),
        write(DELETE, 4, value=b"v"),
        write(DELETE, 5, epoch=2),
        write(DELETE, 6, request_id=f"flotta:{GROUP_MS - 1}:before the promotion"),
        write(TXN, 7, value=simple_txn(bytes(65))),
        write(TXN, 8, value=simple_txn() + b"\x78\x01"),
        write(READ_TXN, 9, value=simple_txn()),
    ]
    node.send(*writes)
    assert node.handed_on() == writes
    node.open_lane(value_bytes_max=NUMBER_BYTES_MAX - 1)
    node.send(increment := write(TXN, 11, value=INCREMENT))
    assert node.handed_on() == [increment], "the sum may be too long"


ATTEMPT = {"id": b"a" * 16, "home_group": GROUP}


def step(kind: int, call: int, **changed: Any) -> Operation:
    part = {"attempt": ATTEMPT, "epoch": 1, "txn": {"success": [{"put": {"key": b"k"}}]}}
    message, fields = {
        PREPARE: (Prepare, {**part, "group": GROUP}),
        DECIDE: (Decide, {**part, "key": b"k", "request_id": b"flotta:5:x", "fingerprint": bytes(16)}),
        FINISH: (Finish, {"attempt_id": ATTEMPT["id"]}),
    }[kind]
    return write(kind, call, value=message(**fields | changed).SerializeToString())


def test_commit_steps_are_logged_identically_and_lock_their_keys(node: Node) -> None:
    node.open_lane(takes_parts=True)
    steps = [step(PREPARE, 1), step(DECIDE, 2), step(FINISH, 3)]
    node.send(*steps, put(4))
    assert node.handed_on() == [put(4)]
    encoders = prepare_payloads[2], decide_payloads[2], finish_payload
    for (*_, payload), encode, sent in zip(node.applied(4)[1:], encoders, steps, strict=True):
        assert payload == encode(int.from_bytes(payload[1:9]), sent.value)
    assert [request.call for request in node.undecided.values()] == [1, 2, 3]


@pytest.mark.parametrize("extended", [{"rewrite": {"key": b"k"}}, {"put_unless": {"key": b"k", "unless_key": b"k"}}])
def test_extended_puts_get_their_own_commands(node: Node, extended: Any) -> None:
    txn = Txn(success=[extended])
    writes = [write(TXN, 1, value=txn.SerializeToString()), step(PREPARE, 2, txn=txn), step(DECIDE, 3, txn=txn)]
    node.open_lane(takes_parts=True)
    node.send(*writes)
    encoders = [
        lambda stamp_ms, value: txn_payload(stamp_ms, 1, b"k", "", value, version=2),
        prepare_payloads[4],
        decide_payloads[4],
    ]
    for (*_, payload), encode, sent in zip(node.applied(4)[1:], encoders, writes, strict=True):
        assert payload == encode(int.from_bytes(payload[1:9]), sent.value)


NEW_ID = f"flotta:{GROUP_MS + 60_004}:a"


def put_txn(call: int, keys: str, request_id: str = "", **more: Any) -> Operation:
    txn = Txn(success=[{"put": {"key": key.encode(), "value": b"v", "ttl_ms": 9}} for key in keys.split()])
    txn.MergeFrom(Txn(**more))
    return write(TXN, call, value=txn.SerializeToString(), request_id=request_id)


@pytest.mark.parametrize(
    ("keys", "request_id", "old_bytes"), [("k", "", 1), ("k l", NEW_ID, 1), ("k l m", NEW_ID, VALUE_BYTES_MAX)]
)
def test_early_answer_to_a_transaction_equals_the_reply_of_python(node, keys, request_id, old_bytes):
    node.open_lane(shard_count=1)
    request = put_txn(7, keys, request_id)
    node.send(request)
    (reply,) = node.answered()
    *_, revision, kind, payload = node.applied(2)[1]
    assert kind == native.APPLY_FAST_PATH

    rows = new_shard_rows("s", "default", 0, 1)
    machine = Machine.create(SimEngine(), "g", new_registry(), members=Members((replica(1),)), rows=rows)
    payloads = [write_payload(GROUP_MS, key.encode(), bytes(old_bytes), False, 1, 0, 0, False, "") for key in "klm"]
    first = revision - len(payloads)
    log = [LogEntry(index, 2, EntryKind.EMPTY, b"") for index in range(machine.applied_index() + 1, first)]
    log += [LogEntry(index, 2, EntryKind.NORMAL, data) for index, data in enumerate([*payloads, payload], first)]
    outcome = machine.apply_many(log)[-1]
    assert reply == txn_reply(request, outcome, None, max(reply.time_ms, GROUP_MS + 3), GROUP_MS)


@pytest.mark.parametrize("default_ttl_ms", [0, 900])
def test_default_ttl_keeps_the_early_answer_and_the_fingerprint(node: Node, default_ttl_ms: int) -> None:
    """The entries are those of a request with that TTL, and the fingerprints those of a request without one."""

    def txn(**expiry: Any) -> bytes:
        steps = [{"key": b"k", "value": b"v", **expiry}, {"key": b"own", "ttl_ms": 5}, {"key": b"never"}]
        return Txn(success=[{"put": fields} for fields in steps]).SerializeToString()

    node.open_lane(shard_count=1, txn_version_max=3, default_ttl_ms=default_ttl_ms)
    node.send(put(1, default_ttl=True, request_id=NEW_ID))
    assert [reply.code for reply in node.answered()] == [Status.OK]
    node.send(write(TXN, 2, value=txn(default_ttl=True), request_id=f"{NEW_ID}2"))
    assert [reply.code for reply in node.answered()] == [Status.OK]
    logged_put, logged_txn = (payload for *_, payload in node.applied(3)[1:])
    plain_put = decode_write(decode_command(write_payload(0, b"k", b"v", False, 1, 0, 0, False, NEW_ID)).args)
    assert decode_write(decode_command(logged_put).args) == plain_put._replace(ttl_ms=default_ttl_ms)
    plain_txn = txn_payload(int.from_bytes(logged_txn[1:9]), 1, b"k", f"{NEW_ID}2", txn())
    assert logged_txn == plain_txn.removesuffix(txn()) + txn(ttl_ms=default_ttl_ms)


def test_lane_takes_expiry_times_once_all_replicas_know_them(node: Node) -> None:
    until = Txn(success=[{"put_until": {"key": b"k", "expire_at_ms": 1}}])
    writes = [put(1, expire_at_ms=1), put(2, keep_expiry=True), write(TXN, 3, value=until.SerializeToString())]
    writes.append(step(PREPARE, 4, txn=until))
    node.open_lane(takes_parts=True, txn_version_max=2)
    node.send(*writes)
    assert node.handed_on() == writes
    node.open_lane(takes_parts=True, txn_version_max=3)
    node.send(*writes)
    commands = [wire_of(payload) for *_, payload in node.applied(5)[1:]]
    assert commands == [b"kv.write@2", b"kv.write@2", b"kv.txn@3", b"kv.prepare@5"]
    assert [request.call for request in node.undecided.values()] == [1, 2, 3, 4]


def test_transactions_that_may_have_another_result_are_undecided(node: Node) -> None:
    node.open_lane(shard_index=0, shard_count=2, has_tags=True)
    uncertain = [
        put_txn(2, "{a}1", NEW_ID),  # a retry
        put_txn(3, "{a}1", "of no time"),
        put_txn(4, "{a}1", f"flotta:{GROUP_MS}:an earlier leader may know it"),
        put_txn(5, "{a}1", f"flotta:{GROUP_MS + 600_000}:untimely"),
        put_txn(6, "{a}1 {b}elsewhere"),
        put_txn(7, "{a}1 {a}2 {a}3 {a}4"),  # the read limit
        put_txn(8, "{a}1", compares=[Compare(key=b"{a}1", target=Compare.VERSION)]),
        put_txn(9, "{a}1", success=[{"delete": {"key": b"{a}2"}}]),
        put_txn(10, "{a}1", success=[{"put_unless": {"key": b"{a}2", "unless_key": b"{a}2"}}]),
    ]
    node.send(put_txn(1, "{a}1 {a}2", NEW_ID), *uncertain)
    assert [reply.call for reply in node.answered()] == [1]
    node.open_lane(shard_count=1, has_unique_index=True)
    node.send(put_txn(11, "k"))
    node.applied(12)
    node.open_lane(shard_count=1, ids_until_ms=GROUP_MS + 60_004)
    node.send(put_txn(12, "k", NEW_ID + "merged"))
    node.applied(13)
    assert [request.call for request in node.undecided.values()] == list(range(2, 13))


def test_only_rows_that_fit_the_strict_indexes_are_answered_early(node: Node) -> None:
    by_age = native.IndexEncoder.second(b"", [("age", IndexField.INT, b"")], False, None, True)
    by_time = native.IndexEncoder.second(b"", [("$created", IndexField.DATETIME, b"")], False, None, True)
    node.open_lane(shard_count=1, has_tags=True, strict_indexes=[by_time, by_age])
    fitting, invalid = b'{"age": 7}', b'{"age": "seven"}'

    def txn(call: int, *rows: tuple[bytes, bytes]) -> Operation:
        steps = [Step(put=PutStep(key=key, value=value)) for key, value in rows]
        return write(TXN, call, value=Txn(success=steps).SerializeToString())

    node.send(
        write(PUT, 1, value=fitting),
        write(PUT, 2, value=invalid),
        write(PUT, 3, value=b"no JSON"),
        txn(4, (b"k", fitting), (b"!q{mail}", b"a job")),
        txn(5, (b"k", fitting), (b"l", invalid)),
    )
    node.applied(6)
    assert [reply.call for reply in node.answered()] == [1, 4]
    assert [request.call for request in node.undecided.values()] == [2, 3, 5]


def test_transaction_whose_second_key_is_locked_is_left_to_python(node: Node) -> None:
    node.open_lane(shard_count=1, takes_parts=True)
    blocked = put_txn(2, "k l")
    node.send(step(PREPARE, 1, txn={"success": [{"put": {"key": b"l"}}]}), blocked)
    assert node.handed_on() == [blocked]


QUERY = {"index_id": 1, "start": b"a", "end": b"b", "digest": bytes(16)}


def queried(call: int, *queries: Any, **changed: Any) -> Operation:
    return write(DECIDE_QUERIED, call, value=step(DECIDE, call, queries=queries, **changed).value)


def test_decides_with_queries_are_logged_identically(node: Node) -> None:
    steps = [queried(1, QUERY), queried(2, QUERY, txn={"success": [{"rewrite": {"key": b"k"}}]})]
    node.open_lane(takes_parts=True)
    invalid = [
        queried(3),
        step(DECIDE, 4, queries=[QUERY]),
        queried(5, {**QUERY, "digest": b"short"}),
        queried(6, {**QUERY, "start": b"c"}),
        queried(7, {**QUERY, "end": b"b" * 2_049}),
    ]
    node.send(*steps, *invalid)
    assert node.handed_on() == invalid
    for (*_, payload), version, sent in zip(node.applied(3)[1:], (3, 4), steps, strict=True):
        assert payload == decide_payloads[version](int.from_bytes(payload[1:9]), sent.value)


def test_steps_that_python_would_refuse_or_change_are_left_to_it(node: Node) -> None:
    node.open_lane(takes_parts=True)
    steps = [
        step(PREPARE, 1, group=GROUP + 1),
        step(PREPARE, 2, attempt={"id": b"short"}),
        step(PREPARE, 3, attempt={**ATTEMPT, "fence": 1 << 63}),
        step(PREPARE, 4, txn={"success": [{"put": {"key": b"k", "value": bytes(65)}}]}),
        step(DECIDE, 5, attempt={**ATTEMPT, "home_group": GROUP + 1}),
        step(DECIDE, 6, request_id=b"no time"),
        step(DECIDE, 7, fingerprint=b"short"),
        step(DECIDE, 8, key=bytes(1025)),
        step(DECIDE, 9, is_declined=True),
        write(FINISH, 10, value=step(FINISH, 10).value + b"\x78\x01"),
        write(FINISH, 11, value=b"\x12\x05\x1a\x03\x0a\x01\xff"),  # a shard id that is not UTF-8
    ]
    node.send(*steps)
    assert node.handed_on() == steps
    node.puts.close_to_parts("s")
    node.send(step(PREPARE, 12))
    assert node.handed_on() == [step(PREPARE, 12)]


def test_gets_carry_their_required_read_index(node: Node) -> None:
    get = Operation(call=9, kind=GET, shard_id="s", key=b"k")
    node.puts.open_gets("s", GROUP)
    node.send(get)
    (frame,) = node.pair.server.frames(node.pair.served, 1)
    barrier = ReadBarrier(group_id=GROUP, index=node.host.status()[0].committed)
    assert OperationFrame.FromString(frame) == OperationFrame(operations=[get], barriers=[barrier])
    node.puts.open_gets("s", GROUP + 1)
    node.send(get)
    assert node.pair.server.frames(node.pair.served, 1) == [OperationFrame(operations=[get]).SerializeToString()]
    assert node.puts.in_work() == (0, 0)


def test_possible_shard_change_sends_writes_to_python(node: Node) -> None:
    node.open_lane()
    node.host.propose_many([(GROUP, 5, b"\x01" + bytes(8) + b"\x0akv.split@1")])
    node.applied(2)
    node.send(put(7), write(DELETE, 8))
    assert node.handed_on() == [put(7), write(DELETE, 8)]
    node.open_lane()
    node.send(put(7))
    assert [reply.call for reply in node.answered()] == [7]
    node.puts.close_lanes()
    node.send(put(9))
    assert node.handed_on() == [put(9)]


def test_puts_wait_for_an_application_that_is_a_thousand_entries_behind(node: Node) -> None:
    """Reads wait for every acknowledged put, so they would time out behind a long backlog."""
    node.open_lane()
    node.send(*map(put, range(1, 1_101)))
    answered = 0
    while answered < 1_100:
        answered += len(node.answered())
    node.host.release(GROUP)  # as a read does
    node.send(put(2_000))
    wait_until_delivered(node, node.applies[0][1] + 1_101)
    node.applied(1_102)
    assert [operation.call for operation in node.undecided.values()] == [2_000]
    node.open_lane()
    node.send(put(2_001))
    assert [reply.call for reply in node.answered()] == [2_001]


def test_puts_go_to_an_application_that_is_ten_thousand_entries_behind(node: Node) -> None:
    payload = write_payload(GROUP_MS, b"k", b"v", False, 1, 0, 0, False, "")
    node.host.propose_many([(GROUP, request, payload) for request in range(1, 10_002)])
    wait_until_delivered(node, node.applies[0][1] + 10_001)
    node.open_lane()
    node.send(put(7))
    assert node.handed_on() == [put(7)]


@pytest.mark.parametrize("backlog_mib", [9, 33])
def test_puts_are_not_acknowledged_ahead_of_a_large_backlog(node: Node, backlog_mib: int) -> None:
    payload = write_payload(GROUP_MS, b"k", bytes(1 << 20), False, 1, 0, 0, False, "")
    for request in range(1, backlog_mib + 1):
        last = node.host.status()[0].last_index
        node.host.propose_many([(GROUP, request, payload)])
        wait_until_delivered(node, last + 1)
    node.open_lane()
    node.send(put(7))
    if backlog_mib > 32:
        assert node.handed_on() == [put(7)]
    else:
        wait_until_delivered(node, last + 2)
        node.applied(backlog_mib + 2)
        assert [operation.call for operation in node.undecided.values()] == [7]


def wait_until_delivered(node: Node, index: int) -> None:
    """Wait without polling, which would shorten the backlog."""
    deadline = time.monotonic() + TIMEOUT_S
    while node.host.status()[0].delivered < index:
        assert time.monotonic() < deadline


def test_each_request_is_counted_once_on_either_path(node: Node) -> None:
    """Puts that come back from the host were counted when they came by the link."""
    metrics, stamps = Metrics("storage"), cast(Any, SimpleNamespace(problem=""))
    telemetry, budget = NodeMetrics(metrics), Budget(100, 1 << 20)
    telemetry.watch(budget, ReplicaTable(), stamps, node.puts, native.DirectReads(has_spans=False, uncounted_bytes=0))
    links = cast(Any, SimpleNamespace(hub=node.hub, wake=lambda link: None))
    handler = cast(Any, SimpleNamespace(handle=lambda requests, *_: telemetry.frame(len(requests))))
    reads = cast(Any, SimpleNamespace())
    link = _RequestLink(node.pair.served, links, handler, Connections(budget, telemetry), node.puts, reads)
    node.open_lane()
    node.host.propose_many([(GROUP, 5, b"\x01" + bytes(8) + b"\x0akv.split@1")])
    node.applied(2)
    node.send(put(7), Operation(call=9, kind=GET, shard_id="s", key=b"k"), put(8))
    for frame in node.pair.server.frames(node.pair.served, 2):
        link.frame(frame)
    assert metrics.registry.get_sample_value("flotta_storage_batch_operations_sum") == 3


def test_put_is_applied_after_its_link_closes(node: Node) -> None:
    node.open_lane()
    other, served = node.pair.connect()
    frame = OperationFrame(operations=[put(7)]).SerializeToString()
    assert node.pair.client.hub.send_many([(other, frame)]) == []
    assert node.pair.server.frames(served, 1) == [frame], "it was not said that its requests are checked"
    node.send(put(8))
    node.pair.client.hub.close(node.pair.link, "the gateway stops")
    node.pair.server.down(node.pair.served)
    assert len(node.applied(2)) == 2
