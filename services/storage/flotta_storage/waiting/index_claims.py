"""Narrows the claims in a shard's wait queue (`parking.py`) to the index entries that they concern.

Otherwise one waiting query would send all writers of its shards into the queue, and those would keep it from ever
emptying. The entries are an estimate from the leader's present rows. It serves progress only: the log checks the locks.
"""

from __future__ import annotations

from flotta_cluster.requests.txn_checks import PUT_KINDS
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.storage_pb2 import CLEAR, DELETE, PUT, RESERVE, TXN, Operation
from flotta_proto.flotta.txn_pb2 import DeleteStep, PutStep, Step, Txn
from google.protobuf.message import DecodeError

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import Rows
from flotta_storage.core.locking.entry_ranges import EntryRanges, IndexFootprint
from flotta_storage.core.locking.key_locks import Footprint, footprint_of
from flotta_storage.core.locking.query_locks import changed_entries, queried_ranges
from flotta_storage.core.rows import encode_row
from flotta_storage.replicas.replica_table import Replica


def with_entries(wanted: Footprint, txn: Txn, replica: Replica) -> Footprint:
    """Add the entries to the footprint of `txn`, if they are known."""
    catalog = replica.indexes()
    if not catalog.indexes or wanted.clears:
        return wanted
    rows = _expected_rows(txn, replica.machine.group_time_ms())
    try:
        changed = changed_entries(replica.machine.view(), catalog, rows)
    except StateCorrupt:
        return wanted  # applying the request reports that
    queried = queried_ranges(wanted.queries)
    if rows:
        # A client reserves before it knows its values, and mostly writes into the ranges that it queries.
        changed += queried.bounds
    return wanted._replace(entries=IndexFootprint(queried, EntryRanges(changed)))


def claim_of(request: Operation, replica: Replica) -> Footprint | None:
    """None: the request does not wait for reservations, or is malformed and will be refused."""
    if request.kind == CLEAR:
        return Footprint(clears=[(request.scan.start, request.scan.end)])
    if (txn := _as_txn(request)) is None:
        return None
    try:
        footprint = footprint_of(txn)._replace(queries=request.queries)
    except ValueError:
        return None
    return with_entries(footprint, txn, replica)


def _as_txn(request: Operation) -> Txn | None:
    if request.kind == PUT:
        return Txn(success=[Step(put=PutStep(key=request.key, value=request.value))])
    if request.kind == DELETE:
        return Txn(success=[Step(delete=DeleteStep(key=request.key))])
    if request.kind not in (TXN, RESERVE):
        return None
    try:
        return Txn.FromString(request.value)
    except DecodeError:
        return None


def _expected_rows(txn: Txn, now_ms: int) -> Rows:
    """The rows that either branch writes. A write without a value counts only with the row that it replaces."""
    rows: list[tuple[bytes, bytes | None]] = []
    for step in (*txn.success, *txn.failure):
        kind = step.WhichOneof("step") or "get"
        write = getattr(step, kind)
        if kind in PUT_KINDS:
            rows.append((keys.data_key(write.key), encode_row(1, now_ms, now_ms, 0, write.value)))
        elif kind != "get":
            rows.append((keys.data_key(write.key), None))
    return rows
