"""Counts the jobs of the queues that this node leads, for metrics and `flotta status`.

Counting takes about 5 % of the event loop at most. A shard without queues costs one seek in each round if its table has
tags, and otherwise none. The findings are advice, because they are faults of an application and not of the cluster.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, NamedTuple

from flotta_cluster.hashing import has_tags, table_of
from flotta_cluster.text_format import name_some
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.queue_stats_pb2 import QueueCounts
from flotta_runtime.logging import get_logger
from flotta_runtime.top_counters import OTHERS
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flotta_storage.cluster.notices import Notices
from flotta_storage.node_parts import NodeParts
from flotta_storage.queues.job_counts import COUNT_MAX, JobCounter
from flotta_storage.replicas.replica_table import Replica

PAUSE_S: Final = 10
WORK_S: Final = 0.002
REST_PER_WORK: Final = 19
NAMED_QUEUES_MAX: Final = 100
STALLED_MS: Final = 300_000  # these two are as in the alerts
BEHIND_MS: Final = 3_600_000
_LABELS: Final = ("table", "queue")
_FINDINGS: Final[dict[str, tuple[Callable[[QueueCounts], bool], str]]] = {
    "queue-stalled": (
        lambda counts: counts.oldest_ready_ms > STALLED_MS and not counts.consumers,
        "stalled queues have ready jobs but no consumer: {}; start their workers, and see `flotta queue list`",
    ),
    "queue-behind": (
        lambda counts: counts.oldest_ready_ms > BEHIND_MS and counts.consumers > 0,
        "jobs have waited for over an hour in: {}; add workers, or restart those that hang",
    ),
    "queue-dead-jobs": (
        lambda counts: counts.dead > 0,
        "queues have dead jobs: {}; `flotta queue dead` shows their errors",
    ),
}


class _LedQueue(NamedTuple):
    replica: Replica
    table: str
    counts: QueueCounts

    def rank(self) -> tuple[list[bool], str, str]:
        """Queues that need attention come first. Otherwise the order is stable, because alerts need unbroken series."""
        return [not applies(self.counts) for applies, _ in _FINDINGS.values()], self.table, self.counts.name


class QueueMonitor(Collector):
    def __init__(self, parts: NodeParts, leads: Callable[[int], bool], notices: Notices) -> None:
        self._parts = parts
        self._leads = leads
        self._queues: list[_LedQueue] = []  # of the last round, by rank
        self._advice = dict.fromkeys(_FINDINGS, "")
        for kind in _FINDINGS:
            notices.add_advice(kind, partial(self._advice.__getitem__, kind))

    async def run(self) -> None:
        """Rests follow CPU time. Elapsed time includes preemption, and would delay alerts most on a busy machine."""
        while True:
            await asyncio.sleep(PAUSE_S)
            began_s, cpu_s = time.monotonic(), time.thread_time()
            for _ in self.count_all():
                if time.monotonic() - began_s >= WORK_S:
                    await asyncio.sleep((time.thread_time() - cpu_s) * REST_PER_WORK)
                    began_s, cpu_s = time.monotonic(), time.thread_time()

    def count_all(self) -> Iterator[None]:
        """The steps of one round."""
        queues: dict[tuple[str, str], _LedQueue] = {}  # a queue may move to another shard meanwhile
        for replica in list(self._parts.replicas):
            if not self._is_monitored(replica) or (state := replica.state()) is None:
                continue
            counter = JobCounter(replica.machine.view, state, partial(self._parts.stamps.of, replica), COUNT_MAX)
            try:
                for _ in counter.steps():
                    yield
                    if not self._is_monitored(replica):
                        break
            except StateCorrupt as error:  # the engine has recorded it, so the replica will be repaired
                get_logger("storage.queues").debug("cannot count jobs", shard=replica.shard_id, reason=str(error))
            table = self._parts.model.table_name(state.table)
            queues |= {(table, counts.name): _LedQueue(replica, table, counts) for counts in counter.queues}
            yield
        self._queues = sorted(queues.values(), key=_LedQueue.rank)
        current = self._current()
        for kind, (applies, text) in _FINDINGS.items():
            names = [f"{queue.counts.name} (table {queue.table})" for queue in current if applies(queue.counts)]
            self._advice[kind] = text.format(name_some(names)) if names else ""

    def collect(self) -> Iterator[Metric]:
        jobs = GaugeMetricFamily(
            "flotta_storage_queue_jobs",
            "Ready, delayed, running and dead jobs, each counted up to about 100,000.",
            labels=(*_LABELS, "state"),
        )
        consumers = GaugeMetricFamily("flotta_storage_queue_consumers", "Consumers with a lease.", labels=_LABELS)
        oldest = GaugeMetricFamily(
            "flotta_storage_queue_oldest_ready_seconds", "How long the oldest ready job has waited.", labels=_LABELS
        )
        series: dict[tuple[str, str], list[QueueCounts]] = {}
        for position, queue in enumerate(self._current()):
            labels = (queue.table, queue.counts.name) if position < NAMED_QUEUES_MAX else (OTHERS, OTHERS)
            series.setdefault(labels, []).append(queue.counts)
        for labels, members in series.items():
            for state in ("ready", "delayed", "running", "dead"):
                jobs.add_metric((*labels, state), sum(getattr(counts, state) for counts in members))
            consumers.add_metric(labels, sum(counts.consumers for counts in members))
            oldest.add_metric(labels, max(counts.oldest_ready_ms for counts in members) / 1000)
        yield from (jobs, consumers, oldest)

    def _current(self) -> list[_LedQueue]:
        replicas = set(filter(self._is_monitored, {queue.replica for queue in self._queues}))
        return [queue for queue in self._queues if queue.replica in replicas]

    def _is_monitored(self, replica: Replica) -> bool:
        """The consumers of a mirror or a moved table are in another cluster."""
        table_id, group = table_of(replica.shard_id), replica.group
        if not (has_tags(table_id) and self._parts.replicas.of_group(group) is replica and self._leads(group)):
            return False
        options = self._parts.model.options(table_id)
        return not (options.HasField("mirror") or options.moved_to or options.restoring)
