"""The faults of the liveness phase (`worlds/cluster/liveness.py`). Each of its tables has a node of its own. Messages
keep their order, as on a link, and recovery has its real times."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from flotta_gateway.cross_shard.commit import ANSWER_MS_MAX
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta.kv_tables_pb2 import GetRequest
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub
from flotta_sim.checkers import LivenessViolation
from flotta_sim.clock import stream

from tests.simulation.worlds.cluster.liveness import (
    DECIDED_BY_ORDERS,
    ORDERS,
    PATIENT_S,
    PREPARED_BY_ORDERS,
    STOCK,
    TABLES,
    LastingFault,
    LivenessPhase,
)
from tests.simulation.worlds.cluster.workloads.list_clients import Call
from tests.simulation.worlds.commits.gateway import CommitGateway

if TYPE_CHECKING:
    from tests.simulation.worlds.commits.world import CommitWorld

FAULTS = (
    LastingFault("refused connections", stops_orders=True),
    LastingFault("no leader", stops_orders=True),
    LastingFault("silent node", stops_orders=True, is_silent=True),
    LastingFault("dead node", stops_orders=True),  # silent too, but the map reports it
    LastingFault("cut link", stops_gateway=True),
    LastingFault("dead gateway", stops_gateway=True),
)
SLOW_LOG_S = 2


class CommitLiveness(LivenessPhase):
    detection_s, answer_s = 3.5, 0.1

    def __init__(self, world: CommitWorld, settings: GatewaySettings) -> None:
        rng = stream(world.seed, "commit/liveness")
        super().__init__(rng.choice(FAULTS), rng, world.transcript, world.wall_ms)
        self._world, self._settings = world, settings
        self._node = next(iter(world.nodes.values()))  # of `orders`

    async def _ask(self, gateway: CommitGateway, call: Call, timeout_s: float) -> Any:
        return await gateway.serve(*call, timeout_s)

    async def _set_up(self) -> None:
        world = self._world
        world.delays.fixed_s = 0.004
        for table, node in zip(TABLES, world.nodes.values(), strict=True):
            node.logs.extra_s = 0
            world.shards.add_table(table, node)
        world.publish(current := world.shards.next_map())
        self.gateways = world.gateways = [CommitGateway(world, self._settings, current) for _ in range(2)]
        await asyncio.sleep(0.5)  # for late maps
        if self._rng.random() < 0.25:
            await self._commit_slowly()
        elif self._rng.random() < 0.5:
            await self._take_turns()

    async def _take_turns(self) -> None:
        """Each turn begins while the previous one is being logged, and still wins, although reads are faster."""
        self._enter("while transactions take turns at a key")
        gateway, granted, tickets = self.gateways[0], set[int](), range(1, 5)

        async def take_turn(ticket: int) -> None:
            request = CrossShardRequest(ticket=ticket, hold_ms=200)
            hot = request.tables.add(name=ORDERS, txn={"success": [{"put": {"key": b"hot"}}]}).txn
            await gateway.serve(CrossShardStub, "Reserve", request, PATIENT_S)
            granted.add(ticket)
            row = await gateway.serve(KvStub, "Get", GetRequest(table=ORDERS, get={"key": b"hot"}), PATIENT_S)
            hot.compares.add(key=b"hot", target=Compare.VERSION, version=row.kv.version)
            request.tables.add(name=STOCK, txn={"success": [{"put": {"key": b"turn-%d" % ticket}}]})
            request.hold_ms, request.ctx.request_id = 0, f"flotta:{self._wall_ms()}:turn-{ticket}"
            if not (await gateway.serve(CrossShardStub, "Commit", request, PATIENT_S)).succeeded:
                raise LivenessViolation(f"{self._stage}: turn {ticket} lost a conflict despite its reservation")
            if ticket + 1 in tickets and ticket + 1 not in granted:
                raise LivenessViolation(f"{self._stage}: turn {ticket + 1} waited until the previous one was applied")

        await self._commit(gateway, DECIDED_BY_ORDERS, PATIENT_S)  # the gateway learns the fence
        self._node.logs.extra_s = 0.03
        await asyncio.gather(*map(take_turn, tickets))
        self._node.logs.extra_s = 0
        self._transcript.count("turns_handed_over", len(tickets) - 1)

    async def _commit_slowly(self) -> None:
        self._enter("while a large prepare takes longer than recovery waits")
        self._node.logs.extra_s = SLOW_LOG_S
        timeout_s = SLOW_LOG_S + self.answer_s + ANSWER_MS_MAX / 1000  # the gateway keeps that much for its answer
        await self._commit(self.gateways[0], PREPARED_BY_ORDERS, timeout_s, bytes(120_000))
        self._node.logs.extra_s = 0
        await asyncio.sleep(PATIENT_S)

    async def _abandon_commits(self) -> None:
        def fences() -> list[int]:
            return [shard.replica.ledger().fence for shard in self._world.shards.all[-len(TABLES) :]]

        before = fences()
        await super()._abandon_commits()
        if fences() != before:
            raise LivenessViolation("an abandoned commit has raised a fence, which restarts the commits of others")

    def _begin_fault(self) -> None:
        world, node, name = self._world, self._node, self.fault.name
        if name == "dead gateway":
            self.gateways[0].is_dead = True
        elif name == "cut link":
            self.gateways[0].link_to(node.name).is_cut = True
        elif name == "no leader":
            node.logs.has_leader = False
        else:
            node.is_down = True
        if name == "dead node":
            world.publish(world.shards.next_map(dead=node.name))
        elif name == "refused connections":
            for gateway in self.gateways:
                gateway.set_connected(node.name, False)

    async def _end_fault(self) -> None:
        self._node.is_down, self._node.logs.has_leader = False, True
        self._world.publish(self._world.shards.next_map())
        if self.fault.name == "refused connections":
            for gateway in self.gateways:
                gateway.set_connected(self._node.name, True)
