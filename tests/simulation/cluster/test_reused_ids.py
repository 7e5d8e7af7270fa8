"""Coordinators start from older disks, while a storage node keeps its own. No node deletes rows that only it has."""

import random
from contextlib import contextmanager

import pytest
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_coordinator.core.state import NodeStatus, OperationStatus
from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2 import AbandonRestoreRequest, DrainNodeRequest, SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2 import CreateTableRequest, DropTableRequest, StagedTableRequest, StageTableRequest
from flotta_proto.flotta.tables_pb2_grpc import StagedTablesStub, TablesStub
from flotta_proto.kvdb.coordinator_pb2 import RegisterNodeRequest, SetShardReplicasRequest
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_sim.disk_image import ProcessImage
from flotta_sim.observed import InvariantChecker
from flotta_storage.core.keys import data_key

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.coordinator_requests import order

pytestmark = pytest.mark.slow

KEYS = {b"key %d" % number for number in range(12)}
REVIEWS_MS = 6_000  # a node reviews its replicas three times


class Site:
    def __init__(self, cluster):
        self.cluster = cluster
        self.world = cluster.world
        (self.coordinator,) = self.world.coordinators

    @property
    def state(self):
        return self.coordinator.state()

    def copy_disks(self, *storages):
        """Of the coordinator, and of these nodes."""
        return {process: ProcessImage(process, random.Random(1)) for process in (self.coordinator, *storages)}

    def restart(self, disks, away=()):
        """Restarts every process, so that none remembers a newer map. `disks`: older ones, by process."""
        processes = [self.coordinator, *self.world.storages, *self.world.gateways]
        for process in processes:
            if process.alive:
                process.on_crash = None
                process.crash(power=True, why="the site restarts")
        self.cluster.wait(1_000)
        for process in processes:
            process.observer = InvariantChecker(self.world.world.scheduler)  # histories fork here
            if process in disks:
                disks[process].start_on(process)
            if process not in away:
                process.start()
        self.cluster.wait(6_000)

    def create(self, name, shards=1):
        request = CreateTableRequest(name=name, num_shards=shards, replication_factor=1)
        order(self.cluster, TablesStub, "Create", request)

    def fill(self, name, keys=KEYS):
        for key in sorted(keys):
            request = kv_tables_pb2.PutRequest(table=name, put={"key": key, "value": b"only copy"})
            assert self.cluster.call(KvStub, "Put", request).status.code == Status.OK

    def drop(self, name):
        order(self.cluster, TablesStub, "Drop", DropTableRequest(name=name))

    def reshard(self, name, count):
        self.operate("SetShardCount", SetShardCountRequest(table=name, num_shards=count))

    def move(self, shard_id, node):
        request = SetShardReplicasRequest(shard_id=shard_id, replicas=[node.name])
        assert order(self.cluster, CoordinatorStub, "SetShardReplicas", request).success
        self.cluster.until(lambda: [member.node_id for member in self.state.shards[shard_id].members] == [node.name])

    def operate(self, method, request):
        answer = order(self.cluster, OperatorStub, method, request)
        assert answer.success, answer.message
        self.cluster.until(
            lambda: all(operation.status is not OperationStatus.RUNNING for operation in self.state.operations.values())
        )

    def pass_version(self, version):
        """Changes the map until its version no longer gives the rollback away."""
        while self.state.map_version <= version:
            name = f"spare-{self.state.map_version}"
            request = RegisterNodeRequest(node_id=name, address=f"{name}:8001")
            assert order(self.cluster, CoordinatorStub, "RegisterNode", request).success

    def roll_back(self, disks, away=()):
        version = self.state.map_version
        self.restart(disks, away)
        self.pass_version(version)

    def node_of(self, name):
        table = self.state.table_named(name)
        (shard,) = (shard for shard in self.state.shards.values() if shard.table == table.table_id)
        return next(node for node in self.world.storages if node.name == shard.members[0].node_id)

    def stored_keys(self):
        """The keys that some replica has, whether or not the map knows it."""
        self.cluster.wait(REVIEWS_MS)
        views = [replica.machine.view() for node in self.world.storages for replica in node.table]
        return {key for key in KEYS for view in views if view.get(data_key(key)) is not None}


@contextmanager
def running_site(nodes=1):
    with small_cluster(nodes=nodes, skips_groups=True) as cluster:
        yield Site(cluster)


@pytest.mark.parametrize("rollbacks", [1, 2])
def test_dropping_a_new_table_keeps_a_forgotten_one(rollbacks):
    with running_site() as site:
        disks = site.copy_disks()
        for _ in range(rollbacks - 1):  # so that both histories begin with a restart from the same disk
            site.roll_back(disks)
        site.create("forgotten")
        site.fill("forgotten")
        site.roll_back(disks)
        site.create("new")
        site.drop("new")
        assert site.stored_keys() == KEYS


def test_merging_a_new_table_keeps_a_forgotten_one():
    with running_site() as site:
        disks = site.copy_disks()
        site.create("forgotten", shards=2)
        site.fill("forgotten")
        site.roll_back(disks)
        site.create("new", shards=2)
        site.reshard("new", 1)
        site.drop("new")
        assert site.stored_keys() == KEYS


def test_leader_of_a_new_table_does_not_remove_the_replica_of_a_forgotten_one():
    with running_site(nodes=2) as site:
        disks = site.copy_disks()
        site.create("forgotten")
        site.fill("forgotten")
        node = site.node_of("forgotten")
        site.roll_back(disks)
        order(site.cluster, OperatorStub, "DrainNode", DrainNodeRequest(node_id=node.name))
        site.create("new")
        assert site.node_of("new") is not node
        assert site.stored_keys() == KEYS


def test_children_of_a_forgotten_split_keep_the_rows_that_their_parent_pruned():
    with running_site() as site:
        site.create("split")
        site.fill("split")
        disks = site.copy_disks()
        site.reshard("split", 2)
        site.cluster.until(lambda: not any(replica.open_split() for replica in site.world.storages[0].table))
        site.roll_back(disks)
        site.create("new")
        site.drop("new")
        assert site.stored_keys() == KEYS


def test_a_new_table_does_not_count_as_the_child_that_a_parent_waits_for():
    with running_site(nodes=3) as site:
        *running, away = site.world.storages
        site.fill(DEFAULT_TABLE)
        disks = site.copy_disks()
        away.on_crash = None
        away.crash(power=False, why="the split is to wait for it")
        order(site.cluster, OperatorStub, "SetShardCount", SetShardCountRequest(table=DEFAULT_TABLE, num_shards=2))
        site.cluster.until(lambda: all(len(node.table) == 2 for node in running))
        site.roll_back(disks, away=[away])
        site.cluster.until(lambda: site.state.nodes[away.name].status is NodeStatus.DEAD)
        site.create("new")
        site.cluster.wait(REVIEWS_MS)
        for node in running:
            parent = node.table.of_shard("shard-0").machine.view()
            assert {key for key in KEYS if parent.get(data_key(key))} == KEYS


def test_both_histories_of_a_moved_shard_stay_if_its_former_node_starts_from_an_older_disk():
    with running_site(nodes=2) as site:
        site.create("moved")
        first = site.node_of("moved")
        (second,) = (node for node in site.world.storages if node is not first)
        (shard_id,) = (replica.shard_id for replica in first.table if replica.shard_id != "shard-0")
        disks = site.copy_disks(first)
        site.move(shard_id, second)
        site.fill("moved", sorted(KEYS)[:6])
        site.roll_back(disks, away=[second])
        for _ in range(3):  # until its incarnation number no longer gives the rollback away
            site.restart({}, away=[second])
        site.fill("moved", sorted(KEYS)[6:])
        second.start()
        assert site.stored_keys() == KEYS


def test_giving_up_a_forgotten_restore_keeps_the_table_that_has_its_id_now():
    with small_cluster() as cluster:
        site = Site(cluster)
        disks = site.copy_disks(*site.world.storages)
        staged_id = order(cluster, StagedTablesStub, "Stage", StageTableRequest(name="restored")).table.table_id
        site.roll_back(disks)
        site.create("new")
        site.fill("new")
        assert site.state.table_named("new").table_id == staged_id
        order(cluster, StagedTablesStub, "Unstage", StagedTableRequest(table_id=staged_id))
        order(cluster, OperatorStub, "AbandonRestore", AbandonRestoreRequest(table_ids=[staged_id]))
        assert site.stored_keys() == KEYS
