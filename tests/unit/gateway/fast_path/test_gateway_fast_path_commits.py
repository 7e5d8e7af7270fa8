"""The native router's attempt at a transaction across shards: its messages, and what it leaves to Python."""

import pytest
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.shard_map import ShardMap
from flotta_gateway.core.shared_commits import sharing_obstacle
from flotta_gateway.cross_shard import parts
from flotta_proto.flotta import cross_shard_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.storage_pb2 import DECIDE, FINISH, PREPARE, OperationFrame, Reply
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, CrossShardResponse
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.unit.gateway.gateway_support import NODES, SHARDS, Cluster
from tests.unit.gateway.released_commits import divide, fingerprint_of
from tests.unit.gateway.routed_requests import SECOND_US, Routed

TXN = {
    "compares": [{"key": b"b", "target": "VERSION", "version": 4}, {"key": b"c"}],
    "success": [{"put": {"key": b"a", "value": b"1", "ttl_ms": 9}}, {"delete": {"key": b"b"}}],
}
TABLE = {"name": "default", "txn": TXN}
REQUEST = CrossShardRequest(tables=[TABLE], ctx={"request_id": "flotta:5:x"})
ATTEMPT = pb.Attempt(id=(5).to_bytes(8) + (71).to_bytes(8), fence=6, map_version=1)
PREPARED = Verdict(kind=Verdict.PREPARED, vote={"revision": 8})
COMMITTED = Verdict(kind=Verdict.COMMITTED, decision={"votes": [PREPARED.vote]})
CONFLICT, STALE = Verdict(kind=Verdict.CONFLICT), Verdict(kind=Verdict.STALE)
ABORT = pb.Finish(attempt_id=ATTEMPT.id)
ORDERED_ABORT = pb.Finish(attempt_id=ATTEMPT.id, decision={})


class Committing(Routed):
    def __init__(self, shard_map=None):
        self.map = shard_map or Cluster().current
        super().__init__(self.map)
        self.router.serve(["/flotta.txn.v1.CrossShard/Commit"])
        self.router.set_home(0, 6, 70)

    def answer(self, kind, *answers):
        """Answer the next requests with verdicts, or with codes. Returns their messages."""
        messages = []
        for (link, request), answer in zip(sorted(self.sent(), key=lambda sent: sent[1].call), answers, strict=True):
            assert request.kind == kind
            code, value = (answer, b"") if isinstance(answer, int) else (Status.OK, answer.SerializeToString())
            self.reply(link, [Reply(call=request.call, code=code, value=value, time_ms=77)])
            message = {PREPARE: pb.Prepare, DECIDE: pb.Decide, FINISH: pb.Finish}[kind].FromString(request.value)
            assert message.SerializeToString() == request.value, "otherwise no lane would take it"
            messages.append(message)
        return messages

    def response(self):
        ((_, response, _),) = self.router.take_done()
        return CrossShardResponse.FromString(response)

    def replies_for_python(self):
        ((_, _, (_, attempts)),) = self.router.take_done()
        return [Reply.FromString(attempt[3]) for attempt in attempts]


@pytest.fixture
def begun():
    routed = Committing()
    assert routed.offer(1, 0, REQUEST)
    yield routed
    router = routed.router
    assert (routed.sent(), router.take_done(), router.calls_open(), router.bytes_open()) == ([], [], 0, 0)
    assert router.open_on(1) == router.open_on(2) == (0, 0)


def test_steps_match_the_previous_release(begun):
    home, *others = divide(REQUEST, begun.map)
    prepares = [pb.Prepare(attempt=ATTEMPT, epoch=3, txn=part.txn) for part in others]
    assert begun.answer(PREPARE, PREPARED, PREPARED) == prepares
    identity = {"key": home.key, "request_id": b"flotta:5:x", "fingerprint": fingerprint_of(REQUEST)}
    decide = pb.Decide(attempt=ATTEMPT, epoch=3, txn=home.txn, votes=[PREPARED.vote] * 2, **identity)
    assert begun.answer(DECIDE, COMMITTED) == [decide]
    tables = [{"table_id": "default", "shard_count": SHARDS}]
    assert begun.response() == CrossShardResponse(status={"code": "OK"}, succeeded=True, tables=tables, time_ms=77)
    finish = pb.Finish(attempt_id=ATTEMPT.id, decision=COMMITTED.decision)
    assert begun.answer(FINISH, Status.OK, Status.OK) == [finish] * 2
    assert begun.router.take_counts()[0] == [(PREPARE, 2, 0), (DECIDE, 1, 0), (FINISH, 2, 0)]


@pytest.mark.parametrize("verdict", [CONFLICT, Verdict(kind=Verdict.COMMITTED)], ids=["new", "retry"])
def test_only_the_home_reports_a_conflict(begun, verdict):
    begun.answer(PREPARE, CONFLICT, PREPARED)
    assert begun.answer(DECIDE, verdict)[0].has_conflict
    assert begun.response().succeeded == (verdict != CONFLICT)
    assert begun.answer(FINISH, Status.OK) == [ABORT]


@pytest.mark.parametrize(("answer", "aborts"), [(STALE, 1), (Status.NOT_LEADER, 1), (Status.TIMEOUT, 2)])
def test_a_failed_prepare_aborts_the_parts_that_may_hold_locks(begun, answer, aborts):
    begun.answer(PREPARE, answer, PREPARED)
    assert len(begun.replies_for_python()) == 3 - aborts, "the definite replies say why"
    assert begun.answer(FINISH, *[Status.OK] * aborts) == [ORDERED_ABORT, ABORT][-aborts:]


@pytest.mark.parametrize("answer", [STALE, Status.NOT_LEADER, Status.INVALID_ARGUMENT])
def test_a_refused_decide_aborts_all_parts(begun, answer):
    begun.answer(PREPARE, PREPARED, PREPARED)
    begun.answer(DECIDE, answer)
    assert [reply.code for reply in begun.replies_for_python()] == [Status.OK if answer is STALE else answer]
    assert begun.answer(FINISH, Status.OK, Status.OK) == [ABORT] * 2


@pytest.mark.parametrize("how", [Status.TIMEOUT, Status.INTERNAL, "link", "late"])
def test_a_decide_in_doubt_is_followed_by_a_query(begun, how):
    begun.answer(PREPARE, PREPARED, PREPARED)
    ((link, decide),) = begun.sent()
    if how == "link":
        begun.router.lose_link(link, "closed", 0)
        begun.router.add_link(link, divide(REQUEST, begun.map)[0].route.leader)
        begun.router.expire(SECOND_US // 10)
    elif how == "late":
        begun.router.expire(2 * SECOND_US)
    else:
        begun.reply(link, [Reply(call=decide.call, code=how)])
    assert begun.replies_for_python() == [
        Reply(code=Status.TIMEOUT, shard_id=decide.shard_id, value=ATTEMPT.SerializeToString())
    ]
    assert begun.router.is_suspect(0) and not begun.offer(2, 0, REQUEST)
    query = pb.Decide.FromString(decide.value)
    query.ClearField("txn")
    query.ClearField("votes")
    assert begun.answer(DECIDE, COMMITTED) == [query]
    assert not begun.router.is_suspect(0)
    assert begun.answer(FINISH, Status.OK, Status.OK)[0].decision == COMMITTED.decision


def test_cancelled_commit_aborts_and_failed_finish_is_retried_briefly(begun):
    begun.router.forget(1, 0)
    begun.answer(PREPARE, PREPARED, PREPARED)
    begun.answer(FINISH, Status.NOT_LEADER, Status.OK)
    assert begun.sent() == []
    begun.router.expire(begun.router.expire(SECOND_US // 100))
    assert begun.answer(FINISH, Status.NOT_LEADER) == [ABORT]
    assert begun.router.expire(SECOND_US) is None


def test_commit_cancelled_during_decide_is_finished(begun):
    begun.answer(PREPARE, PREPARED, PREPARED)
    begun.router.forget(1, 0)
    begun.answer(DECIDE, COMMITTED)
    assert begun.answer(FINISH, Status.OK, Status.OK)[0].decision == COMMITTED.decision


BLIND_TXN = {"success": [{"put": {"key": b"b"}}, {"put": {"key": b"a"}}]}
BLIND = CrossShardRequest(tables=[{"name": "default", "txn": BLIND_TXN}], ctx=REQUEST.ctx)
DELAY_US = 2_000


def second_commit(request=BLIND, verdict=COMMITTED, now_us=0):
    """A router that has just answered a commit of two shards, which began `now_us` after the one before."""
    routed = Committing()
    assert routed.offer(1, 0, BLIND)
    routed.answer(PREPARE, PREPARED)
    routed.answer(DECIDE, COMMITTED)
    routed.answer(FINISH, Status.OK)
    assert routed.response().succeeded and routed.offer(2, 0, request, now_us=now_us)
    routed.answer(PREPARE, PREPARED)
    routed.answer(DECIDE, verdict)
    assert routed.response().succeeded == (verdict == COMMITTED)
    return routed


def test_finish_in_a_series_travels_with_the_next_prepare():
    routed = second_commit()
    assert routed.sent() == []
    assert routed.offer(3, 0, BLIND)
    ((_, frame),) = routed.router.take_frames()
    assert [request.kind for request in OperationFrame.FromString(frame).operations] == [FINISH, PREPARE]
    assert routed.router.expire(0) > DELAY_US, "no timer is left for the finish"


def test_last_finish_of_a_series_leaves_after_the_delay():
    routed = second_commit()
    assert routed.router.expire(DELAY_US - 1) == DELAY_US and routed.sent() == []
    routed.router.expire(DELAY_US)
    assert routed.answer(FINISH, Status.OK)[0].decision == COMMITTED.decision
    assert routed.router.calls_open() == 0


def test_delayed_finish_is_retried_after_its_link_is_lost():
    routed = second_commit()
    leader = divide(BLIND, routed.map)[1].route.leader
    link = NODES.index(leader) + 1
    routed.router.lose_link(link, "closed", 0)
    routed.router.add_link(link, leader)
    routed.router.expire(routed.router.expire(SECOND_US // 10))
    assert routed.answer(FINISH, Status.OK)[0].decision == COMMITTED.decision


def test_other_finishes_leave_at_once():
    compared = CrossShardRequest(tables=BLIND.tables, ctx=BLIND.ctx)
    compared.tables[0].txn.compares.extend([Compare(key=b"b"), Compare(key=b"a")])
    for routed in (second_commit(now_us=DELAY_US), second_commit(verdict=CONFLICT), second_commit(compared)):
        routed.answer(FINISH, Status.OK)


@pytest.mark.parametrize(
    "changed",
    [
        {"ctx": {}},
        {"ctx": {"request_id": "no time"}},
        {"retry_table_id": "default"},
        {"tables": []},
        {"tables": [TABLE, TABLE]},
        {"tables": [TABLE, {**TABLE, "name": "missing"}]},
        {"tables": [{**TABLE, "txn": {"success": [{"add": {"key": b"a", "number": 1}}]}}]},
        {"tables": [{**TABLE, "txn": {"compares": TXN["compares"]}}]},
        {"tables": [{**TABLE, "txn": {**TXN, "success": [{"put": {"key": b"a", "value": bytes(1_001)}}]}}]},
    ],
)
def test_other_requests_are_left_to_python(changed):
    routed = Committing()
    assert not routed.offer(1, 0, CrossShardRequest(**{"tables": [TABLE], "ctx": REQUEST.ctx, **changed}))
    assert routed.sent() == []


def map_with(shards):
    records = {
        f"shard-{index}": {"shard_id": f"shard-{index}", "leader": "node", "replicas": ["node"], "epoch": 3}
        for index in range(shards)
    }
    for index, record in enumerate(records.values()):
        record["detail"] = {"shard_index": index}
    nodes = {"node": {"node_id": "node", "address": NODES[0]}}
    state = ClusterState(
        map_version=1, cluster_id="c", partitioning={"num_shards": shards}, nodes=nodes, shards=records
    )
    return ShardMap().with_state(state)


def many_puts(count):
    txn = {"success": [{"put": {"key": number.to_bytes(2)}} for number in range(count)]}
    return CrossShardRequest(tables=[{"name": "default", "txn": txn}], ctx=REQUEST.ctx)


def test_largest_request_is_divided_as_in_the_previous_release():
    routed = Committing(map_with(64))
    request = many_puts(1_024)
    home, *others = divide(request, routed.map)
    assert routed.offer(1, 0, request)
    assert [prepare.txn for prepare in routed.answer(PREPARE, *[PREPARED] * 63)] == [part.txn for part in others]
    (decide,) = routed.answer(DECIDE, COMMITTED)
    assert (decide.txn, decide.key, decide.fingerprint) == (home.txn, home.key, fingerprint_of(request))


def test_fingerprint_ignores_the_flag_that_the_previous_release_drops():
    routed = Committing()
    request = shared_request([b"a"], 1)
    without_flag = fingerprint_of(request)
    request.tables[0].txn.success[0].put.default_ttl = True
    assert routed.offer(1, 0, request)
    (decide,) = routed.answer(DECIDE, Verdict(kind=Verdict.COMMITTED))
    assert (decide.fingerprint, decide.txn) == (without_flag, request.tables[0].txn)


def test_more_items_or_shards_are_left_to_python():
    assert not Committing(map_with(64)).offer(1, 0, many_puts(1_025))
    assert not Committing(map_with(65)).offer(1, 0, many_puts(1_024))
    with pytest.raises(InvalidArgument, match="65 shards; the limit is 64"):
        parts.divide(many_puts(1_024), map_with(65), Routed(map_with(65)).router)


def shared_request(keys, shards):
    txn = {"success": [{"put": {"key": key, "value": b"1"}} for key in keys]}
    return CrossShardRequest(tables=[{"name": "default", "txn": txn}], ctx=REQUEST.ctx, shared_shards=shards)


def test_shared_commit_in_one_shard_is_only_a_decide():
    routed = Committing()
    request = shared_request([b"a"], 1)
    assert routed.offer(1, 0, request)
    (home,) = divide(request, routed.map)
    identity = {"key": home.key, "request_id": b"flotta:5:x", "fingerprint": fingerprint_of(request)}
    decide = pb.Decide(attempt=ATTEMPT, epoch=3, txn=home.txn, **identity)
    assert routed.answer(DECIDE, Verdict(kind=Verdict.COMMITTED)) == [decide]
    assert routed.response().succeeded
    assert (routed.sent(), routed.router.calls_open(), routed.router.bytes_open()) == ([], 0, 0)


@pytest.mark.parametrize("shards", [1, 2, 3])
def test_router_takes_only_shared_commits_that_python_allows(shards):
    routed = Committing()
    request = shared_request([b"a", b"b"], shards)
    obstacle = sharing_obstacle(request, len(divide(request, routed.map)), routed.map)
    assert routed.offer(1, 0, request) == (obstacle is None) == (shards > 1)
    request.tables[0].txn.compares.add(key=b"a")
    assert not routed.offer(2, 0, request)
