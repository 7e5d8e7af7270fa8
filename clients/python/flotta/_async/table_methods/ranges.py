"""A table's methods that read ranges of keys."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Literal, overload

from flotta_cluster.requests.omitted import OMITTED

from flotta._async.observed_methods import observed
from flotta._async.ranges.bound_checks import checking_bounds
from flotta._async.ranges.range_counts import count_range
from flotta._async.ranges.typed_scans import filtered
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.sessions import AsyncKeyCalls
from flotta._core.key_ranges import checked_limit, checked_range
from flotta._core.messages import page_token, scan_request, sizes
from flotta._core.paging.queue_filter import queue_filter_for
from flotta.errors import DecodeError
from flotta.models import Consistency, Data, Duration, V

if TYPE_CHECKING:
    pass


class AsyncRangeCalls(AsyncKeyCalls[V]):
    """The scans and counts of a table."""

    @overload
    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: Literal[False] = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V]: ...

    @overload
    def scan(
        self: AsyncRangeCalls[bytes],
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[bytes]: ...

    @overload
    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V | None]: ...

    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[Any]:
        """Scan the entries whose keys start with `prefix` and lie in [start, end), in key order. Omit an argument to
        set no such bound: an empty one raises InvalidArgumentError. So does a bound that does not start with `prefix`,
        one of another type than the rows' keys, and an only bound whose tag `prefix` lacks.

        `reverse` scans in descending order. `limit` caps the number of entries, and is at least 1. `keys_only` omits
        the values. `offset` skips so many entries first; its cost grows with it, and it cannot go with `token`.

        Entries are fetched in pages as you iterate. `page_size` is the maximum number of entries per page; 0 lets the
        gateway decide. Within a page, each shard is read at a single point in time; different shards and pages are read
        at different times. Pass a page's `token` or `token_text` to resume after that page. The last page's token is
        empty, and raises InvalidArgumentError. `timeout_ms` applies to each page.

        A value that does not fit the table's type raises DecodeError. That fails the whole page. With
        `on_decode_error`, the scan passes the error to that function instead, and skips the row, which does not count
        toward `limit`. A table with a type leaves out the rows of its queues.
        """
        limit, page_size = sizes(limit, page_size)
        keys = checked_range(prefix, start, end)
        request = scan_request(*keys, reverse=reverse, consistency=consistency, max_staleness_ms=max_staleness_ms)
        if keys_only:
            request.keys_only = True
        if resumed_at := page_token(token):
            request.page_token = resumed_at
        pager = checking_bounds(AsyncPager(self._calls, timeout_ms), keys)
        pager = filtered(pager, queue_filter_for(request, self._calls.values))
        return AsyncScan(pager.observed_as("scan"), request, limit, page_size, on_decode_error, offset)

    @observed("count", rows=int)
    async def count(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        limit: int | None = None,
        everything: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> int:
        """The number of keys in a range, which is given as for `scan`, up to `limit`. `timeout_ms` applies to each
        page.

        The rows of queues count only with `everything` and no bounds. `everything` also lets an only bound that has a
        tag reach other tags.
        """
        keys = checked_range(prefix, start, end, everything=everything)
        request = scan_request(*keys, consistency=consistency, max_staleness_ms=max_staleness_ms)
        pager = AsyncPager(self._calls, timeout_ms)
        return await count_range(pager, request, checked_limit(limit), everything=everything)
