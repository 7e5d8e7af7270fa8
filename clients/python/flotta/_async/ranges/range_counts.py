"""Counts the rows of a range, without those of the table's queues.

Only a table with tags reserves keys for queues, and each reply shows whether the table has tags. So what the client
remembers about a table only saves a request: the table may have been replaced by one of the other kind.
"""

from __future__ import annotations

from flotta_cluster.hashing import DEFAULT_TABLE, has_tags, table_of
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.requests.range_rules import KeyRange
from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._async.ranges.bound_checks import check_read_bounds
from flotta._async.scans import AsyncPager
from flotta._core.messages import scan_request
from flotta._core.paging.pages import ScanReply
from flotta._core.paging.queue_filter import around_queues, spares_queues

TAGGED_TABLES_MAX = 1_024


class AsyncRangeCounter(AsyncPager):
    """Counts through another pager. `has_tags` is known after the first count of a range that is not empty."""

    has_tags = False

    def __init__(self, pager: AsyncPager, template: ScanRequest) -> None:
        super().__init__(pager._calls)
        self._pager = pager
        self._template = template

    async def ask(self, request: ScanRequest, dropped: int = 0) -> ScanReply:
        reply = await self._pager.ask(request, dropped)
        if shard_ids := reply.columns.shards.shard_id:
            self.has_tags = has_tags(table_of(shard_ids[0]))
        return reply

    async def count_all(self, keys: KeyRange, limit: int) -> int:
        request = ScanRequest()
        request.CopyFrom(self._template)
        request.prefix, request.start, request.end = keys
        request.count_only = True
        return await self.count(request, limit)

    async def count_without_queues(self, keys: KeyRange, limit: int) -> int:
        tagged_tables = self._calls.cluster.tagged_tables
        if self._calls.table not in tagged_tables:
            total = await self.count_all(keys, limit)
            if not self.has_tags:
                return total
            if len(tagged_tables) >= TAGGED_TABLES_MAX:
                tagged_tables.clear()
            tagged_tables.add(self._calls.table)
        before, after = around_queues(keys)
        total = await self.count_all(after, limit)
        if not self.has_tags:
            tagged_tables.discard(self._calls.table)
            return await self.count_all(keys, limit)
        if limit and total == limit:
            return total
        return total + await self.count_all(before, limit - total if limit else 0)


async def count_range(pager: AsyncPager, request: ScanRequest, limit: int, *, everything: bool) -> int:
    """The number of rows in the range of `request`, up to `limit`; 0: all."""
    keys = KeyRange(request.prefix, request.start, request.end)
    await check_read_bounds(pager, keys, request.options)
    if spares_queues(keys, everything=everything):
        return await AsyncRangeCounter(pager, request).count_without_queues(keys, limit)
    request.count_only = True
    return await pager.count(request, limit)


async def may_hold_queues(pager: AsyncPager) -> bool:
    """Whether the table has tags."""
    if pager._calls.table in ("", DEFAULT_TABLE):
        return False
    counter = AsyncRangeCounter(pager, scan_request(b"", b"", b""))
    await counter.count_all(KeyRange(QUEUE_PREFIX), 1)
    return counter.has_tags
