"""The index compares of `kv.prepare@3` and `kv.decide@3`: whether a transaction's queries still find the same rows in
this shard. Pure.

A compare sees the rows that `indexes/index_cursor.py` returns. Invariants:
- A compare never holds without a complete index.
- It is decided only while no open part can change its range, so `query_blocker` must have found nothing.
- Everything here defines what log entries do, so it never changes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_proto.flotta.cross_shard_pb2 import IndexCompare, Verdict
from flotta_replica.api import Command, View

from flotta_storage.core import keys
from flotta_storage.core.key_locks import writers_of
from flotta_storage.core.ledger import Ledger
from flotta_storage.core.rows import header_of
from flotta_storage.core.shard_state import ShardState
from flotta_storage.indexes.catalog import IndexPhase, IndexSpec, encoder_of, entry_bounds, read_catalog
from flotta_storage.indexes.invalid_rows import has_queue_entries
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome
from flotta_storage.txns.txn_steps import RANGE_ROWS_MAX, READ_BYTES_MAX, StepFailure

ExpiryTimes = dict[bytes, int]
"""By key, of the rows with a TTL that the queries have found."""


class _QueriedEntry(NamedTuple):
    place: int  # of its query
    spec: IndexSpec
    entry: bytes
    key: bytes


def query_blocker(view: View, state: ShardState, ledger: Ledger, queries: Sequence[IndexCompare], now_ms: int) -> int:
    """The vote of an open part that moves a row into one of the ranges, or has locked a row there. 0: there is none."""
    if not ledger.parts:
        return 0
    pending = islice(_entries(view, state, queries, keys.PENDING_ENTRY_PREFIX), 1)
    present = islice(_entries(view, state, queries), RANGE_ROWS_MAX)  # with more, the compares fail
    votes = writers_of(view, [entry.key for entry in (*pending, *present)], now_ms)
    return next(filter(None, votes), 0)


def compare_queries(
    view: View, state: ShardState, command: Command, queries: Sequence[IndexCompare]
) -> ExpiryTimes | Verdict | TxnOutcome:
    """The expiry times if all compares hold. Otherwise a conflict, or the refusal of rows that are too large."""
    if any(_complete_index(view, query) is None for query in queries):
        return Verdict(kind=Verdict.CONFLICT)
    live_rows: list[list[tuple[bytes, int]]] = [[] for _ in queries]
    expiry_ms: ExpiryTimes = {}
    read_bytes = 0
    for count, (place, spec, entry, key) in enumerate(_entries(view, state, queries), 1):
        if count > RANGE_ROWS_MAX:
            # No request lists so many rows. The ranges have grown, or their expired rows are about to be deleted.
            return Verdict(kind=Verdict.CONFLICT)
        row_key = keys.data_key(key)
        row = view.get(row_key)
        read_bytes += len(row or b"")
        if read_bytes > READ_BYTES_MAX:
            return TxnOutcome(TxnKind.REFUSED, command.revision, bytes((StepFailure.TOO_MUCH_READ,)))
        if row is None or not encoder_of(spec).has_entry(row_key, row, entry):
            continue  # an entry outlives a row that was replaced while it was corrupt
        header = header_of(row)
        if header.expired(command.now_ms):
            continue
        live_rows[place].append((key, header.version))
        if header.expire_ms:
            expiry_ms[key] = header.expire_ms
    for query, rows in zip(queries, live_rows, strict=True):
        if digest_of_rows(sorted(rows)) != query.digest:
            return Verdict(kind=Verdict.CONFLICT)
    return expiry_ms


def _complete_index(view: View, query: IndexCompare) -> IndexSpec | None:
    index = read_catalog(view).by_id.get(query.index_id)
    if index is None or index.phase is IndexPhase.FILLING:
        return None
    return index.spec


def _entries(
    view: View, state: ShardState, queries: Sequence[IndexCompare], prefix: bytes = b""
) -> Iterator[_QueriedEntry]:
    """The entries in the ranges, without those of queues. Around a split or merge, a shard also stores entries of rows
    that it does not own."""
    for place, query in enumerate(queries):
        spec = _complete_index(view, query)
        low, high = entry_bounds(query.index_id, query.start, query.end)
        if spec is None or low >= high:
            continue
        skips_queues = has_queue_entries(spec, state.table)
        for stored_key, _ in view.scan(prefix + low, prefix + high):
            entry = stored_key[len(prefix) :]
            key = spec.key_of(entry)
            if state.owns(key) and not (skips_queues and key.startswith(QUEUE_PREFIX)):
                yield _QueriedEntry(place, spec, entry, key)
