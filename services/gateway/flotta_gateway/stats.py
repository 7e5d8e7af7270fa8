"""The statistics of a gateway for the console's plots."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from flotta_proto.flotta.storage_pb2 import GET, PUT
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.metrics import LATENCY_BUCKETS_S
from flotta_runtime.rpc.call_metrics import CallMetrics
from flotta_runtime.stats.counter_deltas import Durations, Rate

from flotta_gateway.telemetry import Telemetry

FAILED: Final = frozenset(
    (
        *(Status.RATE_LIMITED, Status.UNAVAILABLE, Status.TIMEOUT, Status.INTERNAL, Status.NOT_LEADER),
        Status.SHARD_MOVED,
    )
)
"""Requests that the cluster could not serve."""
REFUSED: Final = frozenset(
    (Status.INVALID_ARGUMENT, Status.PAYLOAD_TOO_LARGE, Status.NO_TABLE, Status.PERMISSION_DENIED)
)
"""Requests that their callers must correct. Other codes are ordinary answers, such as NOT_FOUND."""
GETS: Final = frozenset(("Get", "GetKey", "Range"))
PUTS: Final = frozenset(("Put", "PutKey"))
"""Names of the methods of all faces."""

_KIND_NAMES: dict[int, str] = {GET: "gets", PUT: "puts"}


class GatewayStats:
    def __init__(self, telemetry: Telemetry, calls: CallMetrics) -> None:
        self._telemetry = telemetry
        self._calls = calls
        self._rates = {name: Rate() for name in ("gets", "puts", "others", "failed", "refused")}
        self._gets = Durations(LATENCY_BUCKETS_S)
        self._puts = Durations(LATENCY_BUCKETS_S)

    def measure(self, now_ms: int) -> Mapping[str, float]:
        """Rates per second, and times in milliseconds."""
        totals = dict.fromkeys(self._rates, 0)
        for (kind, code), count in self._telemetry.answers().items():
            totals[_KIND_NAMES.get(kind, "others")] += count
            if code in FAILED:
                totals["failed"] += count
            elif code in REFUSED:
                totals["refused"] += count
        samples = {name: rate.at(now_ms, totals[name]) for name, rate in self._rates.items()}
        for name, durations, methods in (("get", self._gets, GETS), ("put", self._puts, PUTS)):
            median_s, p99_s = durations.of(self._calls.buckets_of(methods))
            samples[f"{name}_median_ms"] = median_s * 1000
            samples[f"{name}_p99_ms"] = p99_s * 1000
        return samples
