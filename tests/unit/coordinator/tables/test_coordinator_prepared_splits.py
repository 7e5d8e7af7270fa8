"""Splits that are prepared: what the request reserves, what continues meanwhile, and when the table switches."""

from __future__ import annotations

from dataclasses import replace

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_coordinator.core.commands.copy_commands import BeginCopy, EndCopy
from flotta_coordinator.core.commands.operation_commands import CancelOperation, EndOperation, SwitchSplit
from flotta_coordinator.core.commands.shard_commands import MoveReplica
from flotta_coordinator.core.commands.table_commands import SetShardCount
from flotta_coordinator.core.operation_progress import left
from flotta_coordinator.core.operations.split_readiness import (
    CopyState,
    NodeReadiness,
    ReplicaCopy,
    preparation,
    wait_after_switch,
)
from flotta_coordinator.core.state import NodeStatus, OperationStatus, Prepare

from tests.unit.coordinator.table_steps import NODES, refused, world_of


def prepare(world, num_shards):
    return world.submit(SetShardCount("default", num_shards, prepare=True)).reply.operation


@pytest.mark.parametrize("num_shards", [6, 3])
def test_switch_produces_the_same_map_as_an_unprepared_split(num_shards):
    world, other = world_of(), world_of()
    number = prepare(world, num_shards)
    assert [shard.splits_to for shard in world.state.shards.values()] == [6, 6]
    assert left(world.state, world.state.operations[number]) == world.state.operations[number].steps
    world.report("shard-0")
    assert not any(shard.order for shard in world.state.shards.values()), "the merge waits for the split"
    world.do(SwitchSplit(number))
    other.do(SetShardCount("default", num_shards))
    other.report("shard-0")
    assert (world.state.shards, world.state.tables) == (other.state.shards, other.state.tables)
    assert refused(world, SwitchSplit(number)).reason is ErrorReason.WRONG_OPERATION
    assert refused(world, CancelOperation(number)).reason is ErrorReason.NOT_CANCELLABLE


@pytest.mark.parametrize("end", [CancelOperation, lambda number: EndOperation(number, OperationStatus.FAILED, "no")])
def test_ended_preparation_leaves_nothing_and_never_reuses_its_groups(end):
    world = world_of()
    before = world.state.shards
    number = prepare(world, 4)
    reserved = {shard.first_child_group for shard in world.state.shards.values()}
    world.do(end(number))
    assert world.state.shards == before
    assert refused(world, SwitchSplit(number)).reason is ErrorReason.WRONG_OPERATION
    world.do(SwitchSplit(prepare(world, 4)))
    assert len(reserved) == 2 and not reserved & {shard.group_id for shard in world.state.shards.values()}


def test_backups_and_moves_continue_and_the_switch_waits_for_them():
    world = world_of()
    number = prepare(world, 4)
    backup = world.submit(BeginCopy(False, "/backups/one")).reply.operation
    assert refused(world, SwitchSplit(number)).reason is ErrorReason.OPERATION_RUNNING
    world.do(EndCopy(number=backup, failed=False, outcome="done", steps=0, left=0))
    members = [member.node_id for member in world.state.shards["shard-0"].members]
    world.do(MoveReplica("shard-0", members[-1], next(node for node in NODES if node not in members)))
    assert refused(world, SwitchSplit(number)).reason is ErrorReason.SHARD_MOVING
    world.progress()
    world.do(SwitchSplit(number))
    assert refused(world, BeginCopy(False, "/backups/two")).reason is ErrorReason.RESHARDING


@pytest.mark.parametrize(
    ("last", "mode", "is_ready", "obstacle"),
    [
        (CopyState.READY, Prepare.ALWAYS, True, ""),
        (CopyState.COPYING, Prepare.IF_POSSIBLE, False, ""),
        (CopyState.BEHIND, Prepare.IF_POSSIBLE, False, ""),
        (CopyState.PRUNING, Prepare.IF_POSSIBLE, False, ""),
        (CopyState.DAMAGED, Prepare.IF_POSSIBLE, False, "has corrupt rows"),
        (CopyState.NO_ROOM, Prepare.IF_POSSIBLE, False, "has no disk space"),
        (CopyState.NO_ROOM, Prepare.ALWAYS, False, "has no disk space"),
        ("no heartbeat yet", Prepare.ALWAYS, False, ""),
        ("ready for a cancelled split", Prepare.ALWAYS, False, ""),
        ("suspect", Prepare.ALWAYS, False, ""),
        ("down", Prepare.ALWAYS, True, ""),
        ("two are down", Prepare.ALWAYS, False, "most replicas of shard-0 do not respond"),
    ],
)
def test_the_table_switches_when_its_live_voters_are_ready(last, mode, is_ready, obstacle):
    world = world_of(shards=1)
    number = prepare(world, 2)
    shard = world.state.shards["shard-0"]
    *others, node = (member.node_id for member in shard.members)
    nodes = {one: NodeReadiness({shard.first_child_group: ReplicaCopy(CopyState.READY)}) for one in others}
    if isinstance(last, CopyState):
        nodes[node] = NodeReadiness({shard.first_child_group: ReplicaCopy(last)})
    elif last == "ready for a cancelled split":
        nodes[node] = NodeReadiness({shard.first_child_group - 1: ReplicaCopy(CopyState.READY)})
    for down in {"down": [node], "two are down": [node, others[0]]}.get(last, ()):
        world.observe(down, NodeStatus.DEAD)
    if last == "suspect":
        world.observe(node, NodeStatus.SUSPECT)
    found = preparation(world.state, replace(world.state.operations[number], preparing=mode), nodes)
    assert (found.is_ready, bool(found.obstacle)) == (is_ready, bool(obstacle)) and obstacle in found.obstacle
    if last in (CopyState.BEHIND, CopyState.PRUNING, "suspect"):
        assert f"; the replica of shard-0 on {node} " in found.progress


@pytest.mark.parametrize(
    ("states", "reason"),
    [
        ((CopyState.READY, CopyState.READY, CopyState.NO_ROOM), ""),
        ((CopyState.READY, "no report", "no report"), ""),
        ((CopyState.COPYING, CopyState.READY, CopyState.READY), "on {0} is copying"),
        ((CopyState.READY, CopyState.COPYING, CopyState.DAMAGED), "on {2} has corrupt rows"),
        ((CopyState.READY, "down", CopyState.COPYING), "on {2} is copying"),
    ],
)
def test_wait_after_the_switch_names_a_replica_that_the_leader_needs(states, reason):
    """The first state is the leader's."""
    world = world_of(shards=1)
    number = prepare(world, 2)
    shard = world.state.shards["shard-0"]
    world.do(SwitchSplit(number))
    node_ids = sorted((member.node_id for member in shard.members), key=lambda node_id: node_id != shard.leader)
    nodes = {}
    for node_id, state in zip(node_ids, states, strict=True):
        if isinstance(state, CopyState):
            nodes[node_id] = NodeReadiness({shard.first_child_group: ReplicaCopy(state)})
        elif state == "down":
            world.observe(node_id, NodeStatus.DEAD)
    found = wait_after_switch(world.state, world.state.operations[number], nodes)
    assert bool(found) == bool(reason)
    assert reason.format(*node_ids) in found
