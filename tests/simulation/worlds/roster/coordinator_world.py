"""The base of worlds whose processes are all coordinators: their faults, and an operator's calls and waits."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from dataclasses import replace
from itertools import count
from typing import Any
from unittest import mock

from flotta_cluster.errors import PreconditionFailed, Unavailable
from flotta_consensus.failpoints import CONSENSUS_FAILPOINTS
from flotta_coordinator.core.state import Roster
from flotta_coordinator.settings import CoordinatorSettings
from flotta_proto.flotta import roster_pb2 as pb
from flotta_proto.flotta.roster_pb2_grpc import RosterStub
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_sim.checkers import LivenessViolation, StateEquality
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

SETTLE_S = 90
CALL_MS = 4_000


class CoordinatorWorld(ABC):
    cluster_id = "simulated"
    replicas = 1
    _link: CoordinatorLink

    def __init__(self, seed: int, echo: Callable[[str], None] | None, size: int) -> None:
        self._rng = rng = stream(seed, "roster/shape")
        scheduler = Scheduler()
        transcript = Transcript(scheduler, echo=echo)
        weather = replace(draw_network(rng), tick_us=50_000, heal=0.05)
        network = Network(scheduler, transcript, stream(seed, "roster/weather"), range(1, size + 1), weather)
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
        self._nodes: dict[str, RosterNode] = {}
        self._store_numbers = count(1)
        self._outsider = Outsider(scheduler, 1_001)
        self._dial = sim_dial(self.wires, self._outsider)
        self._tasks: list[asyncio.Task[None]] = []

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

    @abstractmethod
    async def _scenario(self) -> None: ...

    def _end_faults(self) -> None:
        self._nemesis.stop()
        self._nemesis.disarm_native_failpoints()

    def _forget_lost_log(self) -> None:
        """A recovery may lose the end of the log."""
        self.checks.is_repairing = True
        self.checks.index = 0
        self.coordination.committed.clear()
        self.coordination.states = StateEquality()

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

    def _roster(self) -> Roster:
        return self.checks.state.recoveries.roster

    def start_empty(self, settings: CoordinatorSettings) -> RosterNode:
        name = settings.node_id
        if name in self._nodes:
            self._nodes[name].destroy()
        node = self._nodes[name] = RosterNode(self, settings, f"store-{next(self._store_numbers)}")
        self._nemesis.adopt(node)
        node.start()
        return node

    def destroy(self, name: str) -> None:
        self._nodes.pop(name).destroy()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._tasks.append(self._outsider.loop.create_task(work))
        return self._tasks[-1]

    async def call(self, kind: Any, method: str, request: Any) -> Any:
        return await self._link.call(kind, lambda stub: getattr(stub, method), request, timeout_ms=CALL_MS)

    async def attempt(self, kind: Any, method: str, request: Any) -> bool:
        try:
            await self.call(kind, method, request)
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


def run_world(make: Callable[..., CoordinatorWorld], seed: int, echo: Callable[[str], None] | None) -> RunResult:
    with (
        muted_logs(),
        mock.patch("flotta_replica.node.formation._ASK_AGAIN_MS", 2_000),  # polling would take most of the CPU
        mock.patch("flotta_sim.peer_links.RAISE_EVERY_MS", 60_000),
        mock.patch("flotta_consensus.start_guard.DOUBT_MS", 10_000),
        mock.patch("flotta_consensus.link_transport._CLOCKS_SECONDS", 10),
        mock.patch("flotta_coordinator.roster.service_reports.HEARD_MS", 5_000),
    ):
        world = make(seed, echo)
        return run_to_result(seed, f"seed {seed}", world.world.transcript, world.run, world.dispose)
