"""Whether the running storage nodes, gateways and admin services can follow a roster change, by their reports."""

from __future__ import annotations

from flotta_cluster.text_format import name_some

from flotta_coordinator.core.health.known_gateways import HEARD_MS
from flotta_coordinator.core.state import ClusterState, NodeStatus
from flotta_coordinator.leadership import LeaderSession


def why_services_are_not_ready(state: ClusterState, session: LeaderSession, now_ms: int) -> str:
    """Empty if the change in progress would strand none of them."""
    roster = state.recoveries.roster
    if behind := [name for name, version in _versions(state, session, now_ms).items() if version != roster.version]:
        return f"the new roster is not yet known to {name_some(behind)}"
    removes = len(roster.everyone) > len(roster.target)
    if removes and now_ms - session.began_ms < HEARD_MS:
        return "the leader is new, and may not know all gateways and admin services yet"
    return ""


def _versions(state: ClusterState, session: LeaderSession, now_ms: int) -> dict[str, int]:
    nodes = (name for name, node in sorted(state.nodes.items()) if node.store_id and node.status is not NodeStatus.DEAD)
    versions = {name: session.roster_versions.get(name, 0) for name in nodes}
    for gateway in session.gateways.running(now_ms):
        versions[f"gateway {gateway.address}"] = gateway.roster_version
    for admin in session.admins.running(now_ms):
        versions[f"admin service {admin.address}"] = admin.roster_version
    return versions
