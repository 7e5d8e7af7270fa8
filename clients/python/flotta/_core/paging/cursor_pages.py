"""Fills a `CursorPage` from the replies to one or more requests (keyset pagination). Pure.

A page before a cursor is read in the opposite direction, and then reversed. A full page links to a following one if
any row remains. It does not ask `where` about that row, because a filter that counts rows must see each only once.

Invariant: a page has all matching rows between its `previous` and its `next`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from flotta_proto.flotta.kv_pb2 import ScanRequest

from flotta._core.entry_drafts import Row, entries_in
from flotta._core.messages import PAGE_ROWS, raise_unless_read
from flotta._core.paging.cursors import GAP, ROW, Cursor, CursorCodec, origin_of
from flotta._core.paging.pages import ScanReply, decode_rows
from flotta._core.values import Values
from flotta.errors import DecodeError, InvalidArgumentError
from flotta.models import CursorPage, Entry, Guarantee


@dataclass(slots=True, kw_only=True)
class PageRules:
    """Which rows a page takes, and how many it may read."""

    size: int
    rows_max: int  # to examine; 0: all
    request_rows_max: int  # 0: the default
    values: Values | None
    on_decode_error: Callable[[DecodeError], object] | None
    where: Callable[[Entry[Any]], object] | None

    def select(self, row: Row, guarantee: Guarantee) -> Entry[Any] | None:
        """The row's entry, unless the page skips it."""
        rows = [row] if self.values is None else decode_rows([row], self.values, self.on_decode_error)
        if not rows:
            return None
        (entry,) = entries_in(rows, guarantee)
        return entry if self._matches(entry) else None

    def _matches(self, entry: Entry[Any]) -> bool:
        if self.where is None:
            return True
        matches = self.where(entry)
        if inspect.iscoroutine(matches):  # it is true, so every row would pass
            matches.close()
            raise InvalidArgumentError("where returned a coroutine; it must be an ordinary function")
        return bool(matches)


class PageBuilder:
    """Fills a `CursorPage` from replies. Send `request` and `add` its reply until `is_complete`."""

    def __init__(
        self, scan: ScanRequest, codec: CursorCodec, rules: PageRules, after: str | None, before: str | None
    ) -> None:
        after_cursor = codec.decode("after", after)
        before_cursor = codec.decode("before", before)
        if after_cursor and before_cursor:
            raise InvalidArgumentError("after cannot be combined with before")
        self._start = after_cursor or before_cursor
        self._is_backward = before_cursor is not None
        self._codec = codec
        self._rules = rules
        self._entries: list[Entry[Any]] = []
        self._cursors: list[str] = []
        self._examined = 0
        self._end: Cursor | None = None  # the last row that the page covers; None once nothing follows
        self.is_complete = False
        self.request = ScanRequest()
        self.request.CopyFrom(scan)
        self.request.reverse = scan.reverse != self._is_backward
        self.request.seek = self._start.seek(reverse=self.request.reverse) if self._start else b""
        self.request.limit = self._next_limit()

    def add(self, reply: ScanReply) -> None:
        raise_unless_read(reply.status)
        if reply.columns.shards.shard_id:  # no shard is read for an empty range
            self._add_rows(reply)
        if self.is_complete:
            return
        if token := reply.columns.next_page_token:
            self.request.page_token = token
            self.request.limit = self._next_limit()
        else:
            self._end = None
            self.is_complete = True

    def page(self) -> CursorPage[Any]:
        onward = self._codec.encode(self._end) if self._end else None
        # A gap, so that the way back includes the row of the given cursor even if this page is empty.
        back = self._codec.encode(Cursor(GAP, self._start.origin, self.request.seek)) if self._start else None
        if self._is_backward:
            return CursorPage(tuple(self._entries[::-1]), tuple(self._cursors[::-1]), previous=onward, next=back)
        return CursorPage(tuple(self._entries), tuple(self._cursors), previous=back, next=onward)

    def _add_rows(self, reply: ScanReply) -> None:
        origin = origin_of(reply)
        if self._start and self._start.origin != origin:
            name = "before" if self._is_backward else "after"
            raise InvalidArgumentError(
                f"{name} is a cursor of another table or index with the same name: start over without it"
            )
        columns = reply.columns
        sort_keys = columns.sort_keys if columns.index_definition else columns.entries.key
        guarantee = reply.guarantee()
        for sort_key, row in zip(sort_keys[:], reply.rows(), strict=True):
            if not self._consume(Cursor(ROW, origin, sort_key), row, guarantee):
                self.is_complete = True
                return

    def _consume(self, cursor: Cursor, row: Row, guarantee: Guarantee) -> bool:
        """False if the row is left to the following page."""
        rules = self._rules
        if len(self._entries) == rules.size or (rules.rows_max and self._examined == rules.rows_max):
            return False
        self._examined += 1
        self._end = cursor
        if (entry := rules.select(row, guarantee)) is not None:
            self._entries.append(entry)
            self._cursors.append(self._codec.encode(cursor))
        return True

    def _next_limit(self) -> int:
        """Requests grow with the skipped rows, so that a selective filter needs few of them."""
        rules = self._rules
        skipped = self._examined - len(self._entries)
        rows = rules.size - len(self._entries) + 2 * skipped
        if rules.rows_max:
            rows = min(rows, rules.rows_max - self._examined)
        return min(rows + 1, rules.request_rows_max or PAGE_ROWS)
