"""Describes the effects of node commands, for their confirmation pages. Pure."""

from __future__ import annotations

from flotta_cluster.health.map_survey import quorum_of
from flotta_cluster.wording import count
from flotta_proto.kvdb import coordinator_pb2 as pb

from flotta_admin.console.nodes_overview import Drain


def removed_at_once(state: pb.ClusterState, node_id: str, drain: Drain) -> bool:
    """Whether the node can leave the map now: it holds nothing, and is DEAD or being drained. Otherwise a drain has to
    come first."""
    is_empty = not any(
        node_id in shard.replicas or any(one.node_id == node_id for one in shard.detail.targets)
        for shard in state.shards.values()
    )
    return is_empty and (drain != "" or state.nodes[node_id].status == pb.DEAD)


def status_effects(state: pb.ClusterState, node_id: str) -> dict[str, str]:
    """What it means to set each status by hand."""
    held = [shard for shard in state.shards.values() if node_id in shard.replicas]
    without = _lost_without(state, node_id)
    dead = "The coordinators treat the node as lost, even if it is still running."
    if held:
        dead += (
            f" Its {count(len(held), 'replica')} {'is' if len(held) == 1 else 'are'} replaced on other nodes after 5 "
        )
        dead += "minutes, unless replace_after_ms is set differently."
    if without:
        dead += f" {count(without, 'shard')} will be treated as having no quorum and will not be moved or repaired."
    return {
        "ALIVE": "Heartbeats determine the status again. Without them, the node becomes SUSPECT and then DEAD.",
        "SUSPECT": "The node keeps its replicas and leaders but receives no new ones. The status stays until you set "
        "ALIVE, regardless of heartbeats.",
        "DEAD": f"{dead} The status stays until you set ALIVE.",
    }


def _lost_without(state: pb.ClusterState, node_id: str) -> int:
    """How many shards lose their quorum if this node is DEAD."""
    after = pb.ClusterState()
    for name, node in state.nodes.items():
        after.nodes[name].status = pb.DEAD if name == node_id else node.status
    held = (shard for shard in state.shards.values() if node_id in shard.replicas)
    return sum(quorum_of(after, shard).is_lost and not quorum_of(state, shard).is_lost for shard in held)
