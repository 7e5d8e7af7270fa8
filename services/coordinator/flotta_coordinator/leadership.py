"""Duties of the leading coordinator: record the cluster's id, and detect silent storage nodes.

A `LeaderSession` begins after the first read barrier of the term, when all earlier entries are applied here, and ends
with the leadership. Each has a failure detector of its own, so every node gets the full timeout from a new leader.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import replace

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import NotLeader, ServiceError, Unavailable
from flotta_cluster.health.cluster_finding import ClusterFinding
from flotta_cluster.health.kinds import COPY_REFUSED, NOT_REACHED
from flotta_consensus.api import RoleChange
from flotta_proto.flotta.cluster_pb2 import DiskReport, NodeHeartbeatResponse
from flotta_proto.flotta.gateways_pb2 import AdminService, EndedSessions, Gateway
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_replica.node.group import Role
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger
from flotta_runtime.security.unused_codes import UnusedCodes

from flotta_coordinator.core.archives.archive_writers import ArchiveWriters, stopped_archives, with_other_writers
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.coordinator_commands import FoundCluster
from flotta_coordinator.core.commands.copy_commands import RestoreTables
from flotta_coordinator.core.commands.mirror_commands import CreateMirror, KeepRows
from flotta_coordinator.core.commands.node_commands import NodeObservation, ObserveNodes
from flotta_coordinator.core.copy_space import ShardNeed
from flotta_coordinator.core.health.broken_links import BrokenLinks
from flotta_coordinator.core.health.failure_detector import FailureDetector, ReportedNotice, Timeouts, changes_record
from flotta_coordinator.core.health.known_gateways import KnownGateways
from flotta_coordinator.core.health.presence_findings import admin_advice, presence_findings
from flotta_coordinator.core.indexes.index_reports import IndexReports
from flotta_coordinator.core.leader_checks import prepare_for_log, with_own_address, with_seed
from flotta_coordinator.core.machines.standby import avoid_standby
from flotta_coordinator.core.mirroring.reported_mirrors import reported_mirrors
from flotta_coordinator.core.node_addresses import ClaimedAddress, NodeAddresses
from flotta_coordinator.core.operations.copy_reservations import CopyReservations
from flotta_coordinator.core.operations.split_readiness import NodeReadiness
from flotta_coordinator.core.planner.node_restrictions import NodeRestrictions, restrictions_of
from flotta_coordinator.core.planner.plan_memory import PlanMemory
from flotta_coordinator.core.results import CommandRejection
from flotta_coordinator.core.size_reports import SizeReports
from flotta_coordinator.core.state import ClusterState, Node, NodeStart, NodeStatus
from flotta_coordinator.core.tables.logged_rules import RuleWaits
from flotta_coordinator.core.upgrades.upgrade_rules import LevelReport
from flotta_coordinator.group_skip import GroupSkip
from flotta_coordinator.pipeline import Pipeline, expect_applied
from flotta_coordinator.store import MetadataStore, is_set_within

RETRY_MS = 100
COPY_NOTICE_MS = 600_000  # how long at most operators see that a copied data directory was refused


class LeaderSession:
    """What the leader of one term has learnt. Only `starts` are logged as well (`node_starts.py`): the next leader has
    to learn everything else from scratch."""

    def __init__(self, term: int, liveness: FailureDetector, now_ms: int) -> None:
        self.term = term
        self.began_ms = now_ms
        self.new_mirrors: dict[str, int] = {}  # by table id: when a mirror was made whose reports may not be here yet
        self.failure_detector = liveness
        self.addresses = NodeAddresses()
        self.links = BrokenLinks()
        self.blocked: list[ClusterFinding] = []  # from `blocked_processes.py`
        self.memory = PlanMemory()
        self.sizes = SizeReports()
        self.copy_reservations = CopyReservations(self.sizes)
        self.indexes = IndexReports()
        self.rule_waits = RuleWaits()
        self.level_reports: dict[str, LevelReport] = {}  # of storage nodes, from their heartbeats
        self.releases: dict[str, str] = {}  # the release of each storage node, for people
        self.tls_modes: dict[str, str] = {}  # the `tls_mode` of each storage node, from its heartbeats
        self.map_versions: dict[str, int] = {}  # the map version of each storage node, from its heartbeats
        self.roster_versions: dict[str, int] = {}  # likewise
        self.roster_wait = ""  # why the roster change in progress waits
        self.growth_wait = ""  # why a roster change that `auto_grow` needs cannot begin
        self.advice: dict[str, tuple[ReportedNotice, ...]] = {}  # of each storage node, from its heartbeats
        self.disks: dict[str, DiskReport] = {}  # of the nodes that have reserved space, or lack it
        self.all_disks: dict[str, DiskReport] = {}  # the last report of each node
        self.splits: dict[str, NodeReadiness] = {}  # by node: its replicas that prepare a split, from its heartbeats
        self.starts: dict[str, NodeStart] = {}  # the newest starts that storage nodes have shown to this leader
        self.copies: dict[str, tuple[str, int]] = {}  # by node: why a copy of its directory was refused, and when
        self.gateways = KnownGateways[Gateway]()
        self.admins = KnownGateways[AdminService]()
        self.archive_writers = ArchiveWriters(now_ms)
        self.console_codes = UnusedCodes()
        self.ended_sessions = EndedSessions()  # of the console, with those that are not logged yet
        self.ended = False
        self._wakers: dict[asyncio.Event, None] = {}  # in the order in which they came
        self._heartbeat = asyncio.Event()  # set and replaced at each heartbeat of a storage node

    def took_heartbeat(self) -> None:
        """Call this once the session and the state have all that a node has reported."""
        self._heartbeat.set()
        self._heartbeat = asyncio.Event()

    async def wait_for_heartbeat(self, timeout_ms: int) -> None:
        """Return after the next heartbeat of any storage node, at the end of the session, or after the timeout."""
        await is_set_within(self._heartbeat, timeout_ms)

    def wake_on_end(self, waker: asyncio.Event) -> None:
        """Set the event when the session ends, until `forget`."""
        self._wakers[waker] = None

    def forget(self, waker: asyncio.Event) -> None:
        self._wakers.pop(waker, None)

    def notices(self, node: Node, now_ms: int) -> tuple[ReportedNotice, ...]:
        """Problems of a node: those that it reports, and those that the leader sees."""
        doubt = self.addresses.doubt(node.node_id, now_ms)
        copy, refused_ms = self.copies.get(node.node_id, ("", 0))
        is_recent = copy and now_ms - refused_ms < COPY_NOTICE_MS
        return (
            *self.failure_detector.notices(node),
            *([ReportedNotice(NOT_REACHED, doubt)] if doubt else []),
            *([ReportedNotice(COPY_REFUSED, copy)] if is_recent else []),
        )

    def nodes_by_advice(self, state: ClusterState) -> dict[ReportedNotice, list[str]]:
        """The advice of the ALIVE nodes. Many usually have the same."""
        nodes: dict[ReportedNotice, list[str]] = {}
        for node_id in sorted(name for name, node in state.nodes.items() if node.status is NodeStatus.ALIVE):
            for notice in self.advice.get(node_id, ()):
                nodes.setdefault(notice, []).append(node_id)
        return nodes

    def reserved_space(self, state: ClusterState, now_ms: int) -> list[ShardNeed]:
        """What merges, restores and new mirrors have yet to write."""
        mirrors = reported_mirrors(state, self.gateways.newest_first(now_ms)).mirrors
        copied_mirrors = {mirror.table_id for mirror in mirrors if mirror.whole}
        copying = {mirror.name: mirror.file_bytes for mirror in mirrors if not mirror.whole}
        self.copy_reservations.inherit(state, copying)
        return self.copy_reservations.remaining(state, copied_mirrors, now_ms)

    def exchange_disks(self, state: ClusterState, node_id: str, own: DiskReport) -> NodeHeartbeatResponse:
        """Store a node's report. Returns what other ALIVE nodes have reserved on its disk, and their shortages."""
        others = {
            name: disk
            for name, disk in self.disks.items()
            if name != node_id and name in state.nodes and state.nodes[name].status is NodeStatus.ALIVE
        }
        self.all_disks[node_id] = own
        self.disks = others | ({node_id: own} if own.reserved_bytes or own.shortage else {})
        reserved = sum(disk.reserved_bytes for disk in others.values() if own.disk_id and disk.disk_id == own.disk_id)
        answer = NodeHeartbeatResponse(neighbour_reserved_bytes=reserved)
        for name, disk in others.items():
            if not disk.shortage:
                continue
            answer.disk_shortages[name] = disk.shortage
            answer.refuses_puts[name] = disk.refuses_puts
        return answer

    def notices_of_others(self, now_ms: int) -> list[tuple[str, NodeNotice]]:
        """Problems that gateways and admin services report, each with the address of the process."""
        gateways = [(gateway.address, notice) for gateway in self.gateways.there(now_ms) for notice in gateway.notices]
        admins = self.admins.there(now_ms)
        return [
            *gateways,
            *(
                (admin.address, with_other_writers(notice, admin, admins))
                for admin in admins
                for notice in admin.notices
            ),
        ]

    def findings(self, state: ClusterState, now_ms: int) -> list[ClusterFinding]:
        """Blocked processes, and the archives, gateways and admin services that are missing."""
        return [
            *self.blocked,
            *admin_advice(self.admins.running(now_ms)),
            *stopped_archives(state.archives, self.admins.running(now_ms)),
            *presence_findings(self.gateways, self.admins, now_ms, has_credentials=bool(state.credentials)),
        ]

    def restrictions(self, node: Node, now_ms: int) -> NodeRestrictions:
        return restrictions_of(self.addresses.doubt(node.node_id, now_ms), self.failure_detector.notices(node))

    def end(self) -> None:
        self.ended = True
        self._heartbeat.set()
        for waker in self._wakers:
            waker.set()


class Leadership:
    """The duties of the leading coordinator: it records the cluster's id, and detects silent storage nodes."""

    def __init__(
        self,
        store: MetadataStore,
        pipeline: Pipeline,
        role: Role,
        clock: Clock,
        *,
        timeouts: Timeouts,
        check_ms: int,
        cluster_id: Callable[[], str],
        group_skip: GroupSkip,
        auto_grow: bool = False,
        random_id: Callable[[], int] = lambda: secrets.randbits(63),
    ) -> None:
        self.auto_grow = auto_grow
        self.before_session: list[Callable[[], Awaitable[None]]] = []  # these run once the whole log is applied
        self._store = store
        self._pipeline = pipeline
        self._role = role
        self._clock = clock
        self._timeouts = timeouts
        self._check_ms = check_ms
        self._cluster_id = cluster_id
        self._random_id = random_id
        self._group_skip = group_skip
        self._turned = asyncio.Event()  # set and replaced at each change of role
        self._session: LeaderSession | None = None
        self._newer_map = ("", 0)  # a node whose map is newer than the log, and the version of that map
        self._log = get_logger("coordinator")
        pipeline.prepare = self._prepare

    def on_role(self, change: RoleChange) -> None:
        """Called by the group host, on the event loop's thread."""
        before = (self._role.is_leader, self._role.term, self._role.leader_num)
        self._role.take(change)
        if self._session is not None and (not change.is_leader or change.term != self._session.term):
            self._session.end()
            self._session = None
        if before != (self._role.is_leader, self._role.term, self._role.leader_num):
            self._log.info("role", is_leader=change.is_leader, term=change.term, leader=self._role.leader_id)
        self._turn()

    @property
    def session(self) -> LeaderSession | None:
        """The session, once it has begun. `require` also checks whether this leader may serve."""
        return self._session

    async def wait_turn(self, timeout_ms: int) -> None:
        """Return after the next change of role or start of a session, or after the timeout."""
        await is_set_within(self._turned, timeout_ms)

    async def heard(
        self,
        node_id: str,
        notices: tuple[ReportedNotice, ...],
        place: ClaimedAddress | None = None,
        *,
        planned: bool = False,
    ) -> bool:
        """Take a heartbeat. Returns whether the node reports another address than in the last one. Raises as `require`
        does, and as `Pipeline.submit` does if the node's record has to change."""
        session = self.require()
        now_ms = self._clock.monotonic_ms()
        session.failure_detector.heard(node_id, now_ms, notices)
        moved = session.addresses.heard(node_id, place, now_ms)
        await self.found(node_id, planned=planned)
        return moved

    async def found(self, node_id: str, *, planned: bool = False) -> None:
        """Record that a node is alive, if its record does not say so. It may get replicas from then on, so a new node
        must have answered at its address before. `planned`: it is back from a clean stop."""
        node = self._store.state().nodes.get(node_id)
        if node is None or not changes_record(node):
            return
        if node.placeable or self.require().addresses.found(node_id):
            await self._pipeline.submit(ObserveNodes((NodeObservation(node_id, NodeStatus.ALIVE, 0, 0, planned),)))

    def grant(self, node_id: str) -> None:
        """Give a node the full timeout from now, because an operator says that it is there."""
        if self._session is not None:
            self._session.failure_detector.grant(node_id, self._clock.monotonic_ms())

    def saw_newer_map(self, node_id: str, map_version: int) -> None:
        """A node has a newer map than the log, although every committed entry is applied here."""
        if map_version > self._newer_map[1]:
            self._newer_map = node_id, map_version
            self._log.error("refusing to serve", reason=self.outdated)

    @property
    def outdated(self) -> str:
        """Why this coordinator must not serve as the leader; empty if it may."""
        (node_id, newest) = self._newer_map
        version = self._store.state().map_version
        if newest <= version:
            return ""
        return (
            f"the coordinators are running on an older copy of their data directories: {node_id} has version "
            f"{newest} of the shard map, and they have {version}; start them with the newest directories, or use "
            "`flotta recover coordinators`"
        )

    def require(self) -> LeaderSession:
        """The session. NotLeader if there is none, Unavailable while this coordinator is `outdated`."""
        if reason := self.outdated:
            raise Unavailable(reason, ErrorInfo(ErrorReason.OUTDATED))
        if self._session is None:
            raise NotLeader(None if self._role.is_leader else self._role.leader_address)
        return self._session

    def _prepare(self, state: ClusterState, command: ClusterCommand) -> ClusterCommand | CommandRejection:
        prepared = self._prepare_with_reports(state, command)
        if self.auto_grow and isinstance(prepared, ClusterCommand):
            prepared = avoid_standby(state, prepared)
        if isinstance(prepared, CommandRejection):
            return prepared
        return self._group_skip.add_to(prepared, state)

    def _prepare_with_reports(self, state: ClusterState, command: ClusterCommand) -> ClusterCommand | CommandRejection:
        session = self._session
        command = with_seed(replace(command, coded=True), self._random_id)
        command = with_own_address(state, command)
        if session is None:
            return command
        if reason := self.outdated:
            raise Unavailable(reason, ErrorInfo(ErrorReason.OUTDATED))
        now_ms = self._clock.monotonic_ms()
        is_copy = isinstance(command, RestoreTables | CreateMirror | KeepRows)  # it would wait for disk space
        short = {node_id for node_id, disk in session.disks.items() if is_copy and disk.shortage}
        return prepare_for_log(
            state,
            command,
            lambda node_id: session.addresses.doubt(node_id, now_ms),
            lambda node_id: node_id in short or bool(session.restrictions(state.nodes[node_id], now_ms).takes_nothing),
        )

    async def run(self) -> None:
        while True:
            if self._role.is_leader and self._session is None:
                await self._begin()
            elif self._session is not None:
                await self._detect_failures(self._session)
            else:
                await self._turned.wait()

    async def _begin(self) -> None:
        """Begin the session of this term. If that fails, wait a little; `run` tries again."""
        term = self._role.term
        try:
            # For all leaders but the first, this changes nothing. Its answer always comes after a read barrier.
            result = await self._pipeline.submit(FoundCluster(self._cluster_id()))
        except ServiceError as error:
            self._log.info("not ready to lead yet", term=term, reason=error.message)
            await self.wait_turn(RETRY_MS)
            return
        expect_applied(result)  # refused: the log belongs to another cluster
        for step in self.before_session:
            await step()
        if self._role.leads(term):
            now_ms = self._clock.monotonic_ms()
            self._session = LeaderSession(term, FailureDetector(self._timeouts, now_ms), now_ms)
            self._log.info("leads", term=term, map_version=self._store.state().map_version)
            self._turn()

    def _turn(self) -> None:
        turned, self._turned = self._turned, asyncio.Event()
        turned.set()

    async def _detect_failures(self, session: LeaderSession) -> None:
        await self.wait_turn(self._check_ms)
        if session.ended:
            return
        due = session.failure_detector.due_changes(self._store.state().nodes.values(), self._clock.monotonic_ms())
        if not due:
            return
        try:
            expect_applied(await self._pipeline.submit(ObserveNodes(due)))
        except ServiceError as error:
            # The next check finds the same silence.
            self._log.info("could not record unresponsive nodes", reason=error.message)
