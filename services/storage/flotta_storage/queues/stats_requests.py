"""Requests for the statistics of queues. They take turns, with one step in each pass of the event loop in all."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from typing import Final

from flotta_cluster.hashing import has_tags
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesRequest, ListQueuesResponse
from flotta_proto.flotta.storage_pb2 import Reply
from google.protobuf.message import DecodeError

from flotta_storage.core.limits import Refusal
from flotta_storage.queues.job_counts import COUNT_MAX, STEP_ROWS, JobCounter
from flotta_storage.requests import replies
from flotta_storage.requests.shard_access import LeaderRequest

PAGE_STEPS: Final = 200  # a page ends with the queue that takes it past these
_PAGE_BYTES: Final = 64 << 10


class QueueStatsRequests:
    def __init__(self) -> None:
        self._running = deque[tuple[LeaderRequest, Iterator[Reply | None]]]()  # bounded by the budget

    def serve(self, request: LeaderRequest, no_puts: str) -> None:
        """Waits for open transactions across shards, whose enqueues may be acknowledged already."""
        shards, replica, operation = request.shards, request.replica, request.operation
        until_ms = shards.wait_until_ms(operation)

        def begin(vote: int) -> None:
            if vote:
                request.reply(shards.locked(operation, replica, vote))
                return
            self._running.append((request, _count_page(request, until_ms)))
            if len(self._running) == 1:
                asyncio.get_running_loop().call_soon(self._step)

        if request.take_budget(_PAGE_BYTES):
            request.after_barrier(lambda _: shards.parking.until_settled(replica, until_ms, begin))

    def _step(self) -> None:
        request, steps = self._running.popleft()
        if (reply := _advance(request, steps)) is None:
            self._running.append((request, steps))
        if self._running:
            asyncio.get_running_loop().call_soon(self._step)
        if reply is not None:
            request.reply(reply)


def _advance(request: LeaderRequest, steps: Iterator[Reply | None]) -> Reply | None:
    shards, replica = request.shards, request.replica
    if shards.replicas.of_group(replica.group) is not replica or replica.state() != request.state:
        return replies.unavailable(request.operation, f"{replica.shard_id} changed while its jobs were counted")
    try:
        return next(steps)
    except StateCorrupt:
        return replies.unreadable(request.operation, replica)
    except DecodeError:
        return replies.refused(request.operation, Refusal("value", "value is not a ListQueuesRequest"))


def _count_page(request: LeaderRequest, until_ms: int) -> Iterator[Reply | None]:
    """After `until_ms` it returns lower bounds, because an overloaded node would otherwise never answer."""
    shards, replica, state = request.shards, request.replica, request.state
    asked = ListQueuesRequest.FromString(request.operation.value)
    rows_max = min(asked.count_max or COUNT_MAX, COUNT_MAX)
    counter = JobCounter(replica.machine.view, state, lambda: shards.stamps.of(replica), rows_max)
    page = ListQueuesResponse(shard_index=state.shard_index, shard_count=state.shard_count)
    for step, next_key in enumerate(counter.steps(asked.queue, asked.page_token) if has_tags(state.table) else (), 1):
        if is_late := shards.groups.now_ms() >= until_ms:
            counter.rows_max = min(rows_max, STEP_ROWS)
        if next_key and (is_late or step >= PAGE_STEPS):
            page.next_page_token = next_key
            break
        yield None
    page.queues.extend(counter.queues)
    yield replies.done(request.operation, page.SerializeToString())
