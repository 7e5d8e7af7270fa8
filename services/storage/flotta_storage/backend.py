"""The part of a storage node that exists once the node belongs to a cluster: engine, Raft host, replicas and their
tasks.

`open_backend` opens the records of replicas, then their state machines, then the Raft log, and refuses what does not
fit together. If there are replicas, `Backend.run` first waits for the coordinators to say what has happened to their
shards, and continues without an answer after two seconds. It starts the Raft host, and finishes what a crash has
interrupted. Invariant: requests are taken only while the host runs.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from functools import partial

import flotta_native
from flotta_cluster.health.kinds import (
    CANNOT_CATCH_UP,
    CATCHING_UP,
    CLOCK_OUT_OF_BOUNDS,
    DISK_FAILING,
    DISK_SPACE_NEEDED,
    HISTORIES_DIFFER,
    KEYS_BLOCKED,
    MAP_OUTDATED,
    MARKS_PASSED,
    REPLICAS_WITHOUT_LEADER,
    ROWS_UNREADABLE,
    TRANSACTIONS_INCOMPLETE,
)
from flotta_cluster.shard_map import ShardMap
from flotta_consensus.api import node_of
from flotta_consensus.core.driver import DriverLimits
from flotta_consensus.core.effects import HostEvent
from flotta_consensus.core.log_compaction import LogPolicy
from flotta_consensus.group_host import GroupHost
from flotta_consensus.groups import Groups
from flotta_consensus.link_transport import LinkTransport
from flotta_consensus.opening import HostOptions, MissingMachine
from flotta_consensus.snapshot_files import SnapshotCorrupt
from flotta_proto.kvdb.coordinator_pb2 import ShardMapDelta
from flotta_replica.api import Engine
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.engine.rocks_options import lower_compaction_priority, tuning_for_memory
from flotta_replica.machine import Machine
from flotta_replica.registry import Registry
from flotta_runtime.errors import DataLost, StartupError
from flotta_runtime.logging import get_logger
from flotta_runtime.process.descriptors import database_files_max
from flotta_runtime.process.disk_space import segment_bytes
from flotta_runtime.process.disk_watch import DiskWatch
from flotta_runtime.process.tasks import Supervisor
from flotta_runtime.rpc.map_watch import MapWatch
from flotta_runtime.throttle import Throttle

from flotta_storage.cluster.notices import Notices
from flotta_storage.cluster.write_drain import WriteDrain
from flotta_storage.command_registry import new_registry
from flotta_storage.cross_shard.recovery import PartRecovery
from flotta_storage.disk.auto_compaction import AutoCompactor
from flotta_storage.disk.compaction import Compactor
from flotta_storage.disk.full_disk import add_notices, close_engine, disk_state, remedy
from flotta_storage.disk.shared_files import SharedFiles
from flotta_storage.indexes.builder import IndexBuilder
from flotta_storage.merge.source_pages import fetch_page
from flotta_storage.metrics.engine_stats import EngineStats
from flotta_storage.metrics.size_reports import SizeReporter
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.catching_up import CatchUpTracker, IncomingSnapshots, starved_notice
from flotta_storage.replicas.first_leaders import FirstLeaders
from flotta_storage.replicas.health import HealthMonitor
from flotta_storage.replicas.records import NodeRecords, RecordsError
from flotta_storage.split.child_copies import ChildCopies
from flotta_storage.upkeep.heartbeat import Heartbeats
from flotta_storage.upkeep.leader_duties import LeaderDuties
from flotta_storage.upkeep.repairs import ReplicaRepairs
from flotta_storage.upkeep.replica_manager import ReplicaManager, open_machines
from flotta_storage.upkeep.rule_log import RuleLog

ENGINE_DIR = "rocks"
FIRST_MAP_MS = 2_000


class Backend:
    """The engine, Raft host, replicas and tasks of a storage node that belongs to a cluster.

    Made by `open_backend`; `run` starts its tasks.
    """

    def __init__(
        self,
        parts: NodeParts,
        engine: Engine,
        records: NodeRecords,
        registry: Registry,
        machines: Mapping[int, Machine],
        host: Groups,
        disk: DiskWatch | None = None,
        meet: Callable[[Iterable[int]], None] = lambda node_nums: None,
        coming: IncomingSnapshots | None = None,
        snapshots_refused: Callable[[], set[tuple[int, int]]] = set,
    ) -> None:
        """Assemble the node's replicas and their tasks around an open engine and Raft host.

        `meet` connects to other nodes, by number. `coming`: snapshots that are being received.
        """
        self._parts = parts
        self.engine = engine  # the owner closes it after every task has ended
        self.host = host
        self.disk = disk  # None: no disk is watched
        self.disk_account = parts.disk_account
        self.snapshots_refused = snapshots_refused
        self._records = records
        self._machines = machines
        self._meet = meet
        self._addresses = records.addresses()
        self._disk_state = "has_space"  # as the Raft host knows it
        self._log = get_logger("storage", node=parts.directory.identity.node_id)
        self._throttle = Throttle(parts.clock)
        parts.model.rules, parts.model.rules_version = records.rules()

        catching_up = CatchUpTracker(host, parts.replicas, coming or {})
        self.copies = ChildCopies(parts, engine, registry, self.disk_account, catching_up.confirm, self._report_changes)
        page = partial(fetch_page, parts.asker.nodes, parts.model)
        self.duties = LeaderDuties(parts, host, self._report_changes, page, self.copies.is_complete)
        self.first_leaders = FirstLeaders(host, parts.replicas)
        self.manager = ReplicaManager(parts, engine, registry, records, host, self.first_leaders, self.copies)
        self.health = HealthMonitor(host, parts.replicas, parts.stamps, catching_up)
        self.recovery = PartRecovery(parts, host)
        self.indexes = IndexBuilder(parts, host, self._report_soon)
        self._write_drain = WriteDrain(parts.model, parts.replicas, host, self._report_changes)
        self._rule_log = RuleLog(parts, host, self._report_soon)

        rocks = engine if isinstance(engine, RocksEngine) else None  # other engines have no files
        self.stats = None if rocks is None else EngineStats(rocks)
        self.repairs = None if rocks is None else ReplicaRepairs(parts, rocks, host, self.duties)
        self._upkeep = None if rocks is None else SharedFiles(rocks, parts.clock)
        self.compactor = Compactor(parts.replicas, None if rocks is None else rocks.reclaim)
        self.sizes = SizeReporter(parts, host.is_leader, self.stats)

        self.watch = self._new_map_watch()
        self.notices = self._new_notices()
        self.heartbeats = self._new_heartbeats()
        self._subscribe()

    def _new_map_watch(self) -> MapWatch:
        parts = self._parts
        return MapWatch(
            parts.link,
            self._map_changed,
            parts.clock,
            idle_ms=parts.settings.map_idle_ms,
            poll_ms=parts.settings.map_poll_ms,
            cluster_id=parts.model.map.cluster_id,
        )

    def _new_notices(self) -> Notices:
        parts = self._parts
        host = self.host
        notices = Notices(parts.directory.identity.node_id)
        notices.add(CLOCK_OUT_OF_BOUNDS, parts.stamps.notice)
        if self.stats is not None:
            notices.add(MARKS_PASSED, self.stats.problem)
        if self.repairs is not None:
            notices.add(ROWS_UNREADABLE, self.repairs.problem)
            notices.add(DISK_FAILING, self.repairs.failing)
        notices.add(DISK_SPACE_NEEDED, self.disk_account.notice)
        if self.disk is not None:
            add_notices(notices, self.disk)
        notices.add(REPLICAS_WITHOUT_LEADER, self.health.without_leader)
        notices.add(CATCHING_UP, lambda: self.health.notice)
        notices.add(
            CANNOT_CATCH_UP,
            lambda: starved_notice(host.starved_followers(), parts.replicas, parts.model.view.numbers),
        )
        notices.add(HISTORIES_DIFFER, self.manager.conflicts_notice)
        notices.add(MAP_OUTDATED, self.manager.outdated_map_notice)
        notices.add(KEYS_BLOCKED, self.recovery.notice)
        notices.add(TRANSACTIONS_INCOMPLETE, self.recovery.incomplete.advice)
        return notices

    def _new_heartbeats(self) -> Heartbeats:
        return Heartbeats(
            self._parts,
            self.host,
            self.duties,
            notices=self.notices.now,
            on_version=self.watch.expect,
            map_version=lambda: self._write_drain.confirmed,
            splits=self.copies.reports,
            advice=self.notices.advice,
            indexes=self.indexes.reports,
            logged_rules=self._rule_log.begin_heartbeat,
            on_accepted=self._rule_log.heartbeat_accepted,
        )

    def _subscribe(self) -> None:
        """To the parts that exist before the backend."""
        self.disk_account.name_of = self._name_of
        self.disk_account.publish = self._report_soon
        self.host.on_role(self.heartbeats.role_changed)
        self.host.on_role(self.duties.role_changed)
        self.host.on_role(lambda change: self.indexes.wake())
        self.host.on_event(self._event)

    def _report_changes(self) -> None:
        """A callback, like `_report_soon`, for the parts that are made before `heartbeats` because it reads them."""
        self.heartbeats.report_changes()

    def _report_soon(self) -> None:
        self.heartbeats.soon()

    def address_of(self, node_num: int) -> str | None:
        """The address on the newest map, or else the last one that this node knew."""
        return self._parts.model.address_of_number(node_num) or self._addresses.get(node_num)

    def report_disk_state(self) -> None:
        """Let leaders on other nodes know whether the followers here have space."""
        if self.disk is None:
            return
        state = disk_state(self.disk.room)
        if state == self._disk_state:
            return
        if "full" in (state, self._disk_state):
            self.health.catching_up.set_paused(state == "full")
        self._disk_state = state
        self.host.set_disk_state(state)

    async def run(self, supervisor: Supervisor) -> None:
        """Start all tasks, and return once every recorded replica is served. Those that the map has given up, and those
        that wait for the rows of a shard that split, are left out."""
        supervisor.spawn("map watch", self.watch.watch())
        supervisor.spawn("map refresh", self.watch.refresh())
        if self._machines:
            await self._parts.model.known(FIRST_MAP_MS)
        self.report_disk_state()
        supervisor.spawn("raft", self.host.run())
        await self.manager.recover(self._machines)
        self._machines = {}
        supervisor.spawn("replicas", self.manager.run())
        supervisor.spawn("early copies", self.copies.run())
        supervisor.spawn("first leaders", self.first_leaders.run())
        supervisor.spawn("leader duties", self.duties.run())
        supervisor.spawn("index builds", self.indexes.run())
        supervisor.spawn("transaction recovery", self.recovery.run())
        supervisor.spawn("heartbeats", self.heartbeats.run())
        supervisor.spawn("health", self.health.run())
        supervisor.spawn("compaction", self.compactor.run())
        if isinstance(self.engine, RocksEngine) and (disk := self.disk) is not None:
            auto_compactor = AutoCompactor(self.engine, self._parts.clock, lambda: disk.room.is_reserve)
            supervisor.spawn("automatic compaction", auto_compactor.run())
        supervisor.spawn("size reports", self.sizes.run(), critical=False)
        supervisor.spawn("row counts", self.sizes.counter.run(), critical=False)
        for name, part in (("engine stats", self.stats), ("renewals", self.repairs), ("upkeep", self._upkeep)):
            if part is not None:
                supervisor.spawn(name, part.run())

    async def close(self) -> None:
        """End replication. The owner of `engine` closes that later."""
        await self.host.close()
        self._parts.replicas.clear()

    def _name_of(self, group: int) -> str:
        shard = self._parts.model.view.shards.get(group)
        return f"group {group}" if shard is None else shard.shard_id

    def _map_changed(self, following: ShardMap, delta: ShardMapDelta | None) -> None:
        self._parts.model.take(following, delta)
        self._parts.replicas.gate_changed()
        self._parts.stamps.set_machines(following.nodes, self._parts.directory.identity.node_num)
        view = self._parts.model.view
        addresses = {number: view.nodes[node_id] for number, node_id in view.numbers.items() if view.nodes[node_id]}
        # A shard may still need the vote of a node that is off the map (`hello.say_hello`), so its last address is
        # kept.
        self._addresses = self._addresses | addresses
        self._records.remember_addresses(self._addresses)
        model = self._parts.model
        self._records.remember_rules(model.rules, model.rules_version)
        self.manager.map_changed()
        self._write_drain.map_changed()
        self.heartbeats.map_changed()
        self.duties.map_changed()
        self.indexes.wake()
        self._connect_to_members()

    def _connect_to_members(self) -> None:
        """Connect to all nodes that have replicas of the same shards. Nodes exchange their release levels when
        they first connect, and a new leader has to know the level of every member at once, even if one is away by
        then."""
        view = self._parts.model.view
        mine = self._parts.directory.identity.node_num
        shards = (view.shards.get(group) for group in self._parts.model.changed)
        members = (frozenset(map(node_of, shard.members)) for shard in shards if shard is not None)
        self._meet(frozenset().union(*(nodes for nodes in members if mine in nodes)))

    def _event(self, event: HostEvent) -> None:
        if event.name in ("created", "removed"):
            return
        left_out = self._throttle.admit((event.group, event.name))
        if left_out is not None:
            fields = {"group": event.group, "name": event.name, "number": event.number, "text": event.text}
            self._log.info("raft event", **fields, left_out=left_out)


def open_backend(parts: NodeParts, transport: LinkTransport, disk: DiskWatch) -> Backend:
    """Open all that the data directory holds. Blocking. StartupError if something does not fit together."""
    directory = parts.directory
    identity = directory.identity
    try:
        tuning = tuning_for_memory(
            parts.settings.memory_bytes, files_max=database_files_max(), cores=os.cpu_count() or 1
        )
        engine = RocksEngine(
            str(directory.path / ENGINE_DIR), tuning=tuning, failpoints=parts.failpoints, account=parts.disk_account
        )
    except OSError as error:
        text = f"the rows in {directory.path / ENGINE_DIR} cannot be opened: {error.strerror}"
        raise StartupError(text + remedy(error, directory.path)) from error
    try:
        lower_compaction_priority()
        records = NodeRecords.open(
            engine,
            node_id=identity.node_id,
            node_num=identity.node_num,
            cluster_id=identity.cluster_id,
            formed=directory.formed,
        )
        registry = new_registry()
        machines = open_machines(engine, records, registry, parts.failpoints)
        host = GroupHost.open(
            directory.path,
            identity.node_num,
            machines,
            transport,
            options=HostOptions(
                tick_ms=parts.settings.tick_ms,
                election_ticks=parts.settings.election_ticks,
                apply_delay_ms=parts.settings.apply_delay_ms,
                short_turns=True,
                segment_bytes=segment_bytes(disk.room.total_bytes),
                limits=DriverLimits(renews=True, log=LogPolicy(disk_reserve_bytes=parts.settings.disk_reserve_bytes)),
                disk_account=parts.disk_account,
            ),
            failpoints=parts.failpoints,
            turns=parts.turns,
        )
    except RecordsError as error:
        close_engine(engine)
        raise StartupError(str(error)) from error
    except (MissingMachine, SnapshotCorrupt, flotta_native.LogCorruption) as error:
        close_engine(engine)
        raise DataLost(f"data directory {directory.path} is corrupt: {error}") from error
    except OSError as error:
        close_engine(engine)
        text = f"data directory {directory.path} cannot be used: {error}"
        raise StartupError(text + remedy(error, directory.path)) from error
    except ValueError as error:
        close_engine(engine)
        raise DataLost(
            f"the Raft log and the rows in {directory.path} do not match, so files were deleted or replaced: {error}"
        ) from error
    except BaseException:
        close_engine(engine)
        raise
    return Backend(
        parts,
        engine,
        records,
        registry,
        machines,
        host,
        disk,
        transport.meet,
        transport.snapshots_coming,
        transport.snapshots_refused,
    )
