"""A running coordinator: a member of the coordinators' group (`flotta_replica.node`), with its services and tasks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from flotta_cluster.health.cluster_finding import finding_of
from flotta_cluster.health.kinds import DISK_FILLING, LOG_SYNC_HANGS, LOG_SYNCS_SLOW, PEERS_OUTDATED
from flotta_consensus import floor_check
from flotta_consensus.group_host import GroupHost
from flotta_consensus.identity import IdentityError
from flotta_consensus.levels import DirectoryLevels
from flotta_consensus.peer_identity import Identify
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_replica.node.forwarding import Forwarder
from flotta_replica.node.group_node import GroupNode, NodeOptions
from flotta_replica.node.member_changes import MemberChanges
from flotta_runtime.clock import SYSTEM_CLOCK, Clock
from flotta_runtime.errors import StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.monitoring.release_levels import ReleaseLevels
from flotta_runtime.network.connect_failures import ConnectFailures
from flotta_runtime.process.disk_watch import DiskWatch
from flotta_runtime.process.log_sync_metrics import LogSyncMetrics
from flotta_runtime.readiness import follow_readiness
from flotta_runtime.rpc.server import GrpcService, service_of
from flotta_runtime.security import exposure
from flotta_runtime.security.loopback import is_exposed
from flotta_runtime.security.method_access import Access
from flotta_runtime.security.token_file_watch import TokenFileWatch
from flotta_runtime.stats.log_disk import LogDiskStats
from flotta_runtime.stats.recorder import StatsRecorder
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.certificate_times import CertificateTimes
from flotta_runtime.web.server import HttpServer, status_server

from flotta_coordinator import wire
from flotta_coordinator.api import (
    access_service,
    cluster_service,
    gateways_service,
    indexes_service,
    machines_service,
    mirrors_service,
    namespaces_service,
    operator_service,
    raft_service,
    recovery_service,
    roster_service,
    service,
    sizes_service,
    split_switch,
    staged_tables_service,
    tables_service,
    upgrades_service,
)
from flotta_coordinator.archive_monitor import monitor_archives
from flotta_coordinator.core.health.failure_detector import ReportedNotice
from flotta_coordinator.core.recovery.coordinator_transitions import is_founder
from flotta_coordinator.group import GROUP
from flotta_coordinator.group_skip import GroupSkip, draw_skip
from flotta_coordinator.known_roster import KnownRoster
from flotta_coordinator.kvdb_admins import COORDINATOR_RULES
from flotta_coordinator.leader_findings import leader_findings
from flotta_coordinator.leadership import Leadership
from flotta_coordinator.map_streams import Watchers
from flotta_coordinator.member import CoordinatorMember, WaitLimits
from flotta_coordinator.metrics.cluster_metrics import ClusterMetrics
from flotta_coordinator.metrics.findings_metrics import Facts, FindingsMetrics
from flotta_coordinator.node_starts import NodeStarts
from flotta_coordinator.pipeline import Pipeline
from flotta_coordinator.planner_loop import PlannerLoop
from flotta_coordinator.probes.address_probe import AddressProbe
from flotta_coordinator.probes.blocked_processes import find_blocked_processes
from flotta_coordinator.probes.peer_reports import poll_peers
from flotta_coordinator.recovery.coordinator_recovery import QuorumRecovery
from flotta_coordinator.recovery.founding import coordinator_kind
from flotta_coordinator.recovery.member_changes import wanted
from flotta_coordinator.recovery.spare import wait_as_spare
from flotta_coordinator.roster.auto_grow import AutoGrow
from flotta_coordinator.roster.roster_changes import RosterChanges
from flotta_coordinator.self_check.checker import SelfChecker
from flotta_coordinator.settings import CoordinatorSettings
from flotta_coordinator.size_totals import SizeMetrics
from flotta_coordinator.stats import CoordinatorStats
from flotta_coordinator.store import MetadataStore
from flotta_coordinator.stored_nodes import SPACE, stored_node_addresses
from flotta_coordinator.upgrades import Upgrades


class CoordinatorApp:
    """A running coordinator.

    Create it, then `await launch()` and `await formed()`. `process.run.main` calls `wait()` and `stop()`.
    """

    def __init__(
        self, settings: CoordinatorSettings, *, clock: Clock = SYSTEM_CLOCK, wait_limits: WaitLimits | None = None
    ) -> None:
        self.settings = settings
        self.metrics = Metrics(settings.service, settings.node_id)
        self._clock = clock
        self._log = get_logger("coordinator", node=settings.node_id)
        self._coordinators = KnownRoster(
            settings.coordinators(), settings.data_dir, checks_peers=not (settings.auto_grow or settings.join)
        )
        self._tls = settings.tls()
        self._token_file = TokenFileWatch(settings)
        self._certificates = CertificateTimes(self._tls, self.metrics)
        options = NodeOptions(
            data_dir=settings.data_dir,
            space=SPACE,
            group=GROUP,
            tokens=settings.tokens(),
            tls=self._tls,
            election_timeout_ms=settings.election_timeout_ms,
            heartbeat_ms=settings.raft_heartbeat_ms,
            stop_timeout_ms=settings.stop_timeout_ms,
        )
        kind = coordinator_kind(self._coordinators)
        self.node = GroupNode(settings.coordinators(), kind, options, clock, self._coordinators)
        self._role = self.node.role
        self.store = MetadataStore()
        messages = wire.StateMessages(auto_grow=settings.auto_grow)
        self._watchers = Watchers(
            self.store, messages, heartbeat_ms=settings.watch_heartbeat_ms, watchers_max=settings.watchers_max
        )
        self._pipeline = Pipeline(
            self.store, self.node.group, self._role, clock, commit_timeout_ms=settings.commit_timeout_ms
        )
        self._leadership = Leadership(
            self.store,
            self._pipeline,
            self._role,
            clock,
            timeouts=settings.timeouts(),
            check_ms=settings.liveness_check_ms,
            cluster_id=lambda: self.node.directory.identity.cluster_id,
            group_skip=GroupSkip(draw_skip()),
            auto_grow=settings.auto_grow,
        )
        self._planner_loop = PlannerLoop(
            self.store,
            self._pipeline,
            self._leadership,
            clock,
            settings.policy(),
            period_ms=settings.plan_every_ms,
        )
        self._forwarder = Forwarder(self.node.dial, "coordinator", lambda: self._role.leader_address)
        self._address_probe = AddressProbe(self.store, self._pipeline, self._leadership, self.node.dial, clock)
        self._starts = NodeStarts(self.store, self._pipeline, self._leadership, self._identify, clock)
        self.checker = SelfChecker(
            self.store, self._leadership, self.node.dial, self._pipeline.now_ms, settings.check_every
        )
        self._http: HttpServer | None = None
        self._stopped = False
        self.member = CoordinatorMember(
            self._coordinators,
            self._role,
            self.node.group,
            self.store,
            self._pipeline,
            self._leadership,
            self._planner_loop,
            self._watchers,
            self._forwarder,
            messages,
            clock,
            wait_limits or WaitLimits(),
            self._level,
            Access(*options.tokens).accepts,
            checker=self.checker,
            may_be_open=self._tls is None and (settings.allow_anonymous or not is_exposed(settings.listen)),
        )
        self._recorder = StatsRecorder(clock)
        self._recovery = QuorumRecovery(self.member, self.node.dial, lambda: self.node.directory.identity)
        self._roster_changes = RosterChanges(self.member, self._recovery)
        self._upgrades = Upgrades(self.member, self._recovery, self.node.level)

    # --- life -------------------------------------------------------------------------------------------------------

    async def launch(self) -> None:
        """Bind the ports and begin. Returns while a first start may still wait for the other coordinators."""
        self.node.open()
        try:
            self._coordinators.load()
            await self._open_levels()
            services = self._services()
            waiting = tuple(
                name for _, servicer, name in services if not isinstance(servicer, recovery_service.RecoveryService)
            )
            server = await self.node.listen(
                services, self.settings.listen, waiting=waiting, rules=COORDINATOR_RULES, metrics=self.metrics
            )
            http_tls = self._tls if self.settings.http_tls else None
            http_listen = self.settings.http_address(server.port)
            access = self.settings.metrics_access(http_listen)
            http = status_server(self.metrics, self.readiness, http_listen, http_tls, access)
            self._http = http
            await http.start()
            plain_http = "" if self.settings.has_chosen_http_tls else http.listen
            exposure.log_exposure("coordinator", self._tls, http=plain_http)
            self._add_metrics()
            await self.node.start_tasks()
            self.node.tasks.spawn("figures", self._recorder.run(), critical=False)
            self.node.tasks.spawn("health", follow_readiness(server, waiting, self.readiness))
            if self.settings.internal_token_file is not None:
                self.node.tasks.spawn("token file", self._token_file.run())
            self.node.tasks.spawn("form", self._form())
        except BaseException:
            await self.stop()
            raise

    async def formed(self) -> None:
        """Return once this coordinator is a member of its cluster. StartupError if it may not be one."""
        await self.node.until_formed()

    async def wait(self) -> None:
        """Return when it has stopped; raises the error that ended it."""
        await self.node.wait()

    async def stop(self) -> None:
        """Stop gracefully. May be called at any time, and again."""
        if self._stopped:
            return
        self._stopped = True
        await self.node.leave()
        self._watchers.close()
        await self.node.stop_serving()
        if self._http is not None:
            await self._http.stop()
        await self.node.close()
        await self._forwarder.close()
        await self._recovery.close()

    # --- state for other parts ---------------------------------------------------------------------------------------

    @property
    def port(self) -> int:
        return 0 if self.node.server is None else self.node.server.port

    @property
    def http_port(self) -> int:
        return 0 if self._http is None else self._http.port

    @property
    def is_leader(self) -> bool:
        """Does it lead, and has its `LeaderSession` begun?"""
        return self._leadership.session is not None

    def readiness(self) -> tuple[bool, str]:
        """Ready means that a leader is known, and that the local state was up to date a short while ago. If this is the
        leader, it must also be able to serve."""
        if trouble := self.node.trouble():
            return False, trouble
        if self._role.is_leader and (outdated := self._leadership.outdated):
            return False, outdated
        if self._role.is_leader and not self.is_leader:
            return False, "is the leader, but is not ready to serve yet"
        return True, "leads" if self._role.is_leader else f"follows {self._role.leader_id}"

    # --- inside -----------------------------------------------------------------------------------------------------

    def _services(self) -> list[GrpcService]:
        member = self.member
        settings = self.settings
        servicers = (
            service.CoordinatorService(member),
            cluster_service.ClusterService(member, self._address_probe, self._starts),
            operator_service.OperatorService(member, settings.recover_after_ms, settings.table_replicas),
            tables_service.TablesService(member, settings.table_replicas),
            staged_tables_service.StagedTablesService(member, settings.table_replicas),
            namespaces_service.NamespacesService(member, settings.table_replicas),
            mirrors_service.MirrorsService(member, settings.table_replicas),
            access_service.AccessService(member, settings.watch_heartbeat_ms),
            gateways_service.GatewaysService(member),
            sizes_service.SizesService(member),
            indexes_service.IndexesService(member),
            raft_service.KvdbRaftService(member),
            recovery_service.RecoveryService(member, self._recovery),
            roster_service.RosterService(member, self._roster_changes),
            machines_service.MachinesService(member, self._roster_changes),
            upgrades_service.UpgradesService(member, self._upgrades),
            self._recorder,
        )
        return [service_of(servicer) for servicer in servicers]

    async def _open_levels(self) -> None:
        directory = self.node.directory
        if floor_check.needs_check(directory.stored):
            peers = (address for name, address in self._coordinators.members if name != self.settings.node_id)
            nodes = await to_thread(stored_node_addresses, directory.path)
            await self.node.check_floor((*peers, *self.settings.join, *nodes), has_holds=True)
        try:
            self.member.stored_levels = DirectoryLevels.open(directory, hold=self.settings.hold_upgrade)
        except IdentityError as error:
            raise StartupError(str(error)) from error

    def _level(self) -> int:
        return min(self.node.level(), self.member.stored_levels.used)

    def _identify(self) -> Identify:
        return self.node.transport.identify

    async def _form(self) -> None:
        try:
            if self.settings.join and not self.node.directory.identity.cluster_id:
                self.node.waits_for = "it is a spare"
                await wait_as_spare(self.node.directory, self._coordinators, self.settings.join, self.node.dial)
            machine = await self.node.join(self.store.registry, is_founder=is_founder)
            self.store.attach(machine.view)
            if self.node.directory.formed:
                await self._recovery.check_objections()
            host = self.node.open_log()
        except StartupError as error:
            self.node.refuse(error)
            return
        await self._serve(host)

    async def _serve(self, host: GroupHost) -> None:
        tasks = self.node.tasks
        directory = self.node.directory
        FindingsMetrics(self.metrics, self._facts)
        ClusterMetrics(self.metrics, lambda: self._map() if self.is_leader else None)
        SizeMetrics(self.metrics, self.member)
        self.metrics.registry.register(self.checker)
        LogSyncMetrics(self.metrics, host.sync_times)
        ReleaseLevels(self.metrics, self.node.transport.levels.by_name)
        disk = DiskWatch(directory.path, 0, self._clock)
        disk.add_to(self.metrics, free="flotta_coordinator_disk_free_bytes", total="flotta_coordinator_disk_bytes")
        self.member.notices = lambda: self._own_notices(disk)
        self.member.unreachable = self.node.transport.unreachable_addresses
        self.member.explain_failures = ConnectFailures(self._tls).explain
        tasks.spawn("disk", disk.run(host.sync_times))
        stats = CoordinatorStats(lambda: self.is_leader, self.node.group)
        self._recorder.watch(stats.measure)
        self._recorder.watch(LogDiskStats(host.sync_times, disk, lambda: stats.log_bytes).measure)
        self._recovery.attach(host)
        self._roster_changes.attach(host)
        self._leadership.before_session.append(self._upgrades.before_leading)
        host.on_role(self._leadership.on_role)
        await self.node.run(host)
        tasks.spawn("log size", stats.follow_log(host), critical=False)
        tasks.spawn("pipeline", self._pipeline.run())
        tasks.spawn("leadership", self._run_until_refused(self._leadership.run))
        tasks.spawn("planner_loop", self._planner_loop.run())
        tasks.spawn("addresses", self._address_probe.run())
        tasks.spawn("background checks", self.checker.run(), critical=False)
        tasks.spawn("idle links", self.node.transport.check_links(lambda: self.node.machine.members().nodes()))
        tasks.spawn("peer reports", poll_peers(self.member))
        tasks.spawn("blocked processes", find_blocked_processes(self.member, self.node.dial), critical=False)
        tasks.spawn("archives", monitor_archives(self.member))
        tasks.spawn("upgrades", self._upgrades.run())
        tasks.spawn("starts", self._starts.run())
        changes = MemberChanges(host, GROUP, partial(wanted, self.member), self._coordinators, "coordinator")
        tasks.spawn("member changes", changes.run())
        tasks.spawn("roster changes", self._roster_changes.run())
        if self.settings.auto_grow:
            tasks.spawn("auto grow", AutoGrow(self.member, self._recovery, self._roster_changes).run())
        tasks.spawn("objections", self._run_until_refused(self._recovery.watch_objections))
        self.node.formed.set()
        identity = directory.identity
        self._log.info("formed", cluster_id=identity.cluster_id, number=identity.node_num)

    def _own_notices(self, disk: DiskWatch) -> list[ReportedNotice]:
        texts = {DISK_FILLING: disk.filling(), LOG_SYNCS_SLOW: disk.slow(), LOG_SYNC_HANGS: disk.hang()}
        texts |= self._certificates.notices() | self._token_file.notices()
        texts |= exposure.plaintext_notices(self._tls)
        texts[PEERS_OUTDATED] = self._coordinators.peers_warning()
        return [ReportedNotice(kind, f"{self.settings.node_id}: {text}") for kind, text in texts.items() if text]

    def _facts(self) -> Facts:
        """What `FindingsMetrics` judges: the map, and the notes that `flotta status` shows, too. Only the leader knows
        problems of nodes, and why operations wait."""
        state = self.store.state()
        session = self._leadership.session
        now_ms = self._clock.monotonic_ms()
        standing_now = split_switch.notes(self.member, state)
        notes = [finding_of(note.kind, note.subject, note.text) for note in standing_now]
        notes += [finding_of(notice.kind, self.settings.node_id, notice.text) for notice in self.member.notices()]
        if session is not None:
            notices = (
                (node.node_id, notice) for node in state.nodes.values() for notice in session.notices(node, now_ms)
            )
            notes += [finding_of(notice.kind, name, notice.text) for name, notice in notices]
            others = session.notices_of_others(now_ms)
            notes += [finding_of(notice.kind, address, notice.text) for address, notice in others]
            notes += leader_findings(self.member, session, state)
            notes += self.member.planner_loop.advise(state)
            notes += self.checker.findings()
        return self._map(), notes

    def _map(self) -> ClusterState:
        return self.member.messages.of(self.store.state(), wire.MapScope.ALL)

    async def _run_until_refused(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except StartupError as error:
            self.node.refuse(error)

    def _add_metrics(self) -> None:
        gauges = (
            (
                "flotta_coordinator_is_leader",
                "1 while this coordinator is the leader and is ready.",
                lambda: int(self.is_leader),
            ),
            ("flotta_coordinator_term", "Raft term.", lambda: self._role.term),
            ("flotta_coordinator_map_version", "Version of the shard map.", lambda: self.store.state().map_version),
            ("flotta_coordinator_watchers", "Open WatchShardMap streams.", lambda: len(self._watchers)),
            ("flotta_coordinator_peers", "Coordinators in the roster.", lambda: len(self._coordinators.roster.members)),
        )
        for name, text, read in gauges:
            self.metrics.gauge(name, text).set_function(read)
        counters = (
            (
                "flotta_coordinator_planner_looks_total",
                "Planner runs.",
                lambda: self._planner_loop.looks,
            ),
            (
                "flotta_coordinator_planner_decisions_total",
                "Planner decisions that were carried out.",
                lambda: self._planner_loop.decided,
            ),
        )
        for name, text, read in counters:
            self.metrics.read_counter(name, text, read)
        self.metrics.read_counter(
            "flotta_coordinator_applied_entries_total",
            "Entries of the coordinators' log applied by this coordinator, counted from the start of the log.",
            self.node.group.applied_index,
        )


async def launch(settings: CoordinatorSettings, *, wait_limits: WaitLimits | None = None) -> CoordinatorApp:
    """Begin without waiting for the other coordinators, so that one process can start several."""
    app = CoordinatorApp(settings, wait_limits=wait_limits)
    await app.launch()
    return app


async def start(settings: CoordinatorSettings) -> CoordinatorApp:
    """A running coordinator that is a member of its cluster. StartupError with one sentence if it cannot be one."""
    app = await launch(settings)
    try:
        await app.formed()
    except BaseException:
        await app.stop()
        raise
    return app
