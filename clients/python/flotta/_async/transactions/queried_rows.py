"""Reads the stored rows of a transaction's index query, undecoded."""

from __future__ import annotations

from collections.abc import Collection

from flotta_cluster.requests.query_checks import QUERIED_ROWS_MAX
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.txn_pb2 import Snapshot
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._async.calls import AsyncCalls
from flotta._async.indexes.indexes import AsyncIndexPager
from flotta._core.messages import PAGE_ROWS, scan_request
from flotta._core.paging.pages import entries_of
from flotta._core.requests.attempts import Attempts
from flotta._core.transactions.txn_queries import StoredRows
from flotta.models import Entry

SPARE_ROWS = 16  # that a first page has for hidden rows, at most


class AsyncQueryReader:
    """Reads the stored rows of a transaction's index query.

    Reads until it has `needed` rows that `written_keys` do not hide, or too many for a transaction. 0: all rows.
    """

    stored: StoredRows  # of the last `read`

    def __init__(self, calls: AsyncCalls, query: QueryRequest, needed: int, written_keys: Collection[bytes]) -> None:
        self._calls = calls
        self._needed = needed
        self._written_keys = written_keys
        self.has_positions = bool(written_keys or query.any_of or query.wants_positions)
        self._query = QueryRequest(wants_positions=self.has_positions)
        self._query.MergeFrom(query)
        # Gateways answer faster without a position, and a `get` needs one only if it finds duplicates.
        self._query.wants_position = needed > 0 and not query.all_fields

    async def read(self, snapshot: Snapshot | None, attempts: Attempts) -> list[Entry]:
        self.stored = await self._read_pages(snapshot, attempts)
        if self._lacks_last_position() and not self._query.wants_position:
            self._query.wants_position = True
            self.stored = await self._read_pages(snapshot, attempts)
        return self.stored.entries

    def _lacks_last_position(self) -> bool:
        is_cut = 0 < self._needed <= len(self.stored.entries)
        return is_cut and not self.has_positions and not self.stored.last_position

    async def _read_pages(self, snapshot: Snapshot | None, attempts: Attempts) -> StoredRows:
        query = self._query
        if snapshot is not None:
            query = QueryRequest(snapshot=snapshot)
            query.MergeFrom(self._query)
        request = scan_request(b"", b"", b"")
        pager = AsyncIndexPager(self._calls, None, query, attempts)
        entries: list[Entry] = []
        positions: list[bytes] = []
        visible = 0
        while True:
            request.limit = self._page_rows(visible, hidden=len(entries) - visible)
            reply = await pager.ask(request)
            page = entries_of(reply)
            columns = reply.columns
            entries += page
            positions += columns.positions
            visible += sum(entry.key not in self._written_keys for entry in page)
            has_too_many = max(len(entries), len(positions)) > QUERIED_ROWS_MAX
            if not columns.next_page_token or 0 < self._needed <= visible or has_too_many:
                definition = IndexDefinition.FromString(columns.index_definition)
                return StoredRows(definition, entries, positions, columns.last_position)
            request.page_token = columns.next_page_token

    def _page_rows(self, visible: int, hidden: int) -> int:
        """Pages double while their rows turn out to be hidden. 0: the gateway chooses."""
        if not self._needed:
            return 0
        spare = hidden + min(len(self._written_keys), SPARE_ROWS)
        return min(self._needed - visible + spare, PAGE_ROWS)
