"""Notes about the DEAD nodes that splits wait for. Pure.

The operation of such a split has ended, so nothing else shows that its parents are still held.
"""

from __future__ import annotations

from flotta_cluster.health.kinds import SPLIT_INCOMPLETE

from flotta_coordinator.core.messages import name_some
from flotta_coordinator.core.state import ClusterState, NodeStatus, Note, ShardPhase


def incomplete_splits(state: ClusterState) -> list[Note]:
    """One note for each node. Children that move are being repaired, and those without a quorum have another note."""
    parents_by_node: dict[str, set[str]] = {}
    for child in state.shards.values():
        if not child.parent or child.phase is not ShardPhase.ACTIVE or child.moving or not state.has_quorum(child):
            continue
        for member in child.members:
            node = state.nodes.get(member.node_id)
            if node is not None and node.status is NodeStatus.DEAD and not node.draining:
                parents_by_node.setdefault(node.node_id, set()).add(child.parent)
    return [_note(node_id, sorted(parents)) for node_id, parents in sorted(parents_by_node.items())]


def _note(node_id: str, parents: list[str]) -> Note:
    text = (
        f"the split of {name_some(parents)} waits for {node_id}, which is DEAD. Until then the moved rows take space "
        f"twice, and range deletes, index builds and resharding wait: restart {node_id}, or stop waiting with "
        f"`flotta drain {node_id}`"
    )
    return Note(SPLIT_INCOMPLETE, node_id, text)
