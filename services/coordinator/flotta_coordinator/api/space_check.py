"""Refuses a command that would begin a copy for which the disks are too small."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from flotta_cluster.errors import PreconditionFailed

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.copy_space import ShardNeed, missing_space
from flotta_coordinator.core.results import Applied, CommandRejection
from flotta_coordinator.core.state import ClusterState
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.member import CoordinatorMember


def check_space(
    member: CoordinatorMember, command: ClusterCommand, job: str, needs: Callable[[ClusterState], Iterable[ShardNeed]]
) -> None:
    """`needs` gets the state after a dry run, which has placed the new shards. A retry changes nothing, and passes."""
    state = member.store.state()
    session = member.leadership.session
    prepared = member.pipeline.prepare(state, command)
    if session is None or isinstance(prepared, CommandRejection):
        return
    trial = apply(state, prepared, member.pipeline.now_ms())
    if isinstance(trial, Applied) and trial.changed and (lack := missing_space(needs(trial.state), session.all_disks)):
        raise PreconditionFailed(f"{job} needs {lack}: enlarge it, or free space")
