"""The native router and Python agree on transactions and gets of several tables: on what they accept, send, answer,
permit and count."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Any

import pytest
from flotta_cluster.requests.txn_checks import RANGES_MAX, STEPS_MAX
from flotta_gateway.faces.flotta.kv_handlers import TableKvHandlers
from flotta_gateway.faces.flotta.txns import TransactionHandlers
from flotta_native import FastPathRouter
from flotta_proto.flotta import access_pb2 as access
from flotta_proto.flotta.kv_pb2 import BatchResponse
from flotta_proto.flotta.kv_tables_pb2 import GetAllRequest
from flotta_proto.flotta.storage_pb2 import GET, READ_TXN, TXN, Operation, OperationFrame, Reply, ReplyFrame
from flotta_proto.flotta.txn_pb2 import CommitRequest, CommitResponse, Compare, Txn
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.rpc.turn_service import NativeAttempt, TurnCall
from flotta_runtime.security.credentials import digest_of
from google.protobuf.message import DecodeError, Message

from tests.unit.gateway.gateway_support import NODES, Cluster, Peer, Replies

COMMIT, GET_ALL = range(2)
TOKEN = "Bearer t"
Answer = Callable[[Operation], Reply]


class Gateway:
    """A gateway's Python, and its router unless `is_native` is false. Its clocks are frozen."""

    def __init__(self, *, is_native: bool) -> None:
        self.is_native = is_native
        self.router = FastPathRouter(value_bytes_max=1_000, items_max=5)
        self.cluster = Cluster(router=self.router, tables=("films", "books"))
        self.credentials = self.cluster.dispatcher.permissions.credentials
        door = self.cluster.door(batch_items_max=5, value_bytes_max=1_000)
        self._handlers = ((TransactionHandlers(door), 0), (TableKvHandlers(door), 4))  # each with its method
        self.router.serve([handlers.paths[method] for handlers, method in self._handlers])
        for link, address in enumerate(NODES):
            self.router.add_link(link, address)
        self.replies = Replies()
        self.native_answers = 0
        self._calls: dict[int, TurnCall] = {}

    def permit(self, right: Any, **limits: int) -> None:
        grant = access.Grant(scope=access.ALL_TABLES, right=right, **limits)
        anonymous = access.Credential(name="anonymous", grants=[{"scope": access.ALL_TABLES, "right": access.NONE}])
        holder = access.Credential(name="billing", tokens=[{"digest": digest_of("t")}], grants=[grant])
        self.credentials.take(access.AccessState(credentials=[anonymous, holder]))

    def call(self, number: int, method: int, message: Message | bytes) -> bool:
        """Whether the router has taken it."""
        data = message if isinstance(message, bytes) else message.SerializeToString()
        self._calls[number] = TurnCall(number, method, data, (("authorization", TOKEN),), None, Peer())
        if self.is_native and self.router.offer(number, method, data, authorization=TOKEN, now_us=0):
            return True
        self._to_python(self._calls[number])
        return False

    def _to_python(self, call: TurnCall) -> None:
        handlers, method = self._handlers[call.method]
        handlers.take([call._replace(method=method)], self.replies)

    def serve(self, answer: Answer) -> list[Operation]:
        """Answer the requests to nodes. Returns them, without their numbers."""
        requests = []
        for link, frame in self.router.take_frames():
            for request in OperationFrame.FromString(frame).operations:
                requests.append(request)
                self.router.replied(link, ReplyFrame(replies=[reply_to(request, answer)]).SerializeToString(), 0)
        for node in self.cluster.nodes.values():
            attempts = [attempt for frame in node.frames for attempt in frame]
            node.frames.clear()
            for attempt in attempts:
                requests.append(Operation.FromString(attempt.payload))
                self.cluster.dispatcher.replied(node.address, [(attempt, reply_to(requests[-1], answer))])
        self._finish_routed_calls()
        for request in requests:
            request.call = 0
        return sorted(requests, key=Operation.SerializeToString)

    def _finish_routed_calls(self) -> None:
        for number, response, tried in self.router.take_done():
            if tried is None:
                self.native_answers += 1
                self.replies.reply(number, response)
            else:
                attempts = [NativeAttempt(*attempt) for attempt in tried[1]]
                self._to_python(self._calls[number]._replace(tried=(tried[0], attempts)))

    def outcome(self, number: int, response: type[Message]) -> object:
        """None while the call is open."""
        if number in self.replies.errors:
            return type(self.replies.errors[number]), self.replies.errors[number].message
        return response.FromString(self.replies.replies[number]) if number in self.replies.replies else None

    def counts(self) -> tuple[Counter[tuple[int, int]], Counter[str]]:
        """The metrics of answers, and of requests by table."""
        answered, tables, *_ = self.router.take_counts()
        answers = Counter(self.cluster.observer.counts)
        for kind, done, absent in answered:
            answers += Counter({(kind, Status.OK): done, (kind, Status.NOT_FOUND): absent})
        return answers, self.cluster.observer.tables + Counter(dict(tables))


def reply_to(request: Operation, answer: Answer) -> Reply:
    reply = answer(request)
    reply.call = request.call
    reply.shard_id = request.shard_id
    return reply


@dataclass
class Twins:
    """Two gateways that get the same calls, and must behave alike."""

    native: Gateway
    python: Gateway

    def __iter__(self) -> Any:
        return iter((self.native, self.python))

    def call(self, number: int, method: int, message: Message | bytes) -> bool:
        self.python.call(number, method, message)
        return self.native.call(number, method, message)

    def serve(self, answer: Answer) -> list[Operation]:
        requests = self.native.serve(answer)
        assert requests == self.python.serve(answer)
        return requests

    def outcome(self, number: int, response: type[Message]) -> Any:
        outcome = self.native.outcome(number, response)
        assert outcome == self.python.outcome(number, response)
        return outcome

    def permit(self, right: Any, **limits: int) -> None:
        for gateway in self:
            gateway.permit(right, **limits)


@pytest.fixture
async def twins() -> AsyncIterator[Twins]:
    twins = Twins(Gateway(is_native=True), Gateway(is_native=False))
    yield twins
    counts = [gateway.counts() for gateway in twins]
    for gateway in twins:
        gateway.cluster.dispatcher.close()
    assert counts[0] == counts[1]


def succeed(_request: Operation) -> Reply:
    return Reply(code=Status.OK, revision=9, time_ms=77)


def rarely(rng: random.Random, usual: Any, *others: Any) -> Any:
    return rng.choice(others) if rng.random() < 0.06 else usual


def some_key(rng: random.Random) -> bytes:
    return rarely(rng, b"key-%d" % rng.randrange(4), b"", bytes(1_024), bytes(1_025), bytes(1_026))


def some_range(rng: random.Random) -> dict[str, bytes]:
    end = {"range_end": rng.choice((b"", some_key(rng)))} if rng.random() < 0.3 else {}
    return {"key": some_key(rng), **end}


def some_step(rng: random.Random) -> dict[str, Any]:
    ttl_ms = rarely(rng, rng.choice((0, 9)), 1 << 42, (1 << 42) + 1)
    put = {"key": some_key(rng), "value": bytes(rarely(rng, rng.randrange(3), 1_000, 1_001)), "ttl_ms": ttl_ms}
    flag = rng.random() < 0.3
    steps = {
        "get": {**some_range(rng), "limit": rng.choice((0, 2**32 - 1)), "reverse": flag, "count_only": not flag},
        "put": {**put, "previous": flag},
        "rewrite": put,
        "put_unless": {**put, "unless_key": rng.choice((put["key"], some_key(rng)))},
        "delete": {**some_range(rng), "previous": flag},
        "add": {"key": some_key(rng), "number": rng.choice((0, 1, -1, -(2**63)))},
        "touch": {"key": some_key(rng), "ttl_ms": ttl_ms},
    }
    kind = rng.choice([*steps, "get", "get"])
    return rarely(rng, {kind: steps[kind]}, {}, {kind: {}})


def some_commit(rng: random.Random) -> CommitRequest:
    txn = Txn()
    for _ in range(rng.randrange(3)):
        target: Any = rarely(rng, rng.randrange(4), 4)
        relation: Any = rarely(rng, rng.randrange(2), 2, 3, 4)
        value = bytes(rarely(rng, 16 if target in (Compare.VALUE, Compare.ROWS) else 0, 0, 15))
        version = rng.randrange(2) if target == Compare.VERSION else rarely(rng, 0, 1)
        txn.compares.add(**some_range(rng), target=target, relation=relation, value=value, version=version)
    for steps in (txn.success, txn.failure):
        for _ in range(rng.randrange(3)):
            steps.add(**some_step(rng))
    ctx = {"request_id": rng.choice(("", "", "id")), "tenant_id": rng.choice(("", "dev"))}
    return CommitRequest(table=rng.choice(("", "books", "films")), ctx=ctx, txn=txn, ticket=rng.choice((0, 7)))


def some_gets(rng: random.Random) -> GetAllRequest:
    request = GetAllRequest()
    for _ in range(rarely(rng, rng.randrange(1, 6), 6)):
        request.items.add(table=rng.choice(("default", "books", "films")), get={"key": some_key(rng)})
    return request


def some_reply(seed: int) -> Answer:
    """A result that depends only on the request."""

    def reply(request: Operation) -> Reply:
        rng = random.Random(b"%d %b" % (seed, request.key))
        code = rarely(rng, Status.OK, Status.NOT_FOUND, Status.PRECONDITION_FAILED)
        if code != Status.OK:
            return Reply(code=code, message="because", revision=9)
        committed = CommitResponse(succeeded=True, results=[{"number": 5}])
        value = request.shard_id.encode() if request.kind == GET else committed.SerializeToString()
        return Reply(code=code, value=value, revision=9, time_ms=77 if request.request_id else 0)

    return reply


REQUESTS = {
    "commit": (COMMIT, some_commit, CommitResponse),
    "get_all": (GET_ALL, some_gets, BatchResponse),
}


@pytest.mark.parametrize("name", REQUESTS)
async def test_router_forwards_all_valid_requests_as_python_does(twins: Twins, name: str) -> None:
    method, make, response = REQUESTS[name]
    rng = random.Random(1)
    for number in range(1, 801):
        message = make(rng)
        is_taken = twins.call(number, method, message)
        sent = twins.serve(some_reply(number))
        assert twins.outcome(number, response) is not None
        is_valid = len(sent) == (len(message.items) if method == GET_ALL else 1)
        assert is_taken == (is_valid and not (sent[0].kind == READ_TXN and sent[0].request_id)), message
    assert 200 < twins.native.native_answers < 750
    assert twins.native.router.calls_open() == 0


async def test_other_encodings_of_a_transaction_reach_the_node_as_python_encodes_them(twins: Twins) -> None:
    rng = random.Random(2)
    for number in range(1, 2_001):
        txn = bytearray(some_commit(rng).txn.SerializeToString()[:120])
        at = rng.randrange(len(txn) + 1)
        txn[at : at + rng.randrange(2)] = rng.choices((0, 1, 2, 3, 8, 10, 16, 18, 24, 26, 128), k=rng.randrange(3))
        try:
            if Txn.FromString(bytes(txn)).answer:
                continue
        except DecodeError:
            assert not twins.native.router.offer(number, COMMIT, b"\x1a%c%b" % (len(txn), txn), now_us=0)
            continue
        twins.call(number, COMMIT, b"\x1a%c%b" % (len(txn), txn))
        twins.serve(succeed)
        assert twins.outcome(number, CommitResponse) is not None
    assert twins.native.native_answers > 50


@pytest.mark.parametrize(("step", "most"), [({"key": b"k"}, STEPS_MAX), ({"range_end": b""}, RANGES_MAX)])
async def test_limits_of_a_transaction(twins: Twins, step: dict[str, bytes], most: int) -> None:
    assert twins.call(1, COMMIT, CommitRequest(txn={"success": [{"get": step}] * most}))
    assert not twins.call(2, COMMIT, CommitRequest(txn={"success": [{"get": step}] * (most + 1)}))
    assert len(twins.serve(succeed)) == 1
    assert twins.outcome(2, CommitResponse).status.code == Status.INVALID_ARGUMENT


READ = CommitRequest(txn={"compares": [{"key": b"k"}], "success": [{"get": {"key": b"k"}}]})
ADD = CommitRequest(txn={"success": [{"add": {"key": b"k", "number": 1}}]})
GETS = GetAllRequest(items=[{"table": table, "get": {"key": b"k"}} for table in ("books", "films")])
CALLS = {
    "read": (COMMIT, READ, CommitResponse, [READ_TXN]),
    "add": (COMMIT, ADD, CommitResponse, [TXN]),
    "get_all": (GET_ALL, GETS, BatchResponse, [GET, GET]),
}


@pytest.mark.parametrize("right", [access.READ, access.WRITE])
async def test_each_kind_needs_its_own_permission(twins: Twins, right: Any) -> None:
    twins.permit(right)
    for number, (name, (method, message, response, kinds)) in enumerate([*CALLS.items()] * 2):
        is_permitted = right == access.WRITE or name in ("read", "get_all")
        is_taken = twins.call(number, method, message)
        assert [request.kind for request in twins.serve(succeed)] == (kinds if is_permitted else [])
        assert twins.outcome(number, response) is not None
        assert is_taken == (is_permitted and number >= len(CALLS)), "once Python has allowed it"


async def test_permission_on_one_table_permits_no_get_of_another(twins: Twins) -> None:
    twins.permit(access.READ)
    twins.call(1, GET_ALL, GetAllRequest(items=GETS.items[:1]))
    assert twins.call(2, GET_ALL, GetAllRequest(items=GETS.items[:1]))
    assert not twins.call(3, GET_ALL, GETS)
    assert len(twins.serve(succeed)) == 4


@pytest.mark.parametrize("limit", [{"rate": 7}, {"keys": 7}, {"bytes": 150}], ids=str)
@pytest.mark.parametrize("name", CALLS)
async def test_requests_use_the_same_quota(twins: Twins, name: str, limit: dict[str, int]) -> None:
    method, message, response, kinds = CALLS[name]
    twins.permit(access.WRITE, **limit)
    sent = 0
    for number in range(30):
        twins.call(number, method, message)
        sent += len(twins.serve(succeed))
        assert twins.outcome(number, response) is not None
    is_limited = "bytes" not in limit or name == "add"
    assert (sent < 30 * len(kinds)) == is_limited and twins.native.native_answers > 0


async def test_mirror_leaves_commits_to_python_even_if_they_only_read() -> None:
    """Its source decides them."""
    router = Gateway(is_native=True).router
    routes = [(b"", NODES[0], NODES, 1, 1)]
    for number, is_mirror in enumerate((False, True)):
        router.set_table("default", False, routes, [0], is_mirror=is_mirror)
        assert router.offer(number, COMMIT, READ.SerializeToString(), now_us=0) != is_mirror
