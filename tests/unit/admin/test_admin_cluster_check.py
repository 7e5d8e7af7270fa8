"""Digests count only if they come from the node that should hold the replica."""

from __future__ import annotations

from typing import Any, cast

import pytest
from flotta_admin.cluster.cluster_check import check
from flotta_proto.flotta.storage_pb2 import ReplicaDigest
from flotta_proto.kvdb import coordinator_pb2 as pb


class Coordinators:
    """One shard on two nodes with the same address."""

    async def state(self, *, all_tables: bool = False) -> pb.ClusterState:
        state = pb.ClusterState(map_version=1, partitioning=pb.PartitioningConfig(num_shards=1, replication_factor=2))
        members = [pb.ReplicaRef(node_id=f"node-{number}", replica_id=number << 32 | number) for number in (1, 2)]
        for number in (1, 2):
            record = pb.NodeRecord(address="h:1", status=pb.ALIVE, detail=pb.NodeDetail(node_num=number))
            state.nodes[f"node-{number}"].CopyFrom(record)
        detail = pb.ShardDetail(group_id=1, shard_count=1, phase=pb.ShardDetail.ACTIVE, members=members)
        state.shards["shard-0"].CopyFrom(pb.ShardRecord(shard_id="shard-0", leader="node-1", detail=detail))
        return state


class Orders:
    async def digest(self, address: str, shard_id: str) -> ReplicaDigest | str:
        return ReplicaDigest(shard_id=shard_id, replica_id=1 << 32 | 1, applied_index=7, sha256=b"rows")


async def test_digest_from_the_wrong_node_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flotta_admin.cluster.cluster_check.PAUSE_S", 0)
    report = await check(cast(Any, Coordinators()), cast(Any, Orders()))
    (shard,) = report.shards
    assert (shard.state, [replica.wrong for replica in shard.replicas]) == (
        "SILENT",
        ["", "node-1 answers at h:1, not node-2"],
    )
    assert report.problems == ["shard-0: not every replica responded (node-2: node-1 answers at h:1, not node-2)"]


@pytest.mark.parametrize(
    ("second", "state", "text"),
    [
        ({"indexes_sha256": b"ids"}, "AGREE", "the same rows"),
        ({"indexes_sha256": b"others"}, "DIFFER", "different request ids or index entries"),
        ({"indexes_sha256": b"ids", "wrong_index": "TTL index"}, "DIFFER", "the TTL index of the replica on node-2"),
    ],
)
async def test_indexes_and_request_ids_are_compared(second: dict[str, Any], state: str, text: str) -> None:
    same: dict[str, Any] = {"shard_id": "shard-0", "applied_index": 7, "sha256": b"rows"}
    digests = [
        ReplicaDigest(replica_id=1 << 32 | 1, indexes_sha256=b"ids", **same),
        ReplicaDigest(replica_id=2 << 32 | 2, **second, **same),
    ]

    class InTurn:
        async def digest(self, address: str, shard_id: str) -> ReplicaDigest:
            return digests.pop(0)

    (shard,) = (await check(cast(Any, Coordinators()), cast(Any, InTurn()))).shards
    assert shard.state == state and text in shard.text
