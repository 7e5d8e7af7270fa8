"""Checks that no row depends on a default about which an index and the table's class disagree.

The rows under the index's default are usually few, and each affected query reads them. If they fill several pages, the
queries of a client continue one search, and reuse its result for a time in proportion to its cost.

Invariant: a query without a complete search raises.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta._async.calls import AsyncCalls
from flotta._async.indexes.index_calls import read_rows
from flotta._core.indexes.client_indexes import DefaultSearch, indexes_of
from flotta._core.indexes.missing_fields import rows_under_default, takes_default
from flotta._core.requests.attempts import Attempts
from flotta._core.values import Values
from flotta.errors import InvalidArgumentError

if TYPE_CHECKING:
    from flotta._core.indexes.class_fields import DefaultConflict

FIRST_PAGE_ROWS: Final = 100
PAGE_ROWS: Final = 1_000
REUSE_S_PER_PAGE: Final = 5
SEARCH_SHARE: Final = 0.5  # of a query's time


async def check_default(
    calls: AsyncCalls,
    values: Values,
    query: QueryRequest,
    index: IndexDefinition,
    conflict: DefaultConflict,
    attempts: Attempts,
) -> None:
    """Raises InvalidArgumentError if a row that lacks the field can affect the query, or half of its time has not
    sufficed to rule that out."""
    rows = rows_under_default(index, query, conflict)
    if rows is None:
        return
    known = indexes_of(calls.connections)
    subject = (values.json, index.id, conflict.path, rows.SerializeToString(), query.snapshot.SerializeToString())
    search = known.searches.get(subject, DefaultSearch())
    if time.monotonic() < search.due_s:
        return
    until_s = time.monotonic() + attempts.left_s() * SEARCH_SHARE
    while True:
        rows.scan.page_token = search.token
        rows.scan.limit = PAGE_ROWS if search.pages else FIRST_PAGE_ROWS
        page = await read_rows(calls, query, rows, attempts)
        for entry in page.entries:
            if takes_default(conflict.path, values, entry.value):
                raise InvalidArgumentError(f"{conflict.message}. One such row is {entry.key!r:.200}")
        if not page.next_page_token:
            if search.pages:
                known.keep_search(subject, DefaultSearch(due_s=time.monotonic() + search.pages * REUSE_S_PER_PAGE))
            return
        search = DefaultSearch(page.next_page_token, search.pages + 1)
        known.keep_search(subject, search)
        if time.monotonic() >= until_s:
            raise InvalidArgumentError(f"{conflict.message}. There are too many rows to rule that out in one query")
