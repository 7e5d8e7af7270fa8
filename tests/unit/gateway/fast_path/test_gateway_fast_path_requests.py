"""A call that passes from the router to the dispatcher sends the same requests, and gets its answer."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from functools import partial
from typing import Any, cast

import pytest
from flotta_cluster import trace_context
from flotta_cluster.trace_context import STATE_CHARS_MAX
from flotta_gateway.faces.flotta.kv_handlers import KvHandlers
from flotta_gateway.faces.flotta.txns import TransactionHandlers
from flotta_gateway.faces.kvdb import KvdbHandlers
from flotta_gateway.native_handlers import NativeHandlers
from flotta_proto.flotta import kv_pb2 as kv
from flotta_proto.flotta import kv_tables_pb2, txn_pb2
from flotta_proto.flotta import storage_pb2 as sp
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.rpc.turn_service import NativeAttempt, TurnCall
from google.protobuf.message import Message

from tests.harness.waiting import until
from tests.unit.gateway.gateway_support import NODES, Cluster, Peer, Replies
from tests.unit.gateway.routed_requests import METHODS, SECOND_US, Routed, some_context, some_read_options

pytestmark = pytest.mark.slow

COMMIT = len(METHODS)
METHODS.append(TransactionHandlers.methods[0].path)
GET, PUT, DELETE, _, BATCH, _, TABLE_PUT = range(7)
RESPONSES = (gw.GetResponse, gw.PutResponse, gw.DeleteResponse)


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def some_write_options(rng: random.Random) -> gw.WriteOptions:
    return gw.WriteOptions(
        durability=cast("Any", rng.choice((0, 1, 2, 3, 3, 4))),
        require_idempotency=rng.random() < 0.5,
        ttl_ms=rng.choice((0, 0, 0, 900, 1 << 43)),
        if_version_equals=rng.choice((None, None, 0, 7)),
        if_not_exists=rng.random() < 0.2,
    )


def some_request(rng: random.Random, key: bytes) -> tuple[int, gw.GetRequest | gw.PutRequest | gw.DeleteRequest]:
    """With everything that requests have, now and then, also what is refused."""
    method = rng.choice((GET, PUT, PUT, DELETE))
    ctx = some_context(rng) if rng.random() < 0.5 else None
    if method == GET:
        options = some_read_options(rng) if rng.random() < 0.6 else None
        return method, gw.GetRequest(ctx=ctx, key=key, options=options, head_only=rng.random() < 0.2)
    written = some_write_options(rng) if rng.random() < 0.6 else None
    if method == PUT:
        return method, gw.PutRequest(ctx=ctx, key=key, value=rng.randbytes(rng.randrange(300)), options=written)
    return method, gw.DeleteRequest(ctx=ctx, key=key, options=written)


def some_reply(rng: random.Random, number: int, request: sp.Operation) -> sp.Reply:
    """As a node may answer."""
    code = rng.choice((Status.OK,) * 6 + (Status.NOT_FOUND, Status.INVALID_ARGUMENT))
    fields = {"shard_id": request.shard_id, "revision": rng.randrange(1 << 40)}
    if code != Status.OK:
        return sp.Reply(call=number, code=code, message="because", **fields)  # type: ignore[arg-type]
    if request.kind == sp.GET:
        fields |= {"create_time_ms": 1, "update_time_ms": rng.randrange(1 << 41), "expire_time_ms": rng.choice((0, 9))}
        value = b"" if request.head_only else rng.randbytes(rng.randrange(300))
        return sp.Reply(call=number, code=code, value=value, version=5, guarantee=rng.randrange(1, 5), **fields)  # type: ignore[arg-type]
    id_fields = {"time_ms": rng.randrange(1 << 41), "duplicate": rng.random() < 0.3} if request.request_id else {}
    return sp.Reply(call=number, code=code, version=fields["revision"], **id_fields, **fields)  # type: ignore[arg-type]


def meant(request: sp.Operation) -> sp.Operation:
    """What it asks a node for, whatever the attempt: a trace that gets no span changes nothing."""
    copy = sp.Operation.FromString(request.SerializeToString())
    copy.call = copy.deadline_ms = 0
    if copy.consistency == gw.STRONG:  # a session's read, after the number of shards has changed
        copy.consistency = gw.CONSISTENCY_UNSPECIFIED
        copy.max_staleness_ms = 0
    trace = trace_context.parse(copy.traceparent)
    if trace is None or not trace.sampled:  # it gets no span
        copy.traceparent = copy.tracestate = ""
    return copy


async def test_dispatcher_continues_the_routers_requests(cluster: Cluster) -> None:
    rng, routed = random.Random(20_261_223), Routed(cluster.current)
    gateway, batches = KvdbHandlers(cluster.door()), KvHandlers(cluster.door())
    taken = given_back = 0
    for number in range(1, 3_001):
        is_batch = rng.random() < 0.3
        picked = [
            some_request(rng, b"key-%d" % rng.randrange(40)) for _ in range(rng.randrange(1, 6) if is_batch else 1)
        ]
        method, message = picked[0]
        if is_batch:
            names = ("get", "put", "delete")
            items = [kv.BatchItem(**{names[kind]: request}) for kind, request in picked]  # type: ignore[arg-type]
            method, message = BATCH, kv.BatchRequest(items=items)
        service: NativeHandlers = batches if is_batch else gateway
        data, replies = message.SerializeToString(), Replies()
        if not routed.offer(number, method, message):
            if not is_batch and len(picked[0][1].ctx.tracestate) <= STATE_CHARS_MAX:
                service.take([TurnCall(number, method, data, None, None, Peer())], replies)
                refusal = RESPONSES[method].FromString(replies.replies[number])
                assert refusal.status.code == Status.INVALID_ARGUMENT and not cluster.sent(), "all others are taken"
            continue
        taken += 1
        service.take([TurnCall(number, 0 if is_batch else method, data, None, None, Peer())], replies)
        by_python = {one.key: one for one in cluster.sent()}
        sent = routed.sent()
        assert {one.key: meant(one) for _, one in sent} == {key: meant(one) for key, one in by_python.items()}
        answers = {reply.key: some_reply(rng, 0, reply) for _, reply in sent}
        for node in cluster.nodes.values():
            frames, node.frames = node.frames, []
            for frame in frames:
                answered = [(attempt, answers[attempt.owner.key]) for attempt in frame]
                cluster.dispatcher.replied(node.address, answered)
        done = []
        for link, one in sent:
            reply = sp.Reply.FromString(answers[one.key].SerializeToString())
            reply.call = one.call
            assert routed.reply(link, [reply]) == b""
            if rng.random() < 0.5:
                done += routed.router.take_done()
        done += routed.router.take_done()
        assert {id_fields for id_fields, _, _ in done} == {number}
        response, again = done[0][1], Replies()
        for place, (_, _, tried) in enumerate(done):  # of each, the same request continues in Python
            if tried is not None:
                given_back += 1
                rest = (None, None, Peer(), (tried[0], [NativeAttempt(*one) for one in tried[1]]))
                service.take([TurnCall(number, 0 if is_batch else method, b"" if place else data, *rest)], again)
                response = again.replies.get(number)
        assert response == replies.replies[number]
    assert taken > 1_000 and given_back > 100
    assert cluster.dispatcher.calls_open == cluster.dispatcher.bytes_open == routed.router.calls_open() == 0
    cluster.dispatcher.close()


def some_commit(rng: random.Random) -> txn_pb2.CommitRequest:
    """Now and then it is not simple, or is refused."""
    keys = [b"key-%d" % rng.randrange(20) if rng.random() < 0.97 else b"" for _ in range(3)]
    txn = txn_pb2.Txn(compares=[txn_pb2.Compare(key=keys[0], target=txn_pb2.Compare.VERSION)] * rng.randrange(2))
    txn.success.add(put=txn_pb2.PutStep(key=keys[1], value=bytes(rng.randrange(1_050)), previous=rng.random() < 0.1))
    txn.success.add(delete=txn_pb2.DeleteStep(key=keys[2]))
    ctx = some_context(rng) if rng.random() < 0.7 else None
    return txn_pb2.CommitRequest(table=rng.choice(("", "default")), ctx=ctx, txn=txn)


async def test_dispatcher_continues_the_routers_commits(cluster: Cluster) -> None:
    rng, routed, service = random.Random(5), Routed(cluster.current), TransactionHandlers(cluster.door())
    taken = given_back = 0
    for number in range(1, 401):
        message, replies, again = some_commit(rng), Replies(), Replies()
        if not routed.offer(number, COMMIT, message):
            continue
        taken += 1
        assert len(message.txn.success[0].put.value) <= 1_000
        data = message.SerializeToString()
        service.take([TurnCall(number, 0, data, None, None, Peer())], replies)
        ((link, sent),), (by_python,) = routed.sent(), cluster.sent()
        assert meant(sent) == meant(by_python)
        said = txn_pb2.CommitResponse(succeeded=True, results=[{}, {"count": 1}], version=9).SerializeToString()
        reply = sp.Reply(call=sent.call, shard_id=sent.shard_id, revision=9, time_ms=77 if sent.request_id else 0)
        reply.code, reply.value = rng.choice(((Status.OK, said), (Status.OK, b""), (Status.INVALID_ARGUMENT, b"")))
        for node in cluster.nodes.values():
            frames, node.frames = node.frames, []
            cluster.dispatcher.replied(node.address, [(attempt, reply) for frame in frames for attempt in frame])
        routed.reply(link, [reply])
        ((_, response, tried),) = routed.router.take_done()
        if tried is not None:
            given_back += 1
            attempts = [NativeAttempt(*one) for one in tried[1]]
            service.take([TurnCall(number, 0, data, None, None, Peer(), (tried[0], attempts))], again)
            response = again.replies[number]
        assert response == replies.replies[number]
    assert 200 < taken < 350 and 40 < given_back < taken / 2
    assert routed.router.take_counts()[0][-1] == (sp.TXN, taken - given_back, 0)
    cluster.dispatcher.close()


def test_a_commit_needs_the_permission_to_write(cluster: Cluster) -> None:
    routed = Routed(cluster.current)
    message = txn_pb2.CommitRequest(txn=txn_pb2.Txn(success=[txn_pb2.Step(put=txn_pb2.PutStep(key=b"k"))]))
    routed.router.allow_all(False)
    routed.router.allow("token", "default", writes=False, now_us=0)
    assert not routed.offer(1, COMMIT, message, authorization="token")
    routed.router.allow("token", "default", writes=True, now_us=0)
    assert routed.offer(2, COMMIT, message, authorization="token")


async def given_back(cluster: Cluster, message: Message, attempt: NativeAttempt, method: int = PUT) -> Replies:
    """A call of which one attempt was made."""
    replies = Replies()
    data = message.SerializeToString()
    call = TurnCall(1, method, data, None, 900.0, Peer(), (100.0, [attempt]))
    KvdbHandlers(cluster.door()).take([call], replies)
    await asyncio.sleep(0)
    return replies


async def test_write_in_doubt_is_not_retried(cluster: Cluster) -> None:
    lost = NativeAttempt(0, NODES[0], 4, None, "storage node node-0:1: it is gone", True)
    replies = await given_back(cluster, gw.PutRequest(key=b"k"), lost)
    id_fields = gw.PutResponse.FromString(replies.replies[1])
    assert (id_fields.status.code, "the write may have happened" in id_fields.status.message) == (Status.TIMEOUT, True)
    assert not cluster.sent()


async def test_unsent_and_retryable_requests_are_resent(cluster: Cluster) -> None:
    guarded = gw.PutRequest(key=b"k", ctx=gw.RequestContext(request_id="id"))
    for message, was_sent in ((gw.PutRequest(key=b"k"), False), (guarded, True)):
        replies = await given_back(cluster, message, NativeAttempt(0, NODES[0], 4, None, "gone", was_sent))
        while not (sent := cluster.sent()):  # noqa: ASYNC110 - after a pause
            await asyncio.sleep(0.005)
        assert [(one.key, one.request_id) for one in sent] == [(b"k", message.ctx.request_id)]
        cluster.answer(version=3)
        assert gw.PutResponse.FromString(replies.replies[1]).version == 3
    cluster.dispatcher.close()


async def test_a_new_leader_is_asked_at_once(cluster: Cluster) -> None:
    reply = sp.Reply(code=Status.NOT_LEADER, leader_hint=NODES[1], shard_id="shard-0")
    replies = await given_back(
        cluster, gw.GetRequest(key=b"k"), NativeAttempt(0, NODES[0], 4, reply.SerializeToString(), "", True), GET
    )
    assert [len(cluster.nodes[address].frames) for address in NODES] == [0, 1]
    cluster.answer(value=b"v")
    assert gw.GetResponse.FromString(replies.replies[1]).kv.value == b"v"


def batch_of(requests: int, kind: str) -> bytes:
    made = {"get": gw.GetRequest, "put": gw.PutRequest}[kind]
    items = [kv.BatchItem(**{kind: made(key=b"key-%d" % place)}) for place in range(requests)]  # type: ignore[arg-type]
    return kv.BatchRequest(items=items).SerializeToString()


async def test_requests_of_a_lost_node_are_retried_together(cluster: Cluster) -> None:
    service, replies = KvHandlers(cluster.door()), Replies()
    first, *others = (NativeAttempt(place, NODES[0], 4, None, "gone", False) for place in range(600))
    service.take([TurnCall(1, 0, batch_of(600, "put"), None, None, Peer(), (1.0, [first]))], replies)
    await until(lambda: cluster.sent(), timeout_s=120)
    service.take([TurnCall(1, 0, b"", None, None, Peer(), (2.0, others))], replies)
    await until(lambda: len(cluster.sent()) >= 600, timeout_s=120)
    assert sum(len(node.frames) for node in cluster.nodes.values()) <= 1 + len(NODES)
    cluster.answer(version=3)
    assert len(kv.BatchResponse.FromString(replies.replies[1]).results) == 600
    cluster.dispatcher.close()


@pytest.mark.parametrize("kind", ["get", "put"])
async def test_unanswered_request_honours_its_deadline(cluster: Cluster, kind: str) -> None:
    service, replies = KvHandlers(cluster.door()), Replies()
    refused = sp.Reply(code=Status.INVALID_ARGUMENT, message="no", shard_id="shard-0").SerializeToString()
    tried = (100.0, [NativeAttempt(0, NODES[0], 4, refused, "", True)])
    service.take([TurnCall(1, 0, batch_of(2, kind), None, 50.0, Peer(), tried)], replies)
    cluster.clock.advance(10_000)
    cluster.dispatcher._open.tick()
    results = [getattr(result, kind).status for result in kv.BatchResponse.FromString(replies.replies[1]).results]
    assert [result.code for result in results] == [Status.INVALID_ARGUMENT, Status.TIMEOUT]
    assert "before an answer came" in results[1].message
    cluster.dispatcher.close()


async def test_events_for_an_answered_call_are_ignored(cluster: Cluster) -> None:
    service, replies = KvHandlers(cluster.door()), Replies()
    refused = sp.Reply(code=Status.INVALID_ARGUMENT, message="no", shard_id="shard-0").SerializeToString()
    first, last = (NativeAttempt(place, NODES[0], 4, refused, "", True) for place in (0, 1))
    service.take([TurnCall(1, 0, batch_of(2, "put"), None, 50.0, Peer(), (1.0, [first]))], replies)
    cluster.clock.advance(10_000)
    cluster.dispatcher._open.tick()
    answered = dict(replies.replies)
    service.take([TurnCall(1, 0, b"", None, None, Peer(), (10_000.0, [last]))], replies)
    assert answered and replies.replies == answered
    assert cluster.dispatcher.calls_open == cluster.dispatcher.bytes_open == 0
    cluster.dispatcher.close()


def test_only_tables_that_clients_may_name_are_known(cluster: Cluster) -> None:
    """Those of namespaces have rows of another kind, and one that is restored is not whole."""
    tables = {name: replace(cluster.current) for name in ("books", "ns/app", "orders/restore-7")}
    routed = Routed(replace(cluster.current, others=tables))
    put = gw.PutRequest(key=b"k", value=b"v")
    taken = {name: routed.offer(1, TABLE_PUT, kv_tables_pb2.PutRequest(table=name, put=put)) for name in tables}
    assert taken == {"books": True, "ns/app": False, "orders/restore-7": False}
    assert not routed.offer(2, TABLE_PUT, kv_tables_pb2.PutRequest(put=put))


def test_permissions_are_cached_and_invalidated(cluster: Cluster) -> None:
    routed = Routed(cluster.current)
    router, message = routed.router, gw.PutRequest(key=b"k")
    router.allow_all(False)
    assert not routed.offer(1, PUT, message)
    router.allow("Bearer a", "default", writes=True, now_us=0)
    assert not routed.offer(2, PUT, message) and not routed.offer(2, PUT, message, authorization="Bearer b")
    assert routed.offer(3, PUT, message, authorization="Bearer a")
    assert not routed.offer(4, GET, gw.GetRequest(key=b"k"), authorization="Bearer a")
    assert not routed.offer(5, PUT, message, authorization="Bearer a", now_us=SECOND_US)
    router.allow_all(False)
    assert not routed.offer(6, PUT, message, authorization="Bearer a")


def test_router_and_python_share_a_tenant_rate_limit(cluster: Cluster) -> None:
    routed = Routed(cluster.current, tenant_rate=3)
    by_python = partial(routed.router.admit, "dev", "k6", now_us=0)
    message = gw.PutRequest(key=b"k", ctx=gw.RequestContext(tenant_id="dev"))
    assert routed.offer(1, PUT, message) and by_python() == (0, 0) and routed.offer(2, PUT, message)
    assert not routed.offer(3, PUT, message) and by_python() == (334, 0)
    assert routed.offer(4, PUT, gw.PutRequest(key=b"k")), "another tenant"
    assert routed.offer(5, PUT, message, now_us=SECOND_US)
    *_, (callers, others) = routed.router.take_counts()
    assert (callers, others) == ([("dev", "", 3)], 0), "Python counts those that come to it"
