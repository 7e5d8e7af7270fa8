"""A coordinator of the simulated cluster: the parts of `flotta_coordinator.app`, over a simulated host.

Not here: the formation of the group (its members and the name of the cluster are given), TLS, metrics, HTTP.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from flotta_consensus.api import Members, replica_id
from flotta_consensus.levels import LEVEL
from flotta_coordinator import rows, wire
from flotta_coordinator.api import (
    access_service,
    cluster_service,
    gateways_service,
    indexes_service,
    mirrors_service,
    namespaces_service,
    operator_service,
    service,
    sizes_service,
    staged_tables_service,
    tables_service,
)
from flotta_coordinator.core.state import ClusterState
from flotta_coordinator.group import GROUP, Coordinators
from flotta_coordinator.group_skip import GroupSkip, draw_skip
from flotta_coordinator.known_roster import KnownRoster
from flotta_coordinator.leadership import Leadership
from flotta_coordinator.map_streams import Watchers
from flotta_coordinator.member import CoordinatorMember, WaitLimits
from flotta_coordinator.node_starts import NodeStarts
from flotta_coordinator.pipeline import Pipeline
from flotta_coordinator.planner_loop import PlannerLoop
from flotta_coordinator.probes.address_probe import AddressProbe
from flotta_coordinator.settings import CoordinatorSettings
from flotta_coordinator.store import MetadataStore
from flotta_coordinator.stored_nodes import SPACE
from flotta_proto.flotta import (
    access_pb2_grpc,
    cluster_pb2_grpc,
    gateways_pb2_grpc,
    indexes_pb2_grpc,
    mirror_pb2_grpc,
    operator_pb2_grpc,
    raft_pb2_grpc,
    sizes_pb2_grpc,
    tables_pb2_grpc,
)
from flotta_proto.kvdb import coordinator_pb2_grpc
from flotta_replica.generations import current
from flotta_replica.machine import Machine
from flotta_replica.node.forwarding import Forwarder
from flotta_replica.node.group import HostGroup, Role
from flotta_runtime.process.tasks import Supervisor
from flotta_sim.clock import stream
from flotta_sim.cluster_node import ClusterNode, supervised
from flotta_sim.directory import SimDirectory
from flotta_sim.groups import SimGroups
from flotta_sim.loop import SimLoop
from flotta_sim.node import SimNode
from flotta_sim.observed import ObservedMachine
from flotta_sim.peer_links import PeerTransport

if TYPE_CHECKING:
    from tests.simulation.worlds.cluster.world import ClusterWorld


@dataclass(slots=True)
class Parts:
    """What checks look at."""

    store: MetadataStore
    leadership: Leadership
    machine: Machine
    pipeline: Pipeline


class CoordinatorNode(ClusterNode):
    def __init__(self, cluster: ClusterWorld, number: int, settings: CoordinatorSettings, name: str = "") -> None:
        super().__init__(cluster, number, name or settings.node_id, cluster.coordination)
        self.settings = settings
        self.members: Coordinators = settings.coordinators()
        identity = replace(self.stored.identity, cluster_id=cluster.cluster_id, node_num=self.members.node_num)
        self.stored = replace(self.stored, identity=identity)
        self.parts: Parts | None = None
        self._ids = stream(cluster.world.seed, f"coordinator ids/{number}")

    @property
    def leader(self) -> bool:
        """Leads, and is ready to."""
        return self.parts is not None and self.parts.leadership.session is not None

    def state(self) -> ClusterState | None:
        return self.parts.store.state() if self.parts is not None else None

    def replica_of(self, group: int) -> int:
        return self.members.replica

    def peer(self, node_num: int) -> SimNode | None:
        return self.cluster.coordinators[node_num - 1]

    def takes(self, node_num: int) -> bool:
        return self._host is not None

    def dropped(self) -> None:
        super().dropped()
        self.parts = None

    def skips_groups(self) -> bool:
        return self.cluster.profile.skips_groups

    def first_voters(self) -> tuple[int, ...]:
        return self.members.replicas

    async def join(self, member: CoordinatorMember, directory: SimDirectory) -> None:
        """Become a member of the cluster. Here, the identity is given."""

    async def serve(self, member: CoordinatorMember, groups: SimGroups, supervisor: Supervisor) -> None:
        """The rest of the process, once its tasks run."""
        await supervisor.wait()
        await asyncio.Event().wait()

    def _observed(self, machine: Machine) -> ObservedMachine:
        def digest() -> bytes:
            return machine.view().get(rows.HEAD) or b""

        return ObservedMachine(self.number, GROUP, machine, self.observer, digest)

    def _open_machine(self, store: MetadataStore) -> Machine:
        engine = self.durable.engine
        if current(engine, SPACE) is not None:
            return Machine.open(engine, SPACE, store.registry, failpoints=self.failpoints)
        if not self.first_voters():
            return Machine.create_empty(engine, SPACE, store.registry, failpoints=self.failpoints)
        members = Members(voters=self.first_voters())
        return Machine.create(engine, SPACE, store.registry, members=members, failpoints=self.failpoints)

    async def main(self, loop: SimLoop) -> None:
        self.known = KnownRoster(self.members, self.settings.data_dir, self.small_files)
        settings, clock, role, group, store = (
            self.settings,
            self.clock,
            Role(self.known),
            HostGroup(GROUP),
            MetadataStore(),
        )
        messages, replicas = wire.StateMessages(), self.cluster.replicas
        watchers = Watchers(
            store, messages, heartbeat_ms=settings.watch_heartbeat_ms, watchers_max=settings.watchers_max
        )
        pipeline = Pipeline(store, group, role, clock, commit_timeout_ms=settings.commit_timeout_ms)
        leadership = Leadership(
            store,
            pipeline,
            role,
            clock,
            timeouts=settings.timeouts(),
            check_ms=settings.liveness_check_ms,
            cluster_id=lambda: self.cluster.cluster_id,
            group_skip=GroupSkip(draw_skip(self.rng.randrange) if self.skips_groups() else 0),
            auto_grow=settings.auto_grow,
            random_id=lambda: self._ids.getrandbits(63),
        )
        planner_loop = PlannerLoop(
            store, pipeline, leadership, clock, settings.policy(), period_ms=settings.plan_every_ms
        )
        member = CoordinatorMember(
            self.known, role, group, store, pipeline, leadership, planner_loop, watchers,
            Forwarder(self.dial(), "coordinator", lambda: role.leader_address),
            messages, clock, WaitLimits(), lambda: LEVEL, has_internal_token=lambda _: True,
        )  # fmt: skip
        add = coordinator_pb2_grpc.add_CoordinatorServicer_to_server
        add(service.CoordinatorService(member), self.server)
        address_probe = AddressProbe(store, pipeline, leadership, self.dial(), clock)
        directory = SimDirectory(self)
        transport = self.transport = PeerTransport(self, directory, self.known.address)
        raft_pb2_grpc.add_RaftTransportServicer_to_server(transport.service, self.server)
        starts = NodeStarts(store, pipeline, leadership, lambda: transport.identify, clock)
        cluster = cluster_service.ClusterService(member, address_probe, starts)
        cluster_pb2_grpc.add_ClusterServicer_to_server(cluster, self.server)
        operator_pb2_grpc.add_OperatorServicer_to_server(
            operator_service.OperatorService(member, self.settings.recover_after_ms, self.settings.table_replicas),
            self.server,
        )
        tables_pb2_grpc.add_TablesServicer_to_server(tables_service.TablesService(member, replicas), self.server)
        staging = staged_tables_service.StagedTablesService(member, replicas)
        tables_pb2_grpc.add_StagedTablesServicer_to_server(staging, self.server)
        gateways = gateways_service.GatewaysService(member)
        gateways_pb2_grpc.add_GatewaysServicer_to_server(gateways, self.server)
        mirrors = mirrors_service.MirrorsService(member, replicas)
        mirror_pb2_grpc.add_MirrorsServicer_to_server(mirrors, self.server)
        spaces = namespaces_service.NamespacesService(member, replicas)
        tables_pb2_grpc.add_NamespacesServicer_to_server(spaces, self.server)
        access = access_service.AccessService(member, settings.watch_heartbeat_ms)
        access_pb2_grpc.add_AccessServicer_to_server(access, self.server)
        sizes_pb2_grpc.add_SizesServicer_to_server(sizes_service.SizesService(member), self.server)
        indexes_pb2_grpc.add_IndexesServicer_to_server(indexes_service.IndexesService(member), self.server)
        directory.start.listen_at(self.address)
        await self.join(member, directory)
        await transport.starts.check(directory.peers.numbers())
        await transport.starts.announce(directory.peers.numbers())
        machine = self._open_machine(store)
        self.host_waits = True
        driver = self.open_host(directory.identity.node_num, {GROUP: machine.applied_index()})
        groups = SimGroups(self, lambda number, made: self._observed(machine))
        known = set(self.host.groups())
        if GROUP in known:
            observed = self._observed(machine)
            driver.open_group(GROUP, observed)
            observed.report()
        self.shipping.opened(known)
        group.attach(groups)
        store.attach(machine.view)
        self.parts = Parts(store, leadership, machine, pipeline)
        groups.on_role(leadership.on_role)
        supervisor = await supervised("coordinator", self)
        supervisor.spawn("raft", groups.run())
        if GROUP not in known:
            await groups.create_group(GROUP, replica_id(directory.identity.node_num, 1), self.first_voters(), machine)
        supervisor.spawn("start", transport.starts.keep(directory.peers.numbers))
        supervisor.spawn("pipeline", pipeline.run())
        supervisor.spawn("leadership", leadership.run())
        supervisor.spawn("planner", planner_loop.run())
        supervisor.spawn("address_probe", address_probe.run())
        supervisor.spawn("starts", starts.run())
        await self.serve(member, groups, supervisor)
