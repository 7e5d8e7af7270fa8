"""Begins, carries out and cancels a roster change at the leader. `core/roster` makes the decisions.

Invariant: a switch and a cancellation exclude each other. Each is checked and proposed within `Pipeline.exclusive`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed, ServiceError
from flotta_consensus.api import Members, node_of
from flotta_consensus.groups import Groups, HostClosed
from flotta_proto.flotta.roster_pb2 import RosterSurvey
from flotta_replica.node.member_changes import CHANGE_TIMEOUT_MS, LOOK_MS
from flotta_runtime.beats import next_beat
from flotta_runtime.logging import get_logger

from flotta_coordinator.core.commands.coordinator_commands import BeginRosterChange, EndRosterChange
from flotta_coordinator.core.recovery.coordinator_transitions import CHANGE_IN_PROGRESS
from flotta_coordinator.core.recovery.recovery_rules import SILENT, Answer
from flotta_coordinator.core.roster import change_steps as steps
from flotta_coordinator.core.roster.change_requests import begin_command, target_of
from flotta_coordinator.core.state import ClusterState, Roster, RosterMember
from flotta_coordinator.group import GROUP
from flotta_coordinator.leadership import LeaderSession
from flotta_coordinator.member import CoordinatorMember, reply_of
from flotta_coordinator.recovery.coordinator_recovery import QuorumRecovery
from flotta_coordinator.roster.service_reports import why_services_are_not_ready


@dataclass(frozen=True, slots=True)
class SurveyedChange:
    """A requested roster change, with the answers of the coordinators that were asked about it."""

    state: ClusterState  # before the survey
    roster: Roster
    target: tuple[RosterMember, ...]
    added: frozenset[str]
    answers: Mapping[str, Answer]

    @property
    def silent(self) -> frozenset[str]:
        return frozenset(name for name, answer in self.answers.items() if answer is SILENT)


class RosterChanges:
    """Begins, carries out and cancels roster changes at the leader.

    Call `attach` once the host is open. `run()` is its only task.
    """

    def __init__(self, member: CoordinatorMember, recovery: QuorumRecovery) -> None:
        self._member = member
        self._recovery = recovery
        self._log = get_logger("coordinator", node=member.coordinators.node_id)
        self._host: Groups

    def attach(self, host: Groups) -> None:
        self._host = host

    def members(self) -> Members:
        return self._host.machine(GROUP).members()

    async def begin(self, add: Mapping[str, str], remove: Collection[str]) -> None:
        """A request for the present roster, or for the change in progress, changes nothing."""
        change = await self.survey(add, remove)
        if change is None:
            return
        async with self._member.pipeline.exclusive() as submit:
            reply_of(await submit(self.command_for(change)))
        await self._keep_roster()

    async def survey(self, add: Mapping[str, str], remove: Collection[str]) -> SurveyedChange | None:
        """Ask the coordinators of the target, and change nothing. None if no new change is needed."""
        member = self._member
        state = member.store.state()
        roster = member.roster(state)
        target = target_of(roster.members, add, remove)
        if target == (roster.target or roster.members):
            return None
        if roster.target:
            raise PreconditionFailed(CHANGE_IN_PROGRESS, ErrorInfo(ErrorReason.ROSTER_CHANGING))
        if member.leadership.auto_grow and len(target) == 1 < len(roster.members):
            raise PreconditionFailed(
                "remove: a cluster that `flotta server` runs keeps at least 3 coordinators",
                ErrorInfo(ErrorReason.INVALID_ROSTER),
            )
        return SurveyedChange(state, roster, target, frozenset(add), await self._survey_target(roster, target))

    def command_for(self, change: SurveyedChange) -> BeginRosterChange:
        """Call it, and propose the command, within one `Pipeline.exclusive`."""
        member = self._member
        state = change.state
        if member.store.state().recoveries != state.recoveries:
            raise PreconditionFailed(
                "the coordinators have just changed: retry the request", ErrorInfo(ErrorReason.OUTDATED)
            )
        for machine in member.machines(member.store.state()):
            if machine.is_leaving and machine.coordinator_id in change.added:
                raise PreconditionFailed(
                    f"add: machine {machine.name} is leaving the cluster", ErrorInfo(ErrorReason.NODE_DRAINING)
                )
        voters = set(map(node_of, self.members().voters))
        return begin_command(state, change.roster.members, change.target, change.answers, voters, member.level())

    async def _survey_target(self, roster: Roster, target: tuple[RosterMember, ...]) -> dict[str, Answer]:
        """A survey carries the internal token, so it omits addresses that no coordinator has reported as its own."""
        trusted = {peer.address for peer in roster.members}
        trusted.update(self._recovery.reported_addresses())
        if any(peer.address not in trusted for peer in target):
            # The `peers` of a newcomer need not list a leader that leaves.
            for answer in (await self._recovery.ask_others()).values():
                if isinstance(answer, RosterSurvey):
                    trusted.update(answer.reported_addresses)
        addresses = {peer.node_id: peer.address for peer in target if peer.address in trusted}
        return await self._recovery.ask_each(addresses, reconnects=True)

    async def cancel(self) -> None:
        async with self._member.pipeline.exclusive() as submit:
            recoveries = self._member.store.state().recoveries
            if not recoveries.roster.target:
                raise PreconditionFailed(
                    "no change of the coordinators is in progress", ErrorInfo(ErrorReason.OPERATION_FINISHED)
                )
            if steps.has_switched(recoveries, self.members()):
                raise PreconditionFailed(
                    "the new coordinators already vote: the change is about to finish",
                    ErrorInfo(ErrorReason.NOT_CANCELLABLE),
                )
            reply_of(await submit(EndRosterChange(recoveries.roster.version, cancelled=True)))
        await self._keep_roster()

    async def run(self) -> None:
        """Runs on every coordinator, until it is cancelled or the host is closed."""
        with suppress(HostClosed):
            while True:
                await self._keep_roster()
                session = self._member.leadership.session
                if session is not None:
                    try:
                        session.roster_wait = await self._advance(session)
                    except ServiceError as error:
                        session.roster_wait = error.message
                await next_beat(LOOK_MS / 1000)

    async def _keep_roster(self) -> None:
        await self._member.coordinators.learn(self._member.store.state().recoveries.roster)

    async def _advance(self, session: LeaderSession) -> str:
        """Take one step. Returns what the change waits for, if anything."""
        member = self._member
        state = member.store.state()
        roster = state.recoveries.roster
        if not roster.target:
            return ""
        members = self.members()
        applied_index = member.group.applied_index()
        answers = await self._recovery.ask_each({peer.node_id: peer.address for peer in roster.target})
        services_wait = why_services_are_not_ready(state, session, member.clock.monotonic_ms())
        seen = steps.Observation(member.coordinators.node_id, members, applied_index, answers, services_wait)
        step = steps.next_step(state.recoveries, seen)
        if isinstance(step, steps.Wait):
            return step.reason
        async with member.pipeline.exclusive() as submit:
            if session.ended or member.store.state().recoveries != state.recoveries or self.members() != members:
                return ""
            self._log.info("roster change", step=repr(step))
            if isinstance(step, steps.TransferLeadership):
                self._host.transfer_leader(GROUP, step.replica)
            elif isinstance(step, steps.ChangeMembers):
                # The next step sees the outcome in the members.
                await self._host.change_membership(GROUP, step.changes, CHANGE_TIMEOUT_MS)
            else:
                reply_of(await submit(EndRosterChange(roster.version, cancelled=False)))
        await self._keep_roster()
        return ""
