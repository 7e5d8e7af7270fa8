"""When a shard begins to store request ids by their time, which older releases cannot read."""

from flotta_cluster.features import Feature
from flotta_consensus.levels import NOT_HEARD
from flotta_proto.flotta.kv_tables_pb2 import PutRequest
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.tables_pb2 import CreateTableRequest
from flotta_proto.flotta.tables_pb2_grpc import TablesStub

from tests.simulation.calm_cluster import small_cluster


def test_shard_waits_for_older_nodes_even_without_replicas(monkeypatch):
    def switches_with(node, level):
        levels.clear()
        levels[node.node_num] = level
        request_id = f"flotta:{cluster.world.world.wall_ms}:x"
        put = {"key": b"k", "ctx": {"request_id": request_id}, "options": {"require_idempotency": True}}
        assert cluster.call(KvStub, "Put", PutRequest(table="t", put=put)).version
        cluster.wait(1_000)
        return leader.table.of_shard(shard_id).state().has_timed_ids

    monkeypatch.setattr("flotta_storage.upkeep.sweep_schedule.IDS_SWITCH_MS", 0)
    with small_cluster(nodes=3) as cluster:
        created = cluster.call(TablesStub, "Create", CreateTableRequest(name="t", num_shards=1, replication_factor=2))
        shard_id, nodes, levels = f"{created.table.table_id}-0", cluster.world.storages, {}
        (spare,) = (node for node in nodes if node.table.of_shard(shard_id) is None)
        holders = [node for node in nodes if node is not spare]
        follower, leader = sorted(holders, key=lambda node: node.backend.duties.leads(node.table.of_shard(shard_id)))
        leader.backend.duties._levels = lambda numbers: min(
            levels.get(number, Feature.TIMED_IDS.level) for number in numbers
        )
        assert not switches_with(follower, Feature.TIMED_IDS.level - 1)
        assert not switches_with(follower, NOT_HEARD)
        assert not switches_with(spare, Feature.TIMED_IDS.level - 1)
        assert switches_with(spare, NOT_HEARD), "nodes that share no shard may never connect"
