"""A storage node of the simulated cluster: the parts of `flotta_storage.app` and its `Backend`, over a simulated host.

Gateways reach it over links, whose frames and answers are production's. Modelled: the identity file (durable when it is
written).
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from flotta_consensus.api import StateMachine
from flotta_consensus.core.clock_bounds import PeerClocks
from flotta_consensus.core.group import UndecidedApplied
from flotta_consensus.identity import DataDirectory
from flotta_consensus.levels import LEVEL
from flotta_native import FastPathLanes
from flotta_proto.flotta.raft_pb2_grpc import add_RaftTransportServicer_to_server
from flotta_proto.flotta.storage_pb2 import TXN, OperationFrame, Reply
from flotta_proto.flotta.storage_pb2_grpc import add_BackupsServicer_to_server, add_ShardsServicer_to_server
from flotta_proto.kvdb.kvstore_pb2_grpc import add_KVServiceServicer_to_server
from flotta_replica.machine import Machine
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_runtime.rpc.turns import Turns
from flotta_sim.checkers import SafetyViolation
from flotta_sim.cluster_node import ClusterNode, supervised
from flotta_sim.directory import SimDirectory
from flotta_sim.failpoints import ProcessKilled
from flotta_sim.groups import SimGroups
from flotta_sim.loop import SimLoop
from flotta_sim.node import SimNode
from flotta_sim.observed import ObservedMachine
from flotta_sim.peer_links import PeerTransport
from flotta_sim.wires import End
from flotta_storage.backend import Backend
from flotta_storage.backups.backups_service import BackupsService
from flotta_storage.calls.call_requests import Calls
from flotta_storage.calls.functions import Functions
from flotta_storage.cluster.hello import NodeRefused, ask_all, say_hello
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.command_registry import new_registry
from flotta_storage.core.limits import Limits
from flotta_storage.core.timed_ids import TIMED_PREFIX
from flotta_storage.history.directory import Files
from flotta_storage.history.files import FileLimits, HistoryFiles
from flotta_storage.locks.lock_requests import Locks
from flotta_storage.node_parts import NodeParts
from flotta_storage.queues.take_requests import Takes
from flotta_storage.queues.ticker import Ticker
from flotta_storage.reads.turn_reads import TurnReads
from flotta_storage.replicas.membership import MembershipClient
from flotta_storage.replicas.records import NodeRecords
from flotta_storage.replicas.replica_table import ReplicaTable
from flotta_storage.replicas.stamps import Stamps, SteadyClock
from flotta_storage.request_path import request_parts
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.connection import Connections
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.requests.hints import Hints
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.serving.fast_path_reads import FastPathReads
from flotta_storage.serving.kvservice import KvService
from flotta_storage.serving.request_handler import RequestHandler
from flotta_storage.serving.shards_service import ShardsService
from flotta_storage.settings import StorageSettings
from flotta_storage.upkeep.history_upkeep import record_to_files
from flotta_storage.upkeep.replica_manager import open_machines
from flotta_storage.views.view_requests import Views
from flotta_storage.watches.watch_requests import ShardWatches

from tests.simulation.worlds.cluster import splits
from tests.simulation.worlds.cluster.functions import FUNCTIONS, at_once
from tests.simulation.worlds.cluster.links import GatewayLink
from tests.simulation.worlds.cluster.stored_changes import ReportingReplicas
from tests.simulation.worlds.shards.store import digest_of

if TYPE_CHECKING:
    from collections.abc import Coroutine, Mapping, Sequence

    from tests.simulation.worlds.cluster.world import ClusterWorld


def _never_called() -> None:
    raise SafetyViolation("a node was stopped over its port")


class _Uncounted:
    """The simulator keeps no metrics."""

    def frame(self, requests: int) -> None:
        """One frame of requests."""

    def counted(self, requests: int) -> None:
        """Those of the next one that were in an earlier one."""

    def answered(self, replies: Sequence[Reply]) -> None:
        """Their answers."""

    def done(self, requests: int) -> None:
        """Requests that the native half has answered."""


class _LanesByHand:
    """The lanes of `flotta_native.FastPathLanes`, with the clock of the node."""

    def __init__(self, node: StorageProcess) -> None:
        self._node = node

    def open_lane(self, shard_id: str, group: int, **state: int) -> None:
        self._node.puts.open_lane(shard_id, group, now_us=self._node.now_ms * 1_000, **state)

    def open_gets(self, shard_id: str, group: int) -> None:
        self._node.puts.open_gets(shard_id, group, now_us=self._node.now_ms * 1_000)

    def close_lane(self, shard_id: str) -> None:
        self._node.puts.close_lane(shard_id)

    def close_to_parts(self, shard_id: str) -> None:
        self._node.puts.close_to_parts(shard_id)

    def close_lanes(self) -> None:
        self._node.puts.close_lanes()

    def in_work(self) -> tuple[int, int]:
        return self._node.puts.in_work()


class StorageProcess(ClusterNode):
    def __init__(self, cluster: ClusterWorld, number: int, settings: StorageSettings, name: str = "") -> None:
        super().__init__(cluster, number, name or settings.node_id, cluster.observer)
        self.settings = settings
        self.backend: Backend | None = None
        self.serves = False  # it is through with its start
        self.pauses_briefly = False  # so it answers every ping in time
        self.table = ReplicaTable()
        self.model = MapModel()
        self.peers = PeerClocks()
        self.steady = self._steady()
        self.stamps = self._stamps()
        self.handler: RequestHandler | None = None
        self.connections: Connections | None = None
        self.gets: FastPathReads
        self.links: dict[int, tuple[End, GatewayLink]] = {}  # of gateways
        self.history_files: tuple[Files, FileLimits] | None = None  # used from the next start on
        self.puts = FastPathLanes()

    # -- what the simulation asks ---------------------------------------------------------------------------------

    @property
    def node_num(self) -> int:
        return self.stored.identity.node_num

    def replica_of(self, group: int) -> int:
        if self.backend is None:
            raise SafetyViolation(f"{self.name} leads group {group} before it serves")
        return self.backend.manager.state.replicas[group].replica

    def peer(self, node_num: int) -> SimNode | None:
        address = self.backend.address_of(node_num) if self.backend is not None else None
        endpoint = self.cluster.wires.endpoints.get(address or "")
        return endpoint if isinstance(endpoint, StorageProcess) and not endpoint.gone else None

    def takes(self, node_num: int) -> bool:
        return self._host is not None and self.backend is not None and self.node_num == node_num

    def take_frame(self, source: ClusterNode, frame: bytes) -> None:
        self.peers.heard(source.stored.identity.node_num, source.reported_ms(), self.elapsed_ms())
        super().take_frame(source, frame)

    def reported_ms(self) -> int:
        return self.steady.now_ms()

    def _steady(self) -> SteadyClock:
        return SteadyClock(self.clock, self.cluster.profile.clocks.believed_after_ms)

    def _stamps(self) -> Stamps:
        return Stamps(self.steady, self.peers, self.settings.clock_skew_max_ms, self.name)

    def dropped(self) -> None:
        super().dropped()
        self.backend = None
        self.serves = False
        self.handler = None
        self.connections = None
        self.model = MapModel()
        self.table = ReplicaTable()
        self.links = {}
        self.puts = FastPathLanes()

    def classify_exit(self, error: BaseException) -> BaseException:
        """A node that was taken off the map is refused, and exits. All others must be let in."""
        if isinstance(error, NodeRefused) and self.settings.node_id in self.cluster.map_rules.newest.gone:
            self.dismissed = True
            self.world.transcript.count("nodes_dismissed")
            return ProcessKilled("the cluster does not take it any more")
        return error

    def linked(self, end: End, greeting: Any) -> None:
        if self.handler is None or self.connections is None:
            end.close()
        else:
            number = len(self.links) + 1
            self.puts.add_link(number)
            gateway = GatewayLink(end, self.handler, self.connections, number, self._sorted, self.gets)
            self.links[number] = (end, gateway)

    def _sorted(self, link: int, frame: bytes) -> bytes:
        rest = self.puts.frame(self.host, link, frame, self.now_ms * 1_000)
        if len(rest) < len(frame):
            self.world.transcript.count("frames_without_python")
            self.world.transcript.count("ids_known_to_be_new", frame.count(TIMED_PREFIX) - rest.count(TIMED_PREFIX))
            self.wake()
        return rest

    def _counted(self, applied: UndecidedApplied) -> UndecidedApplied:
        def count(group: int, operations: bytes, results: Mapping[int, Any]) -> bytes:
            for operation in OperationFrame.FromString(operations).operations:
                self.world.transcript.count("undecided_txns" if operation.kind == TXN else "undecided_writes")
            return applied(group, operations, results)

        return count

    def answered(self, link: int, frame: bytes, is_request: bool) -> None:
        """By the Raft host."""
        end, gateway = self.links[link]
        if is_request:
            asked = bool(OperationFrame.FromString(frame).barriers)
            self.world.transcript.count("gets_with_a_barrier" if asked else "requests_given_back")
            self.world.transcript.count("ids_known_to_be_new", -frame.count(TIMED_PREFIX))
            if self.loop is not None:
                self.loop.call_soon(gateway.take, frame)  # the host is in the middle of a turn
        else:
            self.world.transcript.count("answers_of_the_host")
            end.send(frame)

    # -- the process ----------------------------------------------------------------------------------------------

    def _observed(self, group: int, machine: StateMachine) -> StateMachine:
        if not isinstance(machine, Machine):
            raise TypeError("a replica is a Machine")
        splits.check_new_replica(self, group, machine)
        return ObservedMachine(self.number, group, machine, self.observer, lambda: digest_of(machine))

    async def main(self, loop: SimLoop) -> None:
        settings, clock, turns = self.settings, self.clock, Turns()
        directory = SimDirectory(self)
        self.model = model = MapModel(directory.identity.cluster_id)
        is_followed = self.cluster.profile.cross_shard
        self.table = replicas = ReportingReplicas(self.cluster.cross_shard.changes) if is_followed else ReplicaTable()
        self.peers = PeerClocks()
        link = CoordinatorLink(settings.coordinators, self.dial())
        asker = MembershipClient(self.dial())
        self.steady = self._steady()
        self.stamps = stamps = self._stamps()
        if self.history_files is not None:
            files = HistoryFiles(
                *self.history_files,
                stamps.now_ms,
                lambda read, done: loop.call_soon(lambda: done(read())),
                lambda problem: self.world.transcript.note(self.name, problem),
            )
            record_to_files(replicas, files, lambda: model.map.cluster_id)
        budget = Budget(settings.operations_max, settings.operation_bytes_max)
        deadlines = Deadlines(settings.operation_timeout_ms, settings.operation_timeout_max_ms)
        account = DiskAccount(None, clock)
        hints = Hints(model, settings.node_id, account)
        uncounted = _Uncounted()
        work = ShardAccess(
            replicas, hints, stamps, budget, Limits(settings.value_bytes_max), deadlines, lambda _: LEVEL
        )
        self.handler = handler = RequestHandler(work, uncounted)
        self.connections = Connections(budget, uncounted)
        self.gets = FastPathReads(work)
        shards = ShardsService(handler, handler, replicas, self.connections, self.stamps)
        add_ShardsServicer_to_server(shards, self.server)
        backups = BackupsService(replicas, hints, stamps.of)
        add_BackupsServicer_to_server(backups, self.server)
        kv_service = KvService(handler, handler, budget, uncounted, model, directory.identity, _never_called)
        add_KVServiceServicer_to_server(kv_service, self.server)
        transport = self.transport = PeerTransport(self, directory, self._address_of)
        add_RaftTransportServicer_to_server(transport.service, self.server)
        supervisor = await supervised("storage", self)
        directory.start.listen_at(self.address)
        known = directory.identity.node_num != 0
        if not known:
            await self._introduce(directory, link, model)
        parts = NodeParts(
            *(settings, directory, link, asker, model, replicas, clock, stamps, self.failpoints, turns, self.address),
            lambda _: LEVEL,
            account,
        )
        self.backend = backend = self._open_backend(parts)
        splits.pace(self, backend.copies)
        if known:
            await self._unless_copy(directory, ask_all(link, directory, settings.zone, transport.starts))
        await transport.starts.announce(directory.peers.numbers())
        await backend.run(supervisor)
        shards.backend = backend
        work.groups = backups.host = backend.host
        reads, scans = TurnReads(work, turns.soon), ShardScanner(work, loop.call_soon)
        calls = Calls(work, Functions(FUNCTIONS, 1_000), at_once)
        supervisor.spawn("calls", calls.run())
        views = Views(work, scans, handler.pauses, loop.call_later)
        locks = Locks(work, loop.call_later)
        watches = ShardWatches(work, turns.soon, loop.call_later)
        backend.host.on_role(watches.role_changed)
        takes = Takes(work, turns.soon, loop.call_later)
        backend.host.on_role(takes.role_changed)
        if self.cluster.profile.ticks_schedules:
            supervisor.spawn("schedules", Ticker(work, backend.notices).run())
        backend.host.on_fast_path(handler.fast_path_applied)
        backend.host.on_undecided(self._counted(handler.undecided_applied))
        self.gets.attach(scans)
        handler.open_lanes(_LanesByHand(self))
        handler.attach(reads, scans, request_parts(work, handler.locked, calls, views, locks, watches, takes))
        self.serves = True
        if known:
            supervisor.spawn("hello", self._unless_copy(directory, self._introduce(directory, link, model)))
        supervisor.spawn("start", transport.starts.keep(directory.peers.numbers))
        await supervisor.wait()
        await asyncio.Event().wait()

    @staticmethod
    async def _unless_copy(directory: DataDirectory, work: Coroutine[Any, Any, None]) -> None:
        try:
            await work
        except NodeRefused as refused:
            if refused.superseded:
                directory.start.withdraw()
            raise

    async def _introduce(self, directory: DataDirectory, link: CoordinatorLink, model: MapModel) -> None:
        answer = await say_hello(link, directory, self.settings.zone, self.table.votes)
        directory.adopt(answer.cluster_id, answer.node_num)
        model.join(answer.cluster_id)

    def _address_of(self, node_num: int) -> str | None:
        return self.backend.address_of(node_num) if self.backend is not None else None

    def _open_backend(self, parts: NodeParts) -> Backend:
        engine, directory = self.durable.engine, parts.directory
        identity = directory.identity
        records = NodeRecords.open(
            engine,
            node_id=identity.node_id,
            node_num=identity.node_num,
            cluster_id=identity.cluster_id,
            formed=directory.formed,
        )
        registry = new_registry()
        machines = open_machines(engine, records, registry, self.failpoints)
        self.host_waits = True
        driver = self.open_host(
            identity.node_num,
            {group: machine.applied_index() for group, machine in machines.items()},
            apply_delay_ms=self.world.raft.apply_delay_ms,
        )
        known = set(self.host.groups())
        if known - machines.keys():
            raise SafetyViolation(
                f"{self.name}: groups {sorted(known - machines.keys())} are in the log without a state"
            )
        driver.on_answer = self.answered
        observed = {group: self._observed(group, machines[group]) for group in sorted(known)}
        for group, machine in observed.items():
            driver.open_group(group, machine)
            if isinstance(machine, ObservedMachine):
                machine.report()
        self.shipping.opened(known)
        return Backend(parts, engine, records, registry, machines, SimGroups(self, self._observed))
