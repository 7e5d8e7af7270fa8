"""Most metrics of a storage node. Counters grow once for each frame or scrape, not once for each request."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from flotta_native import DirectReads, FastPathLanes
from flotta_proto.flotta.storage_pb2 import Reply
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.monitoring.metrics import SIZE_BUCKETS, BeforeScrape, Metrics
from prometheus_client.registry import Collector

from flotta_storage.backend import Backend
from flotta_storage.metrics.armada_metrics import ArmadaMetrics
from flotta_storage.metrics.engine_stats import EngineStats
from flotta_storage.metrics.table_metrics import TableMetrics
from flotta_storage.replicas.replica_table import ReplicaTable
from flotta_storage.replicas.stamps import Stamps
from flotta_storage.requests.budget import Budget

_OK = Status.OK


class NodeMetrics:
    """A storage node's metrics.

    Counts requests, as the `FrameObserver` of the request path, and reads all other numbers when they are
    scraped.
    """

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._puts: FastPathLanes | None = None
        self._reads: DirectReads | None = None
        self._counted = 0  # requests of the next frame that an earlier frame has counted
        metrics.registry.register(BeforeScrape(self._fetch))  # before the metrics that it changes
        self._frame_size = metrics.loop_histogram(
            "flotta_storage_batch_operations", "Requests per frame handed to the node.", buckets=SIZE_BUCKETS
        )
        answered = metrics.loop_counter("flotta_storage_operations_total", "Requests answered, by code.", ("code",))
        self._answered = {number: answered.labels(name) for name, number in Status.Code.items()}
        self._ok = self._answered[_OK]

    def frame(self, requests: int) -> None:
        new, self._counted = requests - self._counted, 0
        if new > 0:
            self._frame_size.observe(new)

    def counted(self, requests: int) -> None:
        self._counted = requests

    def answered(self, replies: Sequence[Reply]) -> None:
        codes = [reply.code for reply in replies]
        if codes.count(_OK) == len(codes):
            self._ok.value += len(codes)
            return
        for code, count in Counter(codes).items():
            self._answered[code].value += count

    def done(self, requests: int) -> None:
        self._ok.value += requests

    def answers(self) -> Mapping[int, int]:
        """The number of requests answered, by `Status.Code`."""
        self._fetch()
        return {code: count.value for code, count in self._answered.items()}

    def _fetch(self) -> None:
        """Count the frames that the native half has answered alone."""
        if self._puts is None or self._reads is None:
            return
        put_frames, lost, unknown = self._puts.take_counts()
        read_frames, hits, absent = self._reads.take_counts()
        for requests, times in (*put_frames.items(), *read_frames.items()):
            self._frame_size.observe(requests, times)
        self._ok.value += hits
        self._answered[Status.NOT_FOUND].value += absent
        self._answered[Status.UNAVAILABLE].value += lost
        self._answered[Status.TIMEOUT].value += unknown

    def watch(
        self, budget: Budget, replicas: ReplicaTable, stamps: Stamps, puts: FastPathLanes, reads: DirectReads
    ) -> None:
        self._puts = puts
        self._reads = reads
        gauge = self._metrics.gauge
        gauge("flotta_storage_operations_in_work", "Requests admitted and not yet answered.").set_function(
            lambda: budget.requests + puts.in_work()[0]
        )
        gauge("flotta_storage_bytes_in_work", "Bytes of in-flight requests and unsent replies.").set_function(
            lambda: budget.bytes + puts.in_work()[1]
        )
        gauge(
            "flotta_storage_clock_out_of_bounds",
            "1 while the clock differs from most peers, whose time is used.",
        ).set_function(lambda: int(bool(stamps.problem)))
        gauge("flotta_storage_replicas", "Replicas on this node.").set_function(lambda: len(replicas))

    def watch_backend(
        self, backend: Backend, replicas: ReplicaTable, name_of_table: Callable[[str], str], *, armada: bool
    ) -> None:
        """Register the metrics of the node's replicas and background tasks.

        `armada`: also show the metrics that Armada and Regatta have, under their names.
        """
        health = backend.health
        duties = backend.duties
        compactor = backend.compactor
        collectors: list[Collector] = [TableMetrics(replicas, health, name_of_table)]
        if armada:
            sizes = backend.stats.bytes_of_spaces if backend.stats is not None else dict[str, int]
            named = ArmadaMetrics(replicas, health, name_of_table, sizes)
            self._metrics.before_scrape(named.measure)
            collectors.append(named)
        for collector in collectors:
            self._metrics.registry.register(collector)
        gauge = self._metrics.gauge
        gauge("flotta_storage_shards_led", "Shards whose leader is on this node.").set_function(lambda: health.led)
        gauge(
            "flotta_storage_apply_lag_entries",
            "Committed log entries not yet applied, on the replica that is furthest behind.",
        ).set_function(lambda: health.lag_entries)
        gauge("flotta_storage_log_bytes", "Bytes of live Raft log entries.").set_function(lambda: health.log_bytes)
        gauge(
            "flotta_storage_spill_bytes",
            "Bytes of log entries kept on disk for replicas that are catching up.",
        ).set_function(lambda: sum(status.spill_bytes for status in health.statuses.values()))
        gauge("flotta_storage_compactions_waiting", "Replicas waiting for a requested compaction.").set_function(
            lambda: compactor.waiting
        )
        grown: tuple[tuple[str, str, Callable[[], int]], ...] = (
            (
                "flotta_storage_rows_expired_total",
                "Expired rows removed by this node as a leader.",
                lambda: duties.swept,
            ),
            (
                "flotta_storage_compactions_total",
                "Replicas compacted at an operator's request.",
                lambda: compactor.done,
            ),
            (
                "flotta_storage_leader_transfers_total",
                "Leadership transfers by this node.",
                lambda: duties.transfers,
            ),
        )
        for name, text, read in grown:
            self._metrics.read_counter(name, text, read)
        if (repairs := backend.repairs) is not None:
            gauge("flotta_storage_damaged_replicas", "Replicas with rows that cannot be read.").set_function(
                lambda: repairs.open
            )
            self._metrics.read_counter(
                "flotta_storage_damage_found_total", "Replicas found to be corrupt.", lambda: repairs.found
            )
        if backend.stats is not None:
            self._watch_engine(backend.stats)

    def _watch_engine(self, stats: EngineStats) -> None:
        gauge = self._metrics.gauge
        counter = self._metrics.read_counter
        returned = "Rows that RocksDB's iterators returned."
        counter("flotta_storage_rows_returned_total", returned, lambda: stats.scan_counts.returned)
        passed = "Tombstones and overwritten rows that RocksDB's iterators skipped."
        counter("flotta_storage_marks_passed_total", passed, lambda: stats.scan_counts.passed)
        gauge("flotta_storage_memtable_bytes", "Bytes of rows in memory, not yet in files.").set_function(
            lambda: stats.bytes["memtable_bytes"]
        )
        gauge("flotta_storage_block_cache_bytes", "Bytes of files kept in memory.").set_function(
            lambda: stats.bytes["block_cache_bytes"]
        )
        gauge("flotta_storage_table_bytes", "Bytes of RocksDB's data files.").set_function(
            lambda: stats.bytes["table_bytes"]
        )
