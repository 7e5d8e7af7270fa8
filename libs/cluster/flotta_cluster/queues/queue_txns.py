"""The transactions that add, move and remove the jobs of a queue. Pure.

Invariant: a marker is replaced or deleted only while it is as the caller saw it. So a job keeps exactly one
marker, and a consumer with a stale token changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.txn_pb2 import Compare, PutUnlessStep, Step, Txn

from flotta_cluster.queue_rows import (
    ERROR_BYTES_MAX,
    LEASE_ENDED,
    QueueKeys,
    RowKind,
    decode_marker,
    job_id_of,
    row_kind,
    without_queue_prefix,
)


class QueueRow(Protocol):
    """A row as the queue transactions see it: its key, value and version."""

    @property
    def key(self) -> bytes: ...
    @property
    def value(self) -> bytes: ...
    @property
    def version(self) -> int: ...


class NextMarker(NamedTuple):
    """The marker that replaces a job's present one."""

    key: bytes
    value: bytes


class UnmergedJob(NamedTuple):
    """A job that was stored without a look at its deduplication row."""

    keys: QueueKeys
    job_id: str
    marker_key: bytes
    marker: bytes
    dedup_row: bytes


class GroupRows(NamedTuple):
    """The rows that tie some jobs to their groups, read after the jobs' markers."""

    places: Mapping[str, QueueRow]  # by job id
    owners: Sequence[QueueRow]  # those that name one of the jobs


NO_GROUPS = GroupRows({}, ())
FINISHED = NextMarker(b"", b"")  # the job is deleted


def enqueue_txn(keys: QueueKeys, bodies: dict[str, bytes], marker: Marker, dedup_ms: int = 0) -> Txn:
    """The transaction that enqueues jobs.

    `bodies` is by job id. Only a deduplication key is compared, so other producers never conflict.
    """
    txn = Txn()
    for job_id, body in bodies.items():
        _put(txn, keys.body(job_id), body)
        _put(txn, *_queued(keys, job_id, marker))
        if marker.dedup:
            txn.compares.add(key=keys.dedup(marker.dedup), target=Compare.VERSION)
            _put(txn, keys.dedup(marker.dedup), job_id.encode(), dedup_ms)
    return txn


def grouped_txn(keys: QueueKeys, enqueue: Txn, group: str, position: int, first_index: int = 0) -> Txn:
    """The `enqueue_txn` with its jobs in a group. It writes no row that other producers of the group write."""
    txn = Txn(compares=enqueue.compares)
    index = first_index
    for step in enqueue.success:
        if not step.put.key.startswith((keys.ready(), keys.waiting())):
            txn.success.append(step)
            continue
        job_id = job_id_of(step.put.key)
        blocked_key = keys.blocked_job(group, position, index, job_id)
        _put(txn, blocked_key, step.put.value)
        _put(txn, keys.place(job_id), blocked_key.removeprefix(keys.prefix))
        index += 1
    return txn


def duplicate_txn(enqueue: Txn) -> Txn:
    """Replaces the `enqueue_txn` of one job if another has its key. It holds while any job has the key.

    Deleting the absent body changes nothing, but lets the queue's shard decide a transaction across shards. That shard
    takes no locks, so neither takes nor other producers wait for the key.
    """
    body, *_, dedup = enqueue.success
    txn = Txn()
    _delete_unchanged(txn, body.put.key, 0)
    txn.compares.add(key=dedup.put.key, target=Compare.EXISTS)
    return txn


def with_optional_jobs(txn: Txn, enqueues: Iterable[Txn]) -> Txn:
    """A copy in which a taken deduplication key skips the puts of its job, and is no conflict. `enqueues` are parts of
    `txn`, with one job each."""
    changed = Txn()
    dedup_rows: dict[bytes, bytes] = {}  # by the key of each row of a job
    for enqueue in enqueues:
        body, *_, dedup = enqueue.success
        dedup_rows.update((step.put.key, dedup.put.key) for step in enqueue.success)
        # This always holds. As the first compare, it lets the queue's shard decide, which then takes no locks.
        changed.compares.add(key=body.put.key, target=Compare.VERSION)
    changed.compares.extend(compare for compare in txn.compares if compare.key not in dedup_rows)
    changed.success.extend(_unless(step, dedup_rows.get(step.put.key)) for step in txn.success)
    return changed


def postpone_dedup(keys: QueueKeys, enqueue: Txn) -> tuple[Txn, UnmergedJob]:
    """Remove the deduplication row from the `enqueue_txn` of one job."""
    body, marker, dedup = enqueue.success
    job = UnmergedJob(keys, job_id_of(body.put.key), marker.put.key, marker.put.value, dedup.put.key)
    return Txn(success=[body, marker]), job


def merge_txn(jobs: Sequence[UnmergedJob], *, is_key_taken: bool) -> Txn:
    """Delete jobs that share a key, unless one has run. If the key is free, the first job stays and gets it."""
    txn = Txn()
    for job in jobs:
        txn.compares.add(key=job.marker_key, target=Compare.VALUE, value=job.marker)
    duplicates = jobs
    if not is_key_taken:
        first, *duplicates = jobs
        txn.compares.add(key=first.dedup_row, target=Compare.VERSION)
        _put(txn, first.dedup_row, first.job_id.encode())
        _put(txn, first.marker_key, first.marker)  # a cancellation that has found no key must start again
    for job in duplicates:
        txn.success.add().delete.key = job.marker_key
        txn.success.add().delete.key = job.keys.body(job.job_id)
        if job.keys.due_ms_of(job.marker_key):
            txn.success.add().delete.key = job.keys.pointer(job.job_id)
    return txn


def released(keys: QueueKeys, job_id: str, held: Marker) -> NextMarker:
    """Ready again, with the attempt refunded."""
    marker = Marker()
    marker.CopyFrom(held)
    marker.attempts = max(0, held.attempts - 1)
    marker.delay_ms = 0
    return _queued(keys, job_id, marker)


def recovered(keys: QueueKeys, job_id: str, held: Marker) -> NextMarker:
    """As a take leaves a job whose lease has ended."""
    marker = Marker()
    marker.CopyFrom(held)
    marker.recovered = True
    marker.error = LEASE_ENDED
    key = keys.ready(job_id) if held.attempts < held.attempts_max else keys.dead(job_id)
    return NextMarker(key, marker.SerializeToString())


def snoozed(keys: QueueKeys, job_id: str, held: Marker, delay_ms: int) -> NextMarker:
    """Ready after `delay_ms`, with the attempt refunded."""
    marker = _lasting_fields(held)
    marker.delay_ms = delay_ms
    marker.attempts = max(0, held.attempts - 1)
    return _queued(keys, job_id, marker)


def failed(keys: QueueKeys, job_id: str, held: Marker, error: str, delay_ms: int | None) -> NextMarker:
    """Ready after `delay_ms`. Dead if that is None, or after the last attempt."""
    error = error[:ERROR_BYTES_MAX].encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore")
    marker = _lasting_fields(held)
    marker.attempts = held.attempts
    marker.error = error
    if delay_ms is None or held.attempts >= held.attempts_max:
        return NextMarker(keys.dead(job_id), marker.SerializeToString())
    marker.delay_ms = delay_ms
    return _queued(keys, job_id, marker)


def without_attempts(held: Marker) -> Marker:
    """The marker of a job that is dead if its lease ends."""
    marker = Marker()
    marker.CopyFrom(held)
    marker.attempts = held.attempts_max
    return marker


def rewrite_txn(key: bytes, version: int, marker: bytes) -> Txn:
    """Replace a marker in place."""
    txn = Txn(compares=[Compare(key=key, target=Compare.VERSION, version=version)])
    _put(txn, key, marker)
    return txn


def replace_body_txn(keys: QueueKeys, held_key: bytes, version: int, body: bytes) -> Txn:
    """Replace the body of a job that is still held."""
    txn = Txn(compares=[Compare(key=held_key, target=Compare.VERSION, version=version)])
    _put(txn, keys.body(job_id_of(held_key)), body)
    return txn


def with_hooks_due(keys: QueueKeys, after: NextMarker) -> NextMarker:
    """A dead marker is `recovered` until a worker has run its `on_dead` hooks. Other markers stay as they are."""
    if not after.key.startswith(keys.dead()):
        return after
    marker = Marker.FromString(after.value)
    marker.recovered = True
    return NextMarker(after.key, marker.SerializeToString())


def note_hooks_txn(rows: Iterable[QueueRow], *, are_due: bool) -> Txn:
    """Write dead markers again, with the flag of `with_hooks_due` set or cleared."""
    txn = Txn()
    for row in rows:
        marker = marker_in(row)
        marker.recovered = are_due
        txn.MergeFrom(rewrite_txn(row.key, row.version, marker.SerializeToString()))
    return txn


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


def redrive_txn(keys: QueueKeys, rows: Sequence[QueueRow], groups: GroupRows = NO_GROUPS) -> Txn:
    """Make the jobs of these dead markers ready, with all their attempts. One with a group returns to its place."""
    moves = []
    for row in rows:
        after = _queued(keys, job_id_of(row.key), _lasting_fields(marker_in(row)))
        if (place := groups.places.get(job_id_of(row.key))) is not None:
            after = NextMarker(keys.prefix + place.value, after.value)
        moves.append((row.key, row.version, after))
    txn = move_txn(keys, moves)
    for owner in groups.owners:
        _delete_unchanged(txn, owner.key, owner.version)
    return txn


def cancel_txn(
    keys: QueueKeys, rows: Sequence[QueueRow], dedup_rows: Iterable[QueueRow] = (), groups: GroupRows = NO_GROUPS
) -> Txn:
    """Delete the jobs of these markers, and those of the `dedup_rows` that name one of them."""
    txn = move_txn(keys, ((row.key, row.version, FINISHED) for row in rows))
    for row in rows:
        if keys.due_ms_of(row.key):
            txn.success.add().delete.key = keys.pointer(job_id_of(row.key))
    job_ids = {job_id_of(row.key).encode() for row in rows}
    for row in dedup_rows:
        if row.value in job_ids:
            _delete_unchanged(txn, row.key, row.version)
    for place in groups.places.values():
        txn.success.add().delete.key = place.key
    for owner in groups.owners:
        _delete_unchanged(txn, owner.key, owner.version)
    return txn


def marker_in(row: QueueRow) -> Marker:
    return decode_marker(row.value) or Marker(attempts_max=1, error="the job's marker is malformed")


def without_traceparent(value: bytes) -> bytes:
    """A marker's value without its trace context."""
    marker = decode_marker(value)
    if marker is None or not marker.traceparent:
        return value
    marker.traceparent = ""
    return bytes(marker.SerializeToString())


def drop_traceparents(txn: Txn) -> bool:
    """Remove the trace context from the markers of new jobs, for a table whose value limit may have no room for it.
    Returns whether one had any."""
    size_before = txn.ByteSize()
    for step in txn.success:
        if row_kind(without_queue_prefix(step.put.key)) in (RowKind.READY, RowKind.WAITING, RowKind.BLOCKED):
            step.put.value = without_traceparent(step.put.value)
    return bool(txn.ByteSize() < size_before)


def _lasting_fields(marker: Marker) -> Marker:
    """A marker with only what a job keeps through all its attempts."""
    return Marker(attempts_max=marker.attempts_max, dedup=marker.dedup, traceparent=marker.traceparent)


def _queued(keys: QueueKeys, job_id: str, marker: Marker) -> NextMarker:
    return NextMarker(keys.waiting(job_id) if marker.delay_ms else keys.ready(job_id), marker.SerializeToString())


def _unless(step: Step, unless_key: bytes | None) -> Step:
    if unless_key is None:
        return step
    put = step.put
    return Step(put_unless=PutUnlessStep(key=put.key, value=put.value, ttl_ms=put.ttl_ms, unless_key=unless_key))


def _put(txn: Txn, key: bytes, value: bytes, ttl_ms: int = 0) -> None:
    put = txn.success.add().put
    put.key = key
    put.value = value
    put.ttl_ms = ttl_ms


def _delete_unchanged(txn: Txn, key: bytes, version: int) -> None:
    compare = txn.compares.add()
    compare.key = key
    compare.target = Compare.VERSION
    compare.version = version
    txn.success.add().delete.key = key
