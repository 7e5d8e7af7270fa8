"""Most metrics of the gateway. Those of mirrors and tenants have modules of their own, and the times of requests are in
the metrics of the gRPC server (`grpc_server_handling_seconds`)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from itertools import islice
from typing import TYPE_CHECKING

from flotta_cluster.errors import ServiceError
from flotta_cluster.retry import Failure
from flotta_native import FastPathRouter
from flotta_proto.flotta.storage_pb2 import OperationKind
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.monitoring.metrics import LATENCY_BUCKETS_S, SIZE_BUCKETS, BeforeScrape, LoopCount, Metrics
from flotta_runtime.monitoring.top_counters import TopCounter
from flotta_runtime.rpc.call_metrics import CallMetrics

from flotta_gateway.client_errors import ClientErrors
from flotta_gateway.dispatch.tenant_rates import TenantRates
from flotta_gateway.slow_requests import CLASSES, Calls, LoadSample, Sender

if TYPE_CHECKING:
    from flotta_gateway.dispatch.dispatcher import Dispatcher
    from flotta_gateway.gateway_core import GatewayCore

SAMPLED_CALLS_MAX = 2_000  # looking at more would delay requests


class Telemetry:
    """The gateway's request metrics. Implements the dispatcher's `CallObserver`."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._router: FastPathRouter | None = None
        self._calls: CallMetrics | None = None
        self._callers: TenantRates | None = None
        metrics.registry.register(BeforeScrape(self._fetch))  # before the metrics below
        self._requests = metrics.loop_counter(
            "flotta_gateway_requests_total", "Requests answered, by operation and status code.", ("operation", "code")
        )
        self._resent = metrics.counter(
            "flotta_gateway_resends_total", "Retries, by the status code of the failed attempt.", ("code",)
        )
        self._turns = metrics.loop_histogram(
            "flotta_gateway_batch_requests", "Requests routed in one pass.", buckets=SIZE_BUCKETS
        )
        self._by_table = TopCounter(
            "flotta_gateway_table_requests_total",
            "Single-key requests by table. The busiest tables are listed; the rest are summed.",
            ("table",),
        )
        metrics.registry.register(self._by_table)
        self._answered: dict[tuple[int, int], LoopCount] = {}
        self.client_errors = ClientErrors(SYSTEM_CLOCK.monotonic_ms)

    def watch(
        self, core: GatewayCore, calls: CallMetrics | None = None, tenant_rates: TenantRates | None = None
    ) -> None:
        """Add the metrics that are read when Prometheus scrapes. `calls` counts the methods of the gRPC server, and
        `tenant_rates` the requests by tenant and principal."""
        router = self._router = core.fast_path.router
        self._calls = calls
        self._callers = tenant_rates
        dispatcher = core.dispatcher
        scanner = core.scanner
        maps = core.maps
        pool = core.links
        watches = core.watches
        gauges: dict[tuple[str, str], Callable[[], int]] = {
            ("flotta_gateway_requests_open", "Requests not yet answered."): lambda: (
                dispatcher.calls_open + router.calls_open()
            ),
            ("flotta_gateway_request_bytes_open", "Bytes in requests not yet answered."): (
                lambda: dispatcher.bytes_open + router.bytes_open()
            ),
            ("flotta_gateway_scan_bytes_open", "Bytes reserved for scan pages in progress."): lambda: (
                scanner.bytes_open
            ),
            ("flotta_gateway_map_version", "Version of the cached shard map."): lambda: maps.current.version,
            ("flotta_gateway_map_watch_up", "1 while the gateway receives shard map updates from a coordinator."): (
                lambda: 1 if maps.watching else 0
            ),
            ("flotta_gateway_watches_open", "Open watches."): lambda: watches.open_count,
            (
                "flotta_gateway_watches_waiting",
                "Watches that wait for memory or a key limit, counted for each shard.",
            ): (lambda: len(watches.holds)),
            ("flotta_gateway_links_up", "Storage nodes connected."): lambda: sum(link.is_up for link in pool.links()),
        }
        for (name, text), read in gauges.items():
            self._metrics.gauge(name, text).set_function(read)
        counters: dict[tuple[str, str], Callable[[], int]] = {
            ("flotta_gateway_map_refreshes_total", "Shard map refreshes triggered by requests."): lambda: (
                maps.refreshes
            ),
            ("flotta_gateway_link_frames_total", "Frames sent to storage nodes."): lambda: pool.sent()[0],
            ("flotta_gateway_link_operations_total", "Requests sent to storage nodes."): lambda: pool.sent()[1],
        }
        for (name, text), read in counters.items():
            self._metrics.read_counter(name, text, read)
        self._metrics.read_counter(
            "flotta_gateway_watch_changes_total",
            "Changes sent, counted for each watch that got them.",
            lambda: watches.delivery.changes_sent,
        )
        self._metrics.read_counter(
            "flotta_gateway_watches_compacted_total",
            "Watches closed because the history they needed was gone.",
            lambda: watches.compacted,
        )

    def turn(self, size: int, table: str) -> None:
        """Count requests that were routed together. `table` is empty if the table does not exist."""
        self._turns.observe(size)
        self._count_table(table, size)

    def answers(self) -> Mapping[tuple[int, int], int]:
        """The number of requests answered, by `OperationKind` and `Status.Code`."""
        self._fetch()
        return {answer: count.value for answer, count in self._answered.items()}

    def sample_load(self, calls: CallMetrics, dispatcher: Dispatcher, now_s: float) -> LoadSample:
        self._fetch()
        counts = {}
        for kind in CLASSES:
            buckets = calls.buckets_of(kind.paths)
            counts[kind] = Calls(sum(buckets), sum(buckets[LATENCY_BUCKETS_S.index(kind.slow_s) + 1 :]))
        open_bytes: Counter[Sender] = Counter()
        for call in islice(dispatcher.open_calls(), SAMPLED_CALLS_MAX):
            if call.attempt is not None:
                open_bytes[Sender(call.table, dispatcher.permissions.name_of(call.presented))] += call.attempt.size
        keys = {table: total for (table,), total in self._by_table.totals().items()}
        return LoadSample(now_s, counts, keys, open_bytes)

    def _fetch(self) -> None:
        """Count the requests that the native router has answered."""
        if self._router is None:
            return
        answered, tables, passes, methods, (callers, others) = self._router.take_counts()
        for kind, done, absent in answered:
            for code, count in ((Status.OK, done), (Status.NOT_FOUND, absent)):
                if count:
                    self.answered(kind, code, count)
        for table, size in tables:
            self._count_table(table, size)
        for size, times in passes.items():
            self._turns.observe(size, times)
        if self._callers is not None:
            self._callers.counted(callers, others)
        if self._calls is not None:
            for path, buckets, seconds, cancelled in methods:
                self._calls.method("unary", path).add(buckets, seconds, cancelled)

    def _count_table(self, table: str, size: int) -> None:
        if not table or "/" in table:  # namespaces and unfinished restores
            self._by_table.count_others(size)
        else:
            self._by_table.add((table,), size)

    def answered(self, kind: int, code: int, count: int) -> None:
        child = self._answered.get((kind, code))
        if child is None:
            names = (OperationKind.Name(kind), Status.Code.Name(code))  # type: ignore[arg-type]
            child = self._answered[kind, code] = self._requests.labels(*names)
        child.value += count

    def call_failed(self, failure: Failure, table: str, credential: str) -> None:
        self.client_errors.call_failed(failure, table, credential)

    def request_failed(self, error: ServiceError, peer: str, credential: str, table: str) -> None:
        self.client_errors.request_failed(error, peer, credential, table)

    def resent(self, code: int) -> None:
        """Count an attempt that failed with `code` and is followed by another one."""
        self._resent.labels(Status.Code.Name(code)).inc()  # type: ignore[arg-type]
