"""The index entries that a transaction's queries cover, and the open parts that can change them. Pure.

Everything here defines what log entries do, so it never changes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_replica.api import View

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import IndexPhase, IndexSpec, entry_bounds, read_catalog
from flotta_storage.core.invalid_rows import has_queue_entries
from flotta_storage.core.ledger import Ledger
from flotta_storage.core.locking.key_locks import writers_of
from flotta_storage.core.rows import READ_AT_ONCE
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.txn_limits import RANGE_ROWS_MAX

QueriedEntry = tuple[int, IndexSpec, bytes, bytes]
"""An index entry that a transaction's query covers: the place of the query, the index, the entry, and its key."""


def query_blocker(view: View, state: ShardState, ledger: Ledger, queries: Sequence[IndexCompare], now_ms: int) -> int:
    """The vote of an open part that moves a row into one of the ranges, or has locked a row there. 0: there is none."""
    if not ledger.parts:
        return 0
    pending = islice(queried_entries(view, state, queries, keys.PENDING_ENTRY_PREFIX), 1)
    present = islice(queried_entries(view, state, queries), RANGE_ROWS_MAX)  # with more, the compares fail
    votes = writers_of(view, [key for _, _, _, key in (*pending, *present)], now_ms)
    return next(filter(None, votes), 0)


def complete_index(view: View, query: IndexCompare) -> IndexSpec | None:
    index = read_catalog(view).by_id.get(query.index_id)
    if index is None or index.phase is IndexPhase.FILLING:
        return None
    return index.spec


def queried_entries(
    view: View, state: ShardState, queries: Sequence[IndexCompare], prefix: bytes = b""
) -> Iterator[QueriedEntry]:
    """The entries in the ranges, without those of queues. Around a split or merge, a shard also stores entries of rows
    that it does not own."""
    for place, query in enumerate(queries):
        spec = complete_index(view, query)
        low, high = entry_bounds(query.index_id, query.start, query.end)
        if spec is None or low >= high:
            continue
        skips_queues = has_queue_entries(spec, state.table)
        rows = view.scan(prefix + low, prefix + high)
        while entries := [stored_key[len(prefix) :] for stored_key, _ in islice(rows, READ_AT_ONCE)]:
            user_keys = list(map(spec.key_of, entries))
            for entry, key, is_owned in zip(entries, user_keys, state.own(user_keys), strict=True):
                if is_owned and not (skips_queues and key.startswith(QUEUE_PREFIX)):
                    yield place, spec, entry, key
