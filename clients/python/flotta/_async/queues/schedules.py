"""Declaring, listing and removing a queue's schedules. `flotta_cluster.queues.schedules` describes their row."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from flotta_cluster.queues.schedules import write_txn
from flotta_proto.flotta.schedules_pb2 import Schedule
from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, Step, Txn

from flotta._async.calls import AsyncCalls
from flotta._async.commits.transactions import commit
from flotta._async.queues.queue_calls import ensure_table, read_rows, scan_rows
from flotta._async.queues.release_gate import refuse_mirror, require_queue_controls
from flotta._core.queues.queue_spec import QueueSpec
from flotta._core.queues.schedule_spec import describe_schedule, row_to_store
from flotta.errors import NoTableError, UnavailableError
from flotta.models import Duration, ScheduleInfo


async def declare_schedule(
    calls: AsyncCalls, spec: QueueSpec, key: bytes, declared: Schedule, timeout_ms: Duration | None
) -> bool:
    """An unchanged schedule is only read, so that a worker can start while the disk is full."""
    attempts = calls.attempts(timeout_ms)
    await ensure_table(calls, attempts)
    while True:
        row = (await read_rows(calls, [key], attempts)).get(key)
        schedule = row_to_store(declared, row)
        if schedule is None:
            return False
        await require_queue_controls(calls, spec.name, attempts)
        response = await commit(calls, write_txn(key, 0 if row is None else row.version, schedule), attempts)
        if response.succeeded:
            return True
        if not await calls.cluster.rest(attempts):
            raise UnavailableError("nothing was done: the schedule kept changing until the call timed out")


async def list_schedules(calls: AsyncCalls, spec: QueueSpec, timeout_ms: Duration | None) -> list[ScheduleInfo[Any]]:
    with suppress(NoTableError):
        return [describe_schedule(spec, row) async for row in scan_rows(calls, spec.keys.schedule(), timeout_ms)]
    return []


async def remove_schedule(calls: AsyncCalls, spec: QueueSpec, key: bytes, timeout_ms: Duration | None) -> bool:
    attempts = calls.attempts(timeout_ms)
    txn = Txn(compares=[Compare(key=key, target=Compare.EXISTS)], success=[Step(delete=DeleteStep(key=key))])
    with suppress(NoTableError):
        await read_rows(calls, [key], attempts)  # so that a missing table is not created
        await refuse_mirror(calls, spec.name, attempts)
        response = await commit(calls, txn, attempts)
        return response.succeeded
    return False
