"""Pauses and limits a queue. `flotta_cluster.queues.limits` describes the rows."""

from __future__ import annotations

from functools import partial
from typing import Any

from flotta_cluster.errors import InvalidArgument, ServiceError
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.limits import LimitChange, fence_txn, limit_txn, parse_change

from flotta._async.calls import AsyncCalls
from flotta._async.commits.transactions import commit
from flotta._async.queues.queue_calls import with_table
from flotta._async.queues.queue_stats import refuse_mirror
from flotta._core.requests.attempts import Attempts
from flotta.errors import FlottaError, InvalidArgumentError, OutcomeUnknownError


async def change_limits(calls: AsyncCalls, queue: str, attempts: Attempts, **settings: Any) -> None:
    """Store new limits of a queue. `settings` are the arguments of `parse_change`."""
    try:
        change = parse_change(**settings)
    except InvalidArgument as error:
        raise InvalidArgumentError(error.message) from None
    await with_table(calls, attempts, partial(store_limits, calls, queue, change, attempts))


async def store_limits(calls: AsyncCalls, queue: str, change: LimitChange, attempts: Attempts) -> None:
    """The table must exist, and have tags."""
    await refuse_mirror(calls, queue, attempts)
    keys = QueueKeys(queue)
    await commit(calls, limit_txn(keys, change), attempts)
    if not change.restricts:
        return
    try:
        await commit(calls, fence_txn(keys), attempts)
    except (FlottaError, ServiceError) as error:  # the admin service's transport raises the latter
        raise OutcomeUnknownError(f"the setting is stored, but takes in flight may still ignore it: {error}") from error
