"""The planner's commands. Those about shards are checked again when they are applied.

The planner saw one state, and the log may have moved on. So a move is refused unless its purpose still holds, its new
nodes may take replicas, and a quorum of replicas is alive before and after it. A move for ZONES or BALANCE needs a
healthy shard; whether it still helps is not checked. A hand-over needs a member that may lead, and only a step that is
still in flight can be abandoned. A refused command has no effect, and the planner decides again.
"""

from __future__ import annotations

from dataclasses import replace

from flotta_cluster.error_info import ErrorReason
from flotta_consensus.quorum import has_quorum

from flotta_coordinator.core import checks
from flotta_coordinator.core.commands.planner_commands import GiveUp, HandOver, MoveShard, SetNotes
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.placement import may_take_replicas
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.shard_transitions import check_not_recovered, without_move
from flotta_coordinator.core.state import Node, NodeStatus, Note, Purpose, Shard, ShardPhase
from flotta_coordinator.core.tables.split_transitions import check_not_splitting

OPTIONAL = (Purpose.ZONES, Purpose.BALANCE)


def move_shard(draft: Draft, command: MoveShard) -> Applied:
    """Record the shard's targets. Nodes that stay keep their replica; new ones get a new replica id."""
    shard = _at_rest(draft, command.shard_id, command.epoch)
    check_not_splitting(draft.base, shard)
    now_on = tuple(member.node_id for member in shard.members)
    coming = [draft.node(node_id, "nodes") for node_id in command.nodes if node_id not in now_on]
    leaving = [draft.node(node_id, "nodes") for node_id in now_on if node_id not in command.nodes]
    if not command.nodes or len(set(command.nodes)) != len(command.nodes) or not (coming or leaving):
        raise checks.unmet(
            ErrorReason.INVALID_PLACEMENT,
            "nodes",
            f"{', '.join(command.nodes)} must name each node once, and differ from the current ones",
        )
    for node in coming:
        if not may_take_replicas(node):
            raise checks.unmet(ErrorReason.NODE_INELIGIBLE, "nodes", f"{node.node_id} cannot take a replica now")
    _check_purpose(draft, command, shard, coming, leaving)
    _check_quorum(draft, "before", now_on)
    _check_quorum(draft, "after", command.nodes)
    targets = tuple(shard.member_on(node_id) or draft.new_replica(draft.node(node_id)) for node_id in command.nodes)
    leader = shard.target_leader if shard.target_leader in command.nodes else ""
    draft.put_shard(replace(shard, targets=targets, target_leader=leader, purpose=command.purpose, cancelled_ms=0))
    draft.record_planned("shard-move", shard.shard_id, command.reason)
    return draft.finish("moving", new_epoch=shard.epoch + 1)


def hand_over(draft: Draft, command: HandOver) -> Applied:
    """Record which member should lead."""
    shard = _at_rest(draft, command.shard_id, command.epoch)
    node = draft.node(command.leader_node_id, "leader_node_id")
    if shard.member_on(node.node_id) is None or not may_take_replicas(node):
        raise checks.unmet(
            ErrorReason.NODE_INELIGIBLE, "leader_node_id", f"{node.node_id} cannot lead {shard.shard_id} now"
        )
    if shard.target_leader or shard.leader == node.node_id:
        raise checks.unmet(
            ErrorReason.LEADER_ALREADY_CHOSEN,
            "leader_node_id",
            f"{shard.shard_id} is led by this node, or a leadership transfer is in progress",
        )
    draft.put_shard(replace(shard, target_leader=node.node_id))
    draft.record_planned("shard-leader-wanted", shard.shard_id, command.reason)
    return draft.finish("handing over")


def give_up(draft: Draft, command: GiveUp) -> Applied:
    """Remove the targets or the wanted leader, if they are still the same."""
    shard = draft.shard(command.shard_id)
    targets = tuple(target.replica_id for target in shard.targets)
    if command.targets and command.targets == targets:
        draft.put_shard(without_move(shard))
        draft.record_planned("shard-move-given-up", shard.shard_id, command.reason)
    elif command.target_leader and command.target_leader == shard.target_leader:
        draft.put_shard(replace(shard, target_leader=""))
        draft.record_planned("shard-leader-given-up", shard.shard_id, command.reason)
    else:
        raise checks.unmet(ErrorReason.OUTDATED, "shard_id", f"{shard.shard_id} now has different targets")
    return draft.finish("given up")


def set_notes(draft: Draft, command: SetNotes) -> Applied:
    """Record new problems, and remove those that are over."""
    notes = (Note(note.kind, note.subject, note.text) for note in command.standing)
    standing = {note.key: note for note in notes}
    for note in standing.values():
        if draft.put_note(note):
            draft.record_planned(note.kind, note.subject, note.text)
    for key in sorted(set(command.over) - standing.keys()):
        gone = draft.base.notes.get(key)
        if gone is not None:
            draft.drop_note(key)
            draft.record_resolved(gone)
    return draft.finish("noted")


def _at_rest(draft: Draft, shard_id: str, epoch: int) -> Shard:
    shard = draft.shard(shard_id)
    if shard.phase is not ShardPhase.ACTIVE:
        raise checks.unmet(ErrorReason.SHARD_CREATING, "shard_id", f"{shard_id} is still being created")
    check_not_recovered(shard)
    if shard.moving:
        raise checks.unmet(ErrorReason.SHARD_MOVING, "shard_id", f"{shard_id} is already moving")
    if shard.epoch != epoch:
        raise checks.unmet(ErrorReason.OUTDATED, "epoch", f"{shard_id} is at epoch {shard.epoch}, not {epoch}")
    return shard


def _check_purpose(draft: Draft, command: MoveShard, shard: Shard, coming: list[Node], leaving: list[Node]) -> None:
    purpose = command.purpose
    size = len(command.nodes)
    wanted = draft.base.tables[shard.table].replication_factor
    holds = {
        Purpose.DEAD: all(node.status is NodeStatus.DEAD for node in leaving) and len(coming) == len(leaving),
        Purpose.DRAIN: all(node.draining for node in leaving) and len(coming) == len(leaving),
        Purpose.MISSING: not leaving and size <= wanted,
        Purpose.SURPLUS: not coming and size >= wanted,
    }
    if purpose in OPTIONAL:
        members = [draft.node(member.node_id) for member in shard.members]
        healthy = all(node.status is NodeStatus.ALIVE for node in members)
        still = healthy and not shard.replicas_pinned and len(coming) == len(leaving)
    else:
        still = holds.get(purpose, False)
    if not still:
        raise checks.unmet(
            ErrorReason.MOVE_NOT_NEEDED, "purpose", f"the reason to move {shard.shard_id} ({purpose.value}) is gone"
        )


def _check_quorum(draft: Draft, when: str, node_ids: tuple[str, ...]) -> None:
    living = sum(draft.node(node_id).status is not NodeStatus.DEAD for node_id in node_ids)
    if not has_quorum(living, len(node_ids)):
        raise checks.unmet(
            ErrorReason.NO_QUORUM,
            "nodes",
            f"only {living} of the {len(node_ids)} replicas {when} the move are not on DEAD nodes",
        )
