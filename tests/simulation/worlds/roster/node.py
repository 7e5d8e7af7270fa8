"""A simulated coordinator with production's first start, admission, recovery and roster changes."""

from __future__ import annotations

import asyncio
import re
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from flotta_consensus.identity import Identity
from flotta_coordinator.api.machines_service import MachinesService
from flotta_coordinator.api.recovery_service import RecoveryService
from flotta_coordinator.api.roster_service import RosterService
from flotta_coordinator.core.recovery.coordinator_transitions import is_founder
from flotta_coordinator.group import GROUP
from flotta_coordinator.member import CoordinatorMember
from flotta_coordinator.recovery.coordinator_recovery import QuorumRecovery
from flotta_coordinator.recovery.founding import coordinator_kind
from flotta_coordinator.recovery.member_changes import wanted
from flotta_coordinator.recovery.spare import wait_as_spare
from flotta_coordinator.roster.auto_grow import AutoGrow
from flotta_coordinator.roster.roster_changes import RosterChanges
from flotta_coordinator.settings import CoordinatorSettings
from flotta_proto.flotta import machines_pb2_grpc, roster_pb2_grpc
from flotta_replica.node import formation
from flotta_replica.node.member_changes import MemberChanges
from flotta_runtime.errors import StartupError
from flotta_runtime.process.tasks import Supervisor
from flotta_sim.directory import SimDirectory
from flotta_sim.failpoints import ProcessKilled
from flotta_sim.groups import SimGroups

from tests.simulation.worlds.cluster.coordinator import CoordinatorNode

if TYPE_CHECKING:
    from tests.simulation.worlds.roster.coordinator_world import CoordinatorWorld


class RosterNode(CoordinatorNode):
    """One data directory, which is empty at first. Its name ends in its number in the network."""

    def __init__(self, world: CoordinatorWorld, settings: CoordinatorSettings, store_id: str) -> None:
        super().__init__(world, int(re.sub(r"\D", "", settings.node_id)), settings)
        self.stored = replace(self.stored, identity=Identity(settings.node_id, store_id))

    @property
    def node_num(self) -> int:
        return self.stored.identity.node_num

    def replica_of(self, group: int) -> int:
        return self.host.status([group])[0].replica

    def peer(self, node_num: int) -> RosterNode | None:
        return self.wires.endpoints.get(self.known.address(node_num))

    def takes(self, node_num: int) -> bool:
        return super().takes(node_num) and node_num == self.node_num

    def skips_groups(self) -> bool:
        return False

    def first_voters(self) -> tuple[int, ...]:
        return super().first_voters() if is_founder(self.node_num) else ()

    def classify_exit(self, error: BaseException) -> BaseException:
        """An empty directory may be refused, and is then restarted. Another one only after it was given up."""
        if not isinstance(error, StartupError):
            return error
        if self.node_num:
            if not self.cluster.checks.is_given_up(self.node_num):
                return error
            self.dismissed = True
            self.world.transcript.count("removed_exits")
        self.note(str(error))
        return ProcessKilled("refused")

    async def join(self, member: CoordinatorMember, directory: SimDirectory) -> None:
        self.known.load()
        self._recovery = QuorumRecovery(member, self.dial(), lambda: directory.identity)
        self._changes = RosterChanges(member, self._recovery)
        roster_pb2_grpc.add_RosterServicer_to_server(RecoveryService(member, self._recovery), self.server)
        roster_pb2_grpc.add_RosterChangesServicer_to_server(RosterService(member, self._changes), self.server)
        machines_pb2_grpc.add_MachinesServicer_to_server(MachinesService(member, self._changes), self.server)
        if self.settings.join and not directory.identity.cluster_id:
            await wait_as_spare(directory, self.known, self.settings.join, self.dial())
        kind = coordinator_kind(self.known)
        await formation.join(directory, self.members, kind, self.dial(), lambda: self.cluster.cluster_id)

    async def serve(self, member: CoordinatorMember, groups: SimGroups, supervisor: Supervisor) -> None:
        self._recovery.attach(groups)
        self._changes.attach(groups)
        replacements = MemberChanges(groups, GROUP, partial(wanted, member), self.known, "coordinator")
        supervisor.spawn("member changes", replacements.run())
        supervisor.spawn("roster changes", self._changes.run())
        if self.settings.auto_grow:
            supervisor.spawn("auto grow", AutoGrow(member, self._recovery, self._changes).run())
        supervisor.spawn("states", self._report_states(member))
        await self._recovery.check_objections()
        await self._recovery.watch_objections()

    async def _report_states(self, member: CoordinatorMember) -> None:
        """The observer sees entries, but no snapshots."""
        changed = asyncio.Event()
        member.store.subscribe(changed)
        while await changed.wait():
            changed.clear()
            self.cluster.checks.saw_state(self.node_num, member.store.state())
