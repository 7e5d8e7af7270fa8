"""The faults of the liveness phase (`liveness.py`) in a whole cluster. The operator ends them only in a way that
`flotta status` names."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import grpc.aio
from flotta_cluster.errors import ServiceError
from flotta_cluster.health.findings import judge
from flotta_proto.flotta import operator_pb2
from flotta_proto.flotta.operator_pb2_grpc import OperatorStub
from flotta_proto.flotta.tables_pb2 import CreateTableRequest
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.kvdb.coordinator_pb2 import ClusterState, ShardRecord
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_sim.checkers import LivenessViolation
from flotta_sim.clock import stream
from flotta_sim.outsider import Outsider
from flotta_sim.rpc import SimChannel, sim_dial

from tests.simulation.worlds.cluster.gateway import GatewayProcess
from tests.simulation.worlds.cluster.liveness import ORDERS, PATIENT_S, TABLES, LastingFault, LivenessPhase
from tests.simulation.worlds.cluster.workloads.list_clients import Call

if TYPE_CHECKING:
    from tests.simulation.worlds.cluster.world import ClusterWorld

REPLICAS_OF_ORDERS = {
    LastingFault("lost node"): 3,
    LastingFault("lost table", stops_orders=True, loses_orders=True): 1,
    LastingFault("no quorum", stops_orders=True): 2,
    LastingFault("lost gateway", stops_gateway=True): 3,
    LastingFault("cut link", stops_gateway=True): 1,
}
COMMAND_S = 20  # status must name a command, and that must work, within this time


class ClusterLiveness(LivenessPhase):
    detection_s, answer_s = 6.0, 1.0

    def __init__(self, cluster: ClusterWorld, outsider: Outsider) -> None:
        world = cluster.world
        fault = next(fault for fault in REPLICAS_OF_ORDERS if fault.name == cluster.profile.lasting_fault)
        super().__init__(fault, stream(world.seed, "cluster/liveness"), world.transcript, lambda: world.wall_ms)
        self._cluster, self._outsider = cluster, outsider
        self._coordinators = CoordinatorLink(cluster.coordinator_addresses, sim_dial(cluster.wires, self._outsider))

    async def _ask(self, gateway: GatewayProcess, call: Call, timeout_s: float) -> Any:
        stub, method, request = call
        channel = SimChannel(self._cluster.wires, self._outsider, gateway.address, None)
        try:
            return await getattr(stub(channel), method)(request, timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            self._transcript.note("liveness", f"{method}: {error.details()}")
            return None

    async def _set_up(self) -> None:
        gateways = self._cluster.gateways
        if len(gateways) == 1:
            number = gateways[0].number + 1
            gateways.append(GatewayProcess(self._cluster, number, f"gateway-{number}", gateways[0].settings))
            gateways[1].start()
        self.gateways = self._rng.sample(gateways, 2)  # only one of them has the native router
        await asyncio.gather(*map(self._create, TABLES))

    async def _create(self, table: str) -> None:
        replicas = REPLICAS_OF_ORDERS[self.fault] if table == ORDERS else 3
        token = str(next(self._numbers))
        request = CreateTableRequest(name=table, num_shards=1, replication_factor=replicas, token=token)
        for _ in range(COMMAND_S * 2):
            if await self._ask(self.gateways[1], (TablesStub, "Create", request), PATIENT_S) is not None:
                return
            await asyncio.sleep(0.5)
        raise LivenessViolation(f"table {table} cannot be created")

    def _orders(self) -> ShardRecord:
        current = self.gateways[1].maps.current
        return current.shards[current.table(ORDERS).routes[0].shard_id]

    def _begin_fault(self) -> None:
        name, shard = self.fault.name, self._orders()
        # A new shard serves requests before the map names its leader.
        node_id = self._rng.choice(shard.replicas) if name == "no quorum" or not shard.leader else shard.leader
        self._node = next(node for node in self._cluster.storages if node.name == node_id)
        if name == "lost gateway":
            self.gateways[0].destroy()
        elif name == "cut link":
            self._cluster.world.network.part(self.gateways[0].number, self._node.number)
        else:
            self._node.on_crash = None  # or the nemesis would restart it
            self._node.crash(power=self._rng.random() < 0.5, why=name)

    async def _end_fault(self) -> None:
        """The other faults never end, and leave nothing blocked."""
        if self.fault.name == "no quorum":
            await self._await_advice(self._node.name, "restart it with its data directory")
            self._node.start()
        elif self.fault.name == "lost table":
            await self._await_advice(ORDERS, f"`flotta table drop {ORDERS} --lost`")
            await self._command(
                "DropLostTable", operator_pb2.DropLostTableRequest(table_id=self._orders().detail.table)
            )
            await self._create(ORDERS)

    async def _await_advice(self, subject: str, advice: str) -> None:
        for _ in range(COMMAND_S * 2):
            current = self.gateways[1].maps.current
            findings = judge(ClusterState(nodes=current.nodes, shards=current.shards, tables=current.tables.values()))
            texts = [finding.text for finding in findings if finding.subject == subject]
            if any(advice in text for text in texts):
                return
            await asyncio.sleep(0.5)
        raise LivenessViolation(f"status names no command that ends the fault '{self.fault.name}': {texts}")

    async def _command(self, method: str, request: Any) -> None:
        for _ in range(COMMAND_S * 2):
            try:
                answer = await self._coordinators.call(
                    OperatorStub, lambda stub: getattr(stub, method), request, timeout_ms=3_000
                )
                if answer.success:
                    return
                reason = answer.message
            except ServiceError as error:
                reason = error.message
            await asyncio.sleep(0.5)
        raise LivenessViolation(f"status advises {method}, which is refused: {reason}")
