"""Reads of healthy shards succeed, however many other reads wait for a lost one."""

import pytest
from flotta_cluster.hashing import shard_index
from flotta_proto.flotta import kv_tables_pb2, tables_pb2, txn_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2_grpc import SnapshotsStub
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.transactions.cross_shard_steps import commit, keep_parts_open, puts

pytestmark = pytest.mark.slow

TABLES = [f"wide{number}" for number in range(4)]
WAITING = 17  # of each kind, for each table
LATE = 6  # likewise, in each round while the others wait
PAGE_BYTES = 4 << 20


class Reads:
    """Three nodes, of which one has the table `healthy`."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.create("healthy", 1, 1)
        self.tasks = []

    def create(self, name, shards, replicas):
        request = tables_pb2.CreateTableRequest(name=name, num_shards=shards, replication_factor=replicas)
        self.cluster.call(TablesStub, "Create", request, timeout=20)

    def other_nodes(self):
        (route,) = self.cluster.world.gateways[0].maps.current.table("healthy").routes
        return [node for node in self.cluster.world.storages if node.address != route.leader]

    def begin(self, table, timeout):
        channel = self.cluster.channel()
        scan = kv_tables_pb2.ScanRequest(table=table, scan={"limit_bytes": PAGE_BYTES})
        calls = (
            KvStub(channel).Scan(scan, timeout=timeout),
            KvStub(channel).ScanExtended(scan, timeout=timeout),  # the router leaves it to Python
            SnapshotsStub(channel).Open(txn_pb2.OpenRequest(table=table), timeout=timeout),
        )
        return [self.cluster.begin(call) for call in calls]

    def check_beside_waiting_reads(self):
        self.tasks = [task for table in TABLES for _ in range(WAITING) for task in self.begin(table, 50)]
        self.cluster.wait(5_000)
        for _ in range(3):
            self.tasks += [task for table in TABLES for _ in range(LATE) for task in self.begin(table, 50)]
            healthy = self.begin("healthy", 5)
            self.cluster.wait(300)
            assert [task.done() and task.result().status.code for task in healthy] == [Status.OK] * 3
        assert not any(task.done() for task in self.tasks)

    def check_recovery(self):
        self.cluster.until(lambda: all(task.done() for task in self.tasks))
        assert {task.result().status.code for task in self.tasks} == {Status.OK}


@pytest.fixture
def reads():
    with small_cluster(nodes=3) as cluster:
        yield Reads(cluster)


@pytest.mark.parametrize(("shards", "replicas", "power"), [(3, 1, False), (1, 3, True)], ids=["down", "no quorum"])
def test_reads_that_wait_for_lost_nodes_hold_nothing(reads, shards, replicas, power):
    for table in TABLES:
        reads.create(table, shards, replicas)
    lost = reads.other_nodes()
    for node in lost:
        node.on_crash = None  # which would restart it
        node.crash(power=power, why="it is lost")
    reads.check_beside_waiting_reads()
    for node in lost:
        node.start()
    reads.check_recovery()


def test_reads_that_wait_for_an_undecided_transaction_hold_nothing(reads, monkeypatch):
    keep_parts_open(monkeypatch)
    keys = {shard_index(b"k%d" % number, 2): b"k%d" % number for number in range(9)}
    for table in TABLES:
        reads.create(table, 2, 1)
        assert commit(reads, (table, puts(*keys.values()))).succeeded
    reads.check_beside_waiting_reads()
    monkeypatch.undo()
    reads.check_recovery()
