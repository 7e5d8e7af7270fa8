"""Secondary indexes: queries, and creating, listing and dropping them."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Generic

from flotta_cluster.indexes.definitions import is_extended, satisfies
from flotta_cluster.indexes.queries import set_prefix
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.txn_pb2 import Snapshot
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.primitives import Event
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._core import arguments
from flotta._core.attempts import Attempts
from flotta._core.index_fields import check_indexable, client_errors, definition_of, index_name, info_of, part_of
from flotta._core.messages import page_token, scan_request, sizes
from flotta._core.retries import nothing_written
from flotta.errors import (
    AlreadyExistsError,
    DecodeError,
    DuplicateError,
    InvalidArgumentError,
    NoIndexError,
    UnavailableError,
)
from flotta.models import Consistency, Duration, Entry, IndexField, IndexInfo, V
from flotta.transport.methods import service

_METHODS = service(pb, "Indexes", "secondary indexes") | service(pb, "IndexQueries", "secondary indexes")
POLL_S_MIN: Final = 0.02
POLL_S_MAX: Final = 0.5
STALL_S: Final = 300


class _IndexPager(AsyncPager):
    def __init__(self, calls: AsyncCalls, timeout_ms: Duration | None, query: pb.QueryRequest) -> None:
        super().__init__(calls, timeout_ms)
        self._query = query

    async def _send(self, request: ScanRequest, attempts: Attempts) -> Any:
        query = pb.QueryRequest(scan=request)
        query.MergeFrom(self._query)
        response = await self._calls.cluster.exchange(_METHODS["Query"], query, attempts, table=query.table)
        if response.status.code == Status.NOT_FOUND:
            raise NoIndexError(response.status.message)
        return response


class AsyncIndex(Generic[V]):
    """A secondary index, returned by a table's `index` and `create_index`. Queries raise NoIndexError if it does not
    exist, and PreconditionFailedError until it is ready."""

    def __init__(self, calls: AsyncCalls, name: str, snapshot: Snapshot | None = None) -> None:
        self._calls = calls
        self._snapshot = snapshot
        self.name = index_name(name)

    def scan(
        self,
        *values: object,
        start: object = None,
        end: object = None,
        prefix: str | None = None,
        reverse: bool = False,
        limit: int = 0,
        keys_only: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration = 0,
        page_size: int = 0,
        token: bytes | str = b"",
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V]:
        """Scan the entries whose leading fields equal `values`, ordered by the fields and then by key.

        None matches null, which sorts first. With `start` or `end`, the next field must lie in [start, end), and cannot
        be null. The value for `$tag` is the text between the braces, or a key with that tag, such as
        `flotta.key(tag="ann")`. The other arguments are as in the table's `scan`.

        A row whose fields change between two pages may appear twice or never, unless you read a snapshot.
        """
        request = scan_request(b"", b"", b"", consistency=consistency, max_staleness_ms=max_staleness_ms)
        request.reverse, request.keys_only, request.page_token = bool(reverse), bool(keys_only), page_token(token)
        pager = _IndexPager(self._calls, timeout_ms, self._query(values, start, end, prefix))
        return AsyncScan(pager, request, *sizes(limit, page_size), on_decode_error)

    async def count(
        self,
        *values: object,
        start: object = None,
        end: object = None,
        prefix: str | None = None,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration = 0,
        timeout_ms: Duration | None = None,
    ) -> int:
        """The number of entries that `scan` would return."""
        request = scan_request(b"", b"", b"", consistency=consistency, max_staleness_ms=max_staleness_ms)
        request.count_only = True
        return await _IndexPager(self._calls, timeout_ms, self._query(values, start, end, prefix)).count(request)

    async def get(
        self,
        *values: object,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration = 0,
        timeout_ms: Duration | None = None,
    ) -> Entry[V] | None:
        """Return the entry with these values in all fields, or None. Raises DuplicateError if there are several."""
        request = scan_request(b"", b"", b"", consistency=consistency, max_staleness_ms=max_staleness_ms)
        query = self._query(values)
        query.all_fields = True
        scan: AsyncScan[V] = AsyncScan(_IndexPager(self._calls, timeout_ms, query), request, 2, 0)
        entries = [entry async for entry in scan]
        if len(entries) > 1:
            keys = f"{entries[0].key!r} and {entries[1].key!r}"
            raise DuplicateError(f"the rows {keys} both match in index {self.name}; use scan", index=self.name)
        return entries[0] if entries else None

    def invalid(
        self,
        *,
        limit: int = 0,
        keys_only: bool = False,
        page_size: int = 0,
        token: bytes | str = b"",
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[bytes]:
        """Scan the rows that queries omit, with their values as bytes: those that are not JSON objects, or whose fields
        have the wrong type or take more than 512 bytes."""
        request, query = scan_request(b"", b"", b""), self._query(())
        request.keys_only, request.page_token, query.invalid = bool(keys_only), page_token(token), True
        pager = _IndexPager(self._calls.of_table(self._calls.table), timeout_ms, query)
        return AsyncScan(pager, request, *sizes(limit, page_size))

    async def info(self, *, timeout_ms: Duration | None = None) -> IndexInfo:
        """Return the definition and the state of the index."""
        return info_of(await self._status(self._calls.attempts(timeout_ms)))

    async def wait(
        self, *, on_progress: Callable[[IndexInfo], object] | None = None, timeout_ms: Duration | None = None
    ) -> IndexInfo:
        """Wait until the index is ready, and pass its state to `on_progress` at least twice a second.

        Raises DuplicateError if a unique index has failed. Raises UnavailableError after `timeout_ms`, or by default
        after five minutes without progress; the build continues.
        """
        if on_progress is not None:
            arguments.callback("on_progress", on_progress, "that takes an IndexInfo")
        deadline_s, pause_s, previous = self._calls.attempts(timeout_ms).deadline_s, POLL_S_MIN, None
        while True:
            left_ms = None if timeout_ms is None else max(deadline_s - time.monotonic(), POLL_S_MAX) * 1000
            status = await self._status(self._calls.attempts(left_ms))
            info = info_of(status)
            if on_progress is not None:
                on_progress(info)
            if info.state == "failed":
                message = f"{info.error}; repair them, then create the index again"
                if status.error_kind == pb.IndexStatus.INVALID_ROWS:
                    raise InvalidArgumentError(message)
                raise DuplicateError(message, index=self.name)
            if info.state == "ready":
                return info
            if timeout_ms is None and (info.rows, info.shards_ready) != previous:
                deadline_s, previous = time.monotonic() + STALL_S, (info.rows, info.shards_ready)
            if (left_s := deadline_s - time.monotonic()) <= 0:
                progress = info.waits_for or f"{info.shards_ready} of {info.shards} shards are ready"
                raise UnavailableError(f"index {self.name} is still being built: {progress}")
            await Event().wait(min(pause_s, left_s))
            pause_s = min(1.5 * pause_s, POLL_S_MAX)

    def _query(
        self, values: Sequence[object], start: object = None, end: object = None, prefix: str | None = None
    ) -> pb.QueryRequest:
        query = pb.QueryRequest(
            table=self._calls.table,
            index=self.name,
            values=[part_of(f"values[{at}]", value) for at, value in enumerate(values)],
            start=b"" if start is None else part_of("start", start),
            end=b"" if end is None else part_of("end", end),
            snapshot=self._snapshot,
        )
        if prefix is not None:
            if start is not None or end is not None:
                raise InvalidArgumentError("prefix cannot be combined with start or end")
            with client_errors():
                set_prefix(query, arguments.text("prefix", prefix))
        return query

    async def _status(self, attempts: Attempts) -> pb.IndexStatus:
        if (status := (await _statuses(self._calls, attempts)).get(self.name)) is None:
            raise NoIndexError(f"{self._calls.table} has no index {self.name!r}")
        return status

    async def _create(
        self, fields: Sequence[str | IndexField], unique: bool, strict: bool, exist_ok: bool, attempts: Attempts
    ) -> None:
        """The index is looked up first, because creating it needs another permission."""
        calls, index = self._calls, definition_of(self.name, fields, unique, self._calls.values, strict)
        known = (await _statuses(calls, attempts)).get(self.name)
        if known is None or known.index.error:
            method = "CreateExtended" if is_extended(index) else "Create"
            await _ask(calls, method, pb.CreateIndexRequest(table=calls.table, index=index), attempts)
        elif not satisfies(known.index, index):
            other = f"{list(info_of(known).fields)}, unique={known.index.unique}"
            raise AlreadyExistsError(f"index {self.name} has another definition: {other}; drop it, or use another name")
        elif not exist_ok:
            raise AlreadyExistsError(f"index {self.name} of {calls.table} already exists")
        if calls.values is not None and calls.values.json is not None:
            check = partial(check_indexable, self.name, [field.path for field in index.fields if field.path[0] != "$"])
            calls.values.index_checks = calls.values.index_checks | {self.name: check}

    async def _drop(self, attempts: Attempts) -> None:
        if (values := self._calls.values) is not None:
            values.index_checks = {name: check for name, check in values.index_checks.items() if name != self.name}
        index_id = (await self._status(attempts)).index.id
        request = pb.DropIndexRequest(table=self._calls.table, name=self.name, index_id=index_id)
        await _ask(self._calls, "Drop", request, attempts)


async def list_indexes(calls: AsyncCalls, timeout_ms: Duration | None) -> list[IndexInfo]:
    return [info_of(status) for status in (await _statuses(calls, calls.attempts(timeout_ms))).values()]


async def _statuses(calls: AsyncCalls, attempts: Attempts) -> dict[str, pb.IndexStatus]:
    with nothing_written("the indexes cannot be listed"):
        listed = await _ask(calls, "List", pb.ListIndexesRequest(table=calls.table), attempts)
    statuses = {status.index.name: status for status in (*listed.indexes, *listed.extended_indexes)}
    return dict(sorted(statuses.items()))


async def _ask(calls: AsyncCalls, method: str, request: Any, attempts: Attempts) -> Any:
    changes = method != "List"
    return await calls.cluster.exchange(_METHODS[method], request, attempts, changes=changes, outlasts_overload=True)
