"""What orders about a storage node do, for people who are about to give them. Pure."""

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
    dead = "The coordinators take it for lost, though it may still run."
    if held:
        dead += (
            f" Its {count(len(held), 'replica')} {'is' if len(held) == 1 else 'are'} replaced on other nodes after 5 "
        )
        dead += "minutes, unless replace_after_ms has another value."
    if without:
        dead += f" {count(without, 'shard')} then {'counts' if without == 1 else 'count'} as without a quorum: nothing "
        dead += "is moved or mended there."
    return {
        "ALIVE": "Heartbeats decide again. If it is silent, it becomes SUSPECT, and then DEAD.",
        "SUSPECT": "It keeps its replicas and leaderships, and gets no new ones. This stays until you set ALIVE, "
        "whatever its heartbeats say.",
        "DEAD": f"{dead} This stays until you set ALIVE.",
    }


def _lost_without(state: pb.ClusterState, node_id: str) -> int:
    """How many shards lose their quorum if this node is DEAD."""
    after = pb.ClusterState()
    for name, node in state.nodes.items():
        after.nodes[name].status = pb.DEAD if name == node_id else node.status
    held = (shard for shard in state.shards.values() if node_id in shard.replicas)
    return sum(quorum_of(after, shard).is_lost and not quorum_of(state, shard).is_lost for shard in held)
