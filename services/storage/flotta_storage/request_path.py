"""The parts of a storage node that serve requests: everything between its sockets and its replicas.

They exist before the node belongs to a cluster, so that gateways get an answer. Until `open`, that is UNAVAILABLE.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from flotta_cluster.health.kinds import (
    HISTORY_FILES,
    HISTORY_FILES_OFF,
    KEY_HOT,
    KEYS_CONTENDED,
    LOCKS_HELD,
    SCANS_HEAVY,
    SNAPSHOTS_HELD,
)
from flotta_consensus.identity import Identity
from flotta_native import FastPathLanes
from flotta_replica.function_threads import FunctionThreads
from flotta_runtime.logging import get_logger
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.process.disk_watch import DiskWatch
from flotta_runtime.process.tasks import Supervisor
from flotta_runtime.rpc.server import GrpcService, service_of

from flotta_storage.backend import Backend
from flotta_storage.backups.backups_service import BackupsService
from flotta_storage.calls.call_requests import Calls
from flotta_storage.calls.functions import Functions
from flotta_storage.cluster.map_model import MapModel
from flotta_storage.core.limits import Limits
from flotta_storage.cross_shard.part_requests import PartRequests
from flotta_storage.deletion.clear_requests import check_bounds, serve_clear
from flotta_storage.disk.full_disk import groups_needing_full_voters, refusal, stalled_groups
from flotta_storage.locks.lock_requests import Locks
from flotta_storage.metrics.hot_keys import HotKeys
from flotta_storage.mirrors.kept_rows import serve_kept_rows
from flotta_storage.mirrors.mirror_requests import serve_mirror_step
from flotta_storage.mirrors.request_id_requests import serve_id_transfer
from flotta_storage.mirrors.term_requests import serve_term_log
from flotta_storage.node_network import NodeNetwork
from flotta_storage.queues.stats_requests import QueueStatsRequests
from flotta_storage.queues.take_requests import Takes
from flotta_storage.queues.ticker import Ticker
from flotta_storage.reads.turn_reads import TurnReads
from flotta_storage.replicas.replica_table import ReplicaTable
from flotta_storage.replicas.stamps import Stamps
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.connection import Connections
from flotta_storage.requests.deadlines import Deadlines
from flotta_storage.requests.hints import Hints
from flotta_storage.requests.locked_requests import LockedRequests
from flotta_storage.requests.shard_access import ShardAccess, UnbatchedRequests
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.serving.closed_tables import ClosedTables
from flotta_storage.serving.fast_path_reads import FastPathReads
from flotta_storage.serving.kvservice import KvService, ReplicationService
from flotta_storage.serving.node_metrics import NodeMetrics
from flotta_storage.serving.request_handler import RequestHandler, RequestPart
from flotta_storage.serving.request_links import serve_links
from flotta_storage.serving.shards_service import ShardsService
from flotta_storage.serving.tracing import RequestTracer
from flotta_storage.settings import StorageSettings
from flotta_storage.txns.txn_requests import Transactions
from flotta_storage.upkeep.history_upkeep import HistoryUpkeep, record_to_files
from flotta_storage.views.view_requests import Views
from flotta_storage.watches.watch_requests import ShardWatches

if TYPE_CHECKING:
    from flotta_runtime.monitoring.spans import Tracer

_LEAVE_MS = 300  # for gateways to get their replies and go


class RequestPath:
    """The parts of a storage node that serve requests, between its sockets and its replicas.

    `functions`: the server-side functions that clients may call.
    """

    def __init__(
        self,
        settings: StorageSettings,
        functions: Functions | None,
        model: MapModel,
        replicas: ReplicaTable,
        stamps: Stamps,
        metrics: Metrics,
        tracer: Tracer | None,
        network: NodeNetwork,
        account: DiskAccount,
    ) -> None:
        self._functions = functions
        self._threads = FunctionThreads()
        self._model = model
        self._turns = network.turns
        self._links = network.links
        self._log = get_logger("storage", node=settings.node_id)
        hints = Hints(model, settings.node_id, account)
        self._shards = ShardAccess(
            replicas,
            hints,
            stamps,
            Budget(settings.operations_max, settings.operation_bytes_max),
            Limits(settings.value_bytes_max),
            Deadlines(settings.operation_timeout_ms, settings.operation_timeout_max_ms),
            network.transport.levels.least,
        )
        self._metrics = metrics
        self.telemetry = NodeMetrics(metrics)
        self.handler = RequestHandler(
            self._shards, self.telemetry, RequestTracer(tracer) if tracer is not None else None
        )
        self._unchecked = ClosedTables(self.handler, model)
        budget = self._shards.budget
        self._connections = Connections(budget, self.telemetry)
        self._shards_service = ShardsService(self.handler, self._unchecked, replicas, self._connections, stamps)
        self._backups = BackupsService(replicas, hints, stamps.of)
        self._puts = FastPathLanes(
            requests_max=settings.operations_max,
            bytes_max=settings.operation_bytes_max,
            has_spans=tracer is not None,
        )
        self._reads = FastPathReads(self._shards, has_spans=tracer is not None)
        network.links.intercept(self._reads.interceptor())
        serve_links(
            network.links,
            self.handler,
            self._unchecked,
            self._connections,
            network.access,
            network.log_link_problem,
            self._puts,
            self._reads,
        )
        self.telemetry.watch(budget, replicas, stamps, self._puts, self._reads.native)
        self._history = HistoryUpkeep(settings, stamps.now_ms, metrics, account)
        if self._history.is_enabled:
            record_to_files(replicas, self._history.files, lambda: model.map.cluster_id)
        self._locks: Locks | None = None
        self._takes: Takes | None = None
        self._views: Views | None = None
        self._watches: ShardWatches | None = None

    def services(self, identity: Identity, shutdown: Callable[[], object]) -> Sequence[GrpcService]:
        """The gRPC services of the node's port. `shutdown` asks the process to end."""
        kv_service = KvService(
            self.handler, self._unchecked, self._shards.budget, self.telemetry, self._model, identity, shutdown
        )
        return [
            service_of(servicer) for servicer in (self._shards_service, self._backups, kv_service, ReplicationService())
        ]

    def open(self, backend: Backend, supervisor: Supervisor) -> None:
        """Serve requests from now on. The backend runs already."""
        shards = self._shards
        loop = asyncio.get_running_loop()
        host = shards.groups = self._backups.host = backend.host
        self._shards_service.backend = backend
        reads = TurnReads(shards, self._turns.soon)
        # A scan does its next step in the next pass of the event loop, so that other requests are served in between.
        scans = ShardScanner(shards, loop.call_soon)
        calls = Calls(shards, self._functions, self._threads.begin)
        supervisor.spawn("calls", calls.run())
        self._views = Views(shards, scans, self.handler.pauses, loop.call_later)
        self._locks = Locks(shards, loop.call_later)
        self._watches = ShardWatches(shards, self._turns.soon, loop.call_later)
        self._takes = Takes(shards, self._turns.soon, loop.call_later)
        ticker = Ticker(shards, backend.notices)
        self._metrics.registry.register(ticker)
        supervisor.spawn("schedules", ticker.run())
        self._history.start(supervisor)
        backend.notices.add(HISTORY_FILES, self._history.problem)
        if not self._history.is_enabled:
            backend.notices.add(HISTORY_FILES_OFF, self._watches.advice)
        table_name = self._model.table_name
        hot_keys = HotKeys(shards.replicas, host.is_leader, table_name)
        backend.notices.add(KEY_HOT, lambda: hot_keys.advice(host.now_ms()))
        backend.notices.add(KEYS_CONTENDED, lambda: self.handler.contention.advice(table_name, host.now_ms()))
        backend.notices.add(LOCKS_HELD, partial(self._locks.advice, table_name))
        backend.notices.add(SCANS_HEAVY, lambda: scans.load.advice(table_name, host.now_ms()))
        backend.notices.add(SNAPSHOTS_HELD, partial(self._views.advice, table_name))
        host.on_role(self._watches.role_changed)
        host.on_role(self._takes.role_changed)
        host.on_fast_path(self.handler.fast_path_applied)
        host.on_undecided(self.handler.undecided_applied)
        host.serve_fast_path(self._puts, self._links.hub)
        self._reads.attach(scans)
        self.handler.open_lanes(self._puts)
        parts = request_parts(shards, self.handler.locked, calls, self._views, self._locks, self._watches, self._takes)
        self.handler.attach(reads, scans, parts)

    def check_disk(self, disk: DiskWatch, backend: Backend) -> None:
        """Take requests that may add rows only while the disk has room for them."""
        reason = refusal(disk)
        if bool(reason) is not bool(self.handler.no_puts):
            self._log.warning(reason or "the disk has free space: puts are accepted again")
        self.handler.no_puts = reason
        stalled = stalled_groups(backend.health.statuses, backend.snapshots_refused())
        if stalled != self._shards.stalled:
            self._shards.stalled = stalled
            self._shards.replicas.gate_changed()
        if self._shards.hints.has_full_nodes:  # at every check, because a shard's voters can change too
            self._shards.needing_full_voters = groups_needing_full_voters(backend.health.statuses.values())
            self._shards.replicas.gate_changed()

    async def leave(self) -> None:
        """Send the gateways elsewhere, and then take nothing more. They have `_LEAVE_MS` to get their replies."""
        if self._locks is not None:
            self._locks.close()
        if self._watches is not None:
            self._watches.close()
        if self._takes is not None:
            self._takes.close()
        await self._connections.leave(_LEAVE_MS)
        self._reads.detach()
        self.handler.detach()
        if self._views is not None:
            self._views.close()

    def close(self) -> None:
        """End the threads that run functions, and sync the history files."""
        self._threads.close()
        self._history.close()


def request_parts(
    shards: ShardAccess,
    locked: LockedRequests,
    calls: Calls,
    views: Views,
    locks: Locks,
    watches: ShardWatches,
    takes: Takes,
) -> dict[str, RequestPart]:
    """The parts by the names that `request_kinds.py` gives them, without those for keys, scans and reservations,
    which `RequestHandler` has itself."""
    return {
        "transactions": Transactions(shards, locked),
        "parts": PartRequests(shards),
        "calls": calls,
        "clears": UnbatchedRequests(shards, partial(serve_clear, locked), check_bounds),
        "queue stats": UnbatchedRequests(shards, QueueStatsRequests().serve),
        "views": views,
        "locks": locks,
        "watches": watches,
        "takes": takes,
        "mirrors": UnbatchedRequests(shards, serve_mirror_step),
        "kept rows": UnbatchedRequests(shards, serve_kept_rows),
        "terms": UnbatchedRequests(shards, serve_term_log),
        "request ids": UnbatchedRequests(shards, serve_id_transfer),
    }
