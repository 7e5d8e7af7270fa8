"""Reads the first consumers of a queue, with the jobs that they hold."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from flotta_cluster.queues.consumer_names import ConsumerSummary, summarize_consumers
from flotta_cluster.ranges import after_prefix

from flotta_admin.cluster.queues.sdk_calls import OpenQueue

HELD_JOBS_MAX: Final = 1_000  # every refresh of a page reads them


@dataclass
class ConsumerPage:
    """The first consumers of a queue."""

    consumers: list[ConsumerSummary] = field(default_factory=list)
    has_more: bool = False
    has_more_jobs: bool = False  # the consumers may hold more jobs than are listed


async def read_consumers(queue: OpenQueue, limit: int) -> ConsumerPage:
    keys = queue.keys
    read = queue.client.rows_between
    leases, has_more = await read(queue.token, queue.table, keys.lease(), after_prefix(keys.lease()), limit)
    held, has_more_jobs = await read(queue.token, queue.table, keys.held(), after_prefix(keys.held()), HELD_JOBS_MAX)
    consumers = summarize_consumers(keys, {row.key: row.create_time_ms for row in leases}, (row.key for row in held))
    return ConsumerPage(consumers, has_more, has_more_jobs)
