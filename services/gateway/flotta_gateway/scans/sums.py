"""Sums that show one instant.

A sum first reads the shards as they are, which writes nothing and delays no writer. That suffices if it needs only one
request, or if no shard applies an entry meanwhile. Otherwise it starts again on frozen views: those of a strict
snapshot if it has to show one instant of several shards.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

from flotta_cluster.errors import Unavailable
from flotta_cluster.retry import Failure
from flotta_proto.flotta.storage_pb2 import OPEN_VIEW, Operation
from flotta_proto.flotta.txn_pb2 import Snapshot

from flotta_gateway.core.scans import Residue, ScanPage
from flotta_gateway.core.totals import StateChanged, TotalsPlan
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.scans.scanner import ScanSource
from flotta_gateway.scans.strict_snapshots import StrictSnapshots
from flotta_gateway.scans.view_calls import ViewOpening

_NO_INSTANT: Final = "the sum found no instant at which to read all its shards"

ReadTotals = Callable[[ScanSource | None], Awaitable[ScanPage]]
"""Reads the totals of these views, or of the live shards. Raises StateChanged only for the latter."""


class SumReader(StrictSnapshots):
    """Chooses the states that a sum reads."""

    async def read(self, read: ReadTotals, plan: TotalsPlan, table: str, deadline_ms: float, client: str) -> ScanPage:
        """Raises a ServiceError or RequestFailed."""
        began_ms = self._clock.monotonic_ms()
        pauses = 0
        while True:
            try:
                return await read(None)
            except StateChanged as changed:
                residues = changed.residues
            if not plan.needs_one_instant:
                snapshot = await self._open_shards(table, residues, Operation(kind=OPEN_VIEW), deadline_ms)
            elif len(residues) > 1:
                (snapshot,) = await self.open_strict([table], deadline_ms, client)
            else:  # a plain view would pass the locks of a transaction that has committed in another shard
                waited_ms = self._clock.monotonic_ms() - began_ms
                cut = Operation(kind=OPEN_VIEW, cut=True, cut_spans_tables=True, waited_ms=waited_ms)
                snapshot = await self._open_shards(table, residues, cut, deadline_ms)
            try:
                async with self._reading(snapshot, residues) as views:
                    return await read(views)
            except Unavailable as error:
                await self._routing.pause(pauses, deadline_ms, f"{_NO_INSTANT}: {error.message}", error.info)
            pauses += 1

    async def _open_shards(
        self, table: str, residues: Collection[Residue], request: Operation, deadline_ms: float
    ) -> Snapshot:
        """Views of only these shards, so that a sum within one tag does not depend on the others. The snapshot is
        empty if a cut was not confirmed."""
        indexes = [index for index, _ in residues]
        with ViewOpening(self._routing) as opening:
            snapshot = Snapshot()
            for view in await opening.open(table, indexes, request, deadline_ms, self._submit_uncounted):
                if isinstance(view, Failure):
                    raise RequestFailed(view)
                snapshot.parts.append(view.part)
            if request.cut and None in await self._confirm(snapshot.parts, deadline_ms):
                opening.discard()
                return Snapshot()
        return snapshot

    @asynccontextmanager
    async def _reading(self, snapshot: Snapshot, residues: Collection[Residue]) -> AsyncIterator[ScanSource]:
        """The views of these shards. All views are closed afterwards. Raises Unavailable if one is missing."""
        async with self.keep_open(snapshot) as views:
            parts = {residue: part for residue, part in views.parts.items() if residue in residues and part.view}
            if len(parts) < len(residues):
                raise Unavailable("a shard did not pause in time, or has split or merged")
            yield replace(views, parts=parts)
