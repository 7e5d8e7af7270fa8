"""The invariants of a shrink, between two states of the coordinators. They use none of its decisions."""

from __future__ import annotations

from flotta_coordinator.core.state import ClusterState
from flotta_sim.checkers import SafetyViolation


def staying_nodes(state: ClusterState) -> list[str]:
    return sorted(node.node_id for node in state.nodes.values() if not node.draining)


def check_step(before: ClusterState, after: ClusterState, *, was_requested: bool, machines_min: int) -> None:
    """`was_requested`: an operator has asked for a shrink. `machines_min`: fewer cannot hold the data safely."""
    old = before.recoveries.roster
    new = after.recoveries.roster
    size = len(new.target or new.members)
    if not old.target and size < len(old.members):
        if not was_requested or size != 3:
            raise SafetyViolation(f"the roster may only shrink to three, and on request: {old} became {new}")
        if len(staying_nodes(after)) == len(old.members):
            raise SafetyViolation(f"the roster shrinks although no machine leaves: {new}")
    staying = staying_nodes(after)
    if len(staying) < min(machines_min, len(staying_nodes(before))):
        raise SafetyViolation(f"only {staying} stay, but the data needs {machines_min} machines")
    for shard_id, shard in before.shards.items():
        if len(after.shards[shard_id].members) < len(shard.members):
            raise SafetyViolation(f"{shard_id} has lost a replica: {after.shards[shard_id].members}")
