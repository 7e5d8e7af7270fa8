"""A storage node from startup to shutdown: `await start(settings)` serves until `stop()`.

The coordinators are asked once for their cluster. Then the ports are bound, so that probes and peers get an answer. A
node with a new data directory then waits until a coordinator has admitted it and numbered it. A known node first asks
coordinators and peers whether it is a copy. Then it starts serving, whether they answer or not, and says hello to the
coordinators meanwhile. Before a node stops, it tries to hand its leaderships to other nodes, unless one of its
components has failed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from functools import partial
from typing import Any, TypeVar

from flotta_cluster.features import FLOOR
from flotta_cluster.health.health_call import PROBLEM
from flotta_cluster.health.kinds import INTERNAL_TOKEN_REJECTED, PLAINTEXT_ACCEPTED
from flotta_consensus import failpoints, floor_check
from flotta_consensus.api import Failpoints
from flotta_consensus.group_host import GroupHost
from flotta_consensus.identity import DataDirectory, IdentityError
from flotta_consensus.levels import DirectoryLevels
from flotta_consensus.lost_files import watch_files
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.failpoints import FAILPOINTS as EMBEDDED_FAILPOINTS
from flotta_runtime.clock import SYSTEM_CLOCK, Clock
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.monitoring.release_levels import ReleaseLevels
from flotta_runtime.monitoring.tracing import open_tracer
from flotta_runtime.network.connect_failures import ConnectFailures
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.process.disk_watch import DiskWatch
from flotta_runtime.process.log_sync_metrics import LogSyncMetrics
from flotta_runtime.process.tasks import Supervisor
from flotta_runtime.readiness import follow_readiness
from flotta_runtime.rpc.server import CALLS_MAX, REQUEST_BYTES_MAX, GrpcServer, build_server, service_of
from flotta_runtime.security import exposure
from flotta_runtime.security.token_file_watch import TokenFileWatch
from flotta_runtime.stats.log_disk import LogDiskStats
from flotta_runtime.stats.recorder import StatsRecorder
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.certificate_times import CERTIFICATE_KINDS, CertificateTimes
from flotta_runtime.tls.tls_watch import follow_files
from flotta_runtime.web.server import HttpServer, status_server

from flotta_storage.backend import Backend, open_backend
from flotta_storage.calls.functions import load
from flotta_storage.cluster.hello import NodeRefused, ask_all, say_hello
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.disk import ballast
from flotta_storage.disk.full_disk import close_engine
from flotta_storage.metrics.size_reports import UsageMeter
from flotta_storage.node_network import NodeNetwork
from flotta_storage.node_parts import NodeParts
from flotta_storage.queues.monitor import QueueMonitor
from flotta_storage.replicas.replica_table import ReplicaTable
from flotta_storage.replicas.stamps import Stamps
from flotta_storage.request_path import RequestPath
from flotta_storage.self_check.service import SelfCheckService
from flotta_storage.serving.node_stats import NodeStats
from flotta_storage.settings import StorageSettings
from flotta_storage.upkeep.replica_manager import FAILPOINTS

DATA_SERVICES = ("flotta.storage.v1.Shards", "kvdb.kvstore.KVService")  # not healthy before the node is ready

T = TypeVar("T")

_STREAM_GRACE_MS = 300


class StorageNode:
    """A storage node; made by `start`."""

    def __init__(self, settings: StorageSettings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self._log = get_logger("storage", node=settings.node_id)
        functions = load(settings.functions, settings.function_ms)
        self._failpoints = failpoints.from_environment(extra=(*EMBEDDED_FAILPOINTS, *FAILPOINTS))
        self.directory = _open_directory(settings, self._failpoints)
        self.stored_levels = DirectoryLevels()  # `start` opens those of the directory
        self._disk = DiskWatch(self.directory.path, settings.disk_reserve_bytes, clock)
        self._account = DiskAccount(self._disk, clock)
        self.metrics = Metrics("storage", settings.node_id)
        self.model = MapModel(self.directory.identity.cluster_id)
        self.replicas = ReplicaTable(settings.history_bytes)
        self.backend: Backend | None = None
        network = NodeNetwork(settings, self.directory, clock, self._failpoints, self._account, self._address_of)
        self._network = network
        self._token_file = TokenFileWatch(settings)
        self._certificates = CertificateTimes(network.tls, self.metrics)
        self._stamps = Stamps(
            network.clock, network.transport.peer_clocks, settings.clock_skew_max_ms, settings.node_id
        )
        self._tracer = open_tracer(settings.otlp_endpoint, "storage", self.metrics, settings.node_id)
        self._requests = RequestPath(
            settings,
            functions,
            self.model,
            self.replicas,
            self._stamps,
            self.metrics,
            self._tracer,
            network,
            self._account,
        )
        self.handler = self._requests.handler
        self._stats = StatsRecorder()
        self._stats.watch(NodeStats(self._requests.telemetry, self.replicas, self._stamps).measure)
        self._server = self._new_server()
        self._supervisor = Supervisor("storage")
        self._http: HttpServer | None = None
        self._stopping: asyncio.Task[None] | None = None
        self.port = 0
        self.http_port = 0

    def _new_server(self) -> GrpcServer:
        settings = self._settings
        return build_server(
            [
                *self._requests.services(self.directory.identity, self.request_stop),
                service_of(self._network.transport.service),
                service_of(self._stats),
                service_of(SelfCheckService(self.replicas, self.directory.path, lambda: self.backend)),
            ],
            listen=settings.listen,
            token=self._network.access,
            value_bytes_max=settings.value_bytes_max,
            # Greater than the budget of requests, so that the budget refuses first, with RATE_LIMITED.
            calls_max=max(CALLS_MAX, 2 * settings.operations_max),
            request_bytes_max=max(REQUEST_BYTES_MAX, 2 * settings.operation_bytes_max),
            metrics=self.metrics,
            tls=self._network.tls,
            links=self._network.links.hub,
            turns=self._network.turns,
        )

    @property
    def address(self) -> str:
        """host:port under which others reach this node."""
        return self._settings.advertised(self.port)

    async def start(self) -> None:
        """Bind the ports, join the cluster if the data directory is new, open the replicas, and serve."""
        await self._supervisor.start()
        if self._settings.internal_token_file is not None:
            self._supervisor.spawn("token file", self._token_file.run())
        if self._network.tls is not None:
            self._supervisor.spawn("tls files", follow_files(self._network.tls))
        self._supervisor.spawn("links", self._network.links.run())
        self._supervisor.spawn("figures", self._stats.run(), critical=False)
        try:
            await self._open_levels()
            await self._network.coordinators.check()
            self._supervisor.spawn("coordinators", self._network.coordinators.run())
            await self._bind_ports()
            await self._join_and_serve()
        except BaseException:
            await self._take_down()
            raise

    async def wait(self) -> None:
        """Return once the node has stopped; raise if a part of it failed."""
        await self._supervisor.wait()
        if self._stopping is not None:
            await asyncio.shield(self._stopping)

    async def stop(self) -> None:
        """Hand leaderships over and answer the requests in work, as far as there is time, and close everything. Safe to
        call more than once."""
        await asyncio.shield(self.request_stop())

    def request_stop(self) -> asyncio.Task[None]:
        """Begin to stop, without waiting for the end."""
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._stop(), name="storage.stop")
        return self._stopping

    async def _open_levels(self) -> None:
        network = self._network
        addresses = (
            *network.coordinators.addresses.candidates(),
            *floor_check.recorded_addresses(self.directory.peers),
        )
        await floor_check.check_peers(self.directory.stored, addresses, network.dial)
        try:
            self.stored_levels = DirectoryLevels.open(self.directory, hold=self._settings.hold_upgrade)
        except IdentityError as error:
            raise StartupError(str(error)) from error
        network.transport.levels.limit = self.stored_levels

    async def _bind_ports(self) -> None:
        self.port = await self._server.start(waiting=DATA_SERVICES)
        http_tls = self._network.tls if self._settings.http_tls else None
        http_listen = self._settings.http_address(self.port)
        access = self._settings.metrics_access(http_listen)
        http = status_server(self.metrics, self._readiness, http_listen, http_tls, access)
        self.http_port = await http.start()
        self._http = http
        plain_http = "" if self._settings.has_chosen_http_tls else http.listen
        exposure.log_exposure("storage", self._network.tls, http=plain_http)
        self._supervisor.spawn("grpc health", follow_readiness(self._server, DATA_SERVICES, self._readiness))

    async def _join_and_serve(self) -> None:
        starts = self._network.transport.starts
        known = self.directory.identity.node_num != 0
        if not known:
            await starts.listen_at(self.address)
            await self._join()
        parts = self._node_parts()
        # This thread ends afterwards, unlike those of asyncio. The allocator returns the memory of the log's entries
        # to the thread that read them, so an idle one would keep it for good.
        self.backend = await to_thread(open_backend, parts, self._network.transport, self._disk)
        if known:
            await starts.listen_at(self.address)
            await self._unless_copy(
                ask_all(self._network.coordinator_link, self.directory, self._settings.zone, starts)
            )
        peers = self.directory.peers
        await starts.announce(peers.numbers())  # a new node has its address on disk by now
        await self._serve(self.backend, parts)
        if known:
            self._supervisor.spawn("hello", self._unless_copy(self._join()))
        self._supervisor.spawn("start", starts.keep(lambda: self.model.present(peers.numbers())))
        # Without a map, the nodes that this one has met.
        checks = self._network.transport.check_links(lambda: self.model.view.numbers or peers.numbers())
        self._supervisor.spawn("idle links", checks)

    def _node_parts(self) -> NodeParts:
        network = self._network
        return NodeParts(
            settings=self._settings,
            directory=self.directory,
            link=network.coordinator_link,
            asker=network.membership,
            model=self.model,
            replicas=self.replicas,
            clock=self._clock,
            stamps=self._stamps,
            failpoints=self._failpoints,
            turns=network.turns,
            address=self.address,
            levels=network.transport.levels.least,
            disk_account=self._account,
            unreachable=network.unreachable,
            explain_failures=ConnectFailures(network.tls).explain,
            reached_coordinators=lambda: network.coordinators.reached,
            roster_version=lambda: network.roster_file.stored.version,
            stored_levels=self.stored_levels,
        )

    async def _unless_copy(self, work: Coroutine[Any, Any, T]) -> T:
        """The result of `work`. If the coordinators refuse this data directory as a copy, its start does not count."""
        try:
            return await work
        except NodeRefused as refused:
            if refused.superseded:
                self.directory.start.withdraw()
            raise

    async def _join(self) -> None:
        """Say hello to the coordinators, and take the cluster and the number that they name."""
        await self._network.cluster.decided()
        answer = await say_hello(
            self._network.coordinator_link, self.directory, self._settings.zone, self.replicas.votes
        )
        if answer.used_level < FLOOR and floor_check.needs_check(self.directory.stored):
            raise NodeRefused(floor_check.UNFINISHED)  # the coordinators did not answer the check at the start
        try:
            self.directory.adopt(answer.cluster_id, answer.node_num)
        except IdentityError as error:
            raise NodeRefused(str(error)) from error
        self.stored_levels.follow(used=answer.used_level)
        self._network.cluster.join(answer.cluster_id)
        self._network.cluster.is_certain = True
        self.model.join(answer.cluster_id)

    async def _serve(self, backend: Backend, parts: NodeParts) -> None:
        for kind in CERTIFICATE_KINDS:
            backend.notices.add(kind, partial(self._certificates.notice, kind))
        backend.notices.add(INTERNAL_TOKEN_REJECTED, lambda: "".join(self._token_file.notices().values()))
        backend.notices.add(PLAINTEXT_ACCEPTED, lambda: "".join(exposure.plaintext_notices(self._network.tls).values()))
        backend.heartbeats.on_failure = partial(self._server.report, PROBLEM)
        await backend.run(self._supervisor)
        assert isinstance(backend.engine, RocksEngine) and isinstance(backend.host, GroupHost)
        checks = (self.directory.find_lost_file, backend.host.find_lost_file, backend.engine.find_lost_file)
        self._supervisor.spawn("files", watch_files(*checks))
        self._requests.telemetry.watch_backend(
            backend, self.replicas, self.model.table_name, armada=self._settings.regatta_metrics
        )
        queues = QueueMonitor(parts, backend.host.is_leader, backend.notices)
        self.metrics.registry.register(queues)
        self._supervisor.spawn("queue statistics", queues.run(), critical=False)
        LogSyncMetrics(self.metrics, backend.host.sync_times)
        ReleaseLevels(self.metrics, self._network.transport.levels.by_name)
        if (disk := backend.disk) is not None:
            disk.add_to(self.metrics, free="flotta_storage_disk_free_bytes", total="flotta_storage_disk_bytes")
            backend.sizes.usage = UsageMeter(disk, self._clock)
            self._stats.watch(lambda _: {"led": backend.health.led})
            self._stats.watch(LogDiskStats(backend.host.sync_times, disk, lambda: backend.health.log_bytes).measure)
            check = partial(self._check_disk, disk, backend)
            self._supervisor.spawn("disk", disk.run(backend.host.sync_times, check))
            self._supervisor.spawn("ballast", ballast.create_when_needed(disk, self._account), critical=False)
        self._requests.open(backend, self._supervisor)

    def _check_disk(self, disk: DiskWatch, backend: Backend) -> None:
        backend.report_disk_state()
        self._requests.check_disk(disk, backend)

    async def _stop(self) -> None:
        half_ms = self._settings.stop_timeout_ms // 2
        if self.backend is not None and self._supervisor.failure is None:
            left = await self.backend.duties.hand_over(half_ms)
            if left:
                self._log.info("stopping as a leader", shards=left)
            try:
                await asyncio.to_thread(self.directory.start.record_clean_stop)
            except OSError as error:
                self._log.warning("the next start will count as one after a crash", reason=str(error))
        await self._requests.leave()
        await self._take_down()

    async def _take_down(self) -> None:
        """Close what is open: requests first, then replication, then files."""
        # Requests in work may still need other nodes. So the Raft links to these, which never end by themselves, are
        # ended last. Gateways that are still connected have their requests refused meanwhile, which leaves no doubt.
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._server.stop(_STREAM_GRACE_MS))
            if self.backend is not None:
                await self.backend.host.settled(_STREAM_GRACE_MS)
            self._network.transport.end_streams()
        if self._http is not None:
            await self._http.stop()
        await self._supervisor.stop()  # before the host, which no task may find closed
        self._requests.close()
        if self._tracer is not None:
            await self._tracer.close()
        if self.backend is not None:
            await self.backend.close()
        await self._network.close()
        if self.backend is not None:
            await asyncio.to_thread(close_engine, self.backend.engine)
        self.directory.close()

    def _address_of(self, node_num: int) -> str | None:
        return self.backend.address_of(node_num) if self.backend is not None else None

    def _readiness(self) -> tuple[bool, str]:
        if self._stopping is not None:
            return False, "the node is stopping"
        if self.backend is None:
            is_known = self.directory.identity.node_num != 0
            return False, "the node is opening its data" if is_known else "no coordinator has admitted this node yet"
        if self.backend.heartbeats.removed:
            return False, self.backend.heartbeats.removed
        ready, reason = self.backend.health.readiness()
        return ready, f"{reason}; {self.handler.no_puts}" if self.handler.no_puts else reason


def _open_directory(settings: StorageSettings, points: Failpoints) -> DataDirectory:
    ballast.release_if_full(settings.data_dir)
    try:
        return DataDirectory.open(settings.data_dir, settings.node_id, failpoints=points)
    except IdentityError as error:
        raise StartupError(str(error)) from error


async def start(settings: StorageSettings, clock: Clock = SYSTEM_CLOCK) -> StorageNode:
    node = StorageNode(settings, clock)
    await node.start()
    return node
