"""Decodes a job for an attempt.

Invariant: all attempts get the same value. A default that the job's class generates is stored before it is used.
"""

from __future__ import annotations

from typing import Any

from flotta_cluster.queues.queue_txns import replace_body_txn

from flotta._async.commits.transactions import commit
from flotta._async.queues.jobs import AsyncJob, hold_of, keeper_of
from flotta._core.queues.queue_spec import QueueSpec


async def decode_job(job: AsyncJob[Any], queue: QueueSpec, body: bytes) -> None:
    """Set `job.value`. After a FlottaError, the job must not run."""
    value, completed = queue.decode_for_attempt(job.id, body)
    if completed != body:
        await _replace_body(job, completed)
    job.value = value


async def _replace_body(job: AsyncJob[Any], body: bytes) -> None:
    keeper = keeper_of(job)
    hold = hold_of(job)
    calls = keeper.calls.continued()
    txn = replace_body_txn(keeper.queue.keys, hold.key, hold.version, body)
    if not job.is_held or not (await commit(calls, txn, calls.attempts(None))).succeeded:
        raise keeper.lost_error(hold)
