"""Refuses groups, schedules and limits while a replica of the queue's shard could ignore them.

They are ordinary rows, which a leader of any release would store.
"""

from __future__ import annotations

import time
from functools import partial

from flotta_cluster.features import Feature

from flotta._async.calls import AsyncCalls
from flotta._async.queues.queue_calls import with_table
from flotta._async.queues.queue_stats import probe_queue_shard
from flotta._core.attempts import Attempts
from flotta._core.retries import nothing_written
from flotta.errors import UnavailableError, UpgradeRequiredError


async def require_queue_controls(calls: AsyncCalls, queue: str, attempts: Attempts) -> None:
    """Call this before writing such rows. It creates the table if necessary, and caches a success for some seconds."""
    upgraded = calls.cluster.job_queues.upgraded
    if upgraded.includes(calls.table, queue, time.monotonic()):
        return
    with nothing_written():
        level = await _read_level(calls, queue, attempts)
    if level < Feature.QUEUE_CONTROLS.level:
        raise UpgradeRequiredError(
            f"the gateway or a storage node of queue {queue} runs a release without {Feature.QUEUE_CONTROLS.label}: "
            "upgrade it first"
        )
    upgraded.note(calls.table, queue, time.monotonic())


async def _read_level(calls: AsyncCalls, queue: str, attempts: Attempts) -> int:
    while True:
        page = await with_table(calls, attempts, partial(probe_queue_shard, calls, queue, attempts))
        if page.level >= 0:
            return int(page.level)
        if not await calls.cluster.rest(attempts):
            raise UnavailableError(f"nothing was done: a storage node of queue {queue} has not reported its release")
