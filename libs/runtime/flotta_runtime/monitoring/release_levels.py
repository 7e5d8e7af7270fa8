"""A metric with the release level of each node. Different levels mean that an upgrade is under way."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flotta_runtime.monitoring.metrics import Metrics


class ReleaseLevels(Collector):
    """The Prometheus collector for the release level of each node."""

    def __init__(self, metrics: Metrics, levels: Callable[[], Mapping[str, int]]) -> None:
        self._levels = levels
        metrics.registry.register(self)

    def collect(self) -> Iterator[Metric]:
        family = GaugeMetricFamily(
            "flotta_release_level",
            "The release level that each node reported.",
            labels=("peer",),
        )
        for node_id, level in self._levels().items():
            family.add_metric((node_id,), level)
        yield family
