"""Answers the applier's questions about locks, queries and request ids, from the rows before its run. Pure.

Invariant: the answers define what log entries do, so they never change.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final

from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_replica.api import LiveView, Row, View
from flotta_replica.dedup import expired_rows, has_rows

from flotta_storage.core import keys
from flotta_storage.core.dedup import WINDOW_MS
from flotta_storage.core.ledger import decode_ledger
from flotta_storage.core.locking.key_locks import Footprint, Range, blocker, range_lock_row
from flotta_storage.core.locking.queried_entries import query_blocker
from flotta_storage.core.locking.query_locks import query_lock_row
from flotta_storage.core.shard_state import ShardState, Stage
from flotta_storage.cross_shard.index_compares import QueryCheck, compare_queries
from flotta_storage.txns.rows_host import RowsHost

SHORT_RANGE_ROWS: Final = 8
KeptRows = Mapping[bytes, bytes | None]


class ShardHost(RowsHost):
    """For any view of a shard's rows."""

    __slots__ = ("_kept",)

    def __init__(self, view: View, state: ShardState, kept: KeptRows) -> None:
        super().__init__(view, state)
        self._kept = kept

    def is_blocked(self, wanted: tuple[list[bytes], list[bytes], list[Range], list[Range]], now_ms: int) -> bool:
        """Whether an entry has to wait for an open part. `wanted`: the first fields of its `Footprint`."""
        return blocker(self._view, decode_ledger(self._kept[keys.LEDGER_KEY]), Footprint(*wanted), now_ms) != 0

    def check_queries(self, serialised: Sequence[bytes], now_ms: int) -> tuple[QueryCheck, list[tuple[bytes, int]]]:
        """Also returns the expiry times of the keys that unchanged queries have found."""
        queries = [IndexCompare.FromString(query) for query in serialised]
        view = self._query_view()
        if query_blocker(view, self._state, decode_ledger(self._kept[keys.LEDGER_KEY]), queries, now_ms):
            return QueryCheck.LOCKED, []
        check, expiry_ms = compare_queries(view, self._state, queries, now_ms)
        return check, list(expiry_ms.items())

    def range_locks(self, vote: int, scans: Sequence[Range], queries: Sequence[bytes]) -> list[Row]:
        """The rows with which a part locks ranges of keys, and those of its serialised queries."""
        rows = [range_lock_row(vote, scans)] if scans else []
        if queries:
            rows.append(query_lock_row(vote, [IndexCompare.FromString(query) for query in queries]))
        return rows

    def _query_view(self) -> View:
        return self._view


class LiveHost(ShardHost):
    """For the live rows of a machine, which knows the start of the index of request ids without a read."""

    __slots__ = ()
    _view: LiveView

    def has_indexed_ids(self) -> bool:
        return self._state.stage is not Stage.SERVES or has_rows(self._view)

    def outdated_ids(self, now_ms: int, limit: int) -> list[bytes]:
        if self._kept[keys.SPLIT_KEY] is not None:
            return []
        return expired_rows(self._view, WINDOW_MS, now_ms, limit)

    def _query_view(self) -> View:
        return _StreamedView(self._view, self._kept)


class _StreamedView:
    """A live view whose scans are cheap to begin. Most ranges of queries have only a few entries, and are scanned
    twice: for locks, and for their digest."""

    __slots__ = ("_kept", "_short_ranges", "_view", "multi_get")

    def __init__(self, view: LiveView, kept: KeptRows) -> None:
        self._view = view
        self._kept = kept
        self._short_ranges: dict[tuple[bytes, bytes], list[Row]] = {}
        self.multi_get = view.multi_get

    def get(self, key: bytes) -> bytes | None:
        return self._kept[key] if key in self._kept else self._view.get(key)

    def scan(self, low: bytes, high: bytes | None, *, reverse: bool = False, limit: int | None = None) -> Iterator[Row]:
        if high is None or limit is not None or reverse:
            return self._view.scan(low, high, reverse=reverse, limit=limit)
        if (known := self._short_ranges.get((low, high))) is not None:
            return iter(known)
        rows = self._view.stream(low, high, reverse=False)
        first = list(islice(rows, SHORT_RANGE_ROWS + 1))
        if len(first) > SHORT_RANGE_ROWS:
            return chain(first, rows)
        self._short_ranges[low, high] = first
        return iter(first)
