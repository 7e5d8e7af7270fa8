"""Snapshots that are opened together share a cut, and no client keeps the others from opening theirs."""

import pytest
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.txn_pb2 import CloseRequest, OpenRequest, ScanRequest
from flotta_proto.flotta.txn_pb2_grpc import SnapshotsStub
from flotta_proto.kvdb.gateway_pb2 import PutRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.replicas.holds import RESHAPING
from flotta_storage.views import view_leases
from flotta_storage.views.view_requests import CONFIRM_MS, LOOK_EVERY_MS, Views

from tests.simulation.calm_cluster import calm_cluster, small_cluster
from tests.simulation.transactions.cross_shard_steps import Node, new_key, puts

pytestmark = pytest.mark.slow


@pytest.fixture
def node():
    with small_cluster(shards=2) as cluster:
        yield Node(cluster)


@pytest.fixture
def views(node, monkeypatch):
    """The node's `Views`, which the returned list has after the first request."""
    take, seen = Views.take, []
    monkeypatch.setattr(Views, "take", lambda own, *arguments: (seen.append(own), take(own, *arguments)))
    return seen


def open_together(node, count):
    stub = SnapshotsStub(node.cluster.channel())
    tasks = [node.cluster.begin(stub.Open(OpenRequest(), timeout=5)) for _ in range(count)]
    node.cluster.until(lambda: all(task.done() for task in tasks))
    return [task.result() for task in tasks]


def read(node, snapshot):
    page = node.cluster.call(SnapshotsStub, "Scan", ScanRequest(snapshot=snapshot))
    return [row.value for row in page.entries] if page.status.code == Status.OK else page.status.code


def open_view(node, **fields):
    return pb.ViewOpened.FromString(node.ask(pb.OPEN_VIEW, **fields).value)


def test_snapshots_of_one_cut_are_closed_separately(node, views):
    node.cluster.call(KvGatewayStub, "Put", PutRequest(key=b"k", value=b"v"))
    before = node.replica().applied_revision()
    *closed, last = [response.snapshot for response in open_together(node, 20)]
    entries = node.replica().applied_revision() - before
    assert entries <= 4
    for snapshot in closed * 2:  # a retry ends no other lease
        node.cluster.call(SnapshotsStub, "Close", CloseRequest(snapshot=snapshot))
    node.cluster.wait(50)
    assert [read(node, snapshot) for snapshot in (closed[-1], last)] == [Status.PRECONDITION_FAILED, [b"v"]]
    assert len(views[0]) == 2


def test_a_client_leaves_as_many_leases_as_it_takes(node, views, monkeypatch):
    monkeypatch.setattr(view_leases, "LEASES_MAX", 16)
    responses = open_together(node, 10)
    opened = sum(response.status.code == Status.OK for response in responses)
    assert 0 < opened <= 4
    assert all("too many open snapshots" in r.status.message for r in responses if r.status.code != Status.OK)
    node.cluster.wait(50)
    assert len(views[0]) == 2 * opened
    leases = open_view(node, view_owners=[2] * 16).leases
    assert sum(map(bool, leases)) == 8 - opened


def test_an_unconfirmed_cut_ends_early(node, views):
    confirmed = open_view(node, cut=True).view
    assert node.ask(pb.CONFIRM_VIEW, view=confirmed).code == Status.OK
    open_view(node, cut=True)
    node.cluster.wait(CONFIRM_MS + LOOK_EVERY_MS)
    assert list(views[0]._open) == [confirmed]


def test_no_view_is_made_for_a_lost_connection(node, views):
    node.send(pb.OPEN_VIEW, cut=True)
    node.process.loop.call_soon(node.process.connections.close, node._connection)
    node.cluster.wait(100)
    assert len(views[0]) == 0 and not node.replica().holds.is_held(node.process.now_ms)


@pytest.mark.parametrize(
    ("hold", "waited_ms", "passes"),
    [
        ({"cut": True, "waited_ms": 100}, 500, True),
        ({"cut": True, "waited_ms": 100}, 120, False),
        ({"cut": True}, 500, False),  # of an older gateway
        ({"pause_ms": 900}, 500, False),
        (RESHAPING, 500, False),
    ],
)
def test_an_attempt_passes_only_a_younger_cut(node, hold, waited_ms, passes):
    if hold == RESHAPING:
        node.process.handler._shards.replicas.hold(node.replica(), RESHAPING, node.process.now_ms)
    else:
        view = open_view(node, **hold).view
    reply = node.ask(pb.PREPARE, 1, node.prepare_of(node.attempt(), puts(new_key())), waited_ms=waited_ms)
    assert Verdict.FromString(reply.value).is_held != passes
    if passes:
        assert node.ask(pb.CONFIRM_VIEW, view=view).code == Status.PRECONDITION_FAILED


def test_a_burst_on_many_shards_gets_the_snapshots_that_fit():
    """A round of all callers would use up their leases on the first shards, and leave none of them a whole snapshot."""
    shards = 32
    with small_cluster(shards=shards) as cluster:
        responses = open_together(Node(cluster), 200)
    opened = sum(response.status.code == Status.OK for response in responses)
    assert opened >= 0.75 * view_leases.LEASES_MAX / 2 / shards


@pytest.mark.parametrize("power", [False, True])
def test_a_node_that_is_lost_before_it_confirms_delays_no_snapshot_beyond_the_failover(monkeypatch, power):
    with calm_cluster(shards=2) as cluster:
        stub = SnapshotsStub(cluster.channel())
        asked = []
        with monkeypatch.context() as patch:
            patch.setattr(Views, "_confirm", lambda own, *_: asked.append(own._shards))
            first = cluster.begin(stub.Open(OpenRequest(), timeout=60))
            cluster.until(lambda: asked, step_ms=1)
        (lost,) = [node for node in cluster.world.storages if node.handler._shards is asked[0]]
        lost.on_crash = None  # which would restart it
        lost.crash(power=power, why="it is lost")
        assert cluster.call(SnapshotsStub, "Open", OpenRequest(), timeout=10).status.code == Status.OK
        assert first.result().status.code == Status.OK
