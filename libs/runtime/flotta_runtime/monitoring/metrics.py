"""Prometheus metrics, with one registry per service, so that services in one process keep theirs apart.

Hot paths look up the labels of a metric once and keep the result. `LoopCounter` and `LoopHistogram` count what happens
in every turn of an event loop: plain numbers without a lock, which become metrics when scraped.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import TypeVar

from prometheus_client import Counter, Gauge, Histogram, disable_created_metrics, generate_latest
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.gc_collector import GCCollector
from prometheus_client.platform_collector import PlatformCollector
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from flotta_runtime.logging import dropped_lines
from flotta_runtime.monitoring.scraping import MetricRegistry, rendered
from flotta_runtime.release import release

disable_created_metrics()  # type: ignore[no-untyped-call]  # a second time series per metric, never read

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

T = TypeVar("T", bound=Collector)

LATENCY_BUCKETS_S = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
)  # fmt: skip
SIZE_BUCKETS = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096)


class LoopCount:
    """One number of a `LoopCounter`; callers add to `value`."""

    __slots__ = ("value",)

    def __init__(self) -> None:
        self.value = 0


class LoopCounter(Collector):
    """A counter for one event loop; `name` ends in _total."""

    def __init__(self, name: str, documentation: str, labels: Sequence[str] = ()) -> None:
        self._name = name
        self._documentation = documentation
        self._labels = labels
        self._counts: dict[tuple[str, ...], LoopCount] = {}

    def labels(self, *values: str) -> LoopCount:
        """The count for these label values, the same object until `forget`."""
        return self._counts.setdefault(values, LoopCount())

    def forget(self, *values: str) -> None:
        self._counts.pop(values, None)

    def collect(self) -> Iterator[Metric]:
        family = CounterMetricFamily(self._name, self._documentation, labels=self._labels)
        for values, count in self._counts.items():
            family.add_metric(values, count.value)
        yield family


class ReadCounter(Collector):
    """A counter whose value `read` returns when scraped; `name` ends in _total."""

    def __init__(self, name: str, documentation: str, read: Callable[[], float]) -> None:
        self._name = name
        self._documentation = documentation
        self._read = read

    def collect(self) -> Iterator[Metric]:
        yield CounterMetricFamily(self._name, self._documentation, value=self._read())


def buckets_of(bounds: Iterable[float], counts: Iterable[int]) -> list[tuple[str, float]]:
    """The buckets of a histogram as Prometheus wants them: each bound, with the cumulated count."""
    return list(zip((*(str(float(bound)) for bound in bounds), "+Inf"), accumulate(counts), strict=True))


class LoopHistogram(Collector):
    """A distribution for one event loop."""

    def __init__(self, name: str, documentation: str, bounds: Sequence[float]) -> None:
        self._name = name
        self._documentation = documentation
        self._bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        self._sum = 0.0

    def observe(self, value: float, times: int = 1) -> None:
        self._counts[bisect_left(self._bounds, value)] += times
        self._sum += value * times

    def collect(self) -> Iterator[Metric]:
        family = HistogramMetricFamily(self._name, self._documentation)
        family.add_metric((), buckets_of(self._bounds, self._counts), self._sum)
        yield family


class BeforeScrape(Collector):
    """Calls `action` at every scrape, before the metrics that were registered later are read."""

    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action

    def describe(self) -> Iterator[Metric]:
        return iter(())

    def collect(self) -> Iterator[Metric]:
        self._action()
        return iter(())


class Metrics:
    """A service's registry, and functions that make metrics in it. Each metric is made once, under its full name."""

    def __init__(self, service: str, node: str = "") -> None:
        self.registry = MetricRegistry()
        self._before: list[Callable[[], Awaitable[None]]] = []
        self._only: dict[type[Collector], Collector] = {}
        ProcessCollector(registry=self.registry)
        PlatformCollector(registry=self.registry)
        GCCollector(registry=self.registry)
        self.gauge("flotta_service_info", "Identifies the service and node; always 1.", ("service", "node")).labels(
            service, node
        ).set(1)
        self.gauge("flotta_build_info", "The release that the process runs; always 1.", ("version",)).labels(
            release()
        ).set(1)
        self.gauge("flotta_asyncio_tasks", "Pending tasks on the event loop that serves the scrape.").set_function(
            _tasks
        )
        self.read_counter(
            "flotta_dropped_log_lines_total",
            "Log lines that were dropped because stderr did not accept them.",
            dropped_lines,
        )

    def counter(self, name: str, documentation: str, labels: Sequence[str] = ()) -> Counter:
        return Counter(name, documentation, labels, registry=self.registry)

    def gauge(self, name: str, documentation: str, labels: Sequence[str] = ()) -> Gauge:
        """Register a gauge. Its `set_function` makes it read the value at each scrape."""
        return Gauge(name, documentation, labels, registry=self.registry)

    def histogram(self, name: str, documentation: str, labels: Sequence[str] = ()) -> Histogram:
        """In seconds; `name` ends in _seconds."""
        return Histogram(name, documentation, labels, registry=self.registry, buckets=LATENCY_BUCKETS_S)

    def loop_counter(self, name: str, documentation: str, labels: Sequence[str] = ()) -> LoopCounter:
        counter = LoopCounter(name, documentation, labels)
        self.registry.register(counter)
        return counter

    def read_counter(self, name: str, documentation: str, read: Callable[[], float]) -> None:
        """Register a counter whose value is read at each scrape."""
        self.registry.register(ReadCounter(name, documentation, read))

    def loop_histogram(self, name: str, documentation: str, buckets: Sequence[float]) -> LoopHistogram:
        histogram = LoopHistogram(name, documentation, buckets)
        self.registry.register(histogram)
        return histogram

    def only(self, kind: type[T]) -> T:
        """The registry's only collector of this class, which several parts of a service share."""
        collector = self._only.get(kind)
        if not isinstance(collector, kind):
            collector = self._only[kind] = kind()
            self.registry.register(collector)
        return collector

    def before_scrape(self, action: Callable[[], Awaitable[None]]) -> None:
        """Wait for `action` at the beginning of each `scraped`, for values that take long to find."""
        self._before.append(action)

    async def scraped(self) -> bytes:
        """The text for Prometheus, made in steps so that requests are not delayed."""
        for action in self._before:
            await action()
        return await rendered(self.registry)

    def render(self) -> bytes:
        """Like `scraped`, in one step, and without the actions of `before_scrape`."""
        return generate_latest(self.registry)


def _tasks() -> int:
    """0 when called outside an event loop."""
    try:
        return len(asyncio.all_tasks())
    except RuntimeError:
        return 0
