"""One machine grows into a cluster under crashes, pauses and partitions. Machines join and are retired, also two at
once, one may be lost, and tables are created.

When the faults end, the operator retires the lost machine and joins others until there are three. The cluster must then
reach three coordinators and every table's factor by itself, and again after a replacement or a recovery.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from unittest import mock

from flotta_cluster.errors import Unavailable
from flotta_consensus.api import LogEntry, node_of
from flotta_proto.flotta import machines_pb2 as pb
from flotta_proto.flotta.machines_pb2_grpc import MachinesStub
from flotta_proto.flotta.roster_pb2 import ReplaceCoordinatorRequest
from flotta_proto.flotta.roster_pb2_grpc import RosterStub
from flotta_proto.flotta.tables_pb2 import CreateTableRequest
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.coordinator_pb2 import InitShardsRequest
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_sim.checkers import SafetyViolation

from tests.harness.sim.result import RunResult
from tests.simulation.worlds.machines.checks import check_step
from tests.simulation.worlds.machines.machine import SimMachine
from tests.simulation.worlds.roster.coordinator_world import CoordinatorWorld, run_world

MACHINES_MAX = 10
JOINS_UNDER_FAULTS_MAX = 6
STEPS = 10


class MachinesWorld(CoordinatorWorld):
    replicas = 3

    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        super().__init__(seed, echo, MACHINES_MAX)
        self.machines: dict[str, SimMachine] = {}
        self.addresses = ["coordinator-1:1"]  # of the roster; the world `roster` tests how services learn them
        self._link = CoordinatorLink(self.addresses, self._dial)
        self._requested: set[str] = set()  # retirements, including refused ones
        self._lost: SimMachine | None = None
        self._loses_newcomer = self._rng.random() < 0.3
        self._count = self.world.transcript.count
        self.coordination.on_applied = self._applied

    def _applied(self, number: int, group: int, entries: Sequence[LogEntry]) -> None:
        before = self.checks.state
        self.checks.applied(number, group, entries)
        after = self.checks.state
        if after is before:
            return
        check_step(before, after, self._requested)
        old = before.recoveries.roster
        roster = after.recoveries.roster
        if roster.version:
            self.addresses[:] = [member.address for member in roster.everyone]
        elif len(after.nodes) > 1:
            self._count("standby_tables", len(after.tables) - len(before.tables))
        self._count("cancelled", bool(old.target) and not roster.target and roster.members == old.members)
        if roster.target and self._loses_newcomer:
            self._loses_newcomer = False
            self._spawn(self._lose(self._machine_of(roster.everyone[-1].node_id)))

    async def _scenario(self) -> None:
        self._join()
        await self._until(lambda: "" if self.checks.state.nodes else "no cluster is founded")
        shards = InitShardsRequest(num_shards=1, replication_factor=3)  # `--init` writes no join file before this
        await self._insist(partial(self.attempt, CoordinatorStub, "InitShards", shards))
        self._spawn(self._stop_retired())
        self._join()
        for step in range(STEPS):
            await asyncio.sleep(self._rng.uniform(0, 8))
            if step % 3 == 0:
                table = CreateTableRequest(name=f"table-{step}", token=f"step-{step}")
                self._spawn(self.attempt(TablesStub, "Create", table))
            await self._act()
        self._loses_newcomer = False
        self._end_faults()
        await self._settle()
        await self._lose_coordinator_directories()
        await self._settle()

    async def _act(self) -> None:
        rng = self._rng
        number = rng.choice((1, 1, 2))
        listed = [machine for machine in self.machines.values() if machine.node_id in self.checks.state.nodes]
        action = rng.choice(("join", "join", "retire", "retire", "lose"))
        if action == "join" and len(self.machines) + number <= JOINS_UNDER_FAULTS_MAX:
            self._count("simultaneous_joins", number - 1)
            for _ in range(number):
                self._join()
        elif action == "lose":
            await self._lose(rng.choice(listed))
        elif len(listed) >= number:
            self._count("simultaneous_retirements", number - 1)
            await asyncio.gather(*map(self._retire, rng.sample(listed, number)))

    def _join(self) -> None:
        name = str(len(self.machines) + 1)
        self.machines[name] = self._create_machine(name)
        self._spawn(self.machines[name].run())

    def _create_machine(self, name: str) -> SimMachine:
        return SimMachine(self, name, founds=not self.machines, settings={})

    async def _retire(self, machine: SimMachine) -> bool:
        self._requested.add(machine.name)
        return await self.attempt(MachinesStub, "Retire", pb.RetireMachineRequest(machine=f"m{machine.name}"))

    async def _lose(self, machine: SimMachine) -> None:
        """At most once, and only if every group keeps its quorum."""
        groups = [group for shard in self.checks.state.shards.values() for group in (shard.members, shard.targets)]
        needed = {replica.node_id for group in groups if len(group) < 3 for replica in group}
        if len(self._roster().members) < 3:
            needed.add("node-1")
        if self._lost is None and not machine.is_off and machine.node_id not in needed:
            self._lost = machine
            machine.turn_off()

    async def _stop_retired(self) -> None:
        """As their supervisors do."""
        while True:
            await asyncio.sleep(3)
            with suppress(Unavailable):
                for listed in (await self.call(MachinesStub, "List", pb.ListMachinesRequest())).machines:
                    if listed.state == pb.Machine.RETIRED and not self.machines[listed.name].is_off:
                        if self.machines[listed.name].coordinator.node_num in map(node_of, self.checks.members.voters):
                            raise SafetyViolation(f"machine {listed.name} is retired, but its coordinator votes")
                        self.machines[listed.name].turn_off()
                        self._count("retired_running")

    async def _lose_coordinator_directories(self) -> None:
        self.checks.is_repairing = True
        survivor, *others = self._rng.sample([member.node_id for member in self._roster().members], 3)
        lost = others[: self._rng.choice((1, 2))]
        for name in lost:
            self.destroy(name)
        if len(lost) == 1:
            await self._insist(lambda: self.attempt(RosterStub, "Replace", ReplaceCoordinatorRequest(node_id=lost[0])))
            self._count("replaced")
        else:
            await asyncio.sleep(5)
            self._forget_lost_log()
            await self._continue_alone(survivor)
        for name in lost:
            self._machine_of(name).start_empty_coordinator()

    async def _settle(self) -> None:
        lost = self._lost
        if lost is not None and lost.node_id in self.checks.state.nodes:
            await self._insist(lambda: self._retire(lost))
            self._count("retired_lost")
        await self._until(self._join_until_settled)

    def _join_until_settled(self) -> str:
        """A retirement whose outcome was unknown may still take effect, and then needs another machine."""
        state = self.checks.state
        leaving = {*state.gone, *(node.node_id for node in state.nodes.values() if node.draining)}
        staying = [machine for machine in self.machines.values() if machine.node_id not in leaving]
        if len(staying) < 3:
            self._join()
            return "machines are missing"
        if running := [name for name, machine in self.machines.items() if not (machine in staying or machine.is_off)]:
            return f"{running} are not retired"
        if draining := sorted(leaving & state.nodes.keys()):
            return f"{draining} are still on the map"
        if thin := [shard.shard_id for shard in state.shards.values() if len(shard.members) != 3]:
            return f"{thin} do not have three replicas"
        return self._roster_trouble()

    def _roster_trouble(self) -> str:
        roster = self._roster()
        members = self.checks.members
        nodes = [self._machine_of(member.node_id).coordinator for member in roster.members]
        if roster.target or len(nodes) != 3 or not all(node.parts for node in nodes):
            return f"{roster} is not one of three running coordinators"
        if members.learners or set(map(node_of, members.voters)) != {node.node_num for node in nodes}:
            return f"{members} are not those of {roster}"
        return "" if all(node.state().recoveries.roster == roster for node in nodes) else "a coordinator is behind"

    def _machine_of(self, coordinator_id: str) -> SimMachine:
        return self.machines[coordinator_id.removeprefix("coordinator-")]


def run_machines(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    """Run one seed to its end, or to the step that broke something."""
    with (
        mock.patch("flotta_coordinator.recovery.spare.POLL_MS", 2_000),
        mock.patch("flotta_coordinator.core.machines.roster_plan.STUCK_AFTER_MS", 10_000),
    ):
        return run_world(MachinesWorld, seed, echo)
