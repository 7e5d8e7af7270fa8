"""The index compares of `kv.prepare@3` and `kv.decide@3`: whether a transaction's queries still find the same rows in
this shard. Pure.

A compare sees the rows that a query returns. Invariants:
- A compare never holds without a complete index.
- It is decided only while no open part can change its range, so `query_blocker` must have found nothing.
- Everything here defines what log entries do, so it never changes.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from itertools import islice

from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_replica.api import View

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import encoder_of
from flotta_storage.core.locking.queried_entries import QueriedEntry, complete_index, queried_entries
from flotta_storage.core.rows import READ_AT_ONCE, header_of
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.txn_limits import RANGE_ROWS_MAX, READ_BYTES_MAX

ExpiryTimes = dict[bytes, int]
"""By key, of the rows with a TTL that the queries have found."""


class QueryCheck(enum.IntEnum):
    """The result of checking the queries of a prepare or a decide. The applier knows the numbers."""

    UNCHANGED = 1
    CHANGED = 2
    LOCKED = 3  # an open part can change a range
    TOO_MUCH_READ = 4


def compare_queries(
    view: View, state: ShardState, queries: Sequence[IndexCompare], now_ms: int
) -> tuple[QueryCheck, ExpiryTimes]:
    """There are expiry times only if all compares hold."""
    if any(complete_index(view, query) is None for query in queries):
        return QueryCheck.CHANGED, {}
    live_rows: list[list[tuple[bytes, int]]] = [[] for _ in queries]
    expiry_ms: ExpiryTimes = {}
    read_bytes = 0
    for count, ((place, spec, entry, key), row_key, row) in enumerate(_queried_rows(view, state, queries), 1):
        if count > RANGE_ROWS_MAX:
            # No request lists so many rows. The ranges have grown, or their expired rows are about to be deleted.
            return QueryCheck.CHANGED, {}
        read_bytes += len(row or b"")
        if read_bytes > READ_BYTES_MAX:
            return QueryCheck.TOO_MUCH_READ, {}
        if row is None or not encoder_of(spec).has_entry(row_key, row, entry):
            continue  # an entry outlives a row that was replaced while it was corrupt
        header = header_of(row)
        if header.expired(now_ms):
            continue
        live_rows[place].append((key, header.version))
        if header.expire_ms:
            expiry_ms[key] = header.expire_ms
    for query, rows in zip(queries, live_rows, strict=True):
        if digest_of_rows(sorted(rows)) != query.digest:
            return QueryCheck.CHANGED, {}
    return QueryCheck.UNCHANGED, expiry_ms


def _queried_rows(
    view: View, state: ShardState, queries: Sequence[IndexCompare]
) -> Iterator[tuple[QueriedEntry, bytes, bytes | None]]:
    """Each entry with the stored key of its row, and that row."""
    entries = queried_entries(view, state, queries)
    while some := list(islice(entries, READ_AT_ONCE)):
        row_keys = [keys.DATA_PREFIX + key for _, _, _, key in some]
        yield from zip(some, row_keys, view.multi_get(row_keys), strict=True)
