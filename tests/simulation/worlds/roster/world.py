"""Two operators add and remove coordinators at once, and cancel changes, under crashes, pauses and partitions.

A service that is configured with one founder follows the roster, and writes to the coordinators' log. When the faults
end, the last change must finish with every acknowledged write. Then a coordinator is lost and replaced, or all but one
are lost, perhaps in the middle of a switch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from itertools import count
from random import Random
from typing import Any
from unittest import mock

from flotta_cluster.errors import PreconditionFailed, Unavailable
from flotta_consensus.api import node_of
from flotta_consensus.failpoints import CONSENSUS_FAILPOINTS
from flotta_coordinator.core.state import Roster
from flotta_proto.flotta import roster_pb2 as pb
from flotta_proto.flotta.gateways_pb2 import AnnounceRequest, Gateway
from flotta_proto.flotta.gateways_pb2_grpc import GatewaysStub
from flotta_proto.flotta.roster_pb2_grpc import RosterChangesStub, RosterStub
from flotta_proto.kvdb.coordinator_pb2 import RegisterNodeRequest
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_runtime.rpc.coordinator_list import CoordinatorList
from flotta_sim.checkers import LivenessViolation, SafetyViolation, StateEquality
from flotta_sim.clock import US_PER_MS, Scheduler, stream
from flotta_sim.loop import SimLoop, dispose_loops
from flotta_sim.muted_logs import muted_logs
from flotta_sim.network import Network
from flotta_sim.observed import InvariantChecker
from flotta_sim.outsider import Outsider
from flotta_sim.rpc import sim_dial
from flotta_sim.transcript import Transcript
from flotta_sim.wires import Wires
from flotta_sim.world import RaftProfile, World

from tests.harness.sim.nemesis import Nemesis
from tests.harness.sim.profile import FaultProfile, draw_network
from tests.harness.sim.result import RunResult, run_to_result
from tests.simulation.worlds.roster.checks import RosterChecks
from tests.simulation.worlds.roster.node import RosterNode

NAMES = [f"c{number}" for number in range(1, 8)]
FAULTS_S = 45
SETTLE_S = 90
CALL_MS = 4_000
CHANGES = {1: ((2, 0), (4, 0)), 3: ((2, 0), (0, 2), (1, 1), (2, 2)), 5: ((0, 2), (0, 4), (1, 1))}
"""By the size of the roster: how many coordinators a request may add and remove."""


class RosterWorld:
    cluster_id = "simulated"
    replicas = 1

    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        self._rng = rng = stream(seed, "roster/shape")
        scheduler = Scheduler()
        transcript = Transcript(scheduler, echo=echo)
        weather = replace(draw_network(rng), tick_us=50_000, heal=0.05)
        network = Network(scheduler, transcript, stream(seed, "roster/weather"), range(1, len(NAMES) + 1), weather)
        raft = RaftProfile(
            tick_ms=200, election_ticks=6, compact_entries=rng.choice((8, 200)), snapshot_work_ms=rng.choice((0, 900))
        )
        self.coordination = InvariantChecker(scheduler)
        self.world = World(scheduler, transcript, network, self.coordination, raft, seed)
        self.wires = Wires(self.world)
        self.dead_loops: list[SimLoop] = []
        self.checks = RosterChecks(self.world)
        self.coordination.on_applied = self.checks.applied
        faults = FaultProfile(
            crash_every_ms=rng.choice((4_000, 15_000)),
            crash_all_every_ms=rng.choice((0, 40_000)),
            failpoint_every_ms=rng.choice((0, 10_000)),
            pause_every_ms=rng.choice((0, 10_000)),
            slow_every_ms=rng.choice((0, 5_000)),
        )
        self._nemesis = Nemesis(self.world, faults, CONSENSUS_FAILPOINTS)
        self._founders = NAMES[: rng.choice((1, 1, 3, 5))]
        self._nodes: dict[str, RosterNode] = {}
        self._store_numbers = count(1)
        self._outsider = Outsider(scheduler, 1_001)
        self._dial = sim_dial(self.wires, self._outsider)
        self._known = CoordinatorList(OwnCluster(self.cluster_id), ["c1:1"], self._dial)
        self._link = CoordinatorLink(self._known.addresses, self._dial)
        self._acknowledged: set[str] = set()
        self._tasks: list[asyncio.Task[None]] = []
        self._requests = 0  # in flight
        self._is_calm = False

    def run(self) -> None:
        scenario = self._spawn(self._scenario())
        scheduler = self.world.scheduler
        while not scenario.done():
            scheduler.run_until(scheduler.now_us + 100 * US_PER_MS)
            for task in self._tasks:
                if task.done():
                    task.result()

    def dispose(self) -> None:
        alive = (node.loop for node in self._nodes.values() if node.loop)
        dispose_loops([*self.dead_loops, *alive, self._outsider.loop])

    async def _scenario(self) -> None:
        for name in self._founders:
            self._start_empty(name, self._founders)
        await self._until(lambda: "" if self.checks.state.cluster_id else "no cluster is founded")
        self._spawn(self._known.run())
        self._spawn(self._write())
        self._spawn(self._cancel_changes(stream(self.world.seed, "roster/cancels")))
        operators = [self._spawn(self._operate(stream(self.world.seed, f"roster/operator/{n}"))) for n in (1, 2)]
        await asyncio.sleep(FAULTS_S)
        self._is_calm = True
        self._nemesis.stop()
        self._nemesis.disarm_native_failpoints()
        await asyncio.gather(*operators)
        if self.checks.missed_service:  # a change does not wait for a service that is cut off: it needs new settings
            self._known.addresses.configured = tuple(f"{name}:1" for name in self._names())
            self.world.transcript.count("services_reconfigured")
        await self._settle()
        if len(self._names()) > 1 and self._rng.random() < 0.5:
            await self._replace_one()
        else:
            await self._recover()
        await self._settle()

    async def _write(self) -> None:
        for number in count():
            with suppress(Unavailable):
                gateway = Gateway(gateway_id="g", address="g:1", roster_version=self._known.roster_version())
                await self._call(GatewaysStub, "Announce", AnnounceRequest(gateway=gateway))
                request = RegisterNodeRequest(node_id=f"n{number}", address=f"n{number}:1")
                if (await self._call(CoordinatorStub, "RegisterNode", request)).success:
                    self._acknowledged.add(request.node_id)
            await asyncio.sleep(2)

    async def _operate(self, rng: Random) -> None:
        """Both operators act on full seconds, so that their requests race."""
        while not self._is_calm:
            if not self._roster().target or rng.random() < 0.1:
                await self._request_change(rng)
            await asyncio.sleep(1 - asyncio.get_running_loop().time() % 1 + 0.001)

    async def _request_change(self, rng: Random) -> None:
        names = self._names()
        added, removed = rng.choice(CHANGES[len(names)])
        add = rng.sample([name for name in NAMES if name not in names], added)
        remove = rng.sample(names, removed)
        for name in add:
            node = self._nodes.get(name)
            if node is None or self.checks.is_given_up(node.node_num) or self._is_misconfigured(node):
                self._start_empty(name, sorted({*names, *add}.difference(remove)))
        request = pb.BeginRosterChangeRequest(add={name: f"{name}:1" for name in add}, remove=remove)
        self.world.transcript.count("simultaneous", self._requests)
        self._requests += 1
        await self._attempt(RosterChangesStub, "Begin", request)
        self._requests -= 1

    def _is_misconfigured(self, node: RosterNode) -> bool:
        """Whether it still waits to be added, but its `peers` lead to no member."""
        return not node.node_num and not dict(node.members.members).keys() & self._names()

    async def _cancel_changes(self, rng: Random) -> None:
        """At any time, and more often just as the voters switch."""
        switching = asyncio.Event()
        self.checks.on_switch = switching.set
        while not self._is_calm:
            if rng.random() < 0.5 and await self._attempt(RosterChangesStub, "Cancel", pb.CancelRosterChangeRequest()):
                self.world.transcript.count("cancelled")
            switching.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(switching.wait(), rng.expovariate(1 / 20))

    async def _replace_one(self) -> None:
        self.checks.is_repairing = True
        lost = self._rng.choice(self._names() if self._roster().version else self._founders[1:])
        self._nodes.pop(lost).destroy()
        await self._insist(lambda: self._attempt(RosterStub, "Replace", pb.ReplaceCoordinatorRequest(node_id=lost)))
        self._start_empty(lost, self._names())
        self.world.transcript.count("replaced")

    async def _recover(self) -> None:
        """All but one are lost during one more change."""
        switching = asyncio.Event()
        self.checks.on_switch = switching.set

        async def begin() -> bool:
            await self._request_change(self._rng)
            return bool(self._roster().target)

        await self._insist(begin)
        await asyncio.wait_for(switching.wait(), SETTLE_S)
        await asyncio.sleep(self._rng.choice((0, 0, 0.002, 2)))
        name = self._rng.choice(self._roster().target or self._roster().members).node_id
        for other in sorted(self._nodes.keys() - {name}):
            self._nodes.pop(other).destroy()
        await asyncio.sleep(5)
        self._forget_lost_log()
        await self._continue_alone(name)
        await self._until(lambda: "the change has not ended" if self._roster().target else "")
        for other in self._names():
            if other != name:
                self._start_empty(other, self._names())

    def _forget_lost_log(self) -> None:
        """A recovery may lose the end of the log."""
        self.checks.is_repairing = True
        self.checks.index = 0
        self.coordination.committed.clear()
        self.coordination.states = StateEquality()
        self._acknowledged.clear()

    async def _continue_alone(self, name: str) -> None:
        link = CoordinatorLink([f"{name}:1"], self._dial)
        survey = await link.call(RosterStub, lambda stub: stub.Survey, pb.RosterSurveyRequest())
        if survey.voters == [name] and not survey.outgoing:
            return
        request = pb.SeizeRosterRequest(
            replica=survey.replica, last_term=survey.last_term, last_index=survey.last_index, seen_term=survey.term
        )
        request.gone.extend(peer.node_id for peer in survey.peers if peer.node_id != name)
        await link.call(RosterStub, lambda stub: stub.Seize, request, timeout_ms=15_000)
        self.world.transcript.count("recovered")
        self.world.transcript.count("recovered_joint", bool(survey.outgoing))

    async def _settle(self) -> None:
        await self._until(self._unsettled)
        before = len(self._acknowledged)
        await self._until(lambda: self._unsettled() if len(self._acknowledged) > before else "the service is stranded")
        if lost := self._acknowledged - self.checks.state.nodes.keys():
            raise SafetyViolation(f"acknowledged writes are lost: {sorted(lost)}")
        self.world.transcript.count("writes_checked", len(self._acknowledged))

    def _unsettled(self) -> str:
        roster = self._roster()
        members = self.checks.members
        if roster.target:
            waits = [node.parts.leadership.session.roster_wait for node in self._nodes.values() if node.leader]
            return f"the change has not finished: {waits}"
        nodes = [self._nodes[name] for name in self._names()]
        if members.learners or set(map(node_of, members.voters)) != {node.node_num for node in nodes}:
            return f"{members} are not {self._names()}"
        if behind := [node.name for node in nodes if not node.parts or node.state().recoveries.roster != roster]:
            return f"{behind} have not applied the roster"
        return "" if self._known.roster_version() == roster.version else "the service has not learned the roster"

    def _roster(self) -> Roster:
        return self.checks.state.recoveries.roster

    def _names(self) -> list[str]:
        return [member.node_id for member in self._roster().members] or self._founders

    def _start_empty(self, name: str, peers: list[str]) -> None:
        if name in self._nodes:
            self._nodes[name].destroy()
        node = self._nodes[name] = RosterNode(self, name, peers, f"store-{next(self._store_numbers)}")
        self._nemesis.adopt(node)
        node.start()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._tasks.append(self._outsider.loop.create_task(work))
        return self._tasks[-1]

    async def _call(self, kind: Any, method: str, request: Any) -> Any:
        return await self._link.call(kind, lambda stub: getattr(stub, method), request, timeout_ms=CALL_MS)

    async def _attempt(self, kind: Any, method: str, request: Any) -> bool:
        try:
            await self._call(kind, method, request)
        except (PreconditionFailed, Unavailable) as error:
            self.world.transcript.note("operator", f"{method}: {error.message}")
            return False
        return True

    async def _insist(self, attempt: Callable[[], Coroutine[Any, Any, bool]]) -> None:
        for _ in range(SETTLE_S):
            if await attempt():
                return
            await asyncio.sleep(1)
        raise LivenessViolation(f"a request was refused {SETTLE_S} times without faults")

    async def _until(self, trouble: Callable[[], str]) -> None:
        for _ in range(2 * SETTLE_S):
            if not trouble():
                return
            await asyncio.sleep(0.5)
        raise LivenessViolation(f"after {SETTLE_S} s: {trouble()}")


def run_roster(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    """Run one seed to its end, or to the step that broke something."""
    with (
        muted_logs(),
        mock.patch("flotta_replica.node.formation._ASK_AGAIN_MS", 2_000),  # polling would take most of the CPU
        mock.patch("flotta_sim.peer_links.RAISE_EVERY_MS", 60_000),
        mock.patch("flotta_consensus.start_guard.DOUBT_MS", 10_000),
        mock.patch("flotta_consensus.link_transport._CLOCKS_SECONDS", 10),
        mock.patch("flotta_coordinator.roster.service_reports.HEARD_MS", 5_000),
    ):
        world = RosterWorld(seed, echo)
        return run_to_result(seed, f"seed {seed}", world.world.transcript, world.run, world.dispose)
