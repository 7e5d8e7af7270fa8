"""Index queries in a transaction. Each is read like any other, and its range and rows are compared at the commit.

Invariant: a query is on record before its rows are decoded, so an error about them is also checked for a conflict.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Generic, NamedTuple

from flotta_cluster.features import Feature
from flotta_cluster.requests.query_checks import QUERIED_ROWS_MAX, QUERIES_MAX
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.kv_pb2 import ScanColumns, ScanRequest
from flotta_proto.flotta.txn_pb2 import IndexRead, Snapshot
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._async.calls import AsyncCalls
from flotta._async.indexes.indexes import AsyncIndexPager
from flotta._async.open_calls import OpenCalls, tracked_read
from flotta._async.scans import AsyncScan
from flotta._async.transactions.snapshot_reads import AsyncSnapshotReads
from flotta._core.attempts import Attempts
from flotta._core.indexes.index_fields import index_name
from flotta._core.indexes.index_queries import only_entry, query_of
from flotta._core.messages import scan_request, sizes
from flotta._core.pages import ScanReply
from flotta._core.retries import nothing_written
from flotta._core.transactions.txn_accesses import RunAccesses
from flotta._core.transactions.txn_queries import index_read
from flotta.errors import InvalidArgumentError
from flotta.models import Entry, V

_OLDER_GATEWAY = f"a gateway runs a release without {Feature.TRANSACTION_QUERIES.label}: upgrade it first"


class QueryingRun(NamedTuple):
    """The parts of a transaction's run that queries need, as seen from one table."""

    table: str
    accesses: RunAccesses
    lock: AbstractContextManager[Any]  # for `accesses`
    snapshot: AsyncSnapshotReads
    open_calls: OpenCalls
    check_open: Callable[[], None]
    new_attempts: Callable[[], Attempts]
    decoded: Callable[[Entry], Entry[Any]]


class AsyncTransactionIndex(Generic[V]):
    """A secondary index, returned by a transaction's `index`. The transaction commits only if each query would still
    return the same rows, so a row that begins to match meanwhile is a conflict too.

    Queries must come before the transaction's writes to their table, and may return 10,000 rows in all. Otherwise they
    raise InvalidArgumentError. Other errors and warnings are as for `AsyncIndex`.
    """

    def __init__(self, run: QueryingRun, calls: AsyncCalls, name: str) -> None:
        self._run = run
        self._calls = calls
        self._open_calls = run.open_calls
        self.name = index_name(name)

    @tracked_read
    async def scan(
        self,
        *values: object,
        start: object = None,
        end: object = None,
        prefix: str | None = None,
        reverse: bool = False,
        limit: int = 0,
    ) -> list[Entry[V]]:
        """Like `AsyncIndex.scan`, as a list. If it stops at `limit`, rows beyond the last one cause no conflict."""
        limit, _ = sizes(limit, 0)
        query = query_of(self._calls.table, self.name, values, start, end, prefix)
        query.scan.reverse = bool(reverse)
        query.wants_position = limit > 0
        entries = await self._read(query, limit)
        return [self._run.decoded(entry) for entry in entries]

    @tracked_read
    async def count(self, *values: object, start: object = None, end: object = None, prefix: str | None = None) -> int:
        """The number of entries that `scan` would return. Any write to one of them is a conflict."""
        query = query_of(self._calls.table, self.name, values, start, end, prefix)
        query.scan.keys_only = True
        return len(await self._read(query, 0))

    @tracked_read
    async def get(self, *values: object) -> Entry[V] | None:
        """Like `AsyncIndex.get`."""
        query = query_of(self._calls.table, self.name, values)
        query.all_fields = True
        entry = only_entry(query, await self._read(query, 2))
        return None if entry is None else self._run.decoded(entry)

    async def _read(self, query: QueryRequest, limit: int) -> list[Entry]:
        """The undecoded entries."""
        run = self._run
        table = run.accesses.tables[run.table]
        with run.lock:
            run.check_open()
            if table.has_indexed_writes():
                raise InvalidArgumentError(
                    f"index {self.name} was queried after a write to table {run.table}, which the query would "
                    "not see: make all queries of a table before the transaction writes to it"
                )
        reader = _QueryReader(self._calls, query, limit)
        entries = await run.snapshot.read(self._calls, reader.read)
        if entries is None:
            with nothing_written():
                entries = await reader.read(None, run.new_attempts())
        read = reader.index_read(entries)
        with run.lock:
            run.check_open()
            _check_limits([*run.accesses.queries(), read])
            table.queries.append(read)
            if not query.scan.keys_only:
                table.keep_range_rows(entries)
        return entries


class _QueryReader:
    """Reads one query, and keeps what its pages say about the index."""

    def __init__(self, calls: AsyncCalls, query: QueryRequest, limit: int) -> None:
        self._calls = calls
        self._query = query
        self._limit = limit
        self._definition = b""
        self._last_position = b""

    async def read(self, snapshot: Snapshot | None, attempts: Attempts) -> list[Entry]:
        """Gateways answer faster without a position, so a `get` asks for one only if it needs it."""
        entries = await self._read_pages(snapshot, attempts)
        if self._is_cut(entries) and not self._query.wants_position:
            self._query.wants_position = True
            entries = await self._read_pages(snapshot, attempts)
        return entries

    def index_read(self, entries: list[Entry]) -> IndexRead:
        """`entries`: the result of the last `read`."""
        last_position = self._last_position if self._is_cut(entries) else b""
        if not self._definition or (self._is_cut(entries) and not last_position):
            raise InvalidArgumentError(_OLDER_GATEWAY)
        rows = [(entry.key, entry.version) for entry in entries]
        return index_read(IndexDefinition.FromString(self._definition), self._query, rows, last_position)

    def _is_cut(self, entries: list[Entry]) -> bool:
        return 0 < self._limit <= len(entries)

    async def _read_pages(self, snapshot: Snapshot | None, attempts: Attempts) -> list[Entry]:
        """Stops as soon as there are too many rows for a transaction."""
        query = QueryRequest(snapshot=snapshot)
        query.MergeFrom(self._query)
        request = scan_request(b"", b"", b"")
        request.MergeFrom(query.scan)
        pager = _RawPager(self._calls, query, attempts)
        entries: list[Entry] = []
        async for page in AsyncScan[bytes](pager, request, self._limit, 0).pages():
            entries += page.entries
            if len(entries) > QUERIED_ROWS_MAX:
                break
        self._definition = pager.last_page.index_definition
        self._last_position = pager.last_page.last_position
        return entries


class _RawPager(AsyncIndexPager):
    """Leaves values as bytes, but still audits the pages against the table's class."""

    def __init__(self, calls: AsyncCalls, query: QueryRequest, attempts: Attempts) -> None:
        super().__init__(calls, None, query, attempts)
        self.decoder = calls.of_table(calls.table).decoder
        self.last_page = ScanColumns()

    async def ask(self, request: ScanRequest) -> ScanReply:
        reply = await super().ask(request)
        self.last_page = reply.columns
        return reply


def _check_limits(queries: list[IndexRead]) -> None:
    if len(queries) > QUERIES_MAX:
        raise InvalidArgumentError(f"the function makes more than {QUERIES_MAX} queries, which is the limit")
    if sum(len(query.keys) for query in queries) > QUERIED_ROWS_MAX:
        raise InvalidArgumentError(
            f"the function's queries match more than {QUERIED_ROWS_MAX} rows, which is the limit: give a limit or "
            "a narrower range, or read a snapshot"
        )
