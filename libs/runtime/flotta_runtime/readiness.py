"""Makes gRPC health report what /readyz reports: some services of a port are NOT_SERVING while the process is not
ready.

The whole server ("") stays SERVING, because it answers. The reason is in the trailers of each answer. Start the server
with the same services as `waiting`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from flotta_cluster.health.health_call import NOT_READY
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flotta_runtime.beats import next_beat
from flotta_runtime.rpc.server import GrpcServer

Readiness = Callable[[], tuple[bool, str]]

CHECK_MS = 100
READY_CHECK_MS = 500  # a process is nearly always ready, and each wake-up delays its requests


class ReadyMetric(Collector):
    """The metric for /readyz. It has no sample while `readiness` is None."""

    def __init__(self) -> None:
        self.readiness: Readiness | None = None

    def collect(self) -> Iterator[Metric]:
        ready = None if self.readiness is None else int(self.readiness()[0])
        yield GaugeMetricFamily("flotta_ready", "1 while /readyz answers 200.", ready)


async def follow_readiness(server: GrpcServer, services: Sequence[str], readiness: Readiness) -> None:
    said = False
    while True:
        ready, reason = readiness()
        server.report(NOT_READY, "" if ready else reason)
        if ready is not said:
            said = ready
            for service in services:
                await server.set_serving(service, serving=ready)
        pause_ms = READY_CHECK_MS if ready else CHECK_MS
        await next_beat(pause_ms / 1000)
