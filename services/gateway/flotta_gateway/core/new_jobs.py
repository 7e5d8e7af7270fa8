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
from typing import Final, NamedTuple

from flotta_cluster import queue_rows
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.queue_txns import enqueue_txn, grouped_txn, with_optional_jobs
from flotta_cluster.requests.request_checks import check_size, check_value_size
from flotta_cluster.tables.table_names import table_name_fault
from flotta_proto.flotta.jobs_pb2 import Job
from flotta_proto.flotta.queues_pb2 import Marker
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, Txn

from flotta_gateway.core.known_fields import check_known_fields

JOBS_MAX: Final = 1_000  # of one commit
_TIMED_ID: Final = re.compile(r"flotta:([0-9]{1,16}):")
_TIMES_END: Final = 1 << 48  # of the time in a job's id; a shard refuses a request id that is so far ahead
_RANDOM_BYTES: Final = 7


class QueueName(NamedTuple):
    """A queue, and the table that has it."""

    table: str
    queue: str


Positions = Mapping[QueueName, int]
"""For new jobs in groups. A queue that is missing has the position 0, as in a fingerprint."""


def queue_of(job: Job) -> QueueName:
    return QueueName(job.table or queue_rows.DEFAULT_QUEUE_TABLE, job.queue)


def check_job(name: str, job: Job) -> None:
    """Raise InvalidArgument or PayloadTooLarge. `name` is the job's field in the request."""
    check_known_fields(name, job)
    if fault := table_name_fault(queue_of(job).table):
        raise _invalid(f"{name}.table", fault)
    if fault := queue_rows.queue_name_fault(job.queue):
        raise _invalid(f"{name}.queue", fault)
    check_value_size(f"{name}.body", len(job.body), queue_rows.BODY_BYTES_MAX)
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


def job_ids_of(method: str, request_id: str, jobs: Sequence[Job]) -> list[str]:
    """The ids of a request's jobs, in ascending order within each priority. Raises InvalidArgument for a request id
    without a time."""
    timed = _TIMED_ID.match(request_id)
    if timed is None:
        raise _invalid("ctx.request_id", "must have the form flotta:<milliseconds>:<anything>")
    first = jobs[0]
    table, queue = queue_of(first)
    first_key = Job(table=table, queue=queue, priority=first.priority, dedup=first.dedup).SerializeToString()
    seed = b"%b %d %b%b" % (method.encode(), len(first_key), first_key, request_id.encode())
    random_hex = blake2b(seed, digest_size=_RANDOM_BYTES).hexdigest()
    time_ms = int(timed[1]) % _TIMES_END
    return [queue_rows.new_job_id(job.priority, time_ms, index, random_hex) for index, job in enumerate(jobs)]


def job_txn(job: Job, job_id: str, positions: Positions, index: int = 0) -> Txn:
    """The transaction that adds one job. It fails if the deduplication key is taken."""
    keys = QueueKeys(job.queue)
    attempts_max = job.attempts_max or queue_rows.ATTEMPTS_DEFAULT
    marker = Marker(attempts_max=attempts_max, delay_ms=job.delay_ms, dedup=job.dedup)
    txn = enqueue_txn(keys, {job_id: job.body}, marker, job.dedup_ms)
    return grouped_txn(keys, txn, job.group, positions.get(queue_of(job), 0), index) if job.group else txn


def tables_with_jobs(
    tables: Sequence[CrossShardRequest.Table], jobs: Sequence[Job], job_ids: Sequence[str], positions: Positions
) -> list[CrossShardRequest.Table]:
    """The checked tables of a commit, with the rows of its jobs. A taken deduplication key skips only its job."""
    # This always holds. As the first compare, it lets the shard of the first job decide, which then takes no locks.
    is_new = Compare(key=QueueKeys(jobs[0].queue).body(job_ids[0]), target=Compare.VERSION)
    txns = {queue_of(jobs[0]).table: Txn(compares=[is_new])}
    for table in tables:
        txns.setdefault(table.name, Txn()).MergeFrom(table.txn)
    for index, (job, job_id) in enumerate(zip(jobs, job_ids, strict=True)):
        txn = job_txn(job, job_id, positions, index)
        if job.dedup:
            txn = with_optional_jobs(txn, [txn])
        txns.setdefault(queue_of(job).table, Txn()).success.extend(txn.success)
    return [CrossShardRequest.Table(name=name, txn=txn) for name, txn in txns.items()]
