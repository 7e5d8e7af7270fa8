"""The invariants of automatic growth, between two states of the coordinators. They use none of its decisions."""

from __future__ import annotations

from collections.abc import Collection

from flotta_coordinator.core.state import ClusterState
from flotta_sim.checkers import SafetyViolation


def check_step(before: ClusterState, after: ClusterState, retiring: Collection[str]) -> None:
    """`retiring`: the machines that an operator has asked to retire."""
    old = before.recoveries.roster
    new = after.recoveries.roster
    if len(new.members) < len(old.members) or len(new.target) not in (0, 3):
        raise SafetyViolation(f"the roster must grow to three and stay so: {old} became {new}")
    for member in set(old.members) - set(new.members):
        if member.node_id.removeprefix("coordinator-") not in retiring:
            raise SafetyViolation(f"{member.node_id} left the roster, but its machine is not being retired")
    for member in set(new.everyone) - set(old.everyone):
        if member.node_id.replace("coordinator-", "node-") in before.gone:
            raise SafetyViolation(f"{member.node_id} was added after its machine had been retired")
    if len(new.members) < 3:
        for shard in after.shards.values():
            if {replica.node_id for replica in (*shard.members, *shard.targets)} != {"node-1"}:
                raise SafetyViolation(f"{shard.shard_id} has a voter on a standby: {shard.members}, {shard.targets}")
