"""Dropping a table that permanently lost a shard, and what becomes of its transactions with healthy tables."""

import pytest
from flotta_cluster.hashing import shard_index
from flotta_coordinator.api.operator_service import OperatorService
from flotta_coordinator.core.state import NodeStatus, OperationStatus
from flotta_proto.flotta import access_pb2, operator_pb2, tables_pb2
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_runtime.security.method_access import token_metadata
from flotta_sim.rpc import TOKEN
from flotta_storage.cross_shard.incomplete import IncompleteTransactions
from grpc.aio import AioRpcError

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.security.credential_users import Users
from tests.simulation.transactions.cross_shard_steps import commit, keep_parts_open, puts, value_in

pytestmark = pytest.mark.slow

LOST_AFTER_MS = 2_000


class Outage:
    """Three nodes. `kept` has a replica on each, and `frail` has two shards with one replica each."""

    def __init__(self, cluster, reporters):
        self.cluster, self._reporters = cluster, reporters
        self.create("kept", 1, 3)
        self.frail = self.create("frail", 2, 1)

    @property
    def state(self):
        return self.cluster.world.map_rules.newest

    def create(self, name, shards, replicas):
        request = tables_pb2.CreateTableRequest(name=name, num_shards=shards, replication_factor=replicas)
        return self.cluster.call(TablesStub, "Create", request, timeout=20).table.table_id

    def request(self, method, **fields):
        stub = OperatorStub(self.cluster.channel(self.cluster.world.coordinators[0].address, TOKEN))
        request = getattr(operator_pb2, f"{method}Request")(**fields)
        return self.cluster.run(getattr(stub, method)(request, timeout=5, metadata=token_metadata(TOKEN)))

    def until(self, condition):
        self.cluster.until(condition, 30_000, describe=lambda: self.state.decisions[-3:])

    def node_of(self, shard_id):
        node_id = self.state.shards[shard_id].members[0].node_id
        return next(node for node in self.cluster.world.storages if node.name == node_id)

    def kill(self, shard_id):
        node = self.node_of(shard_id)
        node.on_crash = None  # which would restart it
        node.crash(power=False, why="it is lost")
        return node

    def wait_dead(self, node):
        self.until(lambda: self.state.nodes[node.name].status is NodeStatus.DEAD)

    def drop_lost(self, node, table_id):
        self.wait_dead(node)
        self.cluster.wait(LOST_AFTER_MS + 2_000)
        response = self.request("DropLostTable", table_id=table_id)
        assert response.success, response.message

    def drop(self):
        self.cluster.call(TablesStub, "Drop", tables_pb2.DropTableRequest(name="frail"), timeout=10)

    def wait_drained(self):
        nodes = [node for node in self.cluster.world.storages if node.alive]
        shard_id = f"{self.state.table_named('kept').table_id}-0"
        self.until(lambda: all(node.table.of_shard(shard_id).ledger().is_drained for node in nodes))

    def advice(self):
        return "".join(reporter.advice() for reporter in self._reporters)


@pytest.fixture
def outage():
    reporters, init_service, init_reporter = [], OperatorService.__init__, IncompleteTransactions.__init__

    def record(reporter, *arguments):
        init_reporter(reporter, *arguments)
        reporters.append(reporter)

    def init_with_short_wait(service, member, _, table_replicas):
        init_service(service, member, LOST_AFTER_MS, table_replicas)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(OperatorService, "__init__", init_with_short_wait)
        patch.setattr(IncompleteTransactions, "__init__", record)
        with small_cluster(shards=2, nodes=3) as cluster:
            yield Outage(cluster, reporters)


def key_in(index):
    return next(key for number in range(99) if shard_index(key := b"k%d" % number, 2) == index)


def test_only_transactions_decided_by_the_lost_shard_are_aborted(outage, monkeypatch):
    keep_parts_open(monkeypatch)
    assert commit(outage, ("frail", puts(key_in(0))), ("kept", puts(b"doubtful"))).succeeded
    assert commit(outage, ("frail", puts(key_in(1))), ("kept", puts(b"decided"))).succeeded
    node = outage.kill(f"{outage.frail}-0")
    outage.drop_lost(node, outage.frail)
    monkeypatch.undo()
    outage.until(lambda: outage.frail not in outage.state.tables)
    outage.wait_drained()
    assert "because frail was lost" in outage.advice() and "kept were discarded ('doubtful')" in outage.advice()
    outage.create("frail", 2, 1)
    node.start()
    outage.cluster.wait(5_000)
    assert node.table.of_shard(f"{outage.frail}-0") is None
    assert [value_in(outage, "kept", key) for key in (b"doubtful", b"decided")] == [b"", b"2"]
    assert value_in(outage, "frail", key_in(0)) == b""
    assert outage.state.former.version_of("frail") >= 1 << 44
    Users(outage.cluster).grant("anonymous", access_pb2.NONE, "kept")
    outage.cluster.wait(1_000)
    assert "kept were discarded" in outage.advice() and "doubtful" not in outage.advice()


def test_a_healthy_home_forgets_its_decision(outage, monkeypatch):
    keep_parts_open(monkeypatch)
    assert commit(outage, ("kept", puts(b"k")), ("frail", puts(key_in(0)))).succeeded
    outage.drop_lost(outage.kill(f"{outage.frail}-0"), outage.frail)
    outage.wait_drained()
    assert "its writes to kept were committed" in outage.advice()
    assert value_in(outage, "kept", b"k") == b"2"


def test_temporary_outage_leaves_the_transaction_intact(outage, monkeypatch):
    keep_parts_open(monkeypatch)
    assert commit(outage, ("frail", puts(key_in(0))), ("kept", puts(b"k"))).succeeded
    outage.cluster.wait(5_000)  # a new coordinator leader judges no node yet
    assert "is not lost" in outage.request("DropLostTable", table_id=outage.frail).message
    node = outage.kill(f"{outage.frail}-0")
    monkeypatch.undo()
    outage.wait_dead(node)
    assert "DEAD for less than" in outage.request("DropLostTable", table_id=outage.frail).message
    outage.cluster.wait(LOST_AFTER_MS + 2_000)
    assert outage.request("DropLostTable", table_id=outage.frail, dry_run=True).success
    with pytest.raises(AioRpcError, match="flotta table drop frail --lost"):
        outage.drop()
    node.start()
    outage.until(lambda: outage.state.nodes[node.name].status is NodeStatus.ALIVE)
    outage.drop()
    assert (value_in(outage, "kept", b"k"), outage.advice()) == (b"2", "")


STAGES = {
    "preparing a split": (4, 0, lambda shard: shard.splits_to),
    "splitting": (4, 0, lambda shard: shard.parent),
    "splitting before a merge": (3, 1, lambda shard: shard.parent),
    "merge source": (1, 1, lambda shard: shard.into),
    "merge target": (1, 0, lambda shard: shard.into),
    "sealing merge source": (1, 1, lambda shard: shard.sealing),
    "target of a sealed source": (1, 0, lambda shard: shard.sealing),
}


@pytest.mark.parametrize("stage", [*STAGES, "moving", "dropping"])
def test_a_table_lost_during_an_operation_is_dropped(outage, stage):
    assert commit(outage, ("frail", puts(key_in(0), key_in(1)))).succeeded
    num_shards, index, has_begun = STAGES.get(stage, (0, 0, None))
    if num_shards:
        assert outage.request("SetShardCount", table="frail", num_shards=num_shards).success
        while not any(map(has_begun, outage.state.shards.values())):
            assert any(op.status is OperationStatus.RUNNING for op in outage.state.operations.values())
            outage.cluster.world.world.scheduler.step()
    node = outage.kill(shard_id := f"{outage.frail}-{index}")
    if stage == "moving":
        target = outage.node_of(f"{outage.frail}-1").name
        assert outage.request("MoveReplica", shard_id=shard_id, from_node_id=node.name, to_node_id=target).success
    elif stage == "dropping":
        with pytest.raises(AioRpcError):
            outage.drop()
        assert outage.state.is_being_dropped("frail")
    outage.drop_lost(node, outage.frail)
    outage.until(lambda: outage.frail not in outage.state.tables)
    assert all(op.status is not OperationStatus.RUNNING for op in outage.state.operations.values())
    node.start()
    outage.cluster.wait(4_000)
    for storage in outage.cluster.world.storages:
        assert not any(storage.table.of_shard(f"{outage.frail}-{index}") for index in range(6))


@pytest.mark.parametrize("num_shards", [1, 2, 4])
def test_a_lost_default_table_is_emptied(outage, num_shards):
    assert outage.request("SetReplicationFactor", replication_factor=1).success
    outage.until(lambda: all(op.status is OperationStatus.DONE for op in outage.state.operations.values()))
    outage.until(lambda: not any(shard.moving for shard in outage.state.shards.values()))
    assert commit(outage, ("", puts(key_in(0), key_in(1)))).succeeded
    node = outage.kill("shard-0")
    assert outage.request("SetShardCount", table="default", num_shards=num_shards).success
    outage.drop_lost(node, "default")
    node.start()
    outage.cluster.wait(5_000)
    assert [value_in(outage, "default", key_in(index)) for index in (0, 1)] == [b"", b""]
    assert commit(outage, ("", puts(key_in(0), key_in(1)))).succeeded
