"""The cluster's *level in use*: no process stores anything of a higher release level.

Invariant: it never falls.
"""

from __future__ import annotations

from dataclasses import replace

from flotta_cluster.features import FLOOR

from flotta_coordinator.core.commands.coordinator_commands import FinishUpgrade
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.state import ClusterState


def level_in_use(state: ClusterState) -> int:
    """The logged level, or the floor until a leader has logged that."""
    return max(state.counters.level, FLOOR)


def finish_upgrade(draft: Draft, command: FinishUpgrade) -> Applied:
    if command.level > draft.counters.level:
        derives_grants = draft.counters.derives_grants or command.derives_grants
        draft.counters = replace(draft.counters, level=command.level, derives_grants=derives_grants)
        if draft.base.nodes:  # a new cluster has no previous release
            draft.decide("upgrade-finished", draft.cluster_id, level=command.level)
    return draft.finish(f"the cluster uses release level {draft.counters.level}")
