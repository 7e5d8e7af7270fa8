"""Transactions across shards on the native fast path obey the rules that only Python knows."""

from unittest.mock import patch

import pytest
from flotta_cluster.requests.request_limits import SIMPLE_TXN_ITEMS_MAX
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_proto.flotta import access_pb2
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.txn_pb2 import CommitRequest, CrossShardRequest
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, TransactionsStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.cross_shard.part_requests import PartRequests
from flotta_storage.replicas.holds import RESHAPING
from flotta_storage.waiting.parking import Parking

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.security.credential_users import Users
from tests.simulation.transactions.cross_shard_steps import Node, absent, create, id_at, new_key, puts

pytestmark = pytest.mark.slow


def request_of(node, **txns):
    tables = [{"name": name, "txn": txn} for name, txn in txns.items()]
    return CrossShardRequest(tables=tables, ctx={"request_id": id_at(node)})


def commit(node, txn=None, ticket=0):
    request = request_of(node, default=txn or puts(new_key(0), new_key()))
    request.ticket = ticket
    return node.cluster.call(CrossShardStub, "Commit", request, timeout=0.3)


def native_commits(node):
    return node.cluster.world.world.transcript.counts["commits_without_python"]


@pytest.fixture
def node():
    """Its lanes are open, and the router knows the home."""
    with small_cluster(shards=2) as cluster:
        node = Node(cluster)
        assert commit(node).succeeded and commit(node).succeeded
        yield node


@pytest.mark.parametrize("ticket", [0, 7])
def test_no_step_is_proposed_by_python(node, monkeypatch, ticket):
    before, key = native_commits(node), new_key()
    monkeypatch.delattr(PartRequests, "take")
    assert commit(node, puts(new_key(0), key), ticket).succeeded
    assert (native_commits(node), node.ask(pb.GET, key=key).value) == (before + 1, b"2")


@pytest.mark.parametrize("indexes", [(0, 1), (1,)], ids=["two shards", "one shard"])
def test_the_router_commits_with_a_ticket_and_ends_its_reservations(node, monkeypatch, indexes):
    keys, ticket = [new_key(index) for index in indexes], (1 << 64) - 1
    for index, key in zip(indexes, keys, strict=True):
        assert node.ask(pb.RESERVE, index, puts(key), ticket=ticket, hold_ms=1_000).code == Status.OK
    monkeypatch.delattr(Dispatcher, "submit")
    monkeypatch.delattr(Dispatcher, "submit_to_shards")
    if len(keys) > 1:
        assert commit(node, puts(*keys), ticket).succeeded
    else:
        request = CommitRequest(table="default", txn=puts(*keys), ctx={"request_id": id_at(node)}, ticket=ticket)
        assert node.cluster.call(TransactionsStub, "Commit", request, timeout=0.3).succeeded
    assert not node.process.handler._shards.parking.reservations


@pytest.mark.parametrize("index", [0, 1], ids=["home", "part"])
def test_a_hold_stops_commits_at_once(node, index):
    node.process.handler._shards.replicas.hold(node.replica(index), RESHAPING, node.process.backend.host.now_ms())
    assert commit(node).status.code == Status.UNAVAILABLE
    node.replica(index).holds.end(RESHAPING)
    assert commit(node).succeeded


def test_a_waiting_put_keeps_new_readers_from_locking_its_key(node):
    def read_the_key():
        txn = puts(home_key := new_key(0), new_key())
        txn.MergeFrom(absent(home_key, key))
        return commit(node, txn).succeeded

    key, attempt = new_key(), node.attempt()
    node.prepare(attempt, absent(key))
    assert read_the_key()
    put = node.send(pb.PUT, key=key)
    assert node.reply(put) is None
    assert not read_the_key() and not read_the_key()
    node.finish(attempt)
    assert node.reply(put).code == Status.OK


@pytest.mark.parametrize("is_logged", [False, True])
def test_a_lost_decide_neither_conflicts_with_its_retry_nor_leaves_locks(node, monkeypatch, is_logged):
    def lose_the_decide(parts, requests, answer):
        if requests[0].kind != pb.DECIDE:
            return take(parts, requests, answer)
        monkeypatch.undo()
        timeout = [pb.Reply(call=requests[0].call, code=Status.TIMEOUT)]
        return take(parts, requests, lambda _, size: answer(timeout, size)) if is_logged else answer(timeout, 0)

    take, key = PartRequests.take, new_key()
    node.process.handler._shards.replicas.gate_changed()
    monkeypatch.setattr(PartRequests, "take", lose_the_decide)
    assert commit(node, puts(new_key(0), key)).succeeded
    assert PartRequests.take is take and node.ask(pb.GET, key=key).value == b"2"


def test_an_abort_does_not_overtake_a_prepare_that_waits_for_python(node, monkeypatch):
    take, queued, key = PartRequests.take, [], new_key()
    monkeypatch.setattr(PartRequests, "take", lambda *arguments: queued.append(arguments))
    too_many = [key] * (SIMPLE_TXN_ITEMS_MAX + 1)  # so no lane takes the prepare
    request = request_of(node, default=puts(new_key(0), *too_many))
    committing = node.cluster.begin(CrossShardStub(node.cluster.channel()).Commit(request, timeout=5))
    node.cluster.wait(50)
    committing.cancel()
    node.cluster.wait(50)
    for arguments in queued:
        node.process.loop.call_soon(take, *arguments)
    node.cluster.wait(100)
    assert queued and not node.replica().ledger().parts


def test_retries_at_a_held_shard_do_not_queue_for_their_own_locks_in_a_busy_one(monkeypatch):
    def take_finishes_late(parts, requests, answer):
        for request in requests:
            node.process.loop.call_later(0.3 if request.kind == pb.FINISH else 0, take, parts, [request], answer)

    take = PartRequests.take
    txn = puts(*(new_key(index, 3) for index in range(3)))
    with small_cluster(shards=3) as cluster:
        node = Node(cluster)
        assert commit(node, txn).succeeded and commit(node, txn).succeeded
        node.process.handler._shards.replicas.hold(node.replica(2), RESHAPING, node.process.backend.host.now_ms())
        monkeypatch.setattr(PartRequests, "take", take_finishes_late)
        with patch.object(Parking, "reserve", autospec=True, side_effect=Parking.reserve) as reserve:
            assert cluster.call(CrossShardStub, "Commit", request_of(node, default=txn), timeout=5).succeeded
        reserve.assert_not_called()


def test_a_full_disk_stops_commits_at_once(node):
    node.process.handler.no_puts = "the disk is nearly full"
    assert "the disk is nearly full" in commit(node).status.message


def test_the_router_learns_only_the_permissions_that_were_checked(node):
    def as_app(prices):
        request = request_of(node, default=puts(new_key(0), new_key()), **({"prices": prices} if prices else {}))
        return users.call("app", CrossShardStub, "Commit", request).status.code

    create(node, "prices")
    users, before = Users(node.cluster), native_commits(node)
    users.create("app")
    users.grant("anonymous", access_pb2.NONE, scope=access_pb2.ALL_TABLES)
    users.grant("app", access_pb2.WRITE, table="default")
    users.grant("app", access_pb2.READ, table="prices")
    assert as_app(absent(b"tea")) == as_app(None) == Status.OK
    assert native_commits(node) == before + 1
    assert as_app(puts(b"tea")) == commit(node).status.code == Status.PERMISSION_DENIED
    users.grant("app", access_pb2.READ, table="default")
    assert as_app(None) == Status.PERMISSION_DENIED
