"""Moves and leader transfers in flight that cannot succeed, or are no longer needed.

Abandoning one is always safe. The shard removes the replicas that it has added. If it has already committed the move
when it learns of this, the coordinators accept its new members. A shard without a quorum keeps its move, which it can
neither finish nor abandon.
"""

from __future__ import annotations

from flotta_coordinator.core.commands.planner_commands import GiveUp
from flotta_coordinator.core.messages import seconds
from flotta_coordinator.core.planner.plan_draft import PlanDraft
from flotta_coordinator.core.planner.plan_view import ShardView
from flotta_coordinator.core.state import Purpose

SNAPSHOT_STALL_FACTOR = (
    10  # times `stall_ms` for a snapshot: it may restart, and older nodes do not report its progress
)


def give_up(draft: PlanDraft, shard: ShardView) -> GiveUp | None:
    """The command that gives up what is in flight for this shard; None to let it continue."""
    if not shard.active or shard.survivor or draft.view.margin(shard.members) < 0:
        return None
    if shard.targets and (reason := _why_not_move(draft, shard)):
        text = f"the move of {shard.shard_id} to {', '.join(shard.targets)} is abandoned: {reason}"
        return GiveUp(shard.shard_id, shard.target_ids, "", text)
    if shard.target_leader and not shard.targets and (reason := _why_not_lead(draft, shard)):
        text = f"the leadership transfer of {shard.shard_id} to {shard.target_leader} is abandoned: {reason}"
        return GiveUp(shard.shard_id, (), shard.target_leader, text)
    return None


def _why_not_move(draft: PlanDraft, shard: ShardView) -> str:
    for node_id in shard.targets:
        if node_id in shard.members:
            continue
        node = draft.nodes.get(node_id)
        if node is None or node.dead:
            return f"{node_id} is DEAD"
        if node.draining:
            return f"{node_id} is being drained"
        if node.restrictions.takes_nothing:
            return f"{node_id} {node.restrictions.takes_nothing}"
    if gone := _purpose_gone(draft, shard):
        return gone
    timeout_ms = draft.policy.stall_ms * (SNAPSHOT_STALL_FACTOR if shard.copying else 1)
    if shard.idle_ms < timeout_ms:
        return ""
    nodes = (draft.nodes.get(node_id) for node_id in sorted({shard.leader, *shard.targets}))
    causes = "".join(
        f", and {node.node_id} lacks disk space" for node in nodes if node and node.restrictions.lacks_space
    )
    return f"it has made no progress for {seconds(shard.idle_ms)}{causes}"


def _purpose_gone(draft: PlanDraft, shard: ShardView) -> str:
    """Why this move is no longer needed; empty if it is still wanted.

    A drain may have ended, dead nodes may have come back and stayed, or the move may overshoot a new replication
    factor. Moves that balance replicas, spread them over zones or follow an operator's order stay wanted.
    `moves_max` = 0 stops only new moves.
    """
    leaving = [node for node_id in shard.members if node_id not in shard.targets and (node := draft.nodes.get(node_id))]
    if shard.purpose is Purpose.DRAIN and not any(node.draining for node in leaving):
        return "the drain that required it has ended"
    if shard.purpose is Purpose.DEAD and leaving and all(node.settled(draft.policy) for node in leaving):
        return f"{' and '.join(node.node_id for node in leaving)} came back and stayed up"
    too_many = shard.purpose is Purpose.MISSING and len(shard.targets) > shard.wanted
    too_few = shard.purpose is Purpose.SURPLUS and len(shard.targets) < shard.wanted
    return f"the replication factor is {shard.wanted} now" if too_many or too_few else ""


def _why_not_lead(draft: PlanDraft, shard: ShardView) -> str:
    node = draft.nodes.get(shard.target_leader)
    if node is None or node.dead:
        return f"{shard.target_leader} is DEAD"
    if node.draining:
        return f"{shard.target_leader} is being drained"
    if reason := node.restrictions.takes_nothing or node.restrictions.takes_no_leadership:
        return f"{shard.target_leader} {reason}"
    if shard.idle_ms >= draft.policy.stall_ms:
        return f"it did not become the leader within {seconds(shard.idle_ms)}"
    return ""
