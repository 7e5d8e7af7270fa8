"""What clients see while nodes redirect, refuse, die, hang and come back."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import pytest
from flotta_cluster.hashing import shard_index
from flotta_proto.flotta import storage_pb2 as sp
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.harness.gateway.fake_cluster import FakeCluster, StallingProxy
from tests.harness.gateway.fake_node import FakeNode
from tests.harness.waiting import until

Start = Callable[..., Awaitable[tuple[Any, Any]]]
KEY = b"k"
UNKNOWN = Status.WRITE_OUTCOME_UNKNOWN
SHARD = f"shard-{shard_index(KEY, 4)}"


def put(request_id: str = "") -> gw.PutRequest:
    return gw.PutRequest(
        ctx=gw.RequestContext(request_id=request_id),
        key=KEY,
        value=b"v",
        options=gw.WriteOptions(require_idempotency=bool(request_id)),
    )


def get(consistency: int = gw.STRONG) -> gw.GetRequest:
    return gw.GetRequest(key=KEY, options=gw.ReadOptions(consistency=consistency))  # type: ignore[arg-type]


def others(cluster: FakeCluster) -> list[FakeNode]:
    leader = cluster.leader_of(SHARD)
    return [node for node in cluster.nodes if node is not leader]


def first_time(fault: Any) -> Callable[[sp.Operation], Any]:
    """A fault that strikes once."""
    left = [fault]
    return lambda _op: left.pop() if left else None


async def test_a_leader_hint_is_followed(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster)
    old, new = cluster.leader_of(SHARD), others(cluster)[0]
    cluster.move_leader(SHARD, new, tell=False)
    assert (await stub.Put(put())).status.code == Status.OK
    assert (len(old.seen), len(new.seen)) == (1, 1)
    assert len(cluster.shards.applied) == 1


async def test_circular_leader_hints_stop_at_the_deadline(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster, deadline_default_ms=1_000)
    leader, other = cluster.leader_of(SHARD), others(cluster)[0]

    def to(node: FakeNode) -> Callable[[sp.Operation], sp.Reply]:
        return lambda _op: sp.Reply(code=Status.NOT_LEADER, shard_id=SHARD, leader_hint=node.address)

    leader.fault, other.fault = to(other), to(leader)
    answer = await stub.Put(put())
    # Unknown only if the last attempt was on its way when the time was up.
    assert answer.status.code in (Status.NOT_LEADER, UNKNOWN)
    assert answer.status.leader_hint in (leader.address, other.address)
    assert answer.status.shard_id == SHARD
    assert 4 <= len(leader.seen) + len(other.seen) <= 40  # it tried, with pauses
    assert not cluster.shards.applied


async def test_moved_shard_triggers_a_map_refresh(cluster: FakeCluster, start_gateway: Start) -> None:
    cluster.coordinator.watchable = False
    gateway, stub = await start_gateway(cluster)
    assert (await stub.Put(put())).status.code == Status.OK
    new = others(cluster)[0]
    cluster.move_leader(SHARD, new, tell=False, epoch=2)
    cluster.record_leader(SHARD, announce=False)
    assert (await stub.Put(put())).status.code == Status.OK
    await until(lambda: gateway.core.maps.current.version == 6)  # the hint may have been quicker
    assert (await stub.Put(put())).status.code == Status.OK
    assert new.seen[-1].epoch == 2


async def test_hint_locates_moved_shard_when_the_map_is_stale(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster)
    assert (await stub.Put(put())).status.code == Status.OK
    new = others(cluster)[0]
    cluster.move_leader(SHARD, new, tell=False, epoch=2)
    assert (await stub.Put(put())).status.code == Status.OK
    assert new.seen[-1].epoch == 0  # the map's epoch is not this shard's any more: its ownership is checked instead


async def test_refreshes_are_throttled(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster, map_refresh_min_ms=400, deadline_default_ms=1_000)
    await stub.Get(get())
    gets, refreshes = cluster.coordinator.gets, gateway.core.maps.refreshes
    for node in cluster.nodes:
        node.fault = lambda _op: sp.Reply(code=Status.SHARD_MOVED, shard_id=SHARD)
    began = time.monotonic()
    answers = await asyncio.gather(*(stub.Get(get()) for _ in range(50)))
    refreshes_max = 2 + int((time.monotonic() - began) / 0.4)
    # The last attempt of some may be on its way when their time is up.
    assert {answer.status.code for answer in answers} <= {Status.SHARD_MOVED, Status.TIMEOUT}
    assert sum(len(node.seen) for node in cluster.nodes) > 60
    assert 1 <= gateway.core.maps.refreshes - refreshes <= refreshes_max
    assert cluster.coordinator.gets - gets <= refreshes_max + 1


@pytest.mark.parametrize("code", [Status.UNAVAILABLE, Status.NOT_LEADER, Status.SHARD_MOVED])
async def test_definitely_failed_writes_are_retried(cluster: FakeCluster, start_gateway: Start, code: int) -> None:
    _, stub = await start_gateway(cluster)
    cluster.leader_of(SHARD).fault = first_time(sp.Reply(code=code, shard_id=SHARD))  # type: ignore[arg-type]
    assert (await stub.Put(put())).status.code == Status.OK
    assert len(cluster.shards.applied) == 1


@pytest.mark.parametrize("fault", ["die", "apply-and-die"])
async def test_a_write_in_doubt_is_never_sent_twice(cluster: FakeCluster, start_gateway: Start, fault: str) -> None:
    _, stub = await start_gateway(cluster)
    leader = cluster.leader_of(SHARD)
    leader.fault = lambda _op: fault
    answer = await stub.Put(put())
    assert answer.status.code == UNKNOWN
    assert "may have happened" in answer.status.message
    assert len(leader.seen) == 1
    assert not any(node.seen for node in others(cluster))


async def test_write_that_times_out_at_the_node_is_never_resent(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster)
    leader = cluster.leader_of(SHARD)
    leader.fault = lambda _op: sp.Reply(code=Status.TIMEOUT, message="no quorum in time", shard_id=SHARD)
    answer = await stub.Put(put())
    assert (answer.status.code, answer.status.message) == (UNKNOWN, "no quorum in time")
    assert sum(len(node.seen) for node in cluster.nodes) == 1


@pytest.mark.parametrize("fault", ["die", "apply-and-die"])
async def test_write_with_request_id_is_retried_and_applied_once(
    cluster: FakeCluster, start_gateway: Start, fault: str
) -> None:
    _, stub = await start_gateway(cluster)
    leader = cluster.leader_of(SHARD)
    leader.fault = first_time(fault)
    answer = await stub.Put(put("id-1"))
    assert answer.status.code == Status.OK
    assert answer.version == 101
    assert len(leader.seen) == 2
    assert len(cluster.shards.applied) == 1


async def test_write_stays_in_doubt_when_retries_are_refused(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster, deadline_default_ms=1000)
    leader = cluster.leader_of(SHARD)
    unsaid: list[Any] = ["apply-and-die"]
    leader.fault = lambda _op: unsaid.pop() if unsaid else sp.Reply(code=Status.UNAVAILABLE, message="no leader")
    answer = await stub.Put(put("id-1"))
    assert answer.status.code == Status.TIMEOUT
    assert "may have happened" in answer.status.message
    assert len(leader.seen) > 1


async def test_read_survives_a_broken_stream(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster)
    await stub.Put(put())
    cluster.leader_of(SHARD).fault = first_time("die")
    answer = await stub.Get(get())
    assert (answer.status.code, answer.kv.value) == (Status.OK, b"v")


async def test_a_killed_leader_costs_nothing_but_the_election(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster)
    await stub.Put(put())
    old, new = cluster.leader_of(SHARD), others(cluster)[0]
    await old.kill()
    # A write that left before the link noticed may have happened, and would be answered so.
    await until(lambda: sum(link.is_up for link in gateway.core.links.links()) == 2)
    writing = asyncio.ensure_future(stub.Put(put()))
    await asyncio.sleep(0.2)
    assert not writing.done()
    # The watch brings the new leader; the write, parked without a leader, goes there at once.
    cluster.move_leader(SHARD, new)
    assert (await writing).status.code == Status.OK
    assert len(new.seen) >= 1
    assert len(cluster.shards.applied) == 2


async def test_no_serving_node_returns_unavailable_not_timeout(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster, deadline_default_ms=1000)
    await stub.Put(put())
    for node in cluster.nodes:
        await node.kill()
    # A write that left before the link noticed may have happened, and would be answered so.
    await until(lambda: not any(link.is_up for link in gateway.core.links.links()))
    answer = await stub.Put(put())
    assert answer.status.code == Status.UNAVAILABLE
    assert "cannot be reached" in answer.status.message


async def test_a_restarted_node_is_used_again(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster)
    await stub.Put(put())
    leader = cluster.leader_of(SHARD)
    await leader.kill()
    await until(lambda: sum(link.is_up for link in gateway.core.links.links()) == 2)
    await leader.start(leader.port)
    assert (await stub.Put(put())).status.code == Status.OK
    assert len(leader.tokens) == 2


async def test_the_clients_deadline_holds_against_a_silent_node(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster)
    await stub.Put(put())  # everybody is connected
    leader = cluster.leader_of(SHARD)
    leader.seen.clear()
    leader.fault = lambda _op: "drop"
    for request, code in ((stub.Put(put(), timeout=0.4), UNKNOWN), (stub.Get(get(), timeout=0.4), Status.TIMEOUT)):
        try:
            assert (await request).status.code == code
        except grpc.aio.AioRpcError as error:  # on a busy machine the client's own timer may be the first
            assert error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    await until(lambda: gateway.core.dispatcher.calls_open == 0)
    assert [op.deadline_ms <= 400 for op in leader.seen] == [True, True]


async def test_a_timeout_says_whether_something_may_have_happened(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster, deadline_default_ms=300)
    await stub.Put(put(), timeout=20)  # everybody is connected
    cluster.leader_of(SHARD).fault = lambda _op: "drop"
    write, read = await stub.Put(put()), await stub.Get(get())
    assert (write.status.code, read.status.code) == (UNKNOWN, Status.TIMEOUT)
    assert "may have happened" in write.status.message
    assert "may have happened" not in read.status.message


async def test_unanswered_read_is_retried(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster, attempt_ms=100, deadline_default_ms=2000)
    await stub.Put(put())
    leader = cluster.leader_of(SHARD)
    leader.fault = first_time("drop")
    assert (await stub.Get(get())).kv.value == b"v"
    leader.fault = first_time("drop")
    assert (await stub.Put(put("id-1"))).status.code == Status.OK
    leader.fault = first_time("drop")
    assert (await stub.Put(put())).status.code == UNKNOWN


@pytest.mark.parametrize("is_silent", [False, True])
async def test_late_replies_answer_open_calls(cluster: FakeCluster, start_gateway: Start, is_silent: bool) -> None:
    gateway, stub = await start_gateway(cluster, attempt_ms=60_000 if is_silent else 20)
    await stub.Put(put())
    leader = cluster.leader_of(SHARD)
    link = gateway.core.links.link_to(leader.address)
    held: list[sp.Reply] = []

    def answer_previous_attempt(op: sp.Operation) -> str:
        if held:
            leader.send(held.pop())
        held.append(cluster.shards.execute(op))
        if is_silent:
            link.set_silent(True)
            link.set_silent(False)
        return "drop"

    leader.fault = answer_previous_attempt
    assert (await stub.Put(put("id-1"))).version == 102
    assert (await stub.Get(get())).kv.value == b"v"
    cluster.shards.rows.clear()
    assert (await stub.Get(get())).status.code == Status.NOT_FOUND
    assert gateway.core.dispatcher.calls_open == 0
    assert not gateway.core.dispatcher._open._overdue


@pytest.mark.parametrize("is_silent", [False, True])
async def test_late_reply_to_the_first_attempt_answers_its_call(
    cluster: FakeCluster, start_gateway: Start, is_silent: bool
) -> None:
    """The router makes the first attempt."""
    gateway, stub = await start_gateway(cluster, attempt_ms=60_000 if is_silent else 20)
    await stub.Put(put())
    leader = cluster.leader_of(SHARD)
    link = gateway.core.links.link_to(leader.address)
    first_replies: dict[int, sp.Reply] = {}

    def answer_only_first_attempt(op: sp.Operation) -> str:
        if op.kind in first_replies:
            leader.send(first_replies[op.kind])
            return "drop"
        first_replies[op.kind] = cluster.shards.execute(op)
        if is_silent:
            link.set_silent(True)
            link.set_silent(False)
        return "drop"

    leader.fault = answer_only_first_attempt
    assert (await stub.Put(put("id-1"))).version == 102
    assert (await stub.Get(get())).kv.value == b"v"
    assert gateway.core.dispatcher.calls_open == 0


@pytest.mark.parametrize("attempt", [0, 1])
async def test_late_refusal_does_not_end_a_call(cluster: FakeCluster, start_gateway: Start, attempt: int) -> None:
    _, stub = await start_gateway(cluster, attempt_ms=20)
    await stub.Put(put())
    leader = cluster.leader_of(SHARD)
    leader.seen.clear()

    def refuse_late(_op: sp.Operation) -> str | None:
        if len(leader.seen) == 3:
            leader.send(sp.Reply(call=leader.seen[attempt].call, code=Status.PRECONDITION_FAILED))
        return "drop" if len(leader.seen) <= 3 else None

    leader.fault = refuse_late
    assert (await stub.Put(put("id-1"))).status.code == Status.OK


async def test_reply_after_the_deadline_is_dropped(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster, attempt_ms=100, deadline_default_ms=500)
    await stub.Put(put(), timeout=20)
    leader = cluster.leader_of(SHARD)
    leader.fault = lambda _op: "drop"
    answer = await stub.Get(get())
    assert answer.status.code == Status.TIMEOUT
    for op in leader.seen:
        leader.send(sp.Reply(call=op.call, code=Status.OK, value=b"late"))
    leader.fault = None
    assert (await stub.Get(get(), timeout=20)).kv.value == b"v"
    assert all(link.requests_open == 0 for link in gateway.core.links.links())


async def test_overload_is_refused_early(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster, node_operations_max=5, requests_max=8, deadline_default_ms=1_000)
    # Until the link is up, requests are parked, which has a lower limit.
    assert (await stub.Put(put(), timeout=20)).status.code == Status.OK
    cluster.leader_of(SHARD).fault = lambda _op: "drop"
    answers = await asyncio.gather(*(stub.Put(put()) for _ in range(20)))
    codes = [answer.status.code for answer in answers]
    assert codes.count(UNKNOWN) == 5
    assert codes.count(Status.RATE_LIMITED) == 15
    assert all(a.status.retry_after_ms > 0 for a in answers if a.status.code == Status.RATE_LIMITED)
    assert gateway.core.dispatcher.calls_open == 0
    cluster.leader_of(SHARD).fault = None
    assert (await stub.Put(put(), timeout=20)).status.code == Status.OK


async def test_pending_bytes_are_bounded(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster, request_bytes_max=10_000, deadline_default_ms=1_000)
    cluster.leader_of(SHARD).fault = lambda _op: "drop"
    big = gw.PutRequest(key=KEY, value=b"x" * 6_000)
    answers = await asyncio.gather(*(stub.Put(big) for _ in range(3)))
    assert sorted(answer.status.code for answer in answers) == [Status.RATE_LIMITED] * 2 + [UNKNOWN]


async def test_client_cancellation_frees_its_request(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster)
    leader = cluster.leader_of(SHARD)
    leader.fault = lambda _op: "drop"
    writing = stub.Put(put())
    await until(lambda: len(leader.seen) == 1)
    writing.cancel()
    await until(lambda: gateway.core.dispatcher.calls_open == 0)
    assert all(link.requests_open == 0 for link in gateway.core.links.links())


async def test_pings_detect_a_half_open_connection(cluster: FakeCluster, start_gateway: Start) -> None:
    leader = cluster.leader_of(SHARD)
    proxy = await StallingProxy(leader.address).start()
    number = cluster.nodes.index(leader) + 1
    cluster.state.nodes[f"node-{number}"].address = proxy.address
    try:
        gateway, stub = await start_gateway(cluster, keepalive_ms=300, deadline_default_ms=20_000)
        assert (await stub.Put(put())).status.code == Status.OK
        proxy.stall()
        answer = await stub.Put(put())
        assert answer.status.code == UNKNOWN
        assert "may have happened" in answer.status.message
        assert "deadline" not in answer.status.message  # the ping noticed, not the request's clock
        assert sum(link.is_up for link in gateway.core.links.links()) == 2
    finally:
        await proxy.stop()


async def test_a_node_that_never_answers_a_connect_counts_as_unreachable(
    cluster: FakeCluster, start_gateway: Start
) -> None:
    proxy = await StallingProxy(cluster.leader_of(SHARD).address).start()
    proxy.stall()
    number = cluster.nodes.index(cluster.leader_of(SHARD)) + 1
    cluster.state.nodes[f"node-{number}"].address = proxy.address
    try:
        _, stub = await start_gateway(cluster, connect_timeout_ms=200)
        answer = await stub.Put(put())
        # Another replica was asked, and it named the leader by the address at which it can be reached.
        assert answer.status.code == Status.OK
    finally:
        await proxy.stop()


@pytest.mark.usefixtures("behind_a_web_proxy")
async def test_http_proxy_is_not_used(cluster: FakeCluster, start_gateway: Start) -> None:
    _, stub = await start_gateway(cluster)
    assert (await stub.Put(put())).status.code == Status.OK


async def test_wrong_internal_token_is_reported_and_no_request_is_served(
    cluster: FakeCluster, start_gateway: Start
) -> None:
    for node in cluster.nodes:
        node.token = "another"
    _, stub = await start_gateway(cluster, deadline_default_ms=1_000)
    answer = await stub.Put(put())
    assert answer.status.code == Status.UNAVAILABLE
    assert "Missing or invalid internal gRPC token" in answer.status.message
    assert not any(node.seen for node in cluster.nodes)


async def test_stopping_gateway_answers_accepted_requests(cluster: FakeCluster, start_gateway: Start) -> None:
    gateway, stub = await start_gateway(cluster)
    await stub.Put(put())
    cluster.leader_of(SHARD).delay_s = 0.15
    writing = stub.Put(put())
    core = gateway.core
    await until(lambda: core.dispatcher.calls_open + core.fast_path.router.calls_open() == 1)
    await gateway.stop()
    assert (await writing).status.code == Status.OK
    with pytest.raises(grpc.aio.AioRpcError):
        await stub.Put(put(), timeout=0.3)
