"""Moves the leaders of a table with the option `leader_zone` into that zone, and reports what prevents it.

The option is a preference. Drains, disk limits and an operator's pins take precedence, and only settled nodes get
replicas or leaderships. Balancing does not undo these steps (`PlanDraft.leaves_leader_zone`).
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from flotta_cluster.health.kinds import LEADER_ZONE_UNMET

from flotta_coordinator.core.commands.planner_commands import Standing
from flotta_coordinator.core.planner.balance import exchanged, movable
from flotta_coordinator.core.planner.plan_draft import PlanDraft
from flotta_coordinator.core.planner.plan_view import NodeView, ShardView
from flotta_coordinator.core.planner.repairs import next_leader
from flotta_coordinator.core.state import Purpose


def transfer_to_leader_zones(draft: PlanDraft) -> None:
    """Unlike balancing, this does not wait for nodes in other zones. It does wait after an unplanned election, which
    may mean that the zone's nodes are too busy to lead."""
    if draft.view.upset_ms < draft.policy.settle_ms:
        return
    for shard in draft.undecided(_led_elsewhere(draft)):
        if not draft.may_hand_over():
            return
        if shard.leader_pinned or shard.target_leader or draft.view.margin(shard.members) < 0:
            continue
        successor = next_leader(draft, shard)
        if successor in draft.leaders and draft.zone(successor) == shard.leader_zone:
            reason = f"{_preference(shard)}, so {successor} will lead {shard.shard_id} instead of {shard.leader}"
            draft.hand_over(shard, successor, reason)


def move_to_leader_zones(draft: PlanDraft) -> None:
    """Give each shard a replica in its leader zone. The zone has none yet, so this adds no collision."""
    for shard in movable(draft):
        if not draft.may_move():
            return
        if shard.leader_pinned or not draft.misses_leader_zone(shard, shard.members):
            continue
        steps = [
            (draft.collisions(exchanged(shard, old, new)), draft.held[new] - draft.held[old], old, new)
            for new in draft.leaders - shard.avoid
            if draft.zone(new) == shard.leader_zone
            for old in shard.members
            if draft.has_space(new, shard, old)
        ]
        if not steps:
            continue
        *_, old, new = min(steps)
        if draft.free(old) and draft.free(new):
            reason = f"{_preference(shard)}, so {shard.shard_id} moves from {draft.where(old)} to {new}"
            draft.move(shard, exchanged(shard, old, new), Purpose.ZONES, reason)


def unmet_leader_zones(draft: PlanDraft) -> Iterator[Standing]:
    """One note per table, with the obstacle of its first blocked shard."""
    reported: set[str] = set()
    for shard in _led_elsewhere(draft):
        if shard.active and not shard.dropped and shard.table not in reported and (obstacle := _obstacle(draft, shard)):
            reported.add(shard.table)
            command = f"flotta table set {shlex.quote(shard.table)} --no-leader-zone"
            advice = f"fix that, or clear the option with `{command}`"
            yield Standing(LEADER_ZONE_UNMET, shard.table, f"{_preference(shard)}, but {obstacle}: {advice}")


def explain_leader_zone(draft: PlanDraft, shard: ShardView) -> Iterator[str]:
    if shard.at_rest and draft.misses_leader_zone(shard, (shard.led_by,)):
        yield f"{_preference(shard)}, but {_obstacle(draft, shard) or 'the nodes have to settle first'}"


def _led_elsewhere(draft: PlanDraft) -> Iterator[ShardView]:
    return (shard for shard in draft.view.shards if shard.leader_zone and draft.zone(shard.led_by) != shard.leader_zone)


def _preference(shard: ShardView) -> str:
    return f"{shard.table} prefers leaders in zone {shard.leader_zone}"


def _obstacle(draft: PlanDraft, shard: ShardView) -> str:
    """Why the shard cannot be led from its leader zone; empty if it only has to wait."""
    needs_move = draft.misses_leader_zone(shard, shard.members)
    if shard.leader_pinned or (needs_move and shard.replicas_pinned):
        return f"an operator pinned {shard.shard_id} (`flotta rebalance` unpins it)"
    if not draft.policy.hand_overs_max or (needs_move and not draft.policy.moves_max):
        return f"the coordinators' {'moves_max' if draft.policy.hand_overs_max else 'hand_overs_max'} is 0"
    reasons = []
    candidates = draft.nodes if needs_move else shard.members
    for node_id in candidates:
        if draft.zone(node_id) == shard.leader_zone:
            if not (reason := _why_unfit(draft, shard, draft.nodes[node_id])):
                return ""
            reasons.append(f"{node_id} {reason}")
    return min(reasons, default="that zone has no storage node")


def _why_unfit(draft: PlanDraft, shard: ShardView, node: NodeView) -> str:
    if node.draining:
        return "is being drained"
    if not node.leads:
        return node.restrictions.takes_nothing or node.restrictions.takes_no_leadership or "is down"
    if node.flaps > 1 and node.node_id not in draft.settled:
        return "is flapping"
    if node.node_id in shard.avoid:
        return f"recently failed to take over {shard.shard_id}"
    if node.node_id in shard.members or any(draft.has_space(node.node_id, shard, old) for old in shard.members):
        return ""
    return "lacks disk space"
