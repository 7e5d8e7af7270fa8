"""Scans: the rows of a range in key order, page by page.

Invariants: a page is requested only when it is needed. Rows come in order, and none comes twice, however often a page
has to be requested.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, Generic

from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse

from flotta._async.calls import AsyncCalls
from flotta._core import arguments
from flotta._core.attempts import Attempts
from flotta._core.messages import PAGE_ROWS, page_of, raise_unless_ok
from flotta.models import Duration, Entry, Page, V


class AsyncPager:
    """Requests the pages of a scan. `timeout_ms` is for each page; None: the timeout of the client. `attempts`: those
    of a longer call; then all pages share its time."""

    def __init__(self, calls: AsyncCalls, timeout_ms: Duration | None = None, attempts: Attempts | None = None) -> None:
        self._calls = calls
        self.decoder = calls.decoder
        self._attempts = attempts
        self._timeout_ms = timeout_ms if timeout_ms is None else arguments.timeout_ms(timeout_ms)

    async def ask(self, request: ScanRequest) -> ScanResponse:
        attempts = self._attempts or self._calls.attempts(self._timeout_ms)
        response: ScanResponse = await self._calls.past_overload(lambda: self._send(request, attempts), attempts)
        return response

    async def count(self, request: ScanRequest) -> int:
        total = 0
        while True:
            response = await self.ask(request)
            raise_unless_ok(response.status)
            total += response.count
            if not response.next_page_token:
                return total
            request.page_token = response.next_page_token

    async def _send(self, request: ScanRequest, attempts: Attempts) -> Any:
        return await self._calls.cluster.scan(self._calls.table, request, attempts)


class AsyncScan(Generic[V]):
    """A scan, as `AsyncClient.scan` returns it. Iterate over it for entries, or over `pages()` for pages. Each
    iteration begins anew."""

    def __init__(self, pager: AsyncPager, request: ScanRequest, rows_max: int, page_rows: int) -> None:
        self._pager = pager
        self._request = request
        self._rows_max = rows_max  # 0: all
        self._page_rows = page_rows  # 0: as many as the gateway likes

    async def __aiter__(self) -> AsyncIterator[Entry[V]]:
        async for page in self.pages():
            for entry in page.entries:
                yield entry

    async def pages(self) -> AsyncIterator[Page[V]]:
        """The pages that have entries; the last page may have none.

        `token` of a page tells where the next one begins. To continue there later, give it to another `scan` of the
        same range.
        """
        request = ScanRequest()
        request.CopyFrom(self._request)
        left = self._rows_max
        while True:
            request.limit = self._page_rows
            if self._rows_max:
                request.limit = min(left, self._page_rows or PAGE_ROWS)
            page = page_of(await self._pager.ask(request), self._pager.decoder(request.keys_only))
            if page.entries or not page.token:
                yield page
            left -= len(page.entries)
            if not page.token or (self._rows_max and left <= 0):
                return
            request.page_token = page.token
