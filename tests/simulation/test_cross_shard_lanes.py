"""The Raft host never answers a put early if its key was locked in an earlier term, whose locks it did not record."""

from flotta_cluster.hashing import shard_index
from flotta_gateway.cross_shard.attempt_driver import AttemptDriver
from flotta_proto.flotta.txn_pb2 import CrossShardRequest
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub
from flotta_proto.kvdb.gateway_pb2 import PutRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_storage.cross_shard import recovery

from tests.simulation.calm_cluster import small_cluster

KEYS = [[key for key in (b"k%d" % number for number in range(20)) if shard_index(key, 2) == index] for index in (0, 1)]


def test_a_put_waits_for_a_part_of_an_earlier_term(monkeypatch):
    monkeypatch.setattr(AttemptDriver, "_finish", lambda *_: None)
    monkeypatch.setattr(recovery, "ASK_AFTER_MS", 60_000)
    home, (locked, free) = KEYS[0][0], KEYS[1][:2]
    with small_cluster(shards=2) as cluster:
        txn = {"success": [{"put": {"key": key, "value": b"1"}} for key in (home, locked)]}
        assert cluster.call(CrossShardStub, "Commit", CrossShardRequest(tables=[{"txn": txn}])).succeeded
        node = cluster.world.storages[0]
        node.crash(power=False, why="for a new term")
        cluster.world.settle(idle=False)

        def put(key):
            return cluster.call(KvGatewayStub, "Put", PutRequest(key=key, value=b"2"), timeout=0.5).status.code

        assert put(free) == Status.OK  # it opens the lane
        assert put(locked) == Status.UNAVAILABLE
