"""Deletes a range of keys: in one transaction if possible, otherwise in steps. Each request has the whole timeout.

Invariant: the rows of queues are deleted only by a range that begins or ends among them, or by one without any bound.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from functools import partial

from flotta_cluster.requests.range_rules import KeyRange
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.commits.bulk_deletes import AsyncKeyDeleter
from flotta._async.commits.transactions import answer_to
from flotta._async.ranges.bound_checks import check_written_bounds
from flotta._async.ranges.range_counts import may_hold_queues
from flotta._async.scans import AsyncPager
from flotta._core.error_fields import in_steps
from flotta._core.messages import raise_unless_ok, raise_unless_read, scan_request
from flotta._core.paging.queue_filter import around_queues, spares_queues
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import RetryPolicy
from flotta.models import Duration
from flotta.transport.methods import service

_CLEAR = service(pb, "Ranges", "range deletions")["Clear"]

OnProgress = Callable[[int], object]

TXN_ROWS_MAX = 10_000
STEP_KEYS_MIN = 4_000
"""Fewer make small commits on each shard, which cost more CPU for a key. More delay the calls of other clients."""


async def delete_range(
    calls: AsyncCalls, keys: KeyRange, timeout_ms: Duration | None, on_progress: OnProgress | None
) -> int:
    """Delete a range from `checked_deletion`, and count its keys."""
    pager = AsyncPager(calls, timeout_ms)
    low, high = keys.bounds()
    if high and low >= high:
        return 0
    return await _delete_counting(calls, await _parts_to_delete(pager, keys), timeout_ms, on_progress or _ignore)


async def clear_range(calls: AsyncCalls, keys: KeyRange, timeout_ms: Duration | None) -> None:
    """Delete a range without counting its keys: in milliseconds, unless its shards are splitting or merging."""
    parts = await _parts_to_delete(AsyncPager(calls, timeout_ms), keys)
    with in_steps():  # each shard deletes its keys by itself
        for part in parts:
            low, high = part.bounds()
            clear = pb.ClearRequest(table=calls.table, start=low, end=high, everything=not low and not high)
            response = await _clear(calls, clear, calls.attempts(timeout_ms), changes=True)
            calls = calls.continued()
            if response.changing:
                await _delete_counting(calls, [part], timeout_ms, _ignore)


def _ignore(_deleted: int) -> None:
    pass


async def _parts_to_delete(pager: AsyncPager, keys: KeyRange) -> list[KeyRange]:
    await check_written_bounds(pager, keys)
    if spares_queues(keys, everything=True) and await may_hold_queues(pager):
        return around_queues(keys)
    return [keys]


async def _delete_counting(
    calls: AsyncCalls, parts: list[KeyRange], timeout_ms: Duration | None, on_progress: OnProgress
) -> int:
    is_small = await _fit_one_transaction(calls, parts, timeout_ms)
    calls = calls.continued()  # the count was admitted
    if is_small and (count := await _delete_at_once(calls, parts, calls.attempts(timeout_ms))) is not None:
        on_progress(count)
        return count
    # A mirror may lack keys that its source has. It answers a deletion of nothing once it has caught up.
    nothing = pb.ClearRequest(table=calls.table, start=b"\0", end=b"\0")
    await _clear(calls, nothing, calls.attempts(timeout_ms), changes=False)
    deleter = AsyncKeyDeleter(calls, timeout_ms)
    with in_steps():
        for part in parts:
            async for keys in _keys_of_steps(calls, part, timeout_ms):
                await deleter.delete(keys)
                on_progress(deleter.deleted)
    return deleter.deleted


async def _keys_of_steps(calls: AsyncCalls, keys: KeyRange, timeout_ms: Duration | None) -> AsyncIterator[list[bytes]]:
    """Unlike a scan, it makes no entries. A step has several pages, because a gateway may refuse a larger one."""
    pager = AsyncPager(calls, timeout_ms)
    request = scan_request(*keys)
    request.keys_only = True
    step: list[bytes] = []
    while True:
        reply = await pager.ask(request)
        raise_unless_read(reply.status)
        step += reply.keys
        if not reply.columns.next_page_token:
            yield step
            return
        if len(step) >= STEP_KEYS_MIN:
            yield step
            step = []
        request.page_token = reply.columns.next_page_token


async def _fit_one_transaction(calls: AsyncCalls, parts: list[KeyRange], timeout_ms: Duration | None) -> bool:
    rows = 0
    for part in parts:
        request = scan_request(*part)
        request.count_only = True
        rows += await AsyncPager(calls, timeout_ms).count(request, TXN_ROWS_MAX + 1 - rows)
        if rows > TXN_ROWS_MAX:
            return False
    return True


async def _clear(calls: AsyncCalls, request: pb.ClearRequest, attempts: Attempts, *, changes: bool) -> pb.ClearResponse:
    retry = RetryPolicy(changes=changes, is_idempotent=not changes)
    send = partial(calls.cluster.exchange, _CLEAR, request, attempts, retry=retry)
    response: pb.ClearResponse = await calls.retry_on_overload(send, attempts)
    raise_unless_ok(response.status)
    return response


async def _delete_at_once(calls: AsyncCalls, parts: list[KeyRange], attempts: Attempts) -> int | None:
    """The number of deleted rows. None: one transaction cannot delete them, because they are too many or in several
    shards."""
    steps = [pb.Step(delete=pb.DeleteStep(key=low, range_end=high)) for low, high in map(KeyRange.bounds, parts)]
    response = await answer_to(calls, pb.Txn(success=steps), attempts)
    code = response.status.code
    if code == Status.PRECONDITION_FAILED or (code == Status.INVALID_ARGUMENT and response.shard_count > 1):
        return None
    raise_unless_ok(response.status)
    return sum(result.count for result in response.results)
