"""A crash can take a replica back to before a merge, where its shard count looks like that of a later split."""

import pytest
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.split.child_copies import ChildCopies

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.slow_splits import KEYS, ask, job, put

pytestmark = pytest.mark.slow


def reshard(calm, count):
    return ask(calm, OperatorStub, "SetShardCount", SetShardCountRequest(table="default", num_shards=count)).job.number


def until_done(calm, number):
    calm.until(lambda: job(calm, number).status == "DONE", 30_000, step_ms=500, describe=lambda: job(calm, number))


@pytest.mark.parametrize("nodes", [1, 3])
def test_split_finishes_after_a_crash_undoes_the_merge_before_it(nodes, monkeypatch):
    recorded = set()

    async def make_no_children(copies, parent, records):
        recorded.add(parent.replica)

    with small_cluster(shards=4, nodes=nodes) as calm:
        for key in KEYS:
            put(calm, key, b"kept")
        until_done(calm, reshard(calm, 1))
        with monkeypatch.context() as patch:
            patch.setattr(ChildCopies, "finish", make_no_children)
            number = reshard(calm, 4)
            calm.until(lambda: len(recorded) == nodes)
        for node in calm.world.storages:
            node.on_crash = None
            node.crash(power=True, why="power cut")
        for node in calm.world.storages:
            node.start()
        until_done(calm, number)
        assert {calm.call(KvGatewayStub, "Get", kv.GetRequest(key=key)).kv.value for key in KEYS} == {b"kept"}
