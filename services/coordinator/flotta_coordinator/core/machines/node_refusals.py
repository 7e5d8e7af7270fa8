"""Explains a refused storage node to the operator of `flotta server`, who cannot choose node ids."""

from __future__ import annotations

from flotta_cluster.server_names import machine_name_of

from flotta_coordinator.core.machines.standby import has_grown, standby_nodes
from flotta_coordinator.core.state import ClusterState


def machine_refusal(state: ClusterState, node_id: str, store_id: str) -> str:
    """Empty if the node was refused for a reason that needs no other advice."""
    name = machine_name_of(node_id)
    if node_id in state.gone:
        return f"machine {name} is being retired, and stops by itself"
    known = state.nodes.get(node_id)
    if known is None or known.store_id in ("", store_id):
        return ""
    if has_grown(state) or node_id in standby_nodes(state):
        advice = f"run `flotta server retire {name}`, and join the machine again with an empty data directory"
    else:
        advice = "restore the archive or a backup into a new cluster"
    return f"it is registered with a different data directory: put the folder `storage` back; if that is lost, {advice}"
