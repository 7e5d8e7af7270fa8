"""The validated arguments of `client.queue`, and the encoding of its jobs."""

from __future__ import annotations

import copy
import secrets
from collections.abc import Callable, Iterable
from typing import Any

from flotta_cluster import queue_rows as layout
from flotta_cluster.backoff import backoff
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.queues.queue_txns import enqueue_txn
from flotta_cluster.requests.omitted import OMITTED
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.txn_pb2 import Txn

from flotta._core import arguments
from flotta._core.values import lacks_default, values_of
from flotta.errors import DecodeError, InvalidArgumentError, PayloadTooLargeError
from flotta.models import Data, Duration

BACKOFF_MS = 1_000
BACKOFF_MS_MAX = 600_000


def checked_group(group: str, priority: object) -> str:
    """Empty for a job without a group."""
    name = arguments.text("group", group)
    if (size := len(name.encode())) > layout.GROUP_BYTES_MAX:
        raise InvalidArgumentError(
            f"group is {size} bytes long; the limit is {layout.GROUP_BYTES_MAX}", reason=ErrorReason.TOO_LONG
        )
    if name and priority:
        raise InvalidArgumentError("priority cannot be used with group, because the jobs of a group run in order")
    return name


def selected_group(group: str) -> str:
    """The group that a call is limited to; empty if the argument was omitted."""
    if group is OMITTED:
        return ""
    if not (name := checked_group(group, 0)):
        raise InvalidArgumentError(f"group is {group!r}. Check the variable; omit the argument for all jobs")
    return name


class QueueSpec:
    """The validated arguments of `client.queue`, and the encoding of its jobs."""

    _tick_ms = 0

    def __init__(
        self,
        name: str,
        values: Any,
        attempts_max: int | None,
        backoff_ms: Duration | None,
        backoff_ms_max: Duration | None,
        by_alias: bool = False,
    ) -> None:
        self.name = arguments.name("name", name)
        if fault := layout.queue_name_fault(self.name):
            raise InvalidArgumentError(f"name {fault}")
        self.keys = layout.QueueKeys(self.name)
        self._values = values_of(values, by_alias)
        if attempts_max is None:
            attempts_max = layout.ATTEMPTS_DEFAULT
        if backoff_ms is None:
            backoff_ms = BACKOFF_MS
        if backoff_ms_max is None:
            backoff_ms_max = BACKOFF_MS_MAX
        self.attempts_max = arguments.within("attempts_max", attempts_max, 1, layout.ATTEMPTS_MAX)
        self._backoff_ms = arguments.delay_ms("backoff_ms", backoff_ms, layout.DELAY_MS_MAX)
        self._backoff_ms_max = arguments.delay_ms("backoff_ms_max", backoff_ms_max, layout.DELAY_MS_MAX)

    def without_type(self) -> QueueSpec:
        """A copy of this spec whose values stay bytes."""
        untyped = copy.copy(self)
        untyped._values = None
        return untyped

    def for_tick(self, tick_ms: int) -> QueueSpec:
        """A copy of this spec for moving a schedule's job, whose id must keep its tick. It adds one job at a time."""
        ticked = copy.copy(self)
        ticked._tick_ms = tick_ms
        return ticked

    def retry_delay_ms(self, attempt: int, jitter: float) -> int:
        """The delay after this attempt has failed. `jitter`, from 0 to 1, shortens it by up to a quarter."""
        longest_ms = backoff(attempt - 1, self._backoff_ms, self._backoff_ms_max)
        return round(longest_ms * (1 - jitter / 4))

    def enqueue_txn(
        self,
        next_position: Callable[[], tuple[int, int]],
        values: Iterable[object],
        delay_ms: Duration,
        priority: int,
        dedup: Data,
        dedup_ms: Duration | None,
        traceparent: str = "",
    ) -> tuple[list[str], Txn]:
        marker = Marker()
        if traceparent:
            marker.traceparent = traceparent
        marker.attempts_max = self.attempts_max
        marker.dedup = arguments.data("dedup", dedup)
        marker.delay_ms = arguments.delay_ms("delay_ms", delay_ms, layout.DELAY_MS_MAX)
        priority = arguments.within("priority", priority, -layout.PRIORITY_MAX, layout.PRIORITY_MAX)
        if len(marker.dedup) > layout.DEDUP_BYTES_MAX:
            raise InvalidArgumentError(
                f"dedup is {len(marker.dedup)} bytes long; the limit is {layout.DEDUP_BYTES_MAX}",
                reason=ErrorReason.TOO_LONG,
            )
        ttl_ms = arguments.limit_ms("dedup_ms", dedup_ms, "to keep the key until the job is taken", layout.DELAY_MS_MAX)
        if ttl_ms and not marker.dedup:
            raise InvalidArgumentError("dedup_ms needs a dedup key")
        unique = secrets.token_hex(7)
        tick = (self._tick_ms, layout.TICK_COUNTER) if self._tick_ms else None
        bodies = {layout.new_job_id(priority, *(tick or next_position()), unique): self.encode(v) for v in values}
        return list(bodies), enqueue_txn(self.keys, bodies, marker, ttl_ms)

    def encode(self, value: object, bytes_max: int = layout.BODY_BYTES_MAX) -> bytes:
        if self._values is None and not isinstance(value, Data):
            kind = type(value).__name__
            raise InvalidArgumentError(f"value is of type {kind}; pass str or bytes, or use client.queue(name, {kind})")
        body = arguments.data("value", value) if self._values is None else self._values.encode(self.name, value)
        if len(body) > bytes_max:
            raise PayloadTooLargeError(
                f"value is {len(body)} bytes long; the limit is {bytes_max}", reason=ErrorReason.VALUE_TOO_LARGE
            )
        return body

    def decode(self, job_id: str, body: bytes) -> Any:
        return body if self._values is None else self._values.decode_once(job_id.encode(), body)

    def decode_for_attempt(self, job_id: str, body: bytes) -> tuple[Any, bytes]:
        """The value, and a body that gives it again: `body`, with any defaults that were generated."""
        if self._values is None:
            return body, body
        try:
            return self._values.decode(job_id.encode(), body), body
        except DecodeError as error:
            if not lacks_default(error):
                raise
        return self._values.update(job_id.encode(), body, lambda value: value)

    def is_complete(self, body: bytes) -> bool:
        """False if an attempt stores generated defaults in this body."""
        try:
            return self._values is None or self._values.decode(b"", body) is not None
        except DecodeError as error:
            return not lacks_default(error)
