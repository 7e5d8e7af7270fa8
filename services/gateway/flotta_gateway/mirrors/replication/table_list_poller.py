"""The source's list of tables, kept current by long polling.

Between two rounds, one request waits at the source until its tables change. So a new table is mirrored soon, and an
idle source gets one request per round. Armada answers at once, so it is asked only once per round.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from flotta_cluster.errors import ServiceError
from flotta_proto.flotta.mirror_pb2 import DescribeResponse
from flotta_runtime.clock import Clock

from flotta_gateway.core.mirror_failures import MirrorFailure
from flotta_gateway.mirrors.replication.table_plan import SourceTables
from flotta_gateway.mirrors.replication.table_sources import SourceId, TableSource

LATE_MS: Final = 1_000  # a source that answers does so by then
OWN: Final = "mirror_source points to this cluster's own gateways, so nothing is mirrored: point it to another cluster"


class TableListPoller:
    """Keeps the source's list of tables current, by long polling."""

    def __init__(self, source: TableSource, clock: Clock) -> None:
        self._source = source
        self._clock = clock
        self._heard_ms = clock.monotonic_ms()
        self._own_id = ""
        self._state = b""  # of the tables that the source last reported; empty: its answers never wait
        self._coming: asyncio.Task[DescribeResponse] | None = None
        self._misses = 0  # consecutive failures to list the source's tables
        self.problem = ""
        self.refusal: Exception | None = None  # why the last look failed

    @property
    def is_lost(self) -> bool:
        return self._misses > 1

    @property
    def silent_ms(self) -> int:
        """Since the source last listed its tables, or since this gateway started."""
        return self._clock.monotonic_ms() - self._heard_ms

    def poll_until(self, at_ms: float, sources: Iterable[SourceId]) -> None:
        """Let the source answer as soon as its tables change, and otherwise at this time."""
        self.stop()
        if self._state:
            coming = self._source.describe(sources, at_ms + LATE_MS, self._state, self._own_id)
            self._coming = asyncio.create_task(coming)
            self._coming.add_done_callback(
                lambda ended: ended.cancelled() or ended.exception()
            )  # it may never be awaited

    def stop(self) -> None:
        if self._coming is not None:
            self._coming.cancel()
            self._coming = None

    def has_changed(self) -> bool:
        """Whether the tables have changed. After a failure, the source is asked again at the next look."""
        coming = self._coming
        if coming is None or not coming.done():
            return False
        if coming.cancelled() or coming.exception() is not None:
            self._coming = None
            return False
        return coming.result().state != self._state

    async def tables(self, sources: Iterable[SourceId], own_id: str, deadline_ms: float) -> SourceTables | None:
        """The tables; None if the source does not answer, or is no source for the cluster `own_id`."""
        coming, self._coming = self._coming, None
        self._own_id = own_id
        try:
            described = await (coming or self._source.describe(sources, deadline_ms, b"", own_id))
        except (MirrorFailure, ServiceError) as failure:
            self._misses, self.refusal = self._misses + 1, failure
            if self.is_lost:
                self.problem = failure.message
            return None
        self._state = described.state
        self._misses = 0
        self.refusal = None
        self._heard_ms = self._clock.monotonic_ms()
        self.problem = OWN if described.cluster_id == own_id else ""
        return None if self.problem else SourceTables.of(described)
