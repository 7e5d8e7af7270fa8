"""The pages of a typed table's scan, without the rows of its queues.

The scan jumps over those rows when it meets them, so a backlog of jobs costs one more request, whatever its size.
"""

from __future__ import annotations

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._async.scans import AsyncPager
from flotta._core.paging import queue_filter
from flotta._core.paging.pages import ScanReply
from flotta._core.paging.queue_filter import QueueFilter


class AsyncTypedPager(AsyncPager):
    """A pager that requests pages through another one, and leaves out the rows of queues."""

    def __init__(self, pager: AsyncPager, queues: QueueFilter) -> None:
        super().__init__(pager._calls)
        self._pager = pager
        self._queues = queues

    async def ask(self, request: ScanRequest, dropped: int = 0) -> ScanReply:
        reply = await self._pager.ask(request, dropped)
        if not self._queues.matches(reply):
            return reply
        if reply.keys[0].startswith(QUEUE_PREFIX):
            return await self._pager.ask(queue_filter.beyond_queues(request), dropped)
        return queue_filter.without_queue_rows(reply)

    async def _skip(self, scan: ScanRequest, rows: int) -> ScanReply:
        """The cluster skips the rows of queues like any others, so the skip is repeated if there are any."""
        reply = await super()._skip(scan, rows)
        if not self._queues.has_tags or not await self.count(queue_filter.count_queue_rows(scan), 1):
            return reply
        rows_before = await self.count(queue_filter.count_before_queues(scan), rows)
        if rows_before == rows:
            return reply
        return await super()._skip(queue_filter.beyond_queues(scan), rows - rows_before)


def filtered(pager: AsyncPager, queues: QueueFilter | None) -> AsyncPager:
    return pager if queues is None else AsyncTypedPager(pager, queues)
