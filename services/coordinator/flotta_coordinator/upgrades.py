"""Keeps a coordinator's data directory at the cluster's level in use, and finishes upgrades at the leader.
`core/upgrades` makes the decisions.

The leader stores each hold that a process reports, and its surveys pass it on to the other coordinators. So a hold
outlives the machines on which it was requested.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed, ServiceError
from flotta_cluster.features import FLOOR, Feature
from flotta_consensus.levels import LEVEL, DirectoryLevels
from flotta_proto.flotta.roster_pb2 import RosterSurvey
from flotta_proto.flotta.upgrades_pb2 import FinishUpgradeResponse
from flotta_runtime.beats import next_beat
from flotta_runtime.logging import get_logger

from flotta_coordinator.core.commands.coordinator_commands import FinishUpgrade
from flotta_coordinator.core.recovery.recovery_rules import Answer
from flotta_coordinator.core.upgrades import upgrade_rules as rules
from flotta_coordinator.core.upgrades.upgrade_rules import LevelReport, UpgradeView
from flotta_coordinator.core.upgrades.upgrade_transitions import level_in_use
from flotta_coordinator.member import CoordinatorMember, reply_of
from flotta_coordinator.recovery.coordinator_recovery import QuorumRecovery

LOOK_S = 1.0
CONFIRM_MS = 3_000  # several heartbeats
CONFIRM_LOOK_S = 0.1


class Upgrades:
    """Records the cluster's release level in the data directory, and finishes upgrades.

    `run()` is its only task. `members_level`: the lowest level that the members of the group have reported.
    """

    def __init__(self, member: CoordinatorMember, recovery: QuorumRecovery, members_level: Callable[[], int]) -> None:
        self._member = member
        self._recovery = recovery
        self._members_level = members_level
        self._log = get_logger("coordinator", node=member.coordinators.node_id)

    @property
    def _levels(self) -> DirectoryLevels:
        return self._member.stored_levels

    async def before_leading(self) -> None:
        """Give a new cluster its level before the first node joins it, and raise an older one to the floor."""
        others = dict.fromkeys(name for name, _ in self._member.coordinators.members)
        await self._finish_if_due(self._view(others))

    async def run(self) -> None:
        while True:
            self._follow_log()
            if self._member.leadership.session is not None and self._levels.used < LEVEL:
                view = await self._survey()
                self._levels.follow(held=view.held_level)
                await self._finish_if_due(view)
            await next_beat(LOOK_S)

    async def finish(self, timeout_ms: int) -> FinishUpgradeResponse:
        """End the hold, and wait briefly until the running processes have recorded that."""
        give_up_ms = self._member.clock.monotonic_ms() + min(CONFIRM_MS, timeout_ms // 2)
        view = await self._survey()
        previous_level = level_in_use(view.state)
        if previous_level < LEVEL:
            if reason := rules.why_not_finish(view):
                raise PreconditionFailed(reason, ErrorInfo(ErrorReason.UPGRADE_REQUIRED))
            await self._submit(LEVEL)
        view = await self._survey()
        while rules.may_confirm_soon(view) and self._member.clock.monotonic_ms() < give_up_ms:
            await asyncio.sleep(CONFIRM_LOOK_S)
            view = await self._survey()
        return FinishUpgradeResponse(
            level=level_in_use(view.state), previous_level=previous_level, unconfirmed=rules.unconfirmed(view)
        )

    async def _finish_if_due(self, view: UpgradeView) -> None:
        try:
            if rules.is_due(view):
                await self._submit(LEVEL)
            elif view.state.counters.level < FLOOR:  # members of the previous release take their level from the log
                await self._submit(FLOOR)
        except ServiceError as error:  # the next look tries again
            self._log.info("the upgrade could not be finished", reason=error.message)
        self._follow_log()

    async def _submit(self, level: int) -> None:
        command = FinishUpgrade(level, derives_grants=level >= Feature.DERIVED_GRANTS.level)
        reply_of(await self._member.pipeline.submit(command))
        self._follow_log()

    def _follow_log(self) -> None:
        self._levels.follow(used=level_in_use(self._member.store.state()))

    async def _survey(self) -> UpgradeView:
        answers = await self._recovery.ask_others()
        return self._view({name: _report_in(answer) for name, answer in answers.items()})

    def _view(self, others: dict[str, LevelReport | None]) -> UpgradeView:
        member = self._member
        own = LevelReport(LEVEL, self._levels.used, self._levels.held)
        session = member.leadership.session
        nodes = {} if session is None else dict(session.level_reports)
        coordinators = {**others, member.coordinators.node_id: own}
        return UpgradeView(member.store.state(), LEVEL, self._members_level(), coordinators, nodes)


def _report_in(answer: Answer) -> LevelReport | None:
    if not isinstance(answer, RosterSurvey):
        return None
    return LevelReport(answer.level, answer.used_level, answer.identity.held_level)
