"""Balancing: replicas further apart, and equal shares of replicas and leaderships for all nodes.

Each step improves one measure and worsens none before it, in this order: pairs of replicas in one zone, spread of
replicas over nodes, spread of leaderships. Nodes whose replicas or leaderships differ by one count as level. So
balancing ends, and nothing moves back and forth. Replicas move only while all members of their shard are ALIVE; a
leadership needs only a quorum of them.

Balancing leaves nodes and leaders that an operator chose as they are, so the replica of a chosen leader stays, too. An
order to rebalance, or another replication factor, ends the choice, among others. A replica that an operator moved while
its shard lacked others may be moved again.
"""

from __future__ import annotations

import functools
from collections import defaultdict, deque
from collections.abc import Iterable

from flotta_coordinator.core.planner.plan_draft import PlanDraft
from flotta_coordinator.core.planner.plan_view import NodeView, ShardView
from flotta_coordinator.core.state import Purpose
from flotta_coordinator.core.wording import count


def is_calm(draft: PlanDraft) -> bool:
    """Is nothing about to change by itself? No repair may wait, no node with replicas may be silent or DEAD for a short
    while, no node may be too new to get replicas, and no leadership may have moved by itself lately. A node that has
    returned several times does not count as new.

    Nodes that are too busy to answer in time lose leaderships to others. Handing these back would burden them more, and
    the next elections would undo it.
    """
    policy = draft.policy
    if draft.view.upset_ms < policy.settle_ms:
        return False
    waited_for = draft.holders(lambda node: not node.alive and not node.lost(policy))
    coming = [node for node in draft.nodes.values() if node.takes and node.flaps <= 1 and not node.settled(policy)]
    return not draft.waiting and not waited_for and not coming


# --- zones ------------------------------------------------------------------------------------------------------------


def spread_over_zones(draft: PlanDraft) -> None:
    zones = {draft.zone(node_id) for node_id in draft.settled}
    for shard in _movable(draft, draft.view.shards):
        if not draft.may_move():
            return
        now = draft.collisions(shard.members)
        if now == _collisions_min(len(shard.members), len(zones | {draft.zone(found) for found in shard.members})):
            continue
        steps = [
            (
                draft.collisions(_exchanged(shard, leaving, coming)),
                leaving == shard.led_by,
                draft.held[coming] - draft.held[leaving],
                leaving,
                coming,
            )
            for leaving in _free_members(shard)
            for coming in draft.settled
            if coming not in shard.members and coming not in shard.avoid
        ]
        after, _, _, leaving, coming = min(steps, default=(now, False, 0, "", ""))
        if after < now and draft.free(leaving) and draft.free(coming):
            reason = (
                f"{shard.shard_id} has replicas that share a zone: the one on {draft.where(leaving)} moves to "
                f"{draft.where(coming)}"
            )
            draft.move(shard, _exchanged(shard, leaving, coming), Purpose.ZONES, reason)


@functools.cache
def _collisions_min(replicas: int, zones: int) -> int:
    """How many pairs of replicas share a zone if the replicas are spread as evenly as possible."""
    each, more = divmod(replicas, zones)
    return zones * (each * (each - 1) // 2) + more * each


def _exchanged(shard: ShardView, leaving: str, coming: str) -> tuple[str, ...]:
    return tuple(coming if node_id == leaving else node_id for node_id in shard.members)


# --- replicas ---------------------------------------------------------------------------------------------------------


def level_replicas(draft: PlanDraft) -> None:
    """Move replicas from the fullest nodes to the emptiest ones, while they differ by two or more."""
    while draft.may_move():
        step = _next_step(draft)
        if step is None:
            return
        shard, leaving, coming = step
        if not draft.free(leaving) or not draft.free(coming):
            return  # any other pair would move more than is needed
        reason = (
            f"{leaving} holds {count(draft.held[leaving], 'replica')} and {coming} {draft.held[coming]}, "
            f"so {shard.shard_id} moves from {draft.where(leaving)} to {draft.where(coming)}"
        )
        draft.move(shard, _exchanged(shard, leaving, coming), Purpose.BALANCE, reason)


def _next_step(draft: PlanDraft) -> tuple[ShardView, str, str] | None:
    takers = sorted(draft.settled, key=draft.emptiness)
    if not takers:
        return None
    least = draft.held[takers[0]]
    sources = [node_id for node_id in draft.holders(_may_lose) if draft.held[node_id] - least >= 2]
    if not sources:
        return None
    held_by: dict[str, list[ShardView]] = defaultdict(list)
    for shard in _movable(draft, draft.view.shards):
        for node_id in _free_members(shard):
            held_by[node_id].append(shard)
    for leaving in sorted(sources, key=lambda found: (-draft.held[found], found)):
        best: tuple[int, bool, int, ShardView, str] | None = None
        for place, shard in enumerate(held_by[leaving]):
            coming = _taker(draft, shard, leaving, takers)
            if coming is not None:
                found = (draft.held[coming], leaving == shard.led_by, place, shard, coming)
                if best is None or found[:3] < best[:3]:
                    best = found
                if found[:2] == (least, False):
                    break
        if best is not None:
            return best[3], leaving, best[4]
    return None


def _taker(draft: PlanDraft, shard: ShardView, leaving: str, takers: list[str]) -> str | None:
    """The emptiest node that the replica could move to without making the zones worse."""
    now = draft.collisions(shard.members)
    for coming in takers:
        if draft.held[leaving] - draft.held[coming] < 2:
            return None
        if coming in shard.members or coming in shard.avoid:
            continue
        if draft.collisions(_exchanged(shard, leaving, coming)) <= now:
            return coming
    return None


def _may_lose(node: NodeView) -> bool:
    return node.alive and not node.draining


def _movable(draft: PlanDraft, shards: Iterable[ShardView]) -> list[ShardView]:
    return [
        shard
        for shard in draft.undecided(shards)
        if not shard.replicas_pinned
        and not shard.target_leader
        and draft.view.alive(shard.members) == len(shard.members)
    ]


def _free_members(shard: ShardView) -> list[str]:
    """The nodes that the shard may leave: not that of a leader that an operator chose."""
    return [node_id for node_id in shard.members if not (shard.leader_pinned and node_id == shard.led_by)]


# --- leaderships ------------------------------------------------------------------------------------------------------


def level_leaderships(draft: PlanDraft) -> None:
    """Hand leaderships over along the shortest chain from one node to another that leads at least two fewer. The node
    that leads most and has such a chain comes first.

    Example: a leads 4 shards, c leads 1, and they share no shard. a hands one to b, and b hands one to c.
    """
    while draft.may_hand_over():
        chain = _chain(draft)
        if not chain:
            return
        most = chain[0][0].leader
        for shard, coming in reversed(chain):  # the far end first: no node ever leads more than the first one does
            if not draft.may_hand_over():
                return
            reason = (
                f"{most} leads {count(draft.leads[most], 'shard')}, more than its share, so {coming} will lead "
                f"{shard.shard_id} instead of {shard.leader}"
            )
            draft.hand_over(shard, coming, reason)


def _chain(draft: PlanDraft) -> list[tuple[ShardView, str]]:
    able = [node_id for node_id, node in draft.nodes.items() if _may_lose(node)]
    if not able or not draft.leaders:
        return []
    least = min(draft.leads[node_id] for node_id in draft.leaders)
    sources = [node_id for node_id in able if draft.leads[node_id] - least >= 2]
    if not sources:
        return []
    led_by: dict[str, list[ShardView]] = defaultdict(list)
    for shard in draft.undecided(draft.view.shards):
        if not shard.leader_pinned and not shard.target_leader and draft.view.margin(shard.members) >= 0:
            led_by[shard.leader].append(shard)
    for source in sorted(sources, key=lambda found: (-draft.leads[found], found)):
        chain = _shortest(draft, source, led_by)
        if chain:
            return chain
    return []


def _shortest(draft: PlanDraft, source: str, led_by: dict[str, list[ShardView]]) -> list[tuple[ShardView, str]]:
    """Breadth-first search. Two nodes are neighbours if one leads a shard of which the other has a replica."""
    came: dict[str, tuple[str, ShardView] | None] = {source: None}
    rest = deque([source])
    while rest:
        node_id = rest.popleft()
        for shard in led_by[node_id]:
            for member in sorted(shard.members, key=lambda found: (draft.leads[found], found)):
                if member in came or member not in draft.leaders or member in shard.avoid:
                    continue
                came[member] = (node_id, shard)
                if draft.leads[source] - draft.leads[member] >= 2:
                    return _back(came, member)
                rest.append(member)
    return []


def _back(came: dict[str, tuple[str, ShardView] | None], end: str) -> list[tuple[ShardView, str]]:
    chain: list[tuple[ShardView, str]] = []
    node_id = end
    while (step := came[node_id]) is not None:
        chain.append((step[1], node_id))
        node_id = step[0]
    return chain[::-1]
