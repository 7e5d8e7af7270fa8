"""Decides when an upgrade may be finished, by an operator or by the leader itself.

A *hold* names the level that must not come into use without an operator. It lapses once that level is in use, so
nothing ever has to remove one, and two processes merge their holds by taking the greater.

Invariant: without an operator, the level in use rises only if every process that may have a hold has reported none.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import UPGRADE_HELD
from flotta_cluster.text_format import name_some

from flotta_coordinator.core.state import ClusterState, NodeStatus
from flotta_coordinator.core.upgrades.upgrade_transitions import level_in_use


class LevelReport(NamedTuple):
    """The levels of one process: that of its release, and those in its data directory."""

    known: int
    used: int = 0
    held: int = 0


@dataclass(frozen=True, slots=True)
class UpgradeView:
    """The leader's knowledge. A process that has not reported to it is None in `coordinators`, or not in `nodes`."""

    state: ClusterState
    level: int  # of the leader's release
    members_level: int  # the lowest that the members of the coordinators' group have last shown
    coordinators: Mapping[str, LevelReport | None]
    nodes: Mapping[str, LevelReport]

    @property
    def reports(self) -> dict[str, LevelReport | None]:
        """The levels of the coordinators, and of the storage nodes that have joined."""
        joined = (name for name, node in self.state.nodes.items() if node.store_id)
        return {**self.coordinators, **{name: self.nodes.get(name) for name in joined}}

    @property
    def held_level(self) -> int:
        return max((report.held for report in self.reports.values() if report is not None), default=0)


def is_held(state: ClusterState, held_level: int, level: int) -> bool:
    """Whether a hold keeps a release with this `level` from using all its features."""
    return level_in_use(state) < min(held_level, level)


def is_due(view: UpgradeView) -> bool:
    """Whether the leader finishes the upgrade by itself."""
    state = view.state
    if level_in_use(state) >= view.level or view.members_level < view.level:
        return False
    if not state.nodes and not state.gone:  # a new cluster has no release to return to
        return True
    if any(report.used >= view.level for report in view.nodes.values()):  # the coordinators run on older disks
        return True
    if is_held(state, view.held_level, view.level):
        return False
    with_replicas = {replica.node_id for shard in state.shards.values() for replica in shard.members}
    return not _lagging(view, without=_dead_nodes(state) - with_replicas)


def why_not_finish(view: UpgradeView) -> str:
    """Why an operator's request is refused; empty if it is not. A process that is down need not prevent it: each group
    still uses only what all its members know."""
    silent_coordinators = {name for name, report in view.coordinators.items() if report is None}
    lagging = _lagging(view, without=_dead_nodes(view.state) | silent_coordinators)
    reports = view.reports
    if older := [name for name in lagging if reports[name] is not None]:
        return f"an older release still runs on {name_some(older)}: upgrade all machines first"
    if view.members_level < view.level:
        names = name_some(sorted(silent_coordinators)) or "a coordinator"
        return f"{names} has not run the new release yet: start it with that release, or replace it"
    if lagging:
        return f"the release of {name_some(lagging)} is not known yet: try again in a few seconds"
    return ""


def unconfirmed(view: UpgradeView) -> list[str]:
    """The processes that have not reported the level in use as that of their data directory."""
    level = level_in_use(view.state)
    return sorted(name for name, report in view.reports.items() if report is None or report.used < level)


def may_confirm_soon(view: UpgradeView) -> bool:
    """Whether one of the `unconfirmed` runs, with a release that records the level."""
    level = level_in_use(view.state)
    dead = _dead_nodes(view.state)
    running = (report for name, report in view.reports.items() if report is not None and name not in dead)
    return any(report.used < level <= report.known for report in running)


def held_advice() -> ClusterFinding:
    text = (
        "the upgrade is held: the cluster can return to its previous release, and new features wait. "
        "Once all machines run the new release, run `flotta upgrade finish`"
    )
    return finding_of(UPGRADE_HELD, "", text)


def _lagging(view: UpgradeView, without: Iterable[str]) -> list[str]:
    """The processes that are not known to run the leader's release, or a newer one."""
    names = {name for name, report in view.reports.items() if report is None or report.known < view.level}
    return sorted(names.difference(without))


def _dead_nodes(state: ClusterState) -> set[str]:
    return {name for name, node in state.nodes.items() if node.status is NodeStatus.DEAD}
