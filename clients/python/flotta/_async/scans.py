"""Scans: the rows of a range in key order, page by page.

Invariants: a page is requested only when it is needed. Rows come in order, and none comes twice, however often a page
has to be requested.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Generic, Self

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._async.calls import AsyncCalls
from flotta._async.observed_methods import (
    observed,
    on_table,
)
from flotta._async.outside_checks import check_call
from flotta._core import arguments
from flotta._core.messages import PAGE_ROWS_MAX, checked_offset, raise_unless_read
from flotta._core.paging.cursor_pages import PageBuilder, PageRules
from flotta._core.paging.cursors import CursorCodec
from flotta._core.paging.offsets import can_replace_skip, including_offset, is_worth_fetching
from flotta._core.paging.pages import ScanPosition, ScanReply, entries_of
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.flow_window import COUNTS, FlowKey
from flotta._core.tracing import add_trace
from flotta._observers.call_info import CallInfo
from flotta._observers.registry import is_observed
from flotta.errors import DecodeError, InvalidArgumentError
from flotta.models import CursorPage, Duration, Entry, Page, V


class AsyncPager:
    """Requests the pages of a scan. `timeout_ms` is for each page; None: the timeout of the client. `attempts`: those
    of a longer call; then all pages share its time."""

    operation = ""  # for observers; empty if the pages are steps of another call
    index = ""
    reads_snapshot = False

    def __init__(self, calls: AsyncCalls, timeout_ms: Duration | None = None, attempts: Attempts | None = None) -> None:
        self._calls = calls
        self.decoder = calls.decoder
        self._attempts = attempts
        self._timeout_ms = timeout_ms if timeout_ms is None else arguments.timeout_ms(timeout_ms)

    def scope(self, request: ScanRequest) -> list[bytes]:
        """What the cursors of this scan are bound to."""
        return [(self._calls.table or DEFAULT_TABLE).encode(), request.prefix]

    def describe(self) -> str:
        return f"table {self._calls.table or DEFAULT_TABLE!r}"

    async def ask(self, request: ScanRequest, dropped: int = 0) -> ScanReply:
        """Fetch one page, with retries while the cluster is overloaded. `dropped` is as in `ScanReply`."""
        attempts = self._page_attempts()
        if request.page_token:
            attempts.has_begun = True
        if request.count_only and attempts.flow is None:  # a count can take far longer than a page of the same method
            attempts.flow = FlowKey(self._calls.table, COUNTS)
        reply: ScanReply = await self._calls.retry_on_overload(lambda: self._send(request, attempts), attempts)
        reply.dropped = dropped
        return reply

    def observed_as(self, operation: str, index: str = "") -> Self:
        """For a scan that the program iterates over itself."""
        self.operation = operation
        self.index = index
        return self

    async def count(self, request: ScanRequest, limit: int) -> int:
        """The number of rows, up to `limit`; 0: all."""
        total = 0
        while True:
            if limit:
                request.count_limit = limit - total
            reply = await self.ask(request)
            raise_unless_read(reply.status)
            total += reply.columns.count
            if not reply.columns.next_page_token:
                return total
            request.page_token = reply.columns.next_page_token

    async def ask_at(self, scan: ScanRequest, offset: int) -> ScanReply:
        """The first page of a scan with an offset. It may be empty although others follow."""
        if is_worth_fetching(scan, offset):
            reply = await self.ask(including_offset(scan, offset), dropped=offset)
            if can_replace_skip(reply, scan):
                return reply
        return await self._skip(scan, offset)

    async def _skip(self, scan: ScanRequest, rows: int) -> ScanReply:
        """A page without entries, whose token resumes the scan after so many rows."""
        request = ScanRequest()
        request.CopyFrom(scan)
        request.keys_only = False
        request.count_only = True
        request.skip = rows
        while True:
            reply = await self.ask(request)
            raise_unless_read(reply.status)
            request.skip -= reply.columns.count
            request.page_token = reply.columns.next_page_token
            if not request.skip or not request.page_token:
                return reply

    def _page_attempts(self) -> Attempts:
        return self._attempts or self._calls.attempts(self._timeout_ms)

    async def _send(self, request: ScanRequest, attempts: Attempts) -> Any:
        return await self._calls.cluster.scan(self._calls.table, request, attempts)


def _on_scan(_operation: str, scan: AsyncScan[Any], first: object) -> CallInfo:
    """The pager knows which kind of scan it is."""
    pager = scan._pager
    return on_table(pager.operation, pager, first, index=pager.index)


class LazyResult:
    """A result that is read only when the caller iterates over it, so its truth value cannot depend on its items."""

    def __bool__(self) -> bool:
        raise TypeError("a scan has no truth value, because it has not read anything yet; test `await scan.first()`")


class AsyncScan(LazyResult, Generic[V]):
    """A scan, returned by `AsyncClient.scan`. Iterate over it for entries, or over `pages()` for pages. Each iteration
    restarts the scan.

    A scan has no truth value, so testing it with `if` raises TypeError. Test `first()` instead.
    """

    def __init__(
        self,
        pager: AsyncPager,
        request: ScanRequest,
        rows_max: int,
        page_rows: int,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        offset: int | None = 0,
    ) -> None:
        self._offset = checked_offset(offset)
        if offset and request.page_token:
            raise InvalidArgumentError("offset cannot be combined with token, which already says where to resume")
        if on_decode_error is not None:
            arguments.callback("on_decode_error", on_decode_error, "that takes a DecodeError")
        self._on_decode_error = on_decode_error
        self._pager = pager
        self._request = request
        self._rows_max = rows_max  # 0: all
        self._page_rows = page_rows  # 0: as many as the gateway likes

    def __repr__(self) -> str:
        options = {name: getattr(self._request, name) for name in ("prefix", "start", "end", "reverse", "keys_only")}
        options |= {"limit": self._rows_max, "offset": self._offset}
        given = "".join(f", {name}={value!r:.100}" for name, value in options.items() if value)
        return f"<{type(self).__name__} of {self._pager.describe()}{given}>"

    async def __aiter__(self) -> AsyncIterator[Entry[V]]:
        position = ScanPosition(self._request, self._rows_max, self._page_rows)
        while not position.is_at_end:
            reply = await self._next_page(position.request)
            for entry in self._take_entries(reply, position):
                yield entry

    async def first(self) -> Entry[V] | None:
        """Return the first entry, or None if there is none. It requests no further rows."""
        scan = AsyncScan[V](self._pager, self._request, 1, 0, self._on_decode_error, self._offset)
        entries = [entry async for entry in scan]
        return entries[0] if entries else None

    async def pages(self) -> AsyncIterator[Page[V]]:
        """Iterate over the pages. Only the last page can be empty.

        A page's `token` marks the start of the next page. To resume there later, pass it to another `scan` of the same
        range.
        """
        position = ScanPosition(self._request, self._rows_max, self._page_rows)
        while not position.is_at_end:
            reply = await self._next_page(position.request)
            entries = self._take_entries(reply, position)
            token = reply.columns.next_page_token
            if entries or not token:
                yield Page(tuple(entries), token, reply.revisions())

    async def page(
        self,
        size: int,
        *,
        after: str | None = None,
        before: str | None = None,
        where: Callable[[Entry[V]], object] | None = None,
    ) -> CursorPage[V]:
        """Return up to `size` entries with their cursors: the first ones, or those just `after` or `before` a cursor.
        An empty cursor counts as None. One that is corrupt or from another scan raises InvalidArgumentError.

        With `where`, the page has only the entries for which that function returns true, and reads on until it is
        full. The scan's `limit` caps the rows that one call examines; a page that reaches it may be short or empty
        although others follow. The function is called once for each row that the page examines, and for none beyond
        it, so the last page may be empty.

        The scan must have no `offset` or `token`. Its `page_size` and `timeout_ms` apply to each request.

        A page that was requested with a cursor always has a cursor for the way back, even if no rows remain on that
        side. A page is one request, unless it skips rows, or exceeds `page_size` (1,000 rows by default) or 1 MiB.
        Requests share no snapshot, so a row whose indexed fields change may appear twice or never.
        """
        if self._offset or self._request.page_token:
            raise InvalidArgumentError("page cannot be combined with offset or token; pass a cursor as after or before")
        if where is not None:
            arguments.callback("where", where, "that takes an Entry")
        rules = PageRules(
            size=arguments.positive("size", size),
            rows_max=self._rows_max,
            request_rows_max=self._page_rows,
            values=self._pager.decoder(self._request.keys_only),
            on_decode_error=self._on_decode_error,
            where=where,
        )
        if rules.size > PAGE_ROWS_MAX:
            raise InvalidArgumentError(
                f"size is {size}; the limit is {PAGE_ROWS_MAX}", reason=ErrorReason.NUMBER_TOO_LARGE
            )
        builder = PageBuilder(self._request, CursorCodec(self._pager.scope(self._request)), rules, after, before)
        while not builder.is_complete:
            builder.add(await self._next_page(builder.request))
        return builder.page()

    @property
    def _calls(self) -> AsyncCalls:
        """For its spans."""
        return self._pager._calls

    async def _next_page(self, request: ScanRequest) -> ScanReply:
        pager = self._pager
        if pager.operation and not pager.reads_snapshot:
            await check_call(pager.operation, self._calls, pager._timeout_ms)
        if pager.operation and is_observed():
            return await self._observed_page(request)
        return await self._fetch_page(request)

    @observed("scan", _on_scan, rows=lambda reply: len(reply.keys[reply.dropped :]), checks_itself=True)
    async def _observed_page(self, request: ScanRequest) -> ScanReply:
        add_trace(request)
        reply = await self._fetch_page(request)
        raise_unless_read(reply.status)
        return reply

    def _fetch_page(self, request: ScanRequest) -> Awaitable[ScanReply]:
        if self._offset and not request.page_token:
            return self._pager.ask_at(request, self._offset)
        return self._pager.ask(request)

    def _take_entries(self, reply: ScanReply, position: ScanPosition) -> list[Entry[V]]:
        position.check_within_range(reply)
        entries = entries_of(reply, self._pager.decoder(position.request.keys_only), self._on_decode_error)
        position.advance(len(entries), reply.columns.next_page_token)
        return entries
