"""Two operators add and remove coordinators at once, and cancel changes, under crashes, pauses and partitions.

A service that is configured with one founder follows the roster, and writes to the coordinators' log. When the faults
end, the last change must finish with every acknowledged write. Then a coordinator is lost and replaced, or all but one
are lost, perhaps in the middle of a switch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from random import Random

from flotta_cluster.errors import Unavailable
from flotta_cluster.features import FLOOR_RELEASE
from flotta_consensus.api import node_of
from flotta_proto.flotta import roster_pb2 as pb
from flotta_proto.flotta.gateways_pb2 import AnnounceRequest, Gateway
from flotta_proto.flotta.gateways_pb2_grpc import GatewaysStub
from flotta_proto.flotta.roster_pb2_grpc import RosterChangesStub, RosterStub
from flotta_proto.kvdb.coordinator_pb2 import RegisterNodeRequest
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_runtime.rpc.coordinator_list import CoordinatorList
from flotta_sim.checkers import SafetyViolation
from flotta_sim.clock import stream

from tests.harness.sim.result import RunResult
from tests.simulation.worlds.cluster.settings import coordinator_settings, peers_named
from tests.simulation.worlds.roster.coordinator_world import SETTLE_S, CoordinatorWorld, run_world
from tests.simulation.worlds.roster.node import RosterNode

NAMES = [f"c{number}" for number in range(1, 8)]
FAULTS_S = 45
CHANGES = {1: ((2, 0), (4, 0)), 3: ((2, 0), (0, 2), (1, 1), (2, 2)), 5: ((0, 2), (0, 4), (1, 1))}
"""By the size of the roster: how many coordinators a request may add and remove."""


class RosterWorld(CoordinatorWorld):
    def __init__(self, seed: int, echo: Callable[[str], None] | None) -> None:
        super().__init__(seed, echo, len(NAMES))
        self._founders = NAMES[: self._rng.choice((1, 1, 3, 5))]
        self._known = CoordinatorList(OwnCluster(self.cluster_id), ["c1:1"], self._dial)
        self._link = CoordinatorLink(self._known.addresses, self._dial)
        self._acknowledged: set[str] = set()
        self._requests = 0  # in flight
        self._is_calm = False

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
        self._end_faults()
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
                gateway = Gateway(
                    gateway_id="g", address="g:1", release=FLOOR_RELEASE, roster_version=self._known.roster_version()
                )
                await self.call(GatewaysStub, "Announce", AnnounceRequest(gateway=gateway))
                request = RegisterNodeRequest(node_id=f"n{number}", address=f"n{number}:1")
                if (await self.call(CoordinatorStub, "RegisterNode", request)).success:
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
        await self.attempt(RosterChangesStub, "Begin", request)
        self._requests -= 1

    def _is_misconfigured(self, node: RosterNode) -> bool:
        """Whether it still waits to be added, but its `peers` lead to no member."""
        return not node.node_num and not dict(node.members.members).keys() & self._names()

    async def _cancel_changes(self, rng: Random) -> None:
        """At any time, and more often just as the voters switch."""
        switching = asyncio.Event()
        self.checks.on_switch = switching.set
        while not self._is_calm:
            if rng.random() < 0.5 and await self.attempt(RosterChangesStub, "Cancel", pb.CancelRosterChangeRequest()):
                self.world.transcript.count("cancelled")
            switching.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(switching.wait(), rng.expovariate(1 / 20))

    async def _replace_one(self) -> None:
        self.checks.is_repairing = True
        lost = self._rng.choice(self._names() if self._roster().version else self._founders[1:])
        self.destroy(lost)
        await self._insist(lambda: self.attempt(RosterStub, "Replace", pb.ReplaceCoordinatorRequest(node_id=lost)))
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
            self.destroy(other)
        await asyncio.sleep(5)
        self._forget_lost_log()
        self._acknowledged.clear()
        await self._continue_alone(name)
        await self._until(lambda: "the change has not ended" if self._roster().target else "")
        for other in self._names():
            if other != name:
                self._start_empty(other, self._names())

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

    def _names(self) -> list[str]:
        return [member.node_id for member in self._roster().members] or self._founders

    def _start_empty(self, name: str, peers: list[str]) -> None:
        self.start_empty(coordinator_settings(name, peers_named(peers), slowdown=8))


def run_roster(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    """Run one seed to its end, or to the step that broke something."""
    return run_world(RosterWorld, seed, echo)
