"""Metrics of each table, from its replicas on this node.

The number of tables shown is bounded: those with the most log entries lately have a name of their own, and all others
are counted together. Each node chooses by itself, so one node may show a table that another counts among the others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from flotta_cluster.hashing import table_of
from flotta_runtime.clock import SYSTEM_CLOCK, Clock
from flotta_runtime.monitoring.top_counters import OTHERS, TopCounts
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flotta_storage.replicas.health import HealthMonitor
from flotta_storage.replicas.replica_table import ReplicaTable

APPLIED: Final = "flotta_storage_table_applied_entries_total"
LABELS: Final = ("table",)


class ReplicaMetrics(Collector):
    """Metrics from the replicas on this node. `name_of`: gives the name of a table by its id."""

    def __init__(self, replicas: ReplicaTable, health: HealthMonitor, name_of: Callable[[str], str]) -> None:
        self._replicas = replicas
        self._health = health
        self._name_of = name_of

    def describe(self) -> Iterable[Metric]:
        """Empty: there are no replicas yet when the metrics are registered."""
        return ()


class TableMetrics(ReplicaMetrics):
    """The Prometheus collector of each table's metrics on this node."""

    def __init__(
        self,
        replicas: ReplicaTable,
        health: HealthMonitor,
        name_of: Callable[[str], str],
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        super().__init__(replicas, health, name_of)
        self._written = TopCounts(clock)
        self._seen: dict[int, int] = {}  # by replica: entries that it had applied at the last scrape

    def collect(self) -> Iterator[Metric]:
        replicas, led = self._count_replicas()
        applied = [({"table": name}, count) for (name,), count in self._written.select_top()]
        shown = {labels["table"] for labels, _ in applied}
        if self._written.others:
            applied.append(({"table": OTHERS}, self._written.others))
        counter = CounterMetricFamily(
            APPLIED, "Log entries that replicas of the table on this node applied.", labels=LABELS
        )
        for labels, count in applied:
            counter.add_metric(tuple(labels.values()), count)
        yield counter
        for name, text, counts in (
            ("flotta_storage_table_replicas", "Replicas of the table on this node.", replicas),
            ("flotta_storage_table_shards_led", "Shards of the table whose leader is on this node.", led),
        ):
            by_table = Counter[str]()
            for table, count in counts.items():
                by_table[table if table in shown else OTHERS] += count
            gauge = GaugeMetricFamily(name, text, labels=LABELS)
            for table, count in by_table.items():
                gauge.add_metric((table,), count)
            yield gauge

    def _count_replicas(self) -> tuple[Counter[str], Counter[str]]:
        """The numbers of replicas here, and of shards led here, by the names of their tables."""
        replicas = Counter[str]()
        led = Counter[str]()
        leading = self._health.leading
        seen = self._seen
        self._seen = {}
        for replica in self._replicas:
            name = self._name_of(table_of(replica.shard_id))  # two tables share a name while one replaces the other
            replicas[name] += 1
            led[name] += replica.group in leading
            applied = self._seen[replica.replica] = replica.machine.entries_applied()
            self._written.add((name,), applied - seen.get(replica.replica, 0))
        return replicas, led
