"""One machine: production's coordinator, with models of its supervisor and its storage node."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from flotta_cluster.errors import Unavailable
from flotta_cluster.server_names import coordinator_id_of, machine_name_of, node_id_of
from flotta_consensus.levels import LEVEL
from flotta_proto.flotta.cluster_pb2 import NodeHeartbeatRequest, NodeHelloRequest, ShardReport
from flotta_proto.flotta.cluster_pb2_grpc import ClusterStub

from tests.simulation.worlds.cluster.settings import coordinator_settings, peers_named

if TYPE_CHECKING:
    from tests.simulation.worlds.machines.world import MachinesWorld

HEARTBEAT_S = 2


class SimMachine:
    """Its storage node is down whenever its coordinator is."""

    def __init__(self, world: MachinesWorld, name: str, *, founds: bool, settings: Mapping[str, int]) -> None:
        """`settings`: of its coordinator, beside the usual ones."""
        self.name = name
        self.node_id = node_id_of(name)
        self.is_off = False  # permanently
        self._world = world
        self._settings = settings
        self.start_empty_coordinator(founds=founds)

    def start_empty_coordinator(self, *, founds: bool = False) -> None:
        name = coordinator_id_of(self.name)
        settings = coordinator_settings(name, peers_named([name]), slowdown=4)
        join = () if founds else tuple(self._world.addresses)
        changes = {**self._settings, "auto_grow": True, "join": join}
        self.coordinator = self._world.start_empty(settings.model_copy(update=changes))

    def turn_off(self) -> None:
        self.is_off = True
        self._world.destroy(self.coordinator.name)

    async def run(self) -> None:
        while not self.is_off:
            settings = self.coordinator.settings
            if self.coordinator.dismissed:
                self.start_empty_coordinator()
            elif settings.join:  # for its next start
                self.coordinator.settings = settings.model_copy(update={"join": tuple(self._world.addresses)})
            if self.coordinator.alive:
                with suppress(Unavailable):
                    await self._report()
            await asyncio.sleep(HEARTBEAT_S)

    async def _report(self) -> None:
        state = self._world.checks.state
        identity = {"node_id": self.node_id, "store_id": f"store-of-{self.node_id}"}
        if self.node_id not in state.nodes:
            await self._world.call(ClusterStub, "NodeHello", NodeHelloRequest(**identity, address=f"m{self.name}:2"))
        version = state.recoveries.roster.version
        request = NodeHeartbeatRequest(**identity, level=LEVEL, roster_version=version, reports=self._shard_reports())
        await self._world.call(ClusterStub, "NodeHeartbeat", request)

    def _shard_reports(self) -> Iterator[ShardReport]:
        """A shard moves, or changes its leader, in one step. New replicas must be running."""
        for shard in self._world.checks.state.shards.values():
            moves = shard.moving and all(self._runs(new.node_id) for new in set(shard.targets) - set(shard.members))
            voters = {replica.node_id: replica.replica_id for replica in (shard.targets if moves else shard.members)}
            preferred = (shard.target_leader, shard.leader, *voters)
            leader = next((node_id for node_id in preferred if node_id in voters and self._runs(node_id)), None)
            if leader == self.node_id and (moves or leader != shard.leader):
                yield ShardReport(
                    shard_id=shard.shard_id,
                    group_id=shard.group_id,
                    epoch=shard.epoch + moves,
                    term=shard.leader_term + 1,
                    leader_replica=voters[leader],
                    voters=voters.values(),
                    conf_index=shard.conf_index + moves,
                    shard_count=shard.shard_count,
                )

    def _runs(self, node_id: str) -> bool:
        return not self._world.machines[machine_name_of(node_id)].is_off
