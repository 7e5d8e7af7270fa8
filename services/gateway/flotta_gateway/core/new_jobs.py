"""Checks the jobs of `flotta.jobs.v1`, and builds their rows with the functions that the SDK uses. Pure.

A shard recognises a retry by its request id, its first key and a fingerprint of its rows. So a job's id takes its time
and its random part from the request id, and every gateway builds the same rows, whatever its clock says. Only a
position in a group differs between attempts; the fingerprint leaves it out.

Invariant: requests that give a job the same id have the same first key. So the shard takes the second one for a retry,
or refuses it, and it never overwrites a job.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from operator import attrgetter
from typing import Final, NamedTuple

from flotta_cluster import queue_rows
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import has_tags
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.queue_txns import enqueue_txn, grouped_txn, with_optional_jobs
from flotta_cluster.requests.request_checks import check_size, check_value_size
from flotta_cluster.shard_map import TableRoutes
from flotta_cluster.tables.table_names import table_name_fault
from flotta_proto.flotta.jobs_pb2 import Job
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, Txn

from flotta_gateway.core.known_fields import check_known_fields

JOBS_MAX: Final = 1_000  # of one commit
_TIMED_ID: Final = re.compile(r"flotta:([0-9]{1,16}):")
_TIMES_END: Final = 1 << 48  # of the time in a job's id; a shard refuses a request id that is so far ahead
_RANDOM_BYTES: Final = 7
_options_of: Final = attrgetter(*(field.name for field in Job.DESCRIPTOR.fields if field.name != "body"))


class QueueName(NamedTuple):
    """A queue, and the table that has it."""

    table: str
    queue: str


Positions = Mapping[QueueName, int]
"""For new jobs in groups. A queue that is missing has the position 0, as in a fingerprint."""


class JobBatch(NamedTuple):
    """Consecutive jobs of a request that differ only in their bodies. They are checked and built together."""

    job: Job  # the first one
    queue: QueueName
    field: str  # of a job in the request, with `{}` for its index
    start: int  # the index of the first job
    bodies: list[bytes]


def batches_of(field: str, jobs: Sequence[Job]) -> list[JobBatch]:
    """Check the jobs. Raises InvalidArgument or PayloadTooLarge."""
    batches: list[JobBatch] = []
    previous = None
    for index, job in enumerate(jobs):
        name = field.format(index)
        check_known_fields(name, job)
        options = _options_of(job)
        if options != previous or job.dedup:
            queue = QueueName(job.table or queue_rows.DEFAULT_QUEUE_TABLE, job.queue)
            _check_options(name, job, queue)
            batches.append(JobBatch(job, queue, field, index, []))
        batches[-1].bodies.append(job.body)
        previous = options
    for batch in batches:
        check_bodies(batch, queue_rows.BODY_BYTES_MAX)
    return batches


def check_bodies(batch: JobBatch, bytes_max: int) -> None:
    """Raise PayloadTooLarge for the first body that is longer."""
    for index, body in enumerate(batch.bodies, batch.start):
        if len(body) > bytes_max:
            check_value_size(f"{batch.field.format(index)}.body", len(body), bytes_max)


def check_table(batch: JobBatch, routes: TableRoutes, value_bytes_max: int) -> None:
    """A table without tags would accept jobs that no consumer can take. `value_bytes_max` is the gateway's."""
    if not has_tags(routes.table_id):
        table = batch.queue.table
        text = f"table {table} has no tags, so it cannot hold queues; create one with `flotta table create --tags`"
        raise InvalidArgument(text, ErrorInfo(field=f"{batch.field.format(batch.start)}.table"))
    own_bytes_max = routes.options.value_bytes_max if routes.options is not None else 0
    check_bodies(batch, min(value_bytes_max, own_bytes_max or value_bytes_max))


def _check_options(name: str, job: Job, queue: QueueName) -> None:
    if fault := table_name_fault(queue.table):
        raise _invalid(f"{name}.table", fault)
    if fault := queue_rows.queue_name_fault(queue.queue):
        raise _invalid(f"{name}.queue", fault)
    check_size(f"{name}.group", len(job.group.encode()), queue_rows.GROUP_BYTES_MAX)
    check_size(f"{name}.dedup", len(job.dedup), queue_rows.DEDUP_BYTES_MAX)
    _check_number(f"{name}.delay_ms", job.delay_ms, 0, queue_rows.DELAY_MS_MAX)
    _check_number(f"{name}.dedup_ms", job.dedup_ms, 0, queue_rows.DELAY_MS_MAX)
    _check_number(f"{name}.attempts_max", job.attempts_max, 0, queue_rows.ATTEMPTS_MAX)
    _check_number(f"{name}.priority", job.priority, -queue_rows.PRIORITY_MAX, queue_rows.PRIORITY_MAX)
    if job.group and job.priority:
        raise _invalid(f"{name}.priority", "cannot be used with group, because the jobs of a group run in order")
    if job.dedup_ms and not job.dedup:
        raise _invalid(f"{name}.dedup_ms", "needs a dedup key")


def _check_number(field: str, number: int, lowest: int, highest: int) -> None:
    if not lowest <= number <= highest:
        info = ErrorInfo(ErrorReason.NUMBER_TOO_LARGE, field, abs(number), highest)
        raise InvalidArgument(f"{field} is {number}; it must be from {lowest} to {highest}", info)


def _invalid(field: str, fault: str) -> InvalidArgument:
    return InvalidArgument(f"{field} {fault}", ErrorInfo(field=field))


def job_ids_of(method: str, request_id: str, batches: Sequence[JobBatch]) -> list[str]:
    """The ids of a request's jobs, in ascending order within each priority. Raises InvalidArgument for a request id
    without a time."""
    timed = _TIMED_ID.match(request_id)
    if timed is None:
        raise _invalid("ctx.request_id", "must have the form flotta:<milliseconds>:<anything>")
    first = batches[0].job
    table, queue = batches[0].queue
    first_key = Job(table=table, queue=queue, priority=first.priority, dedup=first.dedup).SerializeToString()
    seed = b"%b %d %b%b" % (method.encode(), len(first_key), first_key, request_id.encode())
    random_hex = blake2b(seed, digest_size=_RANDOM_BYTES).hexdigest()
    time_ms = int(timed[1]) % _TIMES_END
    job_ids: list[str] = []
    for batch in batches:
        priority = batch.job.priority
        indexes = range(batch.start, batch.start + len(batch.bodies))
        job_ids += [queue_rows.new_job_id(priority, time_ms, index, random_hex) for index in indexes]
    return job_ids


def batch_txn(batch: JobBatch, job_ids: Sequence[str], positions: Positions) -> Txn:
    """The transaction that adds a batch. It fails if the deduplication key is taken. `job_ids` are the request's."""
    job = batch.job
    keys = QueueKeys(batch.queue.queue)
    attempts_max = job.attempts_max or queue_rows.ATTEMPTS_DEFAULT
    marker = Marker(attempts_max=attempts_max, delay_ms=job.delay_ms, dedup=job.dedup)
    bodies = {job_ids[index]: body for index, body in enumerate(batch.bodies, batch.start)}
    txn = enqueue_txn(keys, bodies, marker, job.dedup_ms)
    return grouped_txn(keys, txn, job.group, positions.get(batch.queue, 0), batch.start) if job.group else txn


def tables_with_jobs(
    tables: Sequence[CrossShardRequest.Table], batches: Sequence[JobBatch], job_ids: Sequence[str], positions: Positions
) -> list[CrossShardRequest.Table]:
    """The checked tables of a commit, with the rows of its jobs. A taken deduplication key skips only its job."""
    # This always holds. As the first compare, it lets the shard of the first job decide, which then takes no locks.
    first = batches[0].queue
    is_new = Compare(key=QueueKeys(first.queue).body(job_ids[0]), target=Compare.VERSION)
    txns = {first.table: Txn(compares=[is_new])}
    for table in tables:
        txns.setdefault(table.name, Txn()).MergeFrom(table.txn)
    for batch in batches:
        txn = batch_txn(batch, job_ids, positions)
        if batch.job.dedup:
            txn = with_optional_jobs(txn, [txn])
        txns.setdefault(batch.queue.table, Txn()).success.extend(txn.success)
    return [CrossShardRequest.Table(name=name, txn=txn) for name, txn in txns.items()]
