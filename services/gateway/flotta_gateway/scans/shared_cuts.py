"""Cuts: views that have each transaction across shards whole or not at all. Those transactions pause until all views
are open, and each shard then confirms that it has had none since its view.

`flotta_storage/replicas/holds.py` says how cuts and transactions take turns.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import Final

from flotta_proto.flotta import storage_pb2 as pb

from flotta_gateway.scans.shared_snapshots import SharedSnapshots
from flotta_gateway.scans.snapshots import TableViews
from flotta_gateway.scans.view_calls import ViewOpening

_NO_CUT: Final = "the shards of this table kept changing while the snapshot was opened: try again"


class SharedCuts(SharedSnapshots):
    """Opens cuts: snapshots that have each transaction across shards whole or not at all."""

    async def _open_round(self, tables: Sequence[str], owners: Sequence[int], deadline_ms: float) -> list[TableViews]:
        request = pb.Operation(kind=pb.OPEN_VIEW, cut=True, cut_spans_tables=len(tables) > 1, view_owners=owners)
        began_ms = self._clock.monotonic_ms()
        with ViewOpening(self._routing) as opening:
            for pauses in count():
                request.waited_ms = self._clock.monotonic_ms() - began_ms
                opened = await self._open_tables(opening, tables, request, deadline_ms)
                views = [view for table in opened for view in table.views if view.part.view]
                parts = [view.part for view in views if view.reply.is_held]
                if None not in await self._confirm(parts, deadline_ms):
                    break
                opening.discard()
                await self._routing.pause(pauses, deadline_ms, _NO_CUT)
        return opened
