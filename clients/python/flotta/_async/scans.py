"""Scans: the rows of a range in key order, page by page.

Invariants: a page is requested only when it is needed. Rows come in order, and none comes twice, however often a page
has to be requested.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any, Generic

from flotta_cluster.ranges import bounds_of
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse

from flotta._async.calls import AsyncCalls
from flotta._core import arguments
from flotta._core.attempts import Attempts
from flotta._core.messages import PAGE_ROWS, page_of, raise_unless_ok
from flotta.errors import DecodeError, InvalidArgumentError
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
        response: ScanResponse = await self._calls.retry_on_overload(lambda: self._send(request, attempts), attempts)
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
    """A scan, returned by `AsyncClient.scan`. Iterate over it for entries, or over `pages()` for pages. Each iteration
    restarts the scan."""

    def __init__(
        self,
        pager: AsyncPager,
        request: ScanRequest,
        rows_max: int,
        page_rows: int,
        on_decode_error: Callable[[DecodeError], object] | None = None,
    ) -> None:
        if on_decode_error is not None:
            arguments.callback("on_decode_error", on_decode_error, "that takes a DecodeError")
        self._on_decode_error = on_decode_error
        self._pager = pager
        self._request = request
        self._rows_max = rows_max  # 0: all
        self._page_rows = page_rows  # 0: as many as the gateway likes

    async def __aiter__(self) -> AsyncIterator[Entry[V]]:
        async for page in self.pages():
            for entry in page.entries:
                yield entry

    async def pages(self) -> AsyncIterator[Page[V]]:
        """Iterate over the pages. Only the last page can be empty.

        A page's `token` marks the start of the next page. To resume there later, pass it to another `scan` of the same
        range.
        """
        request = ScanRequest()
        request.CopyFrom(self._request)
        left = self._rows_max
        while True:
            request.limit = self._page_rows
            if self._rows_max:
                request.limit = min(left, self._page_rows or PAGE_ROWS)
            response = await self._pager.ask(request)
            if request.page_token and response.entries:
                _check_within_range(request, response.entries[0].key)
            page = page_of(response, self._pager.decoder(request.keys_only), self._on_decode_error)
            if page.entries or not page.token:
                yield page
            left -= len(page.entries)
            if not page.token or (self._rows_max and left <= 0):
                return
            request.page_token = page.token


def _check_within_range(request: ScanRequest, first_key: bytes) -> None:
    """A token replaces the bound at which a scan starts. It is not signed, and may come from a program's users."""
    low, high = bounds_of(request.prefix, request.start, request.end)
    if first_key < low or (high and first_key >= high):
        raise InvalidArgumentError("token is corrupt: it points outside the range of the scan")
