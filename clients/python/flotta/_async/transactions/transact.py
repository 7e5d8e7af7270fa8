"""`transact` and `update`: optimistic concurrency control for a user function.

The function's writes are buffered, and committed together with a comparison of everything that it has read. After
a conflict, the function runs again.

Invariant: every value that a read returns is compared at the commit. So the result is as if the function had run alone
at that moment, however many tasks or threads it uses. The same comparison precedes an error that the data may have
caused. Only a run that writes nothing and reads a strict snapshot needs none (`snapshot_reads`).
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, cast

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.requests.request_limits import REQUEST_ID_BYTES_MAX
from flotta_proto.flotta.txn_pb2 import Step

from flotta._async.calls import AsyncCalls
from flotta._async.primitives import cancellations
from flotta._async.transactions.function_runs import AsyncFunctionRun, CommitState
from flotta._async.transactions.transaction import AsyncTransaction, call_function
from flotta._core import arguments
from flotta._core.error_fields import with_effect
from flotta._core.expiry import Expiry
from flotta._core.requests.flow_window import TRANSACTIONS, flow_key
from flotta._core.requests.retries import CLUSTER_FAILURES
from flotta._core.transactions.kept_results import AlreadyCommitted, decode_result
from flotta._core.transactions.outside_calls import mention_bypass
from flotta._interruptions import is_interruption
from flotta._observers.running_calls import note_rerun
from flotta.errors import FlottaError, InvalidArgumentError, UnavailableError
from flotta.models import Data, Duration

R = TypeVar("R")


async def _may_commit(run: AsyncFunctionRun) -> bool:
    contention = run.used_contention
    return contention is None or run.commit_state is not CommitState.NOT_BEGUN or await contention.may_commit(run)


async def _prepare_rerun(lost: AsyncFunctionRun, before: AsyncFunctionRun, conflicts: int) -> AsyncFunctionRun:
    await lost.contention.release()
    if lost.jobs is not None:
        await lost.jobs.check_held(lost.new_attempts())
        await lost.jobs.note_conflict(lost, lost.new_attempts())
    run = lost.next_run()
    await lost.contention.before_rerun(run, lost, before, conflicts)
    note_rerun()
    return run


async def transact(
    calls: AsyncCalls,
    function: Callable[[AsyncTransaction[Any]], Awaitable[R]],
    timeout_ms: Duration | None,
    request_id: str = "",
) -> R:
    """The result of the run that was committed."""
    arguments.function(function)
    if (size := len(arguments.text("request_id", request_id).encode())) > REQUEST_ID_BYTES_MAX:
        raise InvalidArgumentError(
            f"request_id is {size} bytes long; the limit is {REQUEST_ID_BYTES_MAX}", reason=ErrorReason.TOO_LONG
        )
    attempts = calls.attempts(timeout_ms)
    cluster = calls.cluster
    if cluster.is_busy():
        await cluster.admission.admit(flow_key(calls.table, TRANSACTIONS), attempts)
    attempts.has_begun = True
    handled = sys.exception()
    run = AsyncFunctionRun(calls, cluster, attempts, request_id, function)
    batcher = cluster.batcher
    before = run
    conflicts = 0
    losses = ""
    batcher.open_commits += 1
    try:
        while True:
            cancellations_before = cancellations()
            try:
                result = await call_function(function, run)
            except CLUSTER_FAILURES:
                raise
            except Exception as error:
                must_stop = is_interruption(error, handled, is_cancelled=cancellations() > cancellations_before)
                if must_stop or await run.confirm_error(error):
                    raise
            else:
                if await _may_commit(run) and await run.confirm_result():
                    if conflicts:
                        run.contention.reservation.remember(run.contended(before))
                    return result
            conflicts += 1
            losses = run.describe_conflicts(before, conflicts)
            lost = run
            run = await _prepare_rerun(lost, before, conflicts)
            before = lost
    except AlreadyCommitted as earlier:
        return cast("R", decode_result(earlier.kept_result))
    except FlottaError as error:
        if losses and isinstance(error, UnavailableError):
            error.args = (f"{error}: {losses}",)
        if run.was_bypassed:
            mention_bypass(error)
        if type(error).__module__ == FlottaError.__module__:  # errors of the program's own classes stay unchanged
            with_effect(error, run.commit_effect())
        raise
    finally:
        batcher.open_commits -= 1
        run.open_calls.clear()  # reads that never started refer to the run
        if run.used_contention is not None:
            is_committed = run.commit_state is CommitState.COMMITTED
            await run.used_contention.end(run, run.passed_on, is_committed=is_committed)
        await run.merge_duplicates(attempts)


async def increment(calls: AsyncCalls, step: Step, timeout_ms: Duration | None) -> int:
    """For a table whose type must accept the sum, which a shard cannot check."""

    async def add(t: AsyncTransaction[Any]) -> int:
        return await t._increment(step)

    return await transact(calls, add, timeout_ms)


async def update(
    calls: AsyncCalls,
    key: Data,
    function: Callable[[Any], Any],
    default: Any,
    expiry: Expiry,
    timeout_ms: Duration | None,
) -> Any:
    """Read, change and write one key atomically, and keep its TTL."""

    async def change(t: AsyncTransaction[Any]) -> Any:
        return await t._update(key, function, default, expiry)

    return await transact(calls, change, timeout_ms)
