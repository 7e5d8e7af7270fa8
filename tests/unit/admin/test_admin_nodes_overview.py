"""What the console says about nodes and their shards."""

from __future__ import annotations

from flotta_admin.cluster.counted_map import CountedMap
from flotta_admin.console.nodes_overview import drains, held_shards, summaries
from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_cluster.health.map_survey import survey
from flotta_proto.flotta.operator_pb2 import Job
from flotta_proto.kvdb import coordinator_pb2 as pb

from tests.unit.admin.cluster_states import state_of


def test_nodes_with_problems_come_first() -> None:
    state = state_of("abc", "bcd")
    state.nodes["d"].status = pb.DEAD
    state.nodes["c"].detail.notices.add(kind="disk-nearly-full", text="c: the disk is nearly full")
    findings = [ClusterFinding("disk-nearly-full", "c", "c: it is"), ClusterFinding("node-drained", "a", "", False)]
    found = summaries(state.nodes.values(), survey(state), findings, {"a": "drained"})
    assert [one.record.node_id for one in found] == ["d", "c", "a", "b"]
    assert [(one.replicas, one.leads) for one in found] == [(1, 0), (2, 0), (1, 1), (2, 1)]
    assert [one.disk for one in found] == ["", "nearly full", "ok", "ok"]
    assert [one.drain for one in found] == ["", "", "drained", ""]


def test_a_shard_without_a_quorum_has_no_leader() -> None:
    state = state_of("abc")
    state.nodes["b"].status = state.nodes["c"].status = pb.DEAD
    assert (
        next(one for one in summaries(state.nodes.values(), survey(state), (), {}) if one.record.node_id == "a").leads
        == 0
    )
    (held,) = held_shards(CountedMap(state), "a")
    assert (held.table, held.state, held.leader) == ("default", "QUORUM_LOST", "")


def test_node_lists_current_and_incoming_shards_worst_first() -> None:
    state = state_of("abc", "bcd", "bcd", "acd")
    state.shards["shard-2"].detail.targets.add(node_id="a")
    state.shards["shard-3"].leader = ""
    assert [one.shard_id for one in held_shards(CountedMap(state), "a")] == ["shard-3", "shard-0", "shard-2"]


def test_drain_is_detected_by_operation_and_then_by_finding() -> None:
    jobs = [Job(kind="drain", subject=name, status=status) for name, status in {"a": "RUNNING", "b": "DONE"}.items()]
    jobs.append(Job(kind="decommission", subject="c", status="RUNNING"))
    findings = [ClusterFinding("node-drained", "b", ""), ClusterFinding("drain-stuck", "c", "")]
    assert drains(findings, jobs) == {"a": "draining", "b": "drained", "c": "stuck"}
