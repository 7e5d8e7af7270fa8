"""Reads ranges for Armada's clients: one response, or a stream of responses that show one moment of each shard.

All reads are STRONG. A client of Armada sees what it has written through the same server, and no replica alone can
promise that. Most answers fit into one page of a scan, which each shard reads from one state. Longer ones are read from
a snapshot.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from flotta_cluster.errors import KvCode
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.flotta.storage_pb2 import GET, Operation
from flotta_proto.flotta.txn_pb2 import Snapshot
from flotta_proto.kvdb.gateway_pb2 import STRONG
from flotta_proto.regatta.mvcc_pb2 import KeyValue
from flotta_proto.regatta.regatta_pb2 import RangeRequest, RangeResponse

from flotta_gateway.core.scans import PagePlan, ScanPage
from flotta_gateway.dispatch.node_call import RequestFailed, reply_to
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.regatta.armada_errors import armada_errors, from_failure
from flotta_gateway.faces.regatta.checks import bounds
from flotta_gateway.faces.regatta.chunks import RangeChunk
from flotta_gateway.faces.regatta.table_access import TableAccess
from flotta_gateway.scans.snapshots import TableSnapshots

PAGE_ROWS: Final = 1 << 16
PAGE_BYTES: Final = 5 << 20  # more than fits into a response
SMALL_PAGE_BYTES: Final = 128 << 10  # tried first, because most ranges are small and each page reserves memory

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RangeQuery:
    """A range request of an Armada client, and how to serve it.

    `only_first` says that the first response is enough. It needs a snapshot only if one page is not enough for it.
    `waits` says to wait for busy nodes even beyond the deadline, as further pages of a snapshot always do.
    """

    table: str
    request: RangeRequest
    deadline_ms: float
    only_first: bool = False
    waits: bool = False


class RangeReader:
    """Reads ranges of keys for Armada's clients."""

    def __init__(self, gateway: FaceContext, access: TableAccess) -> None:
        self._gateway = gateway
        self._access = access
        self._snapshots = TableSnapshots(gateway.routing, gateway.scanner)

    async def responses(self, query: RangeQuery) -> AsyncGenerator[RangeResponse, None]:
        """At least one response. All but the last one say that there is more. The last one says so if the range has
        more rows than `limit`."""
        request = query.request
        if not request.range_end:
            yield await self._point(query)
            return
        if request.count_only:
            yield await self._count(query)
            return
        limit = request.limit
        chunk = RangeChunk(limit, keys_only=request.keys_only)
        async with aclosing(self._rows(query)) as pages:
            async for rows in pages:
                at = chunk.take(rows)
                while at < len(rows):
                    yield chunk.response(self._access.header(query.table), more=True)
                    if chunk.is_at_limit:
                        return
                    limit -= chunk.count if limit else 0
                    chunk = RangeChunk(limit, keys_only=request.keys_only)
                    at += chunk.take(rows[at:])
        yield chunk.response(self._access.header(query.table), more=False)

    async def _point(self, query: RangeQuery) -> RangeResponse:
        request = query.request
        response = RangeResponse(header=self._access.header(query.table))
        if len(request.key) > KEY_BYTES_MAX:  # no row has it
            return response
        head_only = request.keys_only or request.count_only
        node_request = Operation(kind=GET, key=request.key, consistency=STRONG, head_only=head_only)
        try:
            reply = await reply_to(self._gateway.dispatcher, query.table, node_request, query.deadline_ms)
        except RequestFailed as failed:
            if failed.failure.code is not KvCode.NOT_FOUND:
                raise from_failure(failed.failure) from failed
            return response
        response.count = 1
        if not request.count_only:
            response.kvs.append(KeyValue(key=request.key, value=reply.value))
        return response

    async def _count(self, query: RangeQuery) -> RangeResponse:
        limit = query.request.limit
        count = 0
        async with aclosing(self.pages(query)) as pages:
            async for page in pages:
                count += page.count
                if limit and count > limit:
                    break
        response = RangeResponse(header=self._access.header(query.table), count=count)
        if limit and count > limit:
            response.count = limit
            response.more = True
        return response

    async def _rows(self, query: RangeQuery) -> AsyncGenerator[list[bytes], None]:
        """The serialised rows of each page, until they are more than `limit`, so that the caller sees whether there are
        more."""
        limit = query.request.limit
        count = 0
        async with aclosing(self.pages(query)) as pages:
            async for page in pages:
                yield _rows_of(page)
                count += len(page.rows)
                if limit and count > limit:
                    return

    async def pages(self, query: RangeQuery) -> AsyncGenerator[ScanPage, None]:
        """Pages that show one moment of each shard."""
        page_bytes = SMALL_PAGE_BYTES
        limit = query.request.limit
        while True:
            plan = self._plan(query.request, page_bytes)
            page = await self._begin(query, partial(self._access.page, query.table, plan))
            if not page.rest or self._is_enough(query, page):
                yield page
                return
            if page_bytes >= PAGE_BYTES:
                break
            # The size that the rows up to the limit will probably have.
            needed = 2 * page_bytes * (limit + 1) // max(1, page.count) if limit else PAGE_BYTES
            page_bytes = min(max(needed, 2 * page_bytes), PAGE_BYTES)
        snapshot = await self._begin(query, partial(self._snapshot, query.table))
        async with self._snapshots.keep_open(snapshot) as source:
            plan = self._plan(query.request)
            while True:
                page = await self._access.while_busy(partial(self._access.page, query.table, plan, source=source))
                yield page
                if not page.rest:
                    return
                plan = plan.rest(page.rest)

    def _is_enough(self, query: RangeQuery, page: ScanPage) -> bool:
        """Whether this page is enough, although the range has more rows."""
        request = query.request
        if request.limit and page.count > request.limit:
            return True
        if not query.only_first or request.count_only:
            return False
        chunk = RangeChunk(request.limit, keys_only=request.keys_only)
        return chunk.take(_rows_of(page)) < len(page.rows)

    async def _begin(self, query: RangeQuery, step: Callable[[float], Awaitable[T]]) -> T:
        return await self._access.while_busy(step, until_ms=None if query.waits else query.deadline_ms)

    async def _snapshot(self, table: str, deadline_ms: float) -> Snapshot:
        with armada_errors():
            return await self._snapshots.open(table, deadline_ms)

    def _plan(self, request: RangeRequest, page_bytes: int = PAGE_BYTES) -> PagePlan:
        start, end = bounds(request.key, request.range_end)
        return PagePlan.of_keys(
            start=start,
            end=end,
            keys_only=request.keys_only,
            count_only=request.count_only,
            rows=min(request.limit + 1, PAGE_ROWS) if request.limit else PAGE_ROWS,
            page_bytes=page_bytes,
        )


def _rows_of(page: ScanPage) -> list[bytes]:
    return [entry for _, entry in page.rows]
