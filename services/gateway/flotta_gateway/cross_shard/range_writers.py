"""Lets only one of the commits run that write into a range which they have all queried, as rival bookings do.

Such rivals mostly have different homes. Run together, each would lock the range in the other's home, and both would
have to try again (`flotta_storage/cross_shard/rivals.py`). Here the later one waits without a lock, and needs no
prepare once the first has committed.

Invariants:
- A commit waits here at most once, and for a part of its time. So none starves, and there is no cycle.
- This saves only work: it never commits a request, and the home records each conflict that it finds.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.shard_map import ShardMap
from flotta_proto.flotta.txn_pb2 import CrossShardRequest

from flotta_gateway.core.index_positions import has_commit_times, position_encoder

INSPECTED_PUTS_MAX: Final = 8  # of one commit
_Range = tuple[str, int, bytes, bytes]
"""The table, the index, and the bounds of a query."""


@dataclass(slots=True)
class _Writer:
    """A running commit, under the first query of a table that it writes."""

    table: CrossShardRequest.Table
    has_committed: bool = False
    ended: asyncio.Event = field(default_factory=asyncio.Event)


RunningWriters = dict[_Range, _Writer]
"""A gateway's running commits, by the range that they query and write."""


class RangeTurn:
    """The place of one commit among those that query and write the same range. Its owner calls `leave` at the end."""

    def __init__(self, running: RunningWriters, request: CrossShardRequest) -> None:
        self._running = running
        self._request = request
        self._held: tuple[_Range, _Writer] | None = None
        self._is_first_attempt = True

    async def is_outdated_by_rival(self, current: ShardMap, wait_ms: float) -> bool:
        """Before the first attempt, wait for a commit that is adding a row to the range. Returns whether it has."""
        table = next((table for table in self._request.tables if table.queries and table.txn.success), None)
        if table is None or not self._is_first_attempt:
            return False
        self._is_first_attempt = False
        query = table.queries[0]
        queried = table.name, query.index_id, query.start, query.end
        rival = self._running.get(queried)
        if rival is not None and _added_keys(rival.table, current).difference(query.keys):
            await _wait_for(rival.ended, wait_ms)
            if rival.has_committed:
                return True
        self._held = queried, _Writer(table)
        self._running[queried] = self._held[1]
        return False

    def leave(self, *, has_committed: bool = False) -> None:
        if self._held is None:
            return
        queried, writer = self._held
        self._held = None
        if self._running.get(queried) is writer:
            del self._running[queried]
        writer.has_committed = has_committed
        writer.ended.set()


async def _wait_for(event: asyncio.Event, wait_ms: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_ms / 1000):
            await event.wait()


def _added_keys(table: CrossShardRequest.Table, current: ShardMap) -> set[bytes]:
    """Some of the keys that the table's puts will have in the range of its first query."""
    query = table.queries[0]
    routes = current.table(table.name)
    indexes = routes.options.indexes if routes is not None and routes.options is not None else ()
    index = next((index for index in indexes if index.id == query.index_id), None)
    if index is None or has_commit_times(index):
        return set()
    try:
        encoder = position_encoder(index)
    except InvalidArgument:  # an index of a later release
        return set()
    added = set[bytes]()
    for put in (step.put for step in table.txn.success[:INSPECTED_PUTS_MAX] if step.HasField("put")):
        positions = encoder.entries_of_value(put.key, put.value, 0, 0)
        is_in_range = any(query.start <= place and (not query.end or place < query.end) for place in positions)
        if is_in_range and not put.key.startswith(QUEUE_PREFIX):  # queries hide the rows of queues
            added.add(put.key)
    return added
