"""Pauses and limits a queue. `flotta_cluster.queues.limits` describes the rows."""

from __future__ import annotations

from functools import partial
from typing import Any

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.limits import fence_txn, limit_txn, parse_change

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
    await refuse_mirror(calls, queue, attempts)
    keys = QueueKeys(queue)
    await with_table(calls, attempts, partial(commit, calls, limit_txn(keys, change), attempts))
    if not change.restricts:
        return
    try:
        await commit(calls, fence_txn(keys), attempts)
    except FlottaError as error:
        raise OutcomeUnknownError(f"the setting is stored, but takes in flight may still ignore it: {error}") from error
