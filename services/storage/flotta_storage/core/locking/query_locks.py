"""The predicate locks of `kv.prepare@4`: an open part blocks the writes that would change its queries' results. Pure.

Only the rows that a command has produced show which entries it changes. So `indexes/maintenance.py` checks these locks
after the command, and drops its writes if they meet one. The Raft host answers no put early while such a part is open.

A read of a row that the query found waits if that row's TTL ends meanwhile. A server-side function that meets a locked
range waits for the locks of all queries in its shard.

Invariants:
- No row with an entry in a locked range changes, and no row gets such an entry.
- A lock whose index has been dropped blocks all writes, because their entries are unknown.
- Everything here defines what log entries do, so it never changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_replica.api import Row, View
from flotta_replica.codec import decode_value, encode_value

from flotta_storage.core.index_catalog import IndexCatalog, Rows, entry_bounds
from flotta_storage.core.ledger import Ledger
from flotta_storage.core.locking.entry_ranges import EntryRange, EntryRanges
from flotta_storage.core.locking.key_locks import query_lock_key
from flotta_storage.core.rows import READ_AT_ONCE


class QueryLock(NamedTuple):
    """The ranges of indexes that the queries of an open part have locked."""

    index_ids: frozenset[int]
    ranges: EntryRanges


QueryLocks = dict[int, QueryLock]
"""By the vote of their part, oldest first."""


def queried_ranges(queries: Iterable[IndexCompare]) -> EntryRanges:
    return EntryRanges(entry_bounds(query.index_id, query.start, query.end) for query in queries)


def query_lock_row(vote: int, queries: Sequence[IndexCompare]) -> Row:
    index_ids = sorted({query.index_id for query in queries})
    ranges = [list(bounds) for bounds in queried_ranges(queries).bounds]
    return query_lock_key(vote), encode_value([index_ids, ranges])


def read_query_locks(view: View, ledger: Ledger) -> QueryLocks:
    votes = [part.vote for part in ledger.parts if part.has_ranges]
    if not votes:
        return {}
    rows = view.multi_get([query_lock_key(vote) for vote in votes])
    return {vote: _decode_lock(row) for vote, row in zip(votes, rows, strict=True) if row is not None}


def changed_entries(view: View, catalog: IndexCatalog, rows: Rows) -> list[EntryRange]:
    """The entries of these rows and of those that they replace. An entry that stays counts too, because a query also
    returns its row."""
    entries = catalog.entries(rows)
    for start in range(0, len(rows), READ_AT_ONCE):
        row_keys = [row_key for row_key, _ in rows[start : start + READ_AT_ONCE]]
        entries += catalog.entries(list(zip(row_keys, view.multi_get(row_keys), strict=True)))
    return [(entry, entry + b"\0") for entry in entries]


def blocking_query(locks: QueryLocks, catalog: IndexCatalog, changed: EntryRanges) -> int:
    """The vote of a part for which a write has to wait; 0: there is none."""
    for vote, lock in locks.items():
        is_dropped = not lock.index_ids <= catalog.by_id.keys()
        if is_dropped or lock.ranges.overlaps(changed):
            return vote
    return 0


@lru_cache(maxsize=256)
def _decode_lock(row: bytes) -> QueryLock:
    index_ids, ranges = decode_value(row)
    return QueryLock(frozenset(index_ids), EntryRanges((low, high) for low, high in ranges))
