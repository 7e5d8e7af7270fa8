"""Decisions of a smart client after each outcome, and frames of requests."""

from __future__ import annotations

import enum

import pytest
from flotta._core.request_ids import REMEMBERED_MS
from flotta._core.requests import routing
from flotta._core.requests.routing import FRAME_BYTES_MAX, Item, item_of, next_frame
from flotta.transport.status import Code, RpcError, lost, not_sent
from flotta_cluster.errors import KvCode
from flotta_cluster.retry import AttemptHistory, Failure, Fate
from flotta_cluster.shard_map import Route
from flotta_proto.flotta.storage_pb2 import LINEARIZABLE, PUT, Operation, OperationFrame, Reply
from flotta_proto.kvdb import gateway_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

ROUTE = Route("shard-1", 4, "a:1", ("a:1", "b:2", "c:3"))


Step = enum.Enum("Step", "ANSWER AT_ONCE LATER")


def settle(item: Item, *outcome) -> Step:
    must_pause = routing.settle(item, *outcome)
    assert not (must_pause and item.response is not None)
    return Step.ANSWER if item.response is not None else Step.LATER if must_pause else Step.AT_ONCE


def read() -> Item:
    return item_of(pb.GetRequest(key=b"k"))


def write(*, safe: bool) -> Item:
    options = pb.WriteOptions(require_idempotency=safe)
    return item_of(pb.PutRequest(key=b"k", value=b"v", ctx=pb.RequestContext(request_id="id" * safe), options=options))


def reply_with(code: int, **more: str | int) -> Reply:
    return Reply(code=code, message="why", **more)  # type: ignore[arg-type]


def answered(item: Item) -> int:
    assert item.response is not None
    return item.response.status.code


def test_unsent_request_tries_every_replica_before_backoff() -> None:
    item = write(safe=False)
    steps = [(settle(item, address, not_sent("refused"), ROUTE), item.hint) for address in ("a:1", "b:2", "c:3")]
    assert steps == [(Step.AT_ONCE, "b:2"), (Step.AT_ONCE, "c:3"), (Step.LATER, "")]
    assert not item.history.tried
    item.out_of_time()
    assert answered(item) == Status.UNAVAILABLE


@pytest.mark.parametrize("outcome", [lost("the stream broke"), reply_with(Status.TIMEOUT)])
def test_lost_request_is_retried_only_when_safe(outcome: RpcError | Reply) -> None:
    assert settle(read(), "a:1", outcome, ROUTE) is Step.LATER
    assert settle(write(safe=True), "a:1", outcome, ROUTE) is Step.LATER
    unsafe = write(safe=False)
    assert settle(unsafe, "a:1", outcome, ROUTE) is Step.ANSWER
    assert answered(unsafe) == Status.TIMEOUT


@pytest.mark.parametrize("code", [Status.UNAVAILABLE, Status.NOT_LEADER, Status.SHARD_MOVED, Status.RATE_LIMITED])
def test_write_in_doubt_stays_in_doubt(code: int) -> None:
    item = write(safe=True)
    settle(item, "a:1", lost("the stream broke"), ROUTE)
    settle(item, "a:1", reply_with(code), ROUTE)
    if item.response is None:
        item.out_of_time()
    assert answered(item) == Status.TIMEOUT
    known = write(safe=True)
    settle(known, "a:1", lost("the stream broke"), ROUTE)
    settle(known, "a:1", reply_with(Status.VERSION_MISMATCH), ROUTE)
    assert answered(known) == Status.VERSION_MISMATCH
    reading = read()
    settle(reading, "a:1", lost("the stream broke"), ROUTE)
    reading.last = Failure(Fate.REPLIED, KvCode(code), "why")
    reading.out_of_time()
    assert answered(reading) == code


def test_a_write_in_doubt_waits_out_an_overload() -> None:
    """A leader dies with a write, and the next one has too much to do at first."""
    item = write(safe=True)
    assert settle(item, "a:1", lost("the stream broke"), ROUTE) is Step.LATER
    assert settle(item, "b:2", reply_with(Status.RATE_LIMITED, retry_after_ms=20), ROUTE) is Step.LATER
    assert item.last is not None and item.last.retry_after_ms == 20
    assert settle(item, "b:2", reply_with(Status.OK), ROUTE) is Step.ANSWER
    assert answered(item) == Status.OK
    certain = write(safe=True)
    assert settle(certain, "a:1", reply_with(Status.RATE_LIMITED), ROUTE) is Step.ANSWER
    assert answered(certain) == Status.RATE_LIMITED


def test_write_in_doubt_is_not_retried_with_expired_id() -> None:
    item = write(safe=True)
    assert item.begin(1_000) and item.begin(2_000)
    settle(item, "a:1", lost("the stream broke"), ROUTE)
    assert item.begin(2_000 + REMEMBERED_MS - 1)
    assert not item.begin(2_000 + REMEMBERED_MS)
    assert answered(item) == Status.TIMEOUT


def test_untimely_id_is_reported_unless_in_doubt() -> None:
    refusal = reply_with(Status.INVALID_ARGUMENT, untimely=True, time_ms=77)
    item = write(safe=True)
    assert settle(item, "a:1", refusal, ROUTE) is Step.ANSWER
    assert isinstance(item.response, pb.PutResponse)
    assert (answered(item), item.response.untimely, item.response.time_ms) == (Status.INVALID_ARGUMENT, True, 77)
    doubtful = write(safe=True)
    settle(doubtful, "a:1", lost("the stream broke"), ROUTE)
    settle(doubtful, "a:1", refusal, ROUTE)
    assert isinstance(doubtful.response, pb.PutResponse)
    assert (answered(doubtful), doubtful.response.untimely) == (Status.TIMEOUT, False)


def test_hints_are_followed_once() -> None:
    item = read()
    assert settle(item, "a:1", reply_with(Status.NOT_LEADER, leader_hint="b:2"), ROUTE) is Step.AT_ONCE
    assert item.addressed(ROUTE, 0.0) == "b:2"
    assert settle(item, "b:2", reply_with(Status.NOT_LEADER, leader_hint="a:1"), ROUTE) is Step.LATER
    moved = write(safe=False)
    assert settle(moved, "a:1", reply_with(Status.SHARD_MOVED, new_node_hint="d:4"), ROUTE) is Step.LATER
    assert moved.addressed(ROUTE, 0.0) == "d:4"
    assert settle(moved, "d:4", reply_with(Status.SHARD_MOVED, new_node_hint="e:5"), ROUTE) is Step.LATER
    newer = Route("shard-1", 5, "b:2", ("a:1", "b:2", "c:3"))
    assert moved.addressed(newer, 0.0) == "b:2", "the map has caught up, and knows better"


def test_rejected_read_tries_another_replica_and_rejected_write_waits() -> None:
    item = read()
    assert settle(item, "a:1", reply_with(Status.UNAVAILABLE), ROUTE) is Step.AT_ONCE
    assert item.hint == "b:2"
    assert settle(write(safe=True), "a:1", reply_with(Status.UNAVAILABLE), ROUTE) is Step.LATER


def test_weak_reads_avoid_failed_replicas() -> None:
    weak = item_of(pb.GetRequest(key=b"k", options=pb.ReadOptions(consistency=pb.EVENTUAL)))
    assert {weak.addressed(ROUTE, choice) for choice in (0.0, 0.5, 0.99)} == {"a:1", "b:2", "c:3"}
    weak.history = AttemptHistory(tried=("a:1", "c:3"))
    assert {weak.addressed(ROUTE, choice) for choice in (0.0, 0.5, 0.99)} == {"b:2"}
    empty_route = Route("shard-1", 4, "", ())
    assert weak.addressed(empty_route, 0.5) == read().addressed(empty_route, 0.5) == ""


def test_response_keeps_all_fields_from_the_node() -> None:
    item = read()
    reply = Reply(
        code=Status.OK, shard_id="shard-1", value=b"v", version=7, create_time_ms=1, revision=9, guarantee=LINEARIZABLE
    )
    assert settle(item, "a:1", reply, ROUTE) is Step.ANSWER
    assert item.response == pb.GetResponse(
        status=Status(code=Status.OK, shard_id="shard-1"),
        kv=pb.KeyValue(key=b"k", value=b"v", version=7, create_time_ms=1),
        revision=9,
        guarantee=pb.LINEARIZABLE,
    )
    put = write(safe=True)
    settle(put, "a:1", Reply(code=Status.OK, version=7, revision=7), ROUTE)
    assert isinstance(put.response, pb.PutResponse)
    assert (put.response.version, put.response.revision) == (7, 7)


@pytest.mark.parametrize("code", [Status.NOT_FOUND, Status.ALREADY_EXISTS, Status.VERSION_MISMATCH])
def test_rejection_carries_its_revision(code: int) -> None:
    for item in (read(), write(safe=True)):
        settle(item, "a:1", reply_with(code, revision=9), Route("shard-1", 4, "a:1", ("a:1",), 8))
        assert item.response is not None
        assert (answered(item), item.response.revision, item.response.shard_count) == (code, 9, 8)


def test_small_requests_share_a_frame_and_large_ones_go_alone() -> None:
    sizes = (1_000, 1_000, 2 * FRAME_BYTES_MAX, 1_000, 1_000)
    unsent = {number: Operation(kind=PUT, value=bytes(size)) for number, size in enumerate(sizes)}
    frames = [OperationFrame.FromString(frame) for frame in iter(lambda: next_frame(unsent), None)]
    assert [[request.call for request in frame.operations] for frame in frames] == [[0, 1], [2], [3, 4]]


def test_request_queued_for_two_nodes_is_numbered_per_stream() -> None:
    """A node stalls, so that a request is sent to another one and has that stream's number when the first resumes.
    Under it another request may wait here, which would get the answer."""
    request = item_of(pb.GetRequest(key=b"k")).node_request
    frames = [OperationFrame.FromString(next_frame({number: request})) for number in (1, 2)]
    assert [frame.operations[0].call for frame in frames] == [1, 2] and request.call == 0


def test_connect_timeout_does_not_hide_an_earlier_error() -> None:
    item = read()
    assert settle(item, "a:1", not_sent("UNAUTHENTICATED: no"), ROUTE) is not Step.ANSWER
    settle(item, "b:2", RpcError(Code.DEADLINE_EXCEEDED, "no greeting within 0.0 s", was_sent=False), ROUTE)
    assert item.last is not None and item.last.message == "a:1: UNAUTHENTICATED: no"
    fresh = read()
    settle(fresh, "b:2", RpcError(Code.DEADLINE_EXCEEDED, "no greeting within 0.1 s", was_sent=False), ROUTE)
    assert fresh.last is not None and fresh.last.message == "b:2: no greeting within 0.1 s"
