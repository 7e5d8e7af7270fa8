"""Replacement of one lost coordinator while the others have a quorum.

The leader asks all coordinators and records that the lost one is given up. `MemberChanges` of the leader then removes
its replica. Nothing is lost. A coordinator that was given up by mistake ends, and may return with an empty directory.
"""

from __future__ import annotations

from flotta_cluster.errors import PreconditionFailed, Unavailable
from flotta_consensus.api import node_of
from flotta_proto.flotta import roster_pb2 as pb

from flotta_coordinator.core.commands.coordinator_commands import ReplaceCoordinator
from flotta_coordinator.core.recovery.coordinator_transitions import holder_of
from flotta_coordinator.core.recovery.recovery_rules import SILENT, Answer, CoordinatorsSeen, why_not_replaced
from flotta_coordinator.member import CoordinatorMember, reply_of
from flotta_coordinator.recovery.coordinator_recovery import QuorumRecovery


async def replace_coordinator(
    member: CoordinatorMember, recovery: QuorumRecovery, name: str, place: int, *, dry_run: bool
) -> str:
    """Give up a coordinator, or (`dry_run`) report what would happen. PreconditionFailed if that is not allowed.
    `place`: its place among the configured coordinators, from 1."""
    number = holder_of(member.store.state().recoveries, name, place)
    if not number:
        return f"{name} is already marked as lost: start it with an empty data directory"
    refusal = why_not_replaced(name, await _coordinators_seen(member, recovery, number, name))
    if refusal:
        raise PreconditionFailed(refusal)
    if dry_run:
        return (
            f"{name} is marked as lost: its data directory (number {number}) is no longer used, "
            "and an empty one may take its place"
        )
    command = ReplaceCoordinator(name, place, number)
    return reply_of(await member.pipeline.submit(command)).message


async def _coordinators_seen(
    member: CoordinatorMember, recovery: QuorumRecovery, number: int, name: str
) -> CoordinatorsSeen:
    coordinators, recoveries = member.coordinators, member.store.state().recoveries
    mine = coordinators.node_id
    asked = await recovery.ask_others()
    status = await recovery.status()
    if status is None:
        raise Unavailable(f"{mine} is about to stop: retry the request")
    voting = [node_of(one) for one in status.membership.voters]
    follow = {other for other, said in asked.items() if isinstance(said, pb.RosterSurvey) and said.leader_id == mine}
    return CoordinatorsSeen(
        leader=mine,
        voters=len(voting),
        staying=frozenset(coordinators.name(one) for one in voting if one not in recoveries.replaced),
        in_touch=frozenset({mine, *follow}),
        answers=_is_there(asked.get(name, SILENT), number),
        heard=any(seen for one, seen in status.recent_active.items() if node_of(one) == number),
    )


def _is_there(said: Answer, number: int) -> bool:
    """Whether the coordinator with this number answers. An unreadable answer counts as yes, and an answer from another
    data directory as no."""
    if isinstance(said, pb.RosterSurvey):
        return said.identity.node_num == number
    return said is not SILENT
