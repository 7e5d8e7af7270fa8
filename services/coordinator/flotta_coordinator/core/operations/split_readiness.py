"""When a prepared split may switch, and why it waits. Pure.

Each replica reports its early copy in its node's heartbeats. The table switches when every voter that is not DEAD is
ready, and these voters are a quorum of each shard. A SUSPECT node is not ready: it is often only slow, and the
children would run without it until its copy is done.

A copy can be lost after the switch. The leader of each shard then waits until it and a quorum are ready again, and the
reports only explain that wait.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from flotta_consensus.quorum import has_quorum

from flotta_coordinator.core.state import ClusterState, NodeStatus, Operation, Shard, ShardPhase


class CopyState(enum.IntEnum):
    """How far a replica is with its early copy for a split.

    Numbers as in flotta.cluster.v1.SplitReadiness.State. The negative ones are not reported.
    """

    SILENT = -3
    AWAY = -2
    COPYING = 0
    READY = 1
    BEHIND = 2
    NO_ROOM = 3
    DAMAGED = 4
    PRUNING = 5


_WORDS: Final = {
    CopyState.SILENT: "does not respond; the split waits until it does, or its node is DEAD",
    CopyState.AWAY: "is on a DEAD node, so the split does not wait for it",
    CopyState.COPYING: "is copying the rows of the new shards",
    CopyState.READY: "is ready",
    CopyState.BEHIND: "has copied the rows, and is catching up with its leader",
    CopyState.NO_ROOM: "has no disk space for the rows of the new shards",
    CopyState.DAMAGED: "has corrupt rows, and must be repaired first",
    CopyState.PRUNING: "is still deleting the rows that it gave away in the previous split",
}

_BLOCKING: Final = frozenset({CopyState.NO_ROOM, CopyState.DAMAGED})


class ReplicaCopy(NamedTuple):
    """The state of one replica's early copy, and its number of rows."""

    state: CopyState
    rows: int = 0  # read so far


@dataclass(frozen=True, slots=True)
class NodeReadiness:
    """What a node's last heartbeat said about its early copies for splits."""

    copies: Mapping[int, ReplicaCopy]  # by `Shard.first_child_group`


@dataclass(frozen=True, slots=True)
class Preparation:
    """How far the replicas of a table have prepared its split."""

    is_ready: bool
    progress: str  # a sentence
    obstacle: str  # a sentence about what an operator may have to fix; empty while the copy just takes its time
    is_deferred: bool = False  # the replicas are ready, and the obstacle is other work of the cluster


def preparation(state: ClusterState, operation: Operation, nodes: Mapping[str, NodeReadiness]) -> Preparation:
    """The state of an operation that is preparing."""
    ready = total = rows = 0
    obstacles = []
    delays = []
    for shard in (shard for shard in state.shards.values() if shard.table == operation.subject):
        copies = {node: copy for node, copy in _copies(state, shard, nodes).items() if copy.state is not CopyState.AWAY}
        if not has_quorum(len(copies), len(shard.members)):
            obstacles.append(f"most replicas of {shard.shard_id} do not respond")
        for node_id, copy in copies.items():
            ready += copy.state is CopyState.READY
            total += 1
            rows += copy.rows
            if copy.state in _BLOCKING:
                obstacles.append(_sentence(shard, node_id, copy))
            elif copy.state not in (CopyState.READY, CopyState.COPYING):
                delays.append(_sentence(shard, node_id, copy))
    progress = f"preparing the split: {ready} of {total} replicas are ready, {rows:,} rows read"
    if delays:
        progress += f"; {min(delays)}"
    return Preparation(ready == total and not obstacles, progress, min(obstacles, default=""))


def wait_after_switch(state: ClusterState, operation: Operation, nodes: Mapping[str, NodeReadiness]) -> str:
    """Why a shard of a table that has switched does not split; empty if none waits for its replicas. What an
    operator must fix comes first."""
    first_groups: dict[str, int] = {}  # by parent
    for child in state.shards.values():
        if child.table == operation.subject and child.phase is ShardPhase.AWAITED:
            first_groups[child.parent] = min(child.group_id, first_groups.get(child.parent, child.group_id))
    reasons = []
    for parent in state.shards.values():
        if parent.shard_id not in first_groups or parent.shard_count > operation.before:
            continue
        for node_id, copy in _awaited_copies(state, parent, first_groups[parent.shard_id], nodes).items():
            if copy.state is not CopyState.NO_ROOM:  # `waiting.py` explains that, with the remedies
                reasons.append((copy.state not in _BLOCKING, _sentence(parent, node_id, copy)))
    _, reason = min(reasons, default=(False, ""))
    return reason


def describe(state: ClusterState, shard: Shard, nodes: Mapping[str, NodeReadiness]) -> list[str]:
    """A sentence about each voter of a shard that is preparing."""
    return [
        f"the replica on {node_id} {_WORDS[copy.state]}" + (f" ({copy.rows:,} rows read)" if copy.rows else "")
        for node_id, copy in _copies(state, shard, nodes).items()
    ]


def _sentence(shard: Shard, node_id: str, copy: ReplicaCopy) -> str:
    return f"the replica of {shard.shard_id} on {node_id} {_WORDS[copy.state]}"


def _awaited_copies(
    state: ClusterState, parent: Shard, first_group: int, nodes: Mapping[str, NodeReadiness]
) -> dict[str, ReplicaCopy]:
    """The copies that the leader of a switched shard waits for, by node. A living node without a report counts as
    ready: it has split, or its release reports nothing after the switch."""
    ready = 0
    unready = {}
    for member in parent.members:
        node = state.nodes.get(member.node_id)
        if node is None or node.status is NodeStatus.DEAD:
            continue
        said = nodes.get(member.node_id)
        copy = None if said is None else said.copies.get(first_group)
        if copy is None or copy.state is CopyState.READY:
            ready += 1
        else:
            unready[member.node_id] = copy
    if has_quorum(ready, len(parent.members)):
        return {node_id: copy for node_id, copy in unready.items() if node_id == parent.leader}
    return unready


def _copies(state: ClusterState, shard: Shard, nodes: Mapping[str, NodeReadiness]) -> dict[str, ReplicaCopy]:
    copies = {}
    for member in shard.members:
        node = state.nodes.get(member.node_id)
        said = nodes.get(member.node_id)
        if node is None or node.status is NodeStatus.DEAD:
            copies[member.node_id] = ReplicaCopy(CopyState.AWAY)
        elif node.status is not NodeStatus.ALIVE:
            copies[member.node_id] = ReplicaCopy(CopyState.SILENT)
        else:
            copy = None if said is None else said.copies.get(shard.first_child_group)
            copies[member.node_id] = copy or ReplicaCopy(CopyState.COPYING)
    return copies
