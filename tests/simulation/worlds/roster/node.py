"""A simulated coordinator with production's first start, admission, recovery and roster changes."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from flotta_consensus.identity import Identity
from flotta_coordinator.api.recovery_service import RecoveryService
from flotta_coordinator.api.roster_service import RosterService
from flotta_coordinator.core.recovery.coordinator_transitions import is_founder
from flotta_coordinator.group import GROUP
from flotta_coordinator.member import CoordinatorMember
from flotta_coordinator.recovery.coordinator_recovery import QuorumRecovery
from flotta_coordinator.recovery.founding import coordinator_kind
from flotta_coordinator.recovery.member_changes import wanted
from flotta_coordinator.roster.roster_changes import RosterChanges
from flotta_proto.flotta import roster_pb2_grpc
from flotta_replica.node import formation
from flotta_replica.node.member_changes import MemberChanges
from flotta_runtime.errors import StartupError
from flotta_runtime.process.tasks import Supervisor
from flotta_sim.directory import SimDirectory
from flotta_sim.failpoints import ProcessKilled
from flotta_sim.groups import SimGroups

from tests.simulation.worlds.cluster.coordinator import CoordinatorNode
from tests.simulation.worlds.cluster.settings import coordinator_settings, peers_named

if TYPE_CHECKING:
    from tests.simulation.worlds.roster.world import RosterWorld


class RosterNode(CoordinatorNode):
    """One data directory, which is empty at first. `name` is c1, c2 and so on."""

    def __init__(self, world: RosterWorld, name: str, peers: list[str], store_id: str) -> None:
        super().__init__(world, int(name[1:]), coordinator_settings(name, peers_named(peers), slowdown=8))
        self.stored = replace(self.stored, identity=Identity(name, store_id))

    @property
    def node_num(self) -> int:
        return self.stored.identity.node_num

    def replica_of(self, group: int) -> int:
        return self.host.status([group])[0].replica

    def peer(self, node_num: int) -> RosterNode | None:
        return self.wires.endpoints.get(self.known.address(node_num))

    def takes(self, node_num: int) -> bool:
        return super().takes(node_num) and node_num == self.node_num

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
        kind = coordinator_kind(self.known)
        await formation.join(directory, self.members, kind, self.dial(), lambda: self.cluster.cluster_id)

    async def serve(self, member: CoordinatorMember, groups: SimGroups, supervisor: Supervisor) -> None:
        self._recovery.attach(groups)
        self._changes.attach(groups)
        replacements = MemberChanges(groups, GROUP, partial(wanted, member), self.known, "coordinator")
        supervisor.spawn("member changes", replacements.run())
        supervisor.spawn("roster changes", self._changes.run())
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
