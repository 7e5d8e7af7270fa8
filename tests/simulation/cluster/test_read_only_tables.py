"""A node that is cut off from the coordinators takes no write to a table that was made read-only."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import grpc.aio
import pytest
from flotta_coordinator.core.state import NodeStatus
from flotta_coordinator.core.tables.logged_rules import RuleWait
from flotta_proto.flotta.operator_pb2 import SetShardCountRequest
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.storage_pb2 import PUT, Operation, Reply
from flotta_proto.flotta.tables_pb2 import SetTableOptionsRequest
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.core.logged_rule import Restriction
from flotta_storage.requests.hints import Hints
from flotta_storage.split import child_machines

from tests.simulation.calm_cluster import CalmCluster, small_cluster
from tests.simulation.cluster.coordinator_requests import order
from tests.simulation.worlds.cluster.storage import StorageProcess

pytestmark = pytest.mark.slow

Scenario = Callable[[CalmCluster], None]
READ_ONLY = SetTableOptionsRequest(name="default", read_only=True)
ACCEPTS = "a replica accepts writes"
STEPS_MAX = 1_000_000


@pytest.fixture
def cluster() -> Iterator[CalmCluster]:
    with small_cluster(nodes=3) as cluster:
        yield cluster


def set_read_only(cluster: CalmCluster, *, read_only: bool = True) -> None:
    cluster.call(TablesStub, "SetOptions", SetTableOptionsRequest(name="default", read_only=read_only), timeout=10)


def step_until(cluster: CalmCluster, condition: Callable[[], object]) -> None:
    """Stops at the very event that makes the condition true."""
    for _ in range(STEPS_MAX):
        if condition():
            return
        cluster.world.world.scheduler.step()
    raise TimeoutError


def leader_of(cluster: CalmCluster, group: int) -> StorageProcess | None:
    running = (node for node in cluster.world.storages if node.backend is not None)
    return next((node for node in running if node.backend.host.is_leader(group)), None)


def cut_off_follower(cluster: CalmCluster) -> tuple[StorageProcess, int]:
    """A node that is DEAD but still replicates the table's one shard, and the shard's group."""
    world = cluster.world
    (replica,) = world.storages[0].table
    node = next(node for node in world.storages if node is not leader_of(cluster, replica.group))
    for coordinator in world.coordinators:
        world.world.network.part(node.number, coordinator.number)
    cluster.until(lambda: world.map_rules.newest.nodes[node.name].status is NodeStatus.DEAD)
    return node, replica.group


def hand_over(cluster: CalmCluster, group: int, node: StorageProcess) -> None:
    leader = leader_of(cluster, group)
    if leader is not node:
        leader.backend.host.transfer_leader(group, node.replica_of(group))
        leader.wake()
    host = node.backend.host
    cluster.until(lambda: host.is_leader(group) and node.table.of_group(group).has_applied_term(host))


def put_at(cluster: CalmCluster, node: StorageProcess, group: int) -> int:
    """The code of a put that reaches the node itself. Gateways may not know that it leads."""
    replica = node.table.of_group(group)
    key = next(key for number in range(100) if replica.state().owns(key := b"%d" % number))
    replies: list[Reply] = []
    request = Operation(call=1, kind=PUT, shard_id=replica.shard_id, key=key, value=b"v")
    node.run(lambda: node.handler.handle([request], lambda answers, size: replies.extend(answers)))
    cluster.until(lambda: replies)
    return replies[0].code


def later_leader(cluster: CalmCluster) -> None:
    node, group = cut_off_follower(cluster)
    set_read_only(cluster)
    hand_over(cluster, group, node)
    assert put_at(cluster, node, group) == Status.PRECONDITION_FAILED, ACCEPTS


def unreported_leader(cluster: CalmCluster) -> None:
    """The map names a node that has the rule, and no longer leads."""
    node, group = cut_off_follower(cluster)
    hand_over(cluster, group, node)
    try:
        order(cluster, TablesStub, "SetOptions", READ_ONLY)
    except grpc.aio.AioRpcError as error:
        assert "shard-0 did not confirm" in error.details()
    else:
        assert put_at(cluster, node, group) != Status.OK, ACCEPTS
    cluster.world.world.network.heal()
    set_read_only(cluster)
    assert put_at(cluster, node, group) == Status.PRECONDITION_FAILED


def leader_that_has_not_applied_the_rule(cluster: CalmCluster) -> None:
    """The node has the entry in its log, and learns only in its own term that it is committed."""
    node, group = cut_off_follower(cluster)
    network = cluster.world.world.network
    leader = leader_of(cluster, group)
    (third,) = (other for other in cluster.world.storages if other not in (node, leader))
    network.part(leader.number, third.number)
    command = cluster.begin(TablesStub(cluster.channel()).SetOptions(READ_ONLY, timeout=10))
    step_until(cluster, lambda: leader.table.of_group(group).logged_rule().map_version)
    network.part(leader.number, node.number)
    cluster.until(command.done)
    assert command.result().table.options.read_only
    step_until(cluster, lambda: node.backend.host.is_leader(group))
    assert not node.table.of_group(group).logged_rule().map_version
    assert put_at(cluster, node, group) == Status.NOT_LEADER, ACCEPTS


def child_inherits_the_rule(cluster: CalmCluster) -> None:
    set_read_only(cluster)
    order(cluster, OperatorStub, "SetShardCount", SetShardCountRequest(table="default", num_shards=2))
    nodes = cluster.world.storages
    cluster.until(lambda: all(node.table.of_shard("shard-1") for node in nodes))
    rules = {node.table.of_shard("shard-1").logged_rule().restrictions for node in nodes}
    assert rules == {Restriction.READ_ONLY}, ACCEPTS


@pytest.mark.parametrize(
    "scenario", [later_leader, unreported_leader, leader_that_has_not_applied_the_rule, child_inherits_the_rule]
)
def test_no_write_is_accepted_after_the_command(cluster: CalmCluster, scenario: Scenario) -> None:
    scenario(cluster)


PLANTED_BUGS = {
    "ignores the log": (later_leader, Hints, "rule_of", lambda hints, table_id, logged: hints.rules.get(table_id)),
    "waits only for nodes": (unreported_leader, RuleWait, "late_shards", lambda wait, state: []),
    "writes before applying": (leader_that_has_not_applied_the_rule, Hints, "may_miss_rules", lambda hints, ms: False),
    "children forget": (child_inherits_the_rule, child_machines, "row_at_split", lambda row, revision: b""),
}


@pytest.mark.parametrize("bug", PLANTED_BUGS)
def test_planted_bugs_are_found(cluster: CalmCluster, monkeypatch: pytest.MonkeyPatch, bug: str) -> None:
    scenario, *patch = PLANTED_BUGS[bug]
    monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError, match=ACCEPTS):
        scenario(cluster)


def test_node_that_saw_only_the_writable_period_refuses_writes(cluster: CalmCluster) -> None:
    set_read_only(cluster)
    set_read_only(cluster, read_only=False)
    later_leader(cluster)


def test_writable_table_takes_writes_without_coordinators(cluster: CalmCluster) -> None:
    """Even at a leader that has missed both changes."""
    node, group = cut_off_follower(cluster)
    set_read_only(cluster)
    set_read_only(cluster, read_only=False)
    for coordinator in cluster.world.coordinators:
        coordinator.on_crash = None
        coordinator.crash(power=False, why="a test")
    cluster.wait(5_000)
    hand_over(cluster, group, node)
    assert put_at(cluster, node, group) == Status.OK
