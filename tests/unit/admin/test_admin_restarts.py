"""Reasons against a restart, and remarks about it."""

from __future__ import annotations

from unittest import mock

import pytest
from flotta_admin.operations.restart_rules import Verdict, neighbours, of_coordinator, of_gateway, of_machine, of_node
from flotta_admin.operations.restarts import may_restart
from flotta_cluster.errors import NotFound
from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_proto.flotta.gateways_pb2 import Gateway, GatewayList
from flotta_proto.flotta.operator_pb2 import Job
from flotta_proto.flotta.roster_pb2 import RosterSurvey
from flotta_proto.flotta.storage_pb2 import CaughtUpResponse
from flotta_proto.kvdb import coordinator_pb2 as pb


def state_of(replicas: int, nodes: int = 3, **detail: object) -> pb.ClusterState:
    """One shard on the first nodes."""
    state = pb.ClusterState(partitioning=pb.PartitioningConfig(num_shards=1, replication_factor=replicas))
    for number in range(1, nodes + 1):
        record = pb.NodeRecord(status=pb.ALIVE, detail=pb.NodeDetail(node_num=number, placeable=True, machine="db"))
        state.nodes[f"node-{number}"].CopyFrom(record)
    members = [pb.ReplicaRef(node_id=f"node-{number}", replica_id=number << 32) for number in range(1, replicas + 1)]
    made = pb.ShardDetail(group_id=1, shard_count=1, phase=pb.ShardDetail.ACTIVE, members=members)
    made.MergeFrom(pb.ShardDetail(**detail))
    state.shards["shard-0"].CopyFrom(pb.ShardRecord(shard_id="shard-0", leader="node-1", detail=made))
    return state


def test_machine_may_restart_if_it_holds_only_shard_minorities() -> None:
    state, machine = state_of(5, nodes=5), ["node-1", "node-2"]
    others = neighbours(state, *machine)
    assert others.keys() == {"node-3", "node-4", "node-5"}
    behind: dict[str, dict[str, str]] = {node_id: {} for node_id in others}
    assert of_machine(state, machine, behind, []).reasons == []
    behind["node-5"] = {"shard-0": "node-5 is catching up"}
    assert of_machine(state, machine, behind, []).reasons == ["shard-0: node-5 is catching up"]


def test_machine_cannot_restart_while_it_might_host_another_node() -> None:
    state, behind = state_of(3, nodes=4), {"node-2": {}, "node-3": {}}
    state.nodes["node-4"].detail.machine, state.nodes["node-4"].status = "", pb.DEAD
    assert of_machine(state, ["node-1"], behind, []).reasons == []
    state.nodes["node-2"].detail.machine = ""
    assert of_machine(state, ["node-1"], behind, []).reasons == [
        "the machine of node-2 is unknown: finish the upgrade, or check each node by its ID"
    ]


def test_node_may_restart_if_the_others_are_caught_up() -> None:
    state = state_of(3)
    assert neighbours(state, "node-1") == {"node-2": ["shard-0"], "node-3": ["shard-0"]}
    assert of_node(state, "node-1", {"node-2": {}, "node-3": {}}, []) == Verdict()


@pytest.mark.parametrize(
    ("behind", "reason"),
    [
        ({"shard-0": "node-3 is catching up: shard-0 lacks 9 entries"}, "shard-0: node-3 is catching up"),
        ({"": "it is DEAD"}, "node-3: it is DEAD"),
    ],
)
def test_a_node_may_not_restart_while_a_neighbour_lacks_entries(behind: dict[str, str], reason: str) -> None:
    verdict = of_node(state_of(3), "node-1", {"node-2": {}, "node-3": behind}, [])
    assert verdict.reasons[0].startswith(reason)
    assert of_node(
        state_of(5, 5), "node-1", {"node-2": {}, "node-4": {}, "node-5": {}, "node-3": {"shard-0": "x"}}, []
    ) == (Verdict()), "five replicas can do without two"


def test_permanent_obstacles_are_remarks() -> None:
    for replicas, neighbours_there in ((1, {}), (2, {"node-2": {}})):
        verdict = of_node(state_of(replicas), "node-1", neighbours_there, [])
        assert not verdict.reasons and "wait while node-1 is down" in verdict.remarks[0]
    state = state_of(2)
    state.partitioning.replication_factor = 3
    assert of_node(state, "node-1", {"node-2": {}}, []).reasons == ["shard-0: it has 2 of 3 replicas"]


def test_moves_and_some_operations_are_reasons_to_wait() -> None:
    moving = state_of(3, 4, targets=[pb.ReplicaRef(node_id="node-4", replica_id=4 << 32)])
    states = {"node-2": {}, "node-3": {}}
    for node_id in ("node-1", "node-4"):
        assert of_node(moving, node_id, states, []).reasons == ["shard-0: replicas are being moved"]
    jobs = [
        Job(number=3, kind=kind, status=status, text="of default")
        for kind, status in (("restore", "RUNNING"), ("backup", "RUNNING"), ("restore", "DONE"))
    ]
    assert of_node(state_of(3), "node-1", states, jobs).reasons == ["operation 3 is running: of default"]


@pytest.mark.parametrize(
    ("by", "progress", "may_restart"),
    [("the planner", "preparing the split", True), ("the planner", "", False), ("ann", "preparing the split", False)],
)
def test_an_automatic_split_delays_a_restart_only_after_its_switch(by: str, progress: str, may_restart: bool) -> None:
    split = Job(number=3, kind="shard-count", status="RUNNING", by=by, progress=progress)
    verdict = of_node(state_of(3), "node-1", {"node-2": {}, "node-3": {}}, [split])
    assert (not verdict.reasons, bool(verdict.remarks)) == (may_restart, may_restart)


def surveys(*names: str, voters: tuple[str, ...] = ("c1", "c2", "c3"), **applied: int) -> dict[str, RosterSurvey]:
    """The coordinators that answer. `applied`: the last applied index, if it is not 5."""
    return {
        name: RosterSurvey(applied_index=applied.get(name, 5), leader_id="c1", voters=voters, last_term=1, last_index=5)
        for name in names
    }


def test_coordinators_keep_their_quorum() -> None:
    assert of_coordinator(surveys("c1", "c2", "c3"), "c1") == Verdict()
    assert "c3" in of_coordinator(surveys("c1", "c2"), "c1").reasons[0]
    assert of_coordinator(surveys("c1", "c2"), "c3") == Verdict(), "it is away already"
    assert "c2" in of_coordinator(surveys("c1", "c2", "c3", c1=9_000, c3=9_000), "c1").reasons[0]
    alone = of_coordinator(surveys("c1", voters=("c1",)), "c1")
    assert not alone.reasons and "clients are served" in alone.remarks[0]


def test_a_gateway_may_restart_if_there_is_another() -> None:
    assert of_gateway([Gateway(address="h:1"), Gateway(address="h:2")], "h:1") == Verdict()
    assert "only gateway" in of_gateway([Gateway(address="h:1")], "h:1").remarks[0]


@pytest.mark.parametrize("kind", ["certificate-rejected", "token-keys-rejected", "mirror-token-rejected"])
def test_process_that_would_not_start_may_not_restart(kind: str) -> None:
    notices = [pb.NodeNotice(kind="certificate-is-short", text="short"), pb.NodeNotice(kind=kind, text="wrong file")]
    state = state_of(3)
    state.nodes["node-1"].detail.notices.extend(notices)
    behind: dict[str, dict[str, str]] = {"node-2": {}, "node-3": {}}
    assert of_node(state, "node-1", behind, []).reasons == ["wrong file"]
    assert of_machine(state, ["node-1"], behind, []).reasons == ["wrong file"]
    assert of_node(state, "node-2", {"node-1": {}, "node-3": {}}, []) == Verdict()
    coordinators = surveys("c1", "c2", "c3")
    coordinators["c1"].notices.extend(notices)
    assert of_coordinator(coordinators, "c1").reasons == ["wrong file"]
    assert of_coordinator(coordinators, "c2") == Verdict()
    gateways = [Gateway(address="h:1", notices=notices), Gateway(address="h:2")]
    assert of_gateway(gateways, "h:1").reasons == ["wrong file"]
    assert of_gateway(gateways, "h:2") == Verdict()


async def test_hung_disk_of_a_peer_is_named() -> None:
    state = state_of(3)
    state.nodes["node-3"].detail.notices.add(kind="log-sync-hangs", text="node-3: the disk hangs")
    cluster = mock.AsyncMock()
    cluster.state_with_notices.return_value = state
    cluster.notes.return_value = []
    cluster.operations.return_value.jobs = []
    cluster.caught_up.return_value = CaughtUpResponse()
    assert (await may_restart(cluster, cluster, cluster, "node-1")).reasons == ["shard-0: node-3: the disk hangs"]
    assert (await may_restart(cluster, cluster, cluster, "node-3")).may_restart
    coordinators = surveys("c1", "c2", "c3")
    coordinators["c3"].notices.add(kind="log-sync-hangs", text="c3: the disk hangs")
    assert of_coordinator(coordinators, "c1").reasons == ["c3: the disk hangs"]
    assert of_coordinator(coordinators, "c3") == Verdict()


@pytest.mark.parametrize(
    ("name", "is_blocked"),
    [
        *((name, True) for name in ("node-1", "machine:db1", "c1", "db1:7000")),
        *((name, False) for name in ("node-2", "machine:db2", "c2", "db2:7000")),
    ],
)
async def test_no_process_may_restart_while_its_machine_would_not_start(name, is_blocked) -> None:
    cluster = mock.AsyncMock()
    state = state_of(3)
    coordinators = surveys("c1", "c2", "c3")
    for number in (1, 2, 3):
        state.nodes[f"node-{number}"].detail.machine = f"db{number}"
        coordinators["c3"].peers.add(node_id=f"c{number}", address=f"db{number}:9001")
    cluster.state_with_notices.return_value = state
    cluster.surveys.return_value = coordinators
    cluster.gateways.return_value = GatewayList(gateways=[Gateway(address="db1:7000"), Gateway(address="db2:7000")])
    cluster.operations.return_value.jobs = []
    cluster.caught_up.return_value = CaughtUpResponse()
    cluster.notes.return_value = [ClusterFinding("restart-blocked", "db1", "typo"), ClusterFinding("other", "db2", "")]
    answer = await may_restart(cluster, cluster, cluster, name)
    assert (answer.may_restart, answer.reasons) == ((False, ["typo"]) if is_blocked else (True, []))


class NewLeader:
    """Coordinators that have heard from no gateway."""

    def __init__(self, incomplete):
        self._incomplete = incomplete

    async def state_with_notices(self, all_tables):
        return pb.ClusterState()

    async def notes(self):
        return []

    async def surveys(self):
        return {}

    async def gateways(self):
        return GatewayList(incomplete=self._incomplete)


async def test_unknown_gateway_is_awaited_only_after_a_failover():
    new = NewLeader(incomplete=True)
    answer = await may_restart(new, None, new, "h:7000")
    assert (answer.kind, answer.may_restart) == ("gateway", False)
    for coordinators, name in ((new, "node-9"), (new, "machine:9"), (NewLeader(incomplete=False), "h:7000")):
        with pytest.raises(NotFound):
            await may_restart(coordinators, None, coordinators, name)


@pytest.mark.parametrize(
    ("replicas", "full", "may"),
    [(3, [3], False), (3, [1], True), (3, [2, 3], True), (3, [1, 2, 3], True), (5, [5], True), (5, [4, 5], False)],
)
def test_node_waits_if_a_quorum_with_space_needs_it(replicas: int, full: list[int], may: bool) -> None:
    state = state_of(replicas, nodes=replicas)
    for number in full:
        state.nodes[f"node-{number}"].detail.notices.add(kind="disk-nearly-full")
    caught_up: dict[str, dict[str, str]] = {node_id: {} for node_id in neighbours(state, "node-1")}
    reasons = of_node(state, "node-1", caught_up, []).reasons
    assert (not reasons) is may
    assert all(f"node-{replicas}, so puts may be refused" in reason for reason in reasons)
