"""A small simulated cluster that can start from older disks."""

import random

from flotta_coordinator.core.state import OperationStatus
from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2 import CreateTableRequest, DropTableRequest
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.coordinator_pb2 import ListNodesRequest, RegisterNodeRequest, SetShardReplicasRequest
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_sim.disk_image import ProcessImage
from flotta_sim.observed import InvariantChecker
from flotta_storage.core.keys import data_key

from tests.simulation.cluster.coordinator_requests import order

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

    def notices(self):
        """What `flotta status` gets from the nodes, by node and kind."""
        nodes = order(self.cluster, CoordinatorStub, "ListNodes", ListNodesRequest()).nodes
        return {(node.node_id, notice.kind): notice.text for node in nodes for notice in node.detail.notices}

    def stored_keys(self):
        """The keys that some replica has, whether or not the map knows it."""
        self.cluster.wait(REVIEWS_MS)
        views = [replica.machine.view() for node in self.world.storages for replica in node.table]
        return {key for key in KEYS for view in views if view.get(data_key(key)) is not None}
