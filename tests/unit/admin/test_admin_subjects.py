"""Links from findings and decisions to the pages about their subjects."""

from __future__ import annotations

import pytest
from flotta_admin.cluster.counted_map import CountedMap
from flotta_admin.console.subjects import Place, place_of
from flotta_proto.kvdb import coordinator_pb2 as pb


@pytest.fixture
def view() -> CountedMap:
    state = pb.ClusterState(partitioning=pb.PartitioningConfig(num_shards=1))
    state.tables.add(table_id="t1", name="a b&c")
    state.tables.add(table_id="t2", name="node-1")
    for shard_id in ("shard-0", "t1-0"):
        state.shards[shard_id].CopyFrom(pb.ShardRecord(shard_id=shard_id))
    state.nodes["node-1"].CopyFrom(pb.NodeRecord(node_id="node-1"))
    return CountedMap(state)


@pytest.mark.parametrize(
    ("subject", "kind", "place"),
    [
        ("node-1", "node-away", Place("node?id=node-1", "Node node-1")),
        ("node-1", "quorum-lost", Place("table?name=node-1", "Table node-1")),
        ("shard-0", "no-leader", Place("table?name=default&why=shard-0", "Shard shard-0")),
        ("t1-0", "no-leader", Place("table?name=a%20b%26c&why=t1-0", "Shard t1-0")),
        ("t1", "table-created", Place("table?name=a%20b%26c", "Table a b&c")),
        ("a b&c", "quorum-lost", Place("table?name=a%20b%26c", "Table a b&c")),
        ("7", "operation-waits", Place("operation?number=7", "Operation 7")),
        ("monday", "restore-interrupted", Place("backups", "Backups")),
        ("node-9", "node-away", None),
        ("", "no-shards", None),
    ],
)
def test_subject_links_to_its_page(view: CountedMap, subject: str, kind: str, place: Place | None) -> None:
    assert place_of(view, subject, kind) == place
