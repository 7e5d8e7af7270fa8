"""The validated arguments of `client.queue`, and the encoding of its jobs."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any

from flotta_cluster import queue_rows as layout
from flotta_cluster.queue_txns import enqueue_txn
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.txn_pb2 import Txn

from flotta._core import arguments
from flotta._core.values import values_of
from flotta.errors import InvalidArgumentError, PayloadTooLargeError
from flotta.models import Data, Duration


class QueueSpec:
    def __init__(
        self, name: str, values: Any, attempts_max: int, backoff_ms: Duration, backoff_ms_max: Duration
    ) -> None:
        self.name = arguments.name("name", name)
        if fault := layout.queue_name_fault(self.name):
            raise InvalidArgumentError(f"name {fault}")
        self.keys, self._values = layout.QueueKeys(self.name), values_of(values)
        self._attempts_max = arguments.within("attempts_max", attempts_max, 1, layout.ATTEMPTS_MAX)
        self.backoff_ms = arguments.delay_ms("backoff_ms", backoff_ms, layout.DELAY_MS_MAX)
        self.backoff_ms_max = arguments.delay_ms("backoff_ms_max", backoff_ms_max, layout.DELAY_MS_MAX)

    def enqueue_txn(
        self,
        next_position: Callable[[], tuple[int, int]],
        values: list[Any],
        delay_ms: Duration,
        priority: int,
        dedup: Data,
        dedup_ms: Duration,
    ) -> tuple[list[str], Txn]:
        marker = Marker()
        marker.attempts_max, marker.dedup = self._attempts_max, arguments.data("dedup", dedup)
        marker.delay_ms = arguments.delay_ms("delay_ms", delay_ms, layout.DELAY_MS_MAX)
        priority = arguments.within("priority", priority, -layout.PRIORITY_MAX, layout.PRIORITY_MAX)
        if len(marker.dedup) > layout.DEDUP_BYTES_MAX:
            raise InvalidArgumentError(
                f"dedup is {len(marker.dedup)} bytes long; the limit is {layout.DEDUP_BYTES_MAX}"
            )
        if (ttl_ms := arguments.duration_ms("dedup_ms", dedup_ms, layout.DELAY_MS_MAX)) and not marker.dedup:
            raise InvalidArgumentError("dedup_ms needs a dedup key")
        unique = secrets.token_hex(7)
        bodies = {layout.new_job_id(priority, *next_position(), unique): self._encode(v) for v in values}
        return list(bodies), enqueue_txn(self.keys, bodies, marker, ttl_ms)

    def _encode(self, value: object) -> bytes:
        if self._values is None and not isinstance(value, Data):
            kind = type(value).__name__
            raise InvalidArgumentError(f"value is of type {kind}; pass str or bytes, or use client.queue(name, {kind})")
        body = arguments.data("value", value) if self._values is None else self._values.encode(self.name, value)
        if len(body) > layout.BODY_BYTES_MAX:
            raise PayloadTooLargeError(f"value is {len(body)} bytes long; the limit is {layout.BODY_BYTES_MAX}")
        return body

    def decode(self, job_id: str, body: bytes) -> Any:
        return body if self._values is None else self._values.decode(job_id.encode(), body)
