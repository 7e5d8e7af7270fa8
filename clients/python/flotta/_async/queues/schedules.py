"""Declaring, listing and removing a queue's schedules. `flotta_cluster.queues.schedules` describes their row."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.schedules import write_txn
from flotta_cluster.ranges import after_prefix
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, Step, Txn

from flotta._async.calls import AsyncCalls
from flotta._async.commits import cross_shard
from flotta._async.commits.transactions import commit
from flotta._async.queues.queue_calls import ensure_table, read_rows, scan_rows
from flotta._async.queues.queue_stats import refuse_mirror
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._core.messages import raise_unless_ok, scan_request
from flotta._core.queues.queue_spec import QueueSpec
from flotta._core.queues.schedule_spec import ScheduleDeclaration, describe_schedule, plan_changes, row_to_store
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta.errors import NoTableError, UnavailableError
from flotta.models import Consistency, Duration, Entry, ScheduleInfo


async def declare_schedule(calls: AsyncCalls, declared: ScheduleDeclaration, timeout_ms: Duration | None) -> bool:
    """An unchanged schedule is only read, so that a worker can start while the disk is full."""
    attempts = calls.attempts(timeout_ms)
    await ensure_table(calls, attempts)
    key = declared.key
    while True:
        row = (await read_rows(calls, [key], attempts)).get(key)
        schedule = row_to_store(declared.row, row)
        if schedule is None:
            return False
        await refuse_mirror(calls, declared.queue, attempts)
        response = await commit(calls, write_txn(key, 0 if row is None else row.version, schedule), attempts)
        if response.succeeded:
            return True
        if not await calls.cluster.backoff(attempts):
            raise UnavailableError("nothing was done: the schedule kept changing until the call timed out")


async def replace_schedules(
    calls: AsyncCalls,
    queues: Sequence[str],
    declarations: Sequence[ScheduleDeclaration],
    timeout_ms: Duration | None,
    is_replaced: Callable[[Entry], bool] = lambda row: True,
) -> bool:
    """Replace the schedules of `queues`, which include those of the declarations. The commit checks whole ranges, so
    two versions that race never leave the union of their sets."""
    attempts = calls.attempts(timeout_ms)
    declared_keys = {declared.key for declared in declarations}
    await ensure_table(calls, attempts)
    while True:
        rows, txn = await _read_sets(calls, queues, attempts)
        changes = plan_changes(declarations, [row for row in rows if row.key in declared_keys or is_replaced(row)])
        if not changes.written and not changes.removed:
            return False
        await refuse_mirror(calls, queues[0], attempts)
        for written in changes.written:
            txn.success.add(put={"key": written.key, "value": written.row.SerializeToString()})
        for key in changes.removed:
            txn.success.add(delete={"key": key})
        response = await cross_shard.answer_to(calls, {calls.table: txn}, attempts)
        raise_unless_ok(response.status)
        if response.succeeded:
            return True
        if not await calls.cluster.backoff(attempts):
            raise UnavailableError("nothing was done: the schedules kept changing until the call timed out")


async def list_schedules(calls: AsyncCalls, spec: QueueSpec, timeout_ms: Duration | None) -> list[ScheduleInfo[Any]]:
    with suppress(NoTableError):
        return [describe_schedule(spec, row) async for row in scan_rows(calls, spec.keys.schedule(), timeout_ms)]
    return []


async def remove_schedule(calls: AsyncCalls, spec: QueueSpec, key: bytes, timeout_ms: Duration | None) -> bool:
    attempts = calls.attempts(timeout_ms)
    txn = Txn(compares=[Compare(key=key, target=Compare.EXISTS)], success=[Step(delete=DeleteStep(key=key))])
    with suppress(NoTableError):
        await refuse_mirror(calls, spec.name, attempts)
        response = await commit(calls, txn, attempts)
        return response.succeeded
    return False


async def _read_sets(calls: AsyncCalls, queues: Sequence[str], attempts: Attempts) -> tuple[list[Entry], Txn]:
    """The schedules of these queues, and a transaction whose compares hold while there are exactly these."""
    all_rows: list[Entry] = []
    txn = Txn()
    for queue in queues:
        prefix = QueueKeys(queue).schedule()
        request = scan_request(prefix, b"", b"", consistency=Consistency.STRONG)
        with nothing_written():
            rows = [row async for row in AsyncScan[bytes](AsyncPager(calls, attempts=attempts), request, 0, 0)]
        digest = digest_of_rows((row.key, row.version) for row in rows)
        txn.compares.add(key=prefix, range_end=after_prefix(prefix), target=Compare.ROWS, value=digest)
        all_rows += rows
    return all_rows, txn
