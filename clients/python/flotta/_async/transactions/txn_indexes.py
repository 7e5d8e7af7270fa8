"""Index queries in a transaction. Each is read like any other, and merged with the transaction's writes. Its ranges and
their stored rows are compared at the commit.

Invariant: a query is on record before its rows are decoded, so an error about them is also checked for a conflict.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Generic, NamedTuple, overload

from flotta_cluster.requests.omitted import OMITTED
from flotta_proto.flotta.indexes_pb2 import QueryRequest, SumRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._async.calls import AsyncCalls
from flotta._async.indexes.page_checks import may_miss_own_puts
from flotta._async.observed_methods import observed, on_index, one_row
from flotta._async.open_calls import OpenCalls, tracked_read
from flotta._async.transactions.queried_rows import AsyncQueryReader
from flotta._async.transactions.snapshot_reads import AsyncSnapshotReads
from flotta._async.transactions.written_positions import locate_puts
from flotta._core import arguments
from flotta._core.indexes.client_indexes import indexes_of
from flotta._core.indexes.index_fields import index_name
from flotta._core.indexes.index_queries import only_entry, query_of
from flotta._core.indexes.index_totals import count_request, counted_rows, groups_of, result_of, sum_request
from flotta._core.indexes.invalid_rows import refuse_missed_puts
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.txn_accesses import RunAccesses
from flotta._core.transactions.txn_queries import QueryResult, merged_result, record_query, stored_result
from flotta._core.transactions.txn_scans import rows_needed
from flotta.models import Entry, V


class QueryingRun(NamedTuple):
    """The parts of a transaction's run that queries need, as seen from one table."""

    table: str
    accesses: RunAccesses
    lock: AbstractContextManager[object]  # for `accesses`
    snapshot: AsyncSnapshotReads
    open_calls: OpenCalls
    check_open: Callable[[], None]
    new_attempts: Callable[[], Attempts]
    decoded: Callable[[Entry], Entry[Any]]
    read_counters: Callable[[], Awaitable[None]]


class AsyncTransactionIndex(Generic[V]):
    """A secondary index, returned by a transaction's `index`. The transaction commits only if each query would still
    return the same rows, so a row that begins to match meanwhile is a conflict too.

    A query includes the transaction's earlier writes, as entries with version 0. It raises InvalidArgumentError if the
    index has `$created` or `$updated` and the transaction has put a row into its table, or if all queries together read
    more than 10,000 stored rows. Other errors are as for `AsyncIndex`.

    If the transaction has put a duplicate or an invalid row, the cluster reports that only at the commit. Stored rows
    that a query skips, or omits because the transaction has deleted or changed them, belong to its range and count
    toward the 10,000. If the index is dropped or rebuilt before the commit, the function runs again.

    `t.get`, `t.get_all` and `t.update` need no request for a row that a query or `t.scan` has returned.
    """

    def __init__(self, run: QueryingRun, calls: AsyncCalls, name: str) -> None:
        self._run = run
        self._calls = calls
        self._open_calls = run.open_calls
        self.name = index_name(name)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} in table {self._run.table!r}>"

    @tracked_read
    @observed("t.index.scan", on_index, rows=len)
    async def scan(
        self,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
    ) -> list[Entry[V]]:
        """Like `AsyncIndex.scan`, as a list. If it stops at `limit`, rows beyond the last one cause no conflict.
        The rows that `offset` skips count as read."""
        needed = rows_needed(limit, offset)
        query = query_of(self._calls.table, self.name, values, start, end, prefix)
        query.scan.reverse = bool(reverse) and arguments.flag("reverse", reverse)
        entries = await self._read(query, needed)
        return [self._run.decoded(entry) for entry in entries[offset:]]

    @overload
    async def count(
        self,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        limit: int | None = None,
        group_by: None = None,
    ) -> int: ...

    @overload
    async def count(
        self,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        group_by: str,
    ) -> dict[Any, int]: ...

    @tracked_read
    @observed("t.index.count", on_index, rows=counted_rows)
    async def count(
        self,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        limit: int | None = None,
        group_by: str | None = None,
    ) -> int | dict[Any, int]:
        """Like `AsyncIndex.count`. Any write to one of the counted entries is a conflict."""
        needed = rows_needed(limit, 0)
        query = query_of(self._calls.table, self.name, values, start, end, prefix)
        if group_by is not None:
            counts: dict[Any, int] = await self._add_up(count_request(query, group_by, limit))
            return counts
        query.scan.keys_only = True
        return len(await self._read(query, needed))

    @tracked_read
    @observed("t.index.sum", on_index)
    async def sum(
        self,
        field: str,
        *values: object,
        start: object = OMITTED,
        end: object = OMITTED,
        prefix: str = OMITTED,
        group_by: str | None = None,
    ) -> Any:
        """Like `AsyncIndex.sum`. Any write to one of its entries is a conflict, and they count toward the 10,000."""
        query = query_of(self._calls.table, self.name, values, start, end, prefix)
        return await self._add_up(sum_request(query, field, group_by))

    @tracked_read
    @observed("t.index.get", on_index, rows=one_row)
    async def get(self, *values: object) -> Entry[V] | None:
        """Like `AsyncIndex.get`."""
        query = query_of(self._calls.table, self.name, values)
        query.all_fields = True
        entry = only_entry(query, await self._read(query, 2))
        return None if entry is None else self._run.decoded(entry)

    async def _add_up(self, request: SumRequest) -> Any:
        """The commit validates each row anyway, so the client has their positions and adds these."""
        request.query.scan.keys_only = True
        request.query.wants_positions = True
        stored, result = await self._query(request.query, 0)
        index = indexes_of(self._calls.connections).as_declared(self._calls.table, stored)
        return result_of(index, request, groups_of(index, request, result.positions))

    async def _read(self, query: QueryRequest, needed: int) -> list[Entry]:
        """The first `needed` entries, undecoded. 0: all."""
        _, result = await self._query(query, needed)
        return result.entries

    async def _query(self, query: QueryRequest, needed: int) -> tuple[IndexDefinition, QueryResult]:
        run = self._run
        table = run.accesses.tables[run.table]
        await run.read_counters()
        with run.lock:
            run.check_open()
            written = table.indexed_writes()
        reader = AsyncQueryReader(self._calls, query, needed, written)
        if await run.snapshot.read(self._calls, reader.read) is None:
            with nothing_written():
                await reader.read(None, run.new_attempts())
        stored = reader.stored
        if may_miss_own_puts(self._calls, stored.definition):
            refuse_missed_puts(stored.definition, query, written.values(), is_whole=not needed)
            # A later invalid row would cause no conflict for a rival with the same query.
            table.write_checks.append(partial(refuse_missed_puts, stored.definition, query, is_whole=True))
        if reader.has_positions:
            cache = table.written_rows.setdefault(stored.definition.id, {})
            puts = await locate_puts(self._calls, stored.definition, written, cache, run.new_attempts())
            result = merged_result(query, needed, stored, written, puts)
        else:
            result = stored_result(query, needed, stored)
        with run.lock:
            run.check_open()
            record_query(run.accesses, run.table, query, result)
        return stored.definition, result
