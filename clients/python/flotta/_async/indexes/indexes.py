"""Secondary indexes: queries, and creating, listing and dropping them."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Generic, Literal, overload

from flotta_cluster.backoff import poll_pauses_s
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.omitted import OMITTED
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.txn_pb2 import Snapshot
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.indexes.class_checks import expire_checks
from flotta._async.indexes.declarations import declare_index, warn_of_incomplete_rows
from flotta._async.indexes.index_calls import get_status, list_statuses, send_drop, send_query
from flotta._async.indexes.page_checks import checked_page, checked_sum, needs_check
from flotta._async.observed_methods import observed, on_index, one_row
from flotta._async.outside_checks import check_call
from flotta._async.primitives import Event
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._core import arguments
from flotta._core.indexes.index_fields import WantedIndex, index_name, info_of
from flotta._core.indexes.index_queries import cursor_scope, describe_conditions, only_entry, query_of
from flotta._core.indexes.index_totals import count_request, counted_rows, sum_request
from flotta._core.key_ranges import checked_limit
from flotta._core.messages import page_token, scan_request, sizes
from flotta._core.paging.pages import ScanReply
from flotta._core.requests.attempts import Attempts
from flotta.errors import DecodeError, DuplicateError, InvalidArgumentError, UnavailableError
from flotta.models import Consistency, Duration, Entry, IndexField, IndexInfo, V

POLL_S_MAX: Final = 0.5
STALL_S: Final = 300
_OK: Final = Status.OK


class AsyncIndexPager(AsyncPager):
    """Fetches the pages of an index query."""

    def __init__(
        self, calls: AsyncCalls, timeout_ms: Duration | None, query: pb.QueryRequest, attempts: Attempts | None = None
    ) -> None:
        super().__init__(calls, timeout_ms, attempts)
        self._query = query
        self.reads_snapshot = query.HasField("snapshot")

    def scope(self, request: ScanRequest) -> list[bytes]:
        return super().scope(request) + cursor_scope(self._query)

    def describe(self) -> str:
        return ", ".join([f"index {self._query.index!r} in {super().describe()}", *describe_conditions(self._query)])

    async def ask(self, request: ScanRequest, dropped: int = 0) -> ScanReply:
        attempts = self._page_attempts()
        query = pb.QueryRequest()
        query.scan.CopyFrom(request)
        query.MergeFrom(self._query)
        send = partial(send_query, self._calls, query, attempts)
        reply: ScanReply = await self._calls.retry_on_overload(send, attempts)
        reply.dropped = dropped
        if reply.status.code != _OK or query.invalid:
            return reply
        if needs_check(self._calls, query, reply):
            return await checked_page(self._calls, query, reply, attempts)
        return reply


class AsyncIndex(Generic[V]):
    """A secondary index, returned by a table's `index` and `create_index`. Queries raise NoIndexError if it does not
    exist, and PreconditionFailedError until it is ready. They raise InvalidArgumentError if they could miss a row that
    the table's class reads or stores differently, or one that does not fit an index without `strict=False`."""

    def __init__(self, calls: AsyncCalls, name: str, snapshot: Snapshot | None = None) -> None:
        self._calls = calls
        self._snapshot = snapshot
        self.name = index_name(name)

    def __repr__(self) -> str:
        place = "table" if self._snapshot is None else "a snapshot of table"
        return f"<{type(self).__name__} {self.name!r} in {place} {self._calls.table or DEFAULT_TABLE!r}>"

    @overload
    def scan(
        self,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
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
        self: AsyncIndex[bytes],
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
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
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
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
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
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
        """Scan the entries whose leading fields equal `values`, ordered by the fields and then by key.

        None matches null, which sorts first. With `start` or `end`, the next field must lie in [start, end), and cannot
        be null. With `prefix`, it must be a string that begins so. Omit these three to set no bound: None
        raises InvalidArgumentError. The other arguments are as in the table's `scan`.

        The value for `$tag` is a key with that tag, such as `flotta.key(tag="ann")` or `"{ann}"`. An int, a UUID or a
        date stands for `flotta.key(tag=value)`. A string without braces could mean either, and is refused.

        An `AnyOf` in place of a value matches any of its values. The fields after `values` then give the order.

        The value for a list field is one item. A query that does not fix it returns a row once for each matching item.

        A row whose fields change between two pages may appear twice or never, unless you read a snapshot.
        """
        request = scan_request(
            b"", b"", b"", reverse=reverse, consistency=consistency, max_staleness_ms=max_staleness_ms
        )
        if keys_only:
            request.keys_only = True
        if resumed_at := page_token(token):
            request.page_token = resumed_at
        pager = AsyncIndexPager(self._calls, timeout_ms, self._query(values, start, end, prefix))
        return AsyncScan(
            pager.observed_as("index.scan", self.name), request, *sizes(limit, page_size), on_decode_error, offset
        )

    @overload
    async def count(
        self,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        limit: int | None = None,
        group_by: None = None,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> int: ...

    @overload
    async def count(
        self,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        group_by: str,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> dict[Any, int]: ...

    @observed("index.count", on_index, rows=counted_rows, checks_itself=True)
    async def count(
        self,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        limit: int | None = None,
        group_by: str | None = None,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> int | dict[Any, int]:
        """The number of entries that `scan` would return. With `limit`, counting stops there.

        With `group_by` instead, the result is a dict with a count for each value of that field, by the rules of `sum`.

        The first count of a range reads all its keys, and later ones only those near recent writes, as with a table's
        `count`. A count reads all keys again after a split or merge, in a snapshot, and for an `AnyOf` on an index with
        a list. It may also do so while a shard has many locked or expired rows, or a single expired row after a large
        `delete_range`.
        """
        await self._check_call("index.count", timeout_ms)
        request = scan_request(b"", b"", b"", consistency=consistency, max_staleness_ms=max_staleness_ms)
        request.count_only = True
        query = self._query(values, start, end, prefix)
        if group_by is None:
            return await AsyncIndexPager(self._calls, timeout_ms, query).count(request, checked_limit(limit))
        query.scan.CopyFrom(request)
        grouped = count_request(query, group_by, limit)
        counts: dict[Any, int] = await checked_sum(self._calls, grouped, self._calls.attempts(timeout_ms))
        return counts

    @observed("index.sum", on_index, checks_itself=True)
    async def sum(
        self,
        field: str,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        group_by: str | None = None,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> Any:
        """The exact sum of `field` in the entries that `scan` would return. It must be an `int` or a `Decimal` field of
        the index, and the result has its type. Nulls add nothing, so a sum of no entries is 0.

        With `group_by`, another field of the index, the result is a dict with a sum for each value of that field, in
        their order. Raises InvalidArgumentError for more than 10,000 groups, and if the index has a list field that
        has no value here and is not `group_by`.

        A STRONG sum shows one instant. `timeout_ms` is for the whole sum.
        """
        await self._check_call("index.sum", timeout_ms)
        query = self._query(values, start, end, prefix)
        query.scan.CopyFrom(scan_request(b"", b"", b"", consistency=consistency, max_staleness_ms=max_staleness_ms))
        query.scan.count_only = True
        return await checked_sum(self._calls, sum_request(query, field, group_by), self._calls.attempts(timeout_ms))

    @observed("index.get", on_index, rows=one_row, checks_itself=True)
    async def get(
        self,
        *values: object,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> Entry[V] | None:
        """Return the entry with these values in all fields, or None. Raises DuplicateError if there are several.

        Null identifies no row, so this raises InvalidArgumentError instead of returning a row for the value None.
        """
        await self._check_call("index.get", timeout_ms)
        request = scan_request(b"", b"", b"", consistency=consistency, max_staleness_ms=max_staleness_ms)
        query = self._query(values)
        query.all_fields = True
        scan: AsyncScan[V] = AsyncScan(AsyncIndexPager(self._calls, timeout_ms, query), request, 2, 0)
        entries = [entry async for entry in scan]
        return only_entry(query, entries)

    def invalid(
        self,
        *,
        limit: int | None = None,
        keys_only: bool = False,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[bytes]:
        """Scan the rows that do not fit the index, with their values as bytes: those that are not JSON objects, or
        whose fields have the wrong type or take more than 512 bytes.

        If only some items of a list are too long, the row has both valid and invalid entries, and an `AnyOf` can find
        it in both places.
        """
        request = scan_request(b"", b"", b"")
        query = self._query(())
        request.keys_only = bool(keys_only)
        request.page_token = page_token(token)
        query.invalid = True
        pager = AsyncIndexPager(self._calls.of_table(self._calls.table), timeout_ms, query)
        return AsyncScan(pager.observed_as("index.invalid", self.name), request, *sizes(limit, page_size))

    @observed("index.info", on_index)
    async def info(self, *, timeout_ms: Duration | None = None) -> IndexInfo:
        """Return the definition and the state of the index."""
        return info_of(await get_status(self._calls, self.name, self._calls.attempts(timeout_ms)))

    @observed("index.wait", on_index)
    async def wait(
        self, *, on_progress: Callable[[IndexInfo], object] | None = None, timeout_ms: Duration | None = None
    ) -> IndexInfo:
        """Wait until the index is ready, and pass its state to `on_progress` at least twice a second.

        Raises DuplicateError if the build has found duplicates, and InvalidArgumentError if that of a strict index has
        found invalid rows. Raises UnavailableError after `timeout_ms`, or by default after five minutes without
        progress; the build continues.
        """
        if on_progress is not None:
            arguments.callback("on_progress", on_progress, "that takes an IndexInfo")
        return info_of(await self._wait(on_progress, timeout_ms))

    async def _wait(
        self, on_progress: Callable[[IndexInfo], object] | None, timeout_ms: Duration | None
    ) -> pb.IndexStatus:
        deadline_s = self._calls.attempts(timeout_ms).deadline_s
        pauses_s = poll_pauses_s(POLL_S_MAX)
        previous = None
        while True:
            left_ms = None if timeout_ms is None else max(deadline_s - time.monotonic(), POLL_S_MAX) * 1000
            status = await get_status(self._calls, self.name, self._calls.attempts(left_ms))
            info = info_of(status)
            if on_progress is not None:
                on_progress(info)
            if info.state == "failed":
                message = f"{info.error}; repair them, then create the index again"
                if status.error_kind == pb.IndexStatus.INVALID_ROWS:
                    skip = "" if info.unique else ". To skip such rows instead, pass strict=False (--no-strict)"
                    raise InvalidArgumentError(message + skip)
                raise DuplicateError(message, index=self.name)
            if info.state == "ready":
                return status
            if timeout_ms is None and (info.rows, info.shards_ready) != previous:
                deadline_s = time.monotonic() + STALL_S
                previous = (info.rows, info.shards_ready)
            if (left_s := deadline_s - time.monotonic()) <= 0:
                progress = info.waits_for or f"{info.shards_ready} of {info.shards} shards are ready"
                raise UnavailableError(f"index {self.name} is still being built: {progress}")
            await Event().wait(min(next(pauses_s), left_s))

    async def _check_call(self, operation: str, timeout_ms: Duration | None) -> None:
        if self._snapshot is None:
            await check_call(operation, self._calls, timeout_ms)

    def _query(
        self, values: Sequence[object], start: object = OMITTED, end: object = OMITTED, prefix: str = OMITTED
    ) -> pb.QueryRequest:
        query = query_of(self._calls.table, self.name, values, start, end, prefix)
        if self._snapshot is not None:
            query.snapshot.CopyFrom(self._snapshot)
        return query

    async def _create(
        self, fields: Sequence[str | IndexField], unique: bool, strict: bool | None, exist_ok: bool, attempts: Attempts
    ) -> None:
        wanted = WantedIndex(self.name, fields, unique, strict, self._calls.values)
        await declare_index(self._calls, wanted, exist_ok, attempts)
        expire_checks(self._calls)

    async def _finish_creation(
        self, on_progress: Callable[[IndexInfo], object] | None, timeout_ms: Duration | None
    ) -> None:
        status = await self._wait(on_progress, timeout_ms)
        expire_checks(self._calls)
        await warn_of_incomplete_rows(self._calls, status.index, self._calls.attempts(timeout_ms))

    async def _drop(self, attempts: Attempts) -> None:
        status = await get_status(self._calls, self.name, attempts)
        await send_drop(self._calls, status.index, attempts)
        expire_checks(self._calls)


async def list_indexes(calls: AsyncCalls, timeout_ms: Duration | None) -> list[IndexInfo]:
    statuses = await list_statuses(calls, calls.attempts(timeout_ms))
    return [info_of(status) for status in statuses.values()]
