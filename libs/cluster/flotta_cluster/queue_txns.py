"""The transactions that add, move and remove the jobs of a queue. Pure.

Invariant: a marker is replaced or deleted only while it has the version that the caller saw. So a job keeps exactly
one marker, and a consumer with a stale token changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol

from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.txn_pb2 import Compare, Txn

from flotta_cluster.queue_rows import ERROR_BYTES_MAX, QueueKeys, decode_marker, job_id_of


class QueueRow(Protocol):
    @property
    def key(self) -> bytes: ...
    @property
    def value(self) -> bytes: ...
    @property
    def version(self) -> int: ...


class NextMarker(NamedTuple):
    key: bytes
    value: bytes


FINISHED = NextMarker(b"", b"")  # the job is deleted


def enqueue_txn(keys: QueueKeys, bodies: dict[str, bytes], marker: Marker, dedup_ms: int = 0) -> Txn:
    """`bodies` is by job id. Only a deduplication key is compared, so other producers never conflict."""
    txn = Txn()
    for job_id, body in bodies.items():
        _put(txn, keys.body(job_id), body)
        _put(txn, *_queued(keys, job_id, marker))
        if marker.dedup:
            txn.compares.add(key=keys.dedup(marker.dedup), target=Compare.VERSION)
            _put(txn, keys.dedup(marker.dedup), job_id.encode(), dedup_ms)
    return txn


def released(keys: QueueKeys, job_id: str, held: Marker) -> NextMarker:
    """Ready again, with the attempt refunded."""
    marker = Marker()
    marker.CopyFrom(held)
    marker.attempts, marker.delay_ms = max(0, held.attempts - 1), 0
    return _queued(keys, job_id, marker)


def snoozed(keys: QueueKeys, job_id: str, held: Marker, delay_ms: int) -> NextMarker:
    """Ready after `delay_ms`, with the attempt refunded."""
    marker = Marker(attempts_max=held.attempts_max, dedup=held.dedup, delay_ms=delay_ms)
    marker.attempts = max(0, held.attempts - 1)
    return _queued(keys, job_id, marker)


def failed(keys: QueueKeys, job_id: str, held: Marker, error: str, delay_ms: int | None) -> NextMarker:
    """Ready after `delay_ms`. Dead if that is None, or after the last attempt."""
    error = error[:ERROR_BYTES_MAX].encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore")
    marker = Marker(attempts=held.attempts, attempts_max=held.attempts_max, dedup=held.dedup, error=error)
    if delay_ms is None or held.attempts >= held.attempts_max:
        return NextMarker(keys.dead(job_id), marker.SerializeToString())
    marker.delay_ms = delay_ms
    return _queued(keys, job_id, marker)


def move_txn(keys: QueueKeys, moves: Iterable[tuple[bytes, int, NextMarker]]) -> Txn:
    """Each move has the key and version of a marker, and its replacement."""
    txn = Txn()
    for key, version, after in moves:
        _delete_unchanged(txn, key, version)
        if after.key:
            _put(txn, *after)
        else:
            txn.success.add().delete.key = keys.body(job_id_of(key))
    return txn


def redrive_txn(keys: QueueKeys, rows: Sequence[QueueRow]) -> Txn:
    """Make the jobs of these dead markers ready, with all their attempts."""
    moves = []
    for row in rows:
        dead = marker_in(row)
        marker = Marker(attempts_max=dead.attempts_max, dedup=dead.dedup)
        moves.append((row.key, row.version, _queued(keys, job_id_of(row.key), marker)))
    return move_txn(keys, moves)


def cancel_txn(keys: QueueKeys, rows: Sequence[QueueRow], dedup_rows: Iterable[QueueRow] = ()) -> Txn:
    """Delete the jobs of these markers, and those of the `dedup_rows` that name one of them."""
    txn = move_txn(keys, ((row.key, row.version, FINISHED) for row in rows))
    for row in rows:
        if keys.due_ms_of(row.key):
            txn.success.add().delete.key = keys.pointer(job_id_of(row.key))
    job_ids = {job_id_of(row.key).encode() for row in rows}
    for row in dedup_rows:
        if row.value in job_ids:
            _delete_unchanged(txn, row.key, row.version)
    return txn


def marker_in(row: QueueRow) -> Marker:
    return decode_marker(row.value) or Marker(attempts_max=1, error="the job's marker is malformed")


def _queued(keys: QueueKeys, job_id: str, marker: Marker) -> NextMarker:
    return NextMarker(keys.waiting(job_id) if marker.delay_ms else keys.ready(job_id), marker.SerializeToString())


def _put(txn: Txn, key: bytes, value: bytes, ttl_ms: int = 0) -> None:
    put = txn.success.add().put
    put.key, put.value, put.ttl_ms = key, value, ttl_ms


def _delete_unchanged(txn: Txn, key: bytes, version: int) -> None:
    compare = txn.compares.add()
    compare.key, compare.target, compare.version = key, Compare.VERSION, version
    txn.success.add().delete.key = key
