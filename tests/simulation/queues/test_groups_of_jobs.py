"""Groups of jobs while their queue moves to another shard or site, and what refuses them."""

import itertools

import pytest
from flotta_cluster.queue_rows import QueueKeys
from flotta_proto.flotta import tables_pb2
from flotta_proto.flotta.job_groups_pb2 import PositionRequest
from flotta_proto.flotta.job_groups_pb2_grpc import JobGroupsStub
from flotta_proto.flotta.operator_pb2 import ListJobsRequest, SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_proto.flotta.queues_pb2_grpc import QueuesStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import CommitRequest
from flotta_proto.flotta.txn_pb2_grpc import TransactionsStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.queues import led_queues, monitor

from tests.harness.queues.queue_steps import MAIL, delete, enqueue_in_group, job, lease, put
from tests.simulation.calm_cluster import small_cluster
from tests.simulation.calm_site import CalmSite
from tests.simulation.cluster.slow_splits import ask

pytestmark = pytest.mark.slow

IDS = (job(number) for number in itertools.count(1_000_000, -1))  # as from producers with wrong clocks


@pytest.fixture
def cluster():
    with small_cluster() as cluster:
        cluster.call(TablesStub, "CreateWithTags", tables_pb2.CreateTableRequest(name="queues", num_shards=1))
        yield cluster


class GroupClient:
    """Produces and consumes one group."""

    def __init__(self, cluster, name="mail"):
        self._cluster = cluster
        self._name = name
        self._keys = QueueKeys(name)
        self.address = ""
        self.commit(lease("a", keys=self._keys))

    def commit(self, *steps):
        request = CommitRequest(table="queues", txn={"success": steps})
        assert self._cluster.call(TransactionsStub, "Commit", request, address=self.address).succeeded

    def position(self):
        return self._cluster.call(JobGroupsStub, "Position", PositionRequest(queue=self._name), address=self.address)

    def put(self):
        job_id = next(IDS)
        self.commit(*enqueue_in_group("ann", self.position().position, job_id, keys=self._keys))
        return job_id

    def take(self):
        request = TakeRequest(queue=self._name, consumer="a", jobs_max=9)
        response = self._cluster.call(QueuesStub, "Take", request, address=self.address)
        assert response.status.code == Status.OK, response.status
        return [taken.id for taken in response.jobs]

    def ack(self, job_id):
        self.commit(delete(self._keys.held("a", job_id)), delete(self._keys.body(job_id)))

    def require_order(self, held, *blocked):
        for job_id in blocked:
            assert self.take() == []
            self.ack(held)
            assert self.take() == [job_id]
            held = job_id


def reshard(cluster, count):
    ask(cluster, OperatorStub, "SetShardCount", SetShardCountRequest(table="queues", num_shards=count))
    for _ in range(200):
        if ask(cluster, OperatorStub, "ListJobs", ListJobsRequest()).jobs[0].status != "RUNNING":
            break
        cluster.wait(150)
    assert len(cluster.world.storages[0].backend._parts.model.map.table("queues").routes) == count


def test_groups_keep_their_owners_and_order_through_a_split_and_a_merge(cluster):
    clients = [GroupClient(cluster, name) for name in ("mail", "images")]  # in different shards of two
    jobs = {client: [client.put(), client.put()] for client in clients}
    assert [client.take() for client in clients] == [ids[:1] for ids in jobs.values()]
    for count, busy in ((2, clients[0]), (1, None), (2, clients[1]), (1, None)):
        reshard(cluster, count)
        for _ in range(50 if busy else 0):  # so that the revisions of the two shards differ
            busy.commit(put(busy._keys.dedup(b"noise")))
        for client in clients:
            jobs[client].append(client.put())
    for client in clients:
        client.require_order(*jobs[client])


@pytest.mark.parametrize("unsafe", [False, True])
def test_a_mirror_refuses_groups_until_it_is_promoted_and_then_keeps_their_order(cluster, unsafe):
    client = GroupClient(cluster)
    jobs = [client.put(), client.put()]
    assert client.take() == jobs[:1]
    site = CalmSite(cluster, "queues")
    jobs.append(client.put())
    client.address = site.world.gateways[0].address
    status = client.position().status
    assert status.code == Status.PRECONDITION_FAILED and "is a mirror: add jobs with a group at" in status.message
    cluster.wait(1_500)
    cluster.run(site.promote("queues", unsafe=unsafe))
    cluster.world.pass_until(lambda: "" if site.is_promoted("queues") else "queues", "not promoted")
    cluster.wait(1_500)
    client.require_order(*jobs, client.put())


def test_queue_is_stalled_only_if_a_group_is_free(cluster, monkeypatch):
    def findings():
        node = cluster.world.storages[0]
        queues = monitor.QueueMonitor(node.backend._parts, node.backend.host.is_leader, node.backend.notices)
        list(queues.count_all())
        jobs = {sample.labels["state"]: sample.value for sample in next(queues.collect()).samples if sample.value}
        return jobs, bool(queues._advice["queue-stalled"])

    monkeypatch.setattr(led_queues, "STALLED_MS", 100)
    client = GroupClient(cluster)
    owner = next(IDS)
    client.commit(*enqueue_in_group("ann", 1, owner, delay_ms=3_600_000))
    client.put()
    client.put()
    assert client.take() == []
    client.commit(delete(MAIL.lease("a")))
    cluster.wait(12_000)  # the leader forgets the queue
    assert findings() == ({"delayed": 1, "blocked": 2}, False)
    waiting = {"key": MAIL.waiting(), "range_end": MAIL.prefix + b"x"}
    client.commit({"delete": waiting}, delete(MAIL.pointer(owner)), delete(MAIL.body(owner)))
    assert findings() == ({"ready": 1, "blocked": 1}, True)
