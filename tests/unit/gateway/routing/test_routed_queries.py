"""Transactions with queries are divided as in the previous release, and the router begins the simple ones."""

from random import Random

import pytest
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.shard_map import ShardMap
from flotta_gateway.cross_shard import parts
from flotta_native import CommitAttempt
from flotta_proto.flotta.cross_shard_pb2 import Decide, Verdict
from flotta_proto.flotta.storage_pb2 import DECIDE, DECIDE_KEYED, DECIDE_QUERIED, Reply
from flotta_proto.flotta.txn_pb2 import CrossShardRequest, CrossShardResponse
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.unit.gateway.gateway_support import NODES
from tests.unit.gateway.released_commits import divide, fingerprint_of
from tests.unit.gateway.routed_requests import Routed

QUERY = {"index_id": 4, "index": "by_room", "start": b"s:a#", "end": b"s:a$"}
TXN = {"compares": [{"key": b"{a}read"}], "success": [{"put": {"key": b"{a}written"}}]}


def map_with(shard_count):
    index = {"id": 4, "name": "by_room", "ready": True, "fields": [{"path": "room", "type": "STR"}]}
    table = {"table_id": "g1", "name": "rooms", "num_shards": shard_count, "options": {"indexes": [index]}}
    shards = {}
    for number in range(shard_count):
        detail = {"group_id": number, "table": "g1", "shard_index": number, "shard_count": shard_count}
        shard_id = f"g1-{number}"
        shards[shard_id] = {"shard_id": shard_id, "epoch": 3, "leader": "n", "replicas": ["n"], "detail": detail}
    nodes = {"n": {"node_id": "n", "address": NODES[0]}}
    return ShardMap().with_state(ClusterState(map_version=1, tables=[table], shards=shards, nodes=nodes))


def router_of(shard_map):
    routed = Routed(shard_map)
    routed.router.serve(["/flotta.txn.v1.CrossShard/CommitQueried"])
    for group in range(len(shard_map.shards)):
        routed.router.set_home(group, 6, 70)
    return routed


def request_of(*queries, txn=TXN, **fields):
    tables = [{"name": "rooms", "txn": txn, "queries": queries}]
    return CrossShardRequest(tables=tables, ctx={"request_id": "flotta:5:x"}, **fields)


def random_query(rng):
    keys = rng.choices([b"{a}", b"{a}1", b"{a}\xff", b"{a}" + bytes(300)], k=rng.randrange(4))
    versions = rng.choices([0, 1, 300, 1 << 63], k=len(keys))
    tag = rng.choice((b"", b"a", b"a", b"b", b"c", b"a}"))
    index = rng.choice(({}, {}, {"index_id": 5}, {"index": "dropped"}))
    return {**QUERY, **index, "end": rng.choice((b"", b"s:b#")), "tag": tag, "keys": keys, "versions": versions}


@pytest.mark.parametrize("shard_count", [1, 2])
def test_router_sends_the_steps_of_the_previous_release(shard_count):
    rng = Random(1)
    shard_map = map_with(shard_count)
    routed = router_of(shard_map)
    for call in range(100):
        request = request_of(*(random_query(rng) for _ in range(rng.randrange(1, 3))))
        home, *others = divide(request, shard_map)
        assert routed.offer(call, 0, request) == (not others)
        if others:
            continue
        ((link, sent),) = routed.sent()
        decide = Decide.FromString(sent.value)
        assert (sent.kind, sent.key, sent.shard_id) == (DECIDE_QUERIED, home.key, home.route.shard_id)
        assert (decide.key, decide.fingerprint) == (home.key, fingerprint_of(request))
        assert (decide.txn, decide.queries, decide.has_conflict) == (home.txn, home.queries, False)
        assert decide.SerializeToString() == sent.value
        kind = rng.choice((Verdict.COMMITTED, Verdict.CONFLICT))
        routed.reply(link, [reply_to(sent, kind)])
        ((_, response, _),) = routed.router.take_done()
        assert CrossShardResponse.FromString(response).succeeded == (kind == Verdict.COMMITTED)


def reply_to(request, kind):
    return Reply(call=request.call, code=Status.OK, value=Verdict(kind=kind).SerializeToString())


@pytest.mark.parametrize("shard_count", [1, 3])
def test_any_request_has_the_parts_and_fingerprint_of_the_previous_release(shard_count):
    rng = Random(2)
    shard_map = map_with(shard_count)
    router = router_of(shard_map).router
    txns = [
        TXN,
        {},
        {"compares": [{"key": b"{c}"}]},
        {"success": [{"rewrite": {"key": b"r"}}, {"delete": {"key": b"d"}}]},
    ]
    for _ in range(300):
        txn = rng.choice(txns)
        queries = [random_query(rng) for _ in range(rng.randrange(not txn, 3))]
        keyed = rng.choice(({}, {"idempotency_key": "k"}, {"idempotency_key": "k", "answer": b"a"}))
        request = request_of(*queries, txn=txn, **keyed)
        parts.check_request(request, RequestLimits())
        divided = parts.divide(request, shard_map, router)
        assert divided == divide(request, shard_map)
        attempt = CommitAttempt(b"", request.SerializeToString(), "id", [divided[0].encode()], False)
        ((_, kind, _, value),) = attempt.requests()
        decide = Decide.FromString(value)
        assert (decide.fingerprint, decide.is_keyed, decide.answer) == (
            fingerprint_of(request),
            bool(keyed),
            request.answer,
        )
        assert kind == (DECIDE_QUERIED if decide.queries else [DECIDE, DECIDE_KEYED][bool(keyed)])


@pytest.mark.parametrize(
    "unusual",
    [
        request_of({**QUERY, "start": b"t"}),
        request_of({**QUERY, "end": b"t" * 2_049}),
        request_of({**QUERY, "tag": b"a" * 5_000}),
        request_of({**QUERY, "keys": [b"k"]}),
        request_of({**QUERY, "keys": [b"k" * 5_000], "versions": [1]}),
        request_of({**QUERY, "keys": [b"k"] * 1_001, "versions": [1] * 1_001}),
        request_of(*[QUERY] * 65),
        request_of(QUERY, txn={}),
        request_of(QUERY, idempotency_key="k"),
        request_of(QUERY, txn={"success": TXN["success"]}, shared_shards=1),
    ],
)
def test_other_requests_are_left_to_python(unusual):
    routed = router_of(map_with(1))
    assert not routed.offer(1, 0, unusual)
    assert routed.sent() == []


def test_an_encoding_with_another_fingerprint_is_left_to_python():
    router = router_of(map_with(1)).router
    message = request_of({**QUERY, "keys": [b"k"], "versions": [129]}).SerializeToString()
    assert not router.offer(1, 0, message.replace(b"\x81\x01", b"\x81\x00"), now_us=0)
    assert router.offer(2, 0, message, now_us=0)


def test_a_decide_in_doubt_is_followed_by_one_that_cannot_commit():
    routed = router_of(map_with(1))
    assert routed.offer(1, 0, request_of(QUERY))
    ((link, sent),) = routed.sent()
    routed.reply(link, [Reply(call=sent.call, code=Status.TIMEOUT)])
    expected = Decide.FromString(sent.value)
    expected.ClearField("txn")
    expected.ClearField("queries")
    ((_, following),) = routed.sent()
    assert (following.kind, following.value) == (DECIDE, expected.SerializeToString())
