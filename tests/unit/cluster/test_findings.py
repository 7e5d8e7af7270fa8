"""What is said about a cluster, by its map and the notes of its coordinators."""

from __future__ import annotations

import pytest
from flotta_cluster.health.findings import (
    ClusterFinding,
    finding_of_notice,
    findings_about,
    judge,
    no_leader_finding,
)
from flotta_cluster.health.map_survey import quorum_of
from flotta_proto.kvdb import coordinator_pb2 as pb

NODES = ("node-1", "node-2", "node-3")


def cluster(*, dead: tuple[str, ...] = (), suspect: tuple[str, ...] = ()) -> pb.ClusterState:
    """Three nodes; two shards of `default` and one of `orders` on all of them."""
    state = pb.ClusterState(map_version=7, partitioning=pb.PartitioningConfig(num_shards=2, replication_factor=3))
    state.tables.add(table_id="t10012", name="orders", num_shards=1, replication_factor=3)
    for name in NODES:
        status = pb.DEAD if name in dead else pb.SUSPECT if name in suspect else pb.ALIVE
        state.nodes[name].CopyFrom(pb.NodeRecord(node_id=name, status=status))
    for shard_id in ("shard-0", "shard-1", "t10012-0"):
        record = pb.ShardRecord(shard_id=shard_id, replicas=NODES, leader="node-3", config_state=pb.STABLE)
        state.shards[shard_id].CopyFrom(record)
    return state


def found(state: pb.ClusterState, *notes: ClusterFinding) -> dict[tuple[str, str], ClusterFinding]:
    return {(finding.kind, finding.subject): finding for finding in judge(state, notes)}


def test_nothing_is_said_of_a_cluster_at_rest() -> None:
    assert judge(cluster()) == ()


def test_one_of_three_nodes_away_costs_no_quorum() -> None:
    assert list(found(cluster(dead=("node-1",)))) == [("node-away", "node-1")]
    assert list(found(cluster(suspect=("node-1",)))) == [("node-away", "node-1")]


def test_a_lost_quorum_is_told_once_for_each_table_by_its_name() -> None:
    state = cluster(dead=("node-1", "node-2"))
    note = finding_of_notice("quorum-lost", "default", "what the coordinators wrote down")
    findings = found(state, note)
    assert [key for key in findings if key[0] == "quorum-lost"] == [
        ("quorum-lost", "default"),
        ("quorum-lost", "orders"),
    ]
    text = findings["quorum-lost", "orders"].text
    assert text.startswith("1 shard of orders (t10012-0) lost the quorum, because node-1, node-2 are DEAD: nothing can")
    assert findings["quorum-lost", "default"].text != note.text
    assert "no-leader" not in {kind for kind, _ in findings}, "that is said already"
    assert quorum_of(state, state.shards["shard-0"]).dead == ("node-1", "node-2")


def test_silence_alone_is_only_a_doubt() -> None:
    state = cluster(dead=("node-1",), suspect=("node-2",))
    findings = found(state)
    assert "may be without a quorum, because node-2 is SUSPECT" in findings["quorum-in-doubt", "default"].text
    assert not quorum_of(state, state.shards["shard-0"]).is_lost


def test_shards_without_replicas_yet_have_lost_nothing() -> None:
    state = cluster(dead=("node-1", "node-2"))
    del state.shards["shard-0"].replicas[:]
    state.shards["shard-1"].detail.phase = pb.ShardDetail.AWAITED
    assert not any(quorum_of(state, state.shards[name]).is_lost for name in ("shard-0", "shard-1"))


def test_a_kind_that_nobody_knows_is_a_problem_in_its_own_words() -> None:
    state = cluster()
    state.nodes["node-2"].detail.notices.add(kind="replica-damaged", text="node-2: a replica is damaged")
    restore = finding_of_notice(
        "restore-interrupted", "orders", "the restore of orders was interrupted: begin it again"
    )
    drained = finding_of_notice("node-drained", "node-3", "node-3 is drained")
    assert judge(state, [restore, drained]) == (
        ClusterFinding("replica-damaged", "node-2", "node-2: a replica is damaged", True),
        restore,
        ClusterFinding("node-drained", "node-3", "node-3 is drained", False),
    )


def test_a_table_with_as_many_replicas_as_there_are_nodes_is_no_problem() -> None:
    """A table may be made with a greater replication factor; then it waits for nodes."""
    note = finding_of_notice("replicas-missing", "orders", "1 shard of orders cannot get 5 replicas")
    state = cluster()
    state.tables[0].replication_factor = 5
    assert judge(state, [note]) == (note._replace(is_problem=False),)
    state.shards["t10012-0"].replicas.pop()
    assert judge(state, [note]) == (note,), "the note says more than that there are fewer"
    assert "t10012-0 has fewer replicas than 3: 2" in judge(state)[0].text


def test_what_matters_for_a_node_or_a_shard() -> None:
    state = cluster(dead=("node-1", "node-2"))
    waits = finding_of_notice(
        "operation-waits", "7", "operation 7 (the move of shard-1) cannot go on: shard-1 has no quorum"
    )
    all_of_it = judge(state, [waits])
    subjects = {
        name: {finding.subject for finding in findings_about(state, all_of_it, name)}
        for name in ("shard-1", "shard-0", "node-1")
    }
    assert subjects == {
        "shard-1": {"node-1", "node-2", "default", "7"},
        "shard-0": {"node-1", "node-2", "default"},
        "node-1": {"node-1", "default", "orders"},
    }
    del state.shards["t10012-0"]
    assert findings_about(state, (finding_of_notice("k", "", "of shard-10"),), "shard-1") == ()


def test_why_a_shard_takes_no_writes_while_its_table_lacks_rows() -> None:
    """The note is about the backup."""
    state, note = cluster(), finding_of_notice("restore-interrupted", "monday", "default lacks rows")
    assert findings_about(state, (note,), "shard-0") == ()
    state.partitioning.options.restoring = True
    assert findings_about(state, (note,), "shard-0") == (note,)
    assert findings_about(state, (note,), "t10012-0") == ()


@pytest.mark.parametrize(
    ("silent", "words"),
    [
        (("a:1", "b:1"), ("lost their quorum: 1 of 3 answers", "start a:1, b:1 again")),
        (("a:1", "b:1", "c:1"), ("lost their quorum: 0 of 3 answer",)),
        (("a:1",), ("no coordinator leads, though 2 of 3 answer",)),
    ],
)
def test_coordinators_without_a_leader(silent: tuple[str, ...], words: tuple[str, ...]) -> None:
    for is_served, served in ((True, "data is served meanwhile"), (False, "no gateway says that it serves data")):
        finding = no_leader_finding(silent, 3, data_is_served=is_served)
        assert finding.is_problem and all(word in finding.text for word in (*words, served))
