"""Fills, moves and compares the replicas of a `storage_cluster.Cluster`."""

from __future__ import annotations

from flotta_proto.flotta import storage_pb2 as pb
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_storage.upkeep.replica_manager import ReplicaManager

from tests.harness.waiting import until
from tests.integration.storage.storage_cluster import Cluster, Code, put

THREE = ["node-1", "node-2", "node-3"]


async def equal_digests(cluster: Cluster, shard_id: str, node_ids: list[str]) -> list[pb.ReplicaDigest]:
    """Wait until all replicas are at the same log position, then they must have the same content."""

    digests: list[pb.ReplicaDigest] = []

    async def level() -> bool:
        digests[:] = await cluster.digests(shard_id, node_ids)
        return len(digests) == len(node_ids) and len({digest.applied_index for digest in digests}) == 1

    await until(level)
    assert len({(digest.sha256, digest.keys, digest.epoch) for digest in digests}) == 1
    return digests


def manager(cluster: Cluster, node_id: str) -> ReplicaManager:
    backend = cluster.nodes[node_id].backend
    assert backend is not None
    return backend.manager


async def fill(cluster: Cluster, count: int, prefix: bytes = b"k") -> None:
    answers = await cluster.settle_all(*(put(prefix + b"%d" % number, b"v" * 100) for number in range(count)))
    assert {answer.code for answer in answers} == {Code.OK}


async def move(cluster: Cluster, targets: list[str]) -> None:
    await cluster.set_targets("shard-0", targets)
    await cluster.until(lambda: cluster.voters("shard-0") == set(targets))


def engine(cluster: Cluster, node_id: str) -> RocksEngine:
    backend = cluster.nodes[node_id].backend
    assert backend is not None and isinstance(backend.engine, RocksEngine)
    return backend.engine
