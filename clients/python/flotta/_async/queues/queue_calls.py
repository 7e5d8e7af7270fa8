"""Requests that producers and consumers share: creating a queue's table, and changing rows that others may change."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Protocol, TypeVar

from flotta_cluster.hashing import has_tags, table_of
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_proto.flotta.txn_pb2 import CommitResponse, DeleteStep, Step, Txn
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async import table_admin
from flotta._async.calls import AsyncCalls
from flotta._async.commits.transactions import commit
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._core.messages import get_request, raise_unless_ok, scan_request
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta.errors import (
    InvalidArgumentError,
    NoTableError,
    PermissionDeniedError,
    PreconditionFailedError,
    UnavailableError,
)
from flotta.models import Consistency, Duration, Entry

JOBS_PER_COMMIT = 500
LARGE_JOBS_PER_COMMIT = 7  # a transaction may read 64 MiB, including the bodies that it deletes


class _Versioned(Protocol):
    """A row with a key and a version."""

    @property
    def key(self) -> bytes: ...
    @property
    def version(self) -> int: ...


R = TypeVar("R")
S = TypeVar("S", bound=_Versioned)
Commit = Callable[[AsyncCalls, Txn, Attempts], Awaitable[CommitResponse]]


async def with_table(calls: AsyncCalls, attempts: Attempts, send: Callable[[], Awaitable[R]]) -> R:
    """The result of `send`, after the table has been created if necessary."""
    if calls.table in calls.cluster.job_queues.checked_tables:
        try:
            return await send()
        except NoTableError:
            calls.cluster.job_queues.checked_tables.discard(calls.table)
    await ensure_table(calls, attempts)
    return await send()


async def ensure_table(calls: AsyncCalls, attempts: Attempts) -> None:
    """A table without tags would accept jobs that no consumer can take. The check needs no coordinator."""
    name = calls.table
    probe = get_request(QUEUE_PREFIX, Consistency.EVENTUAL)
    began_s = time.monotonic()
    if attempts.has_begun:
        calls = calls.continued(attempts.flow)
    with nothing_written():
        while (status := (await calls.send(probe, "", attempts.left_s() * 1000)).status).code == Status.NO_TABLE:
            try:
                await table_admin.ensure(calls, name, 1, None, True, attempts.left_s() * 1000)
            except PermissionDeniedError as error:
                advice = f"ask an administrator to run `flotta table create {name} --tags`"
                raise PermissionDeniedError(f"the queue's table {name} does not exist; {advice} ({error})") from None
            if not await calls.cluster.backoff(attempts):
                raise UnavailableError(f"nothing was done: table {name} is still being created")
        if status.code != Status.NOT_FOUND:
            raise_unless_ok(status)
    if not has_tags(table_of(status.shard_id)):
        raise _without_tags(name)
    calls.cluster.job_queues.note_checked(name, began_s)


async def commit_new_rows(
    calls: AsyncCalls,
    txn: Txn,
    attempts: Attempts,
    complete: Callable[[], Awaitable[Txn]] | None = None,
    *,
    commit_rows: Commit = commit,
) -> bool:
    """Commit a transaction that only adds rows of a queue, and return whether its compares held. Creates the table if
    necessary. If the table has been replaced by one without tags, removes the rows again and raises an error.

    `complete` returns the transaction to send instead, if that depends on the table.
    """

    async def send() -> CommitResponse:
        nonlocal txn
        if complete is not None:
            txn = await complete()
        return await commit_rows(calls, txn, attempts)

    checked_tables = calls.cluster.job_queues.checked_tables
    was_checked = calls.table in checked_tables
    try:
        response = await with_table(calls, attempts, send)
    except InvalidArgumentError:
        if was_checked:  # without tags, the rows may be in several shards
            checked_tables.discard(calls.table)
            await ensure_table(calls, attempts)
        raise
    if not has_tags(table_of(response.status.shard_id)):
        checked_tables.discard(calls.table)
        if response.succeeded:
            deletions = [Step(delete=DeleteStep(key=step.put.key)) for step in txn.success]
            await commit(calls, Txn(success=deletions), attempts)
        raise _without_tags(calls.table)
    return response.succeeded


def _without_tags(table: str) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"table {table} has no tags, so it cannot hold queues; name a new table instead: in the `table` argument, or "
        "as the path of Celery's broker URL or of Django's LOCATION"
    )


def scan_rows(
    calls: AsyncCalls,
    prefix: bytes,
    timeout_ms: Duration | None,
    *,
    limit: int = 0,
    consistency: Consistency = Consistency.STRONG,
) -> AsyncScan[bytes]:
    request = scan_request(prefix, b"", b"", consistency=consistency)
    return AsyncScan(AsyncPager(calls, timeout_ms), request, limit, JOBS_PER_COMMIT)


async def read_rows(
    calls: AsyncCalls, keys: Iterable[bytes], attempts: Attempts, *, head_only: bool = False
) -> dict[bytes, Entry]:
    if attempts.has_begun:
        calls = calls.continued(attempts.flow)
    with nothing_written():
        entries = await calls.get_many(list(keys), partial(_left_ms, attempts), head_only=head_only)
    return {entry.key: entry for entry in entries if entry is not None}


async def unchanged(calls: AsyncCalls, rows: list[S], attempts: Attempts) -> list[S]:
    stored = await read_rows(calls, (row.key for row in rows), attempts)
    return [row for row in rows if row.key in stored and stored[row.key].version == row.version]


async def commit_unchanged(
    calls: AsyncCalls,
    rows: list[S],
    build: Callable[[list[S]], Awaitable[Txn]],
    attempts: Attempts,
    *,
    commit_rows: Commit = commit,
) -> list[S]:
    """Commit the transaction for those rows that still have their version, and return them."""
    while rows and not (await commit_rows(calls, await build(rows), attempts)).succeeded:
        rows = await unchanged(calls, rows, attempts)
    return rows


async def in_commits(rows: list[S], send: Callable[[list[S]], Awaitable[None]], size: int = JOBS_PER_COMMIT) -> None:
    """Pass the rows to `send` in parts that fit into a transaction. Only the shard knows the sizes of their bodies."""
    for start in range(0, len(rows), size):
        part = rows[start : start + size]
        try:
            await send(part)
        except PreconditionFailedError:
            if len(part) <= LARGE_JOBS_PER_COMMIT:
                raise
            await in_commits(part, send, LARGE_JOBS_PER_COMMIT)


def _left_ms(attempts: Attempts) -> float:
    if attempts.is_over():
        raise UnavailableError("nothing was done: the call timed out")
    return attempts.left_s() * 1000
