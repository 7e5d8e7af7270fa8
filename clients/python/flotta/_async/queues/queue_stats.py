"""Reads the statistics of queues."""

from __future__ import annotations

from functools import partial

from flotta_cluster.error_info import ErrorReason
from flotta_proto.flotta import queue_stats_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._core.messages import raise_unless_read
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta.errors import PreconditionFailedError
from flotta.models import Duration, QueueStats
from flotta.transport.methods import service

_LIST = service(pb, "QueueStatistics", "queues")["List"]


async def read_queue_stats(
    calls: AsyncCalls, name: str, timeout_ms: Duration | None, count_max: int = 0
) -> list[QueueStats]:
    """Without a name, of all queues. The timeout applies to each page. `count_max`: of each state; 0: all jobs."""
    request = pb.ListQueuesRequest(table=calls.table, queue=name, count_max=count_max)
    queues: list[QueueStats] = []
    while True:
        attempts = calls.attempts(timeout_ms)
        send = partial(calls.cluster.exchange, _LIST, request, attempts, table=calls.table)
        page = await calls.retry_on_overload(send, attempts)
        if page.status.code == Status.NO_TABLE:
            return []
        raise_unless_read(page.status)
        queues += [QueueStats(**{field.name: value for field, value in queue.ListFields()}) for queue in page.queues]
        if not page.next_page_token:
            return sorted(queues, key=lambda queue: queue.name)
        request.page_token = page.next_page_token


async def read_queue_time_ms(calls: AsyncCalls, name: str, timeout_ms: Duration | None) -> int:
    """The time by which a queue's jobs are due."""
    page = await _probe_shard(calls, name, calls.attempts(timeout_ms))
    return page.time_ms


async def refuse_mirror(calls: AsyncCalls, name: str, attempts: Attempts) -> None:
    """Call this before changing a queue's schedules or limits."""
    with nothing_written():
        page = await _probe_shard(calls, name, attempts)
    if page.is_mirror:
        raise PreconditionFailedError(
            f"table {calls.table} is a mirror: change the schedules and limits of queues at its source, or promote it",
            reason=ErrorReason.IS_MIRROR,
        )


async def _probe_shard(calls: AsyncCalls, name: str, attempts: Attempts) -> pb.ListQueuesResponse:
    """Ask a queue's shard for its time, and whether it is a mirror."""
    request = pb.ListQueuesRequest(table=calls.table, queue=name, count_max=1, time_only=True)
    return await read_queue_page(calls, request, attempts)


async def read_queue_page(
    calls: AsyncCalls, request: pb.ListQueuesRequest, attempts: Attempts
) -> pb.ListQueuesResponse:
    send = partial(calls.cluster.exchange, _LIST, request, attempts, table=calls.table)
    page: pb.ListQueuesResponse = await calls.retry_on_overload(send, attempts)
    raise_unless_read(page.status)
    return page
