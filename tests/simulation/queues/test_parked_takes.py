"""Takes that wait through a gateway while their table, their permissions or the cluster change."""

import grpc
import pytest
from flotta_cluster.queue_rows import QueueKeys
from flotta_proto.flotta import access_pb2, operator_pb2, tables_pb2
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_proto.flotta.queues_pb2_grpc import QueuesStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import CommitRequest, CrossShardRequest
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub, TransactionsStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN

from tests.harness.queues.queue_steps import enqueue, job, lease, put
from tests.simulation.calm_cluster import small_cluster
from tests.simulation.calm_site import CalmSite
from tests.simulation.security.credential_users import Users, digest


@pytest.fixture
def cluster():
    with small_cluster() as cluster:
        cluster.call(TablesStub, "CreateWithTags", tables_pb2.CreateTableRequest(name="queues", num_shards=1))
        commit(cluster, lease("a"), lease("b"))
        yield cluster


def commit(cluster, *steps):
    assert cluster.call(TransactionsStub, "Commit", CommitRequest(table="queues", txn={"success": steps})).succeeded
    cluster.wait(100)


def park(cluster, address="", metadata=(), timeout=60, **fields):
    request = TakeRequest(**{"queue": "mail", "consumer": "a", "jobs_max": 9, "wait_ms": 55_000, **fields})
    task = cluster.begin(QueuesStub(cluster.channel(address)).Take(request, timeout=timeout, metadata=metadata))
    cluster.wait(200)
    return task


def ids(task):
    assert task.result().status.code == Status.OK, task.result().status
    return [taken.id for taken in task.result().jobs]


def new_context(cluster):
    return {"request_id": f"flotta:{cluster.world.world.wall_ms}:x"}


def test_a_take_outwaits_an_attempt_and_returns_before_its_deadline(cluster):
    short, long = park(cluster, timeout=2), park(cluster, consumer="b", ctx=new_context(cluster))
    cluster.wait(4_000)
    tables = [{"txn": {"success": [put(b"order")]}}, {"name": "queues", "txn": {"success": enqueue(job(1))}}]
    assert cluster.call(CrossShardStub, "Commit", CrossShardRequest(tables=tables)).succeeded
    cluster.wait(100)
    assert (ids(short), ids(long)) == ([], [job(1)])
    assert "must have tags" in park(cluster, table="default").result().status.message


def test_a_cancelled_take_wins_no_job_and_frees_its_place(cluster, monkeypatch):
    monkeypatch.setattr("flotta_gateway.faces.flotta.queues.REQUESTS_PER_TAKE", 1 << 30)
    cancelled = park(cluster)
    assert park(cluster, consumer="b").exception().code() == grpc.StatusCode.RESOURCE_EXHAUSTED
    cancelled.cancel()
    cluster.wait(100)
    commit(cluster, *enqueue(job(1)))
    assert ids(park(cluster, consumer="b")) == [job(1)]


def test_a_stopping_gateway_ends_its_takes(cluster):
    parked, gateway = park(cluster), cluster.world.gateways[0]
    for face in gateway.faces:
        gateway.loop.call_soon(face.stop)
    assert park(cluster).exception().code() == grpc.StatusCode.UNAVAILABLE
    assert ids(parked) == []


def test_takes_tokens_and_request_ids_follow_a_split_and_a_merge(cluster):
    names, operator = ("q0", "q1"), OperatorStub(cluster.channel(cluster.world.coordinators[0].address))
    context = new_context(cluster)
    for keys in map(QueueKeys, names):
        commit(cluster, lease("a", keys=keys), *enqueue(job(0), keys=keys))
    held = [park(cluster, queue=name, ctx=context).result().jobs for name in names]
    for count in (2, 1):
        parked = [park(cluster, queue=name) for name in names]
        order = operator_pb2.SetShardCountRequest(table="queues", num_shards=count)
        cluster.run(operator.SetShardCount(order, timeout=5, metadata=token_metadata(TOKEN)))
        cluster.wait(15_000)
        for keys in map(QueueKeys, names):
            commit(cluster, *enqueue(job(count), keys=keys))
        assert list(map(ids, parked)) == [[job(count)]] * 2
        assert len({task.result().status.shard_id for task in parked}) == count
        assert [park(cluster, queue=name, ctx=context).result().jobs for name in names] == held


def test_a_take_follows_its_shard_to_another_node():
    with small_cluster(nodes=2) as cluster:
        table = tables_pb2.CreateTableRequest(name="queues", num_shards=1, replication_factor=1)
        cluster.call(TablesStub, "CreateWithTags", table)
        commit(cluster, lease("a"))
        shard_id, parked = park(cluster, wait_ms=0).result().status.shard_id, park(cluster)
        (former,) = [node for node in cluster.world.storages if node.table.of_shard(shard_id)]
        state = cluster.world.map_rules.newest
        source, target = sorted(state.nodes, key=lambda name: name != state.shards[shard_id].leader)
        order = operator_pb2.MoveReplicaRequest(shard_id=shard_id, from_node_id=source, to_node_id=target)
        operator = OperatorStub(cluster.channel(cluster.world.coordinators[0].address))
        cluster.run(operator.MoveReplica(order, timeout=5, metadata=token_metadata(TOKEN)))
        cluster.world.pass_until(lambda: shard_id if former.table.of_shard(shard_id) else "", "not moved")
        commit(cluster, *enqueue(job(1)))
        cluster.wait(500)
        assert ids(parked) == [job(1)]


def test_dropping_the_table_ends_its_takes(cluster):
    parked = park(cluster)
    cluster.call(TablesStub, "Drop", tables_pb2.DropTableRequest(name="queues"))
    cluster.wait(2_000)
    assert parked.result().status == park(cluster).result().status
    assert "queues" in parked.result().status.message


def bearer(token):
    return (("authorization", f"Bearer {token}"),)


def test_a_caller_that_has_lost_its_permission_wins_no_job(cluster):
    users = Users(cluster)
    users.create("worker")
    users.grant("anonymous", access_pb2.NONE, "queues")
    users.grant("worker", access_pb2.WRITE, "queues")
    parked = park(cluster, metadata=bearer("worker"))
    users.create("other")
    assert not parked.done()
    users.grant("worker", access_pb2.READ, "queues")
    assert ids(parked) == []
    assert park(cluster, metadata=bearer("worker")).result().status.code == Status.PERMISSION_DENIED


def test_a_token_that_expires_during_the_wait_sees_no_job_and_is_no_final_error(cluster):
    users, context = Users(cluster), new_context(cluster)
    users.create("worker")
    users.grant("worker", access_pb2.WRITE, scope=access_pb2.ALL_TABLES)
    users.order("Rotate", access_pb2.RotateRequest(name="worker", digest=digest("new"), keep_ms=2_000, by="ann"))
    idle = park(cluster, metadata=bearer("worker"), consumer="b", wait_ms=4_000)
    parked = park(cluster, metadata=bearer("worker"), ctx=context)
    cluster.wait(5_000)
    commit(cluster, *enqueue(job(1)))
    assert (ids(idle), parked.result().status.code, len(parked.result().jobs)) == ([], Status.UNAVAILABLE, 0)
    assert ids(park(cluster, metadata=bearer("new"), ctx=context)) == [job(1)]


def test_jobs_wait_for_a_retry_while_replies_fill_the_gateway(cluster, monkeypatch):
    monkeypatch.setattr("flotta_gateway.dispatch.reply_memory.SMALL_LIMIT_BYTES", 0)
    context = new_context(cluster)
    parked = park(cluster, ctx=context)
    commit(cluster, *enqueue(job(1), body=bytes(2_000)))
    assert parked.result().status.code == Status.RATE_LIMITED and not parked.result().jobs
    commit(cluster, *enqueue(job(2), body=bytes(2_000)))
    assert park(cluster, consumer="b", ctx=new_context(cluster)).result().status.code == Status.RATE_LIMITED
    assert ids(park(cluster, consumer="b", jobs_max=0)) == []
    monkeypatch.undo()
    assert [taken.marker.attempts for taken in park(cluster, ctx=context).result().jobs] == [1]
    assert ids(park(cluster, consumer="b")) == [job(2)]  # the refused take has not won it


def test_a_mirror_refuses_takes_until_it_is_promoted(cluster):
    commit(cluster, *enqueue(job(1)))
    site, context = CalmSite(cluster, "queues"), new_context(cluster)
    address = site.world.gateways[0].address
    status = park(cluster, address).result().status
    assert status.code == Status.PRECONDITION_FAILED and "is a mirror" in status.message
    held, at_source = park(cluster, ctx=context).result().jobs, park(cluster)
    cluster.run(site.promote("queues"))
    cluster.world.pass_until(lambda: "" if site.is_promoted("queues") else "queues", "not promoted")
    cluster.wait(1_500)
    assert "read-only" in at_source.result().status.message
    assert held and park(cluster, address, ctx=context).result().jobs == held
