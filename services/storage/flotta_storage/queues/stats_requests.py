"""Requests for the statistics of queues. Each counts until shortly before its deadline, and then returns lower bounds.

A count stops up to 2 s before its timeout, which is at most `deadline_max_ms`. `GET /admin/queues` allows 6 s, and the
console counts about 10,000 jobs per state. Any count stops after 1 s if the node is already running 16 slow ones.

Invariants:
- The requests are served round-robin. Together they take one step in each pass of an idle event loop, and a small part
  of each pass of a busy one.
- At most `LONG_COUNTS_MAX` requests last longer than `LONG_MS`, because a frozen view keeps memory from being freed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Generator
from contextlib import closing
from typing import Final

from flotta_cluster.hashing import has_tags
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesRequest, ListQueuesResponse
from flotta_proto.flotta.storage_pb2 import Reply
from google.protobuf.message import DecodeError

from flotta_storage.core.limits import Refusal
from flotta_storage.queues.group_positions import report_position
from flotta_storage.queues.job_counts import NO_LIMIT, STEP_ROWS, QueueCount, find_queues
from flotta_storage.queues.queue_rounds import queue_time_ms
from flotta_storage.requests import replies
from flotta_storage.requests.shard_access import LeaderRequest
from flotta_storage.waiting.waiters import Blocked

PAGE_STEPS: Final = 200  # a page ends with the queue that takes it past these
EARLY_MS: Final = 2_000  # how long before its deadline a count ends, but at most a quarter of its time
LONG_MS: Final = 1_000
LONG_COUNTS_MAX: Final = 16
PASS_MS_PER_STEP: Final = 2  # a step takes about 0.3 ms
STEPS_PER_PASS_MAX: Final = 16
_PAGE_BYTES: Final = 64 << 10


class _PageCount:
    """Counts the queues for one page of statistics.

    One request. Between two queues it fails if the shard's keys have changed, and the gateway asks again.
    """

    def __init__(self, request: LeaderRequest, asked: ListQueuesRequest) -> None:
        self._asked = asked
        self._now_ms = request.shards.groups.now_ms
        self._page = ListQueuesResponse(shard_index=request.state.shard_index, shard_count=request.state.shard_count)
        self._steps_taken = 0
        self._steps = self._count_page()
        self.request = request
        self.began_ms = self._now_ms()
        timeout_ms = request.shards.deadlines.of(request.operation)
        self.until_ms = self.began_ms + timeout_ms - min(EARLY_MS, timeout_ms // 4)

    def step(self) -> Reply | None:
        """The reply, once there is one."""
        self._steps_taken += 1
        reply = self._advance()
        if reply is not None:
            self._steps.close()
        return reply

    def _advance(self) -> Reply | None:
        replica = self.request.replica
        if self.request.shards.replicas.of_group(replica.group) is not replica:
            return self._shard_changed()
        try:
            return next(self._steps)
        except StateCorrupt:
            return replies.unreadable(self.request.operation, replica)

    def _count_page(self) -> Generator[Reply | None]:
        request = self.request
        if not self._has_same_keys():
            yield self._shard_changed()
        elif not has_tags(request.state.table):
            yield self._finish()
        elif self._asked.queue:
            yield from self._count_queue(self._asked.queue)
            yield self._finish()
        else:
            yield from self._count_listing()

    def _count_listing(self) -> Generator[Reply | None]:
        for name, next_key in find_queues(self.request.replica, self._asked.page_token):
            if name is not None:
                yield from self._count_queue(name)
            if self._is_late() or self._steps_taken >= PAGE_STEPS:
                self._page.next_page_token = next_key
                break
            yield None
            if not self._has_same_keys():
                yield self._shard_changed()
                return
        yield self._finish()

    def _count_queue(self, name: str) -> Generator[None]:
        replica = self.request.replica
        count = QueueCount(
            replica, name, queue_time_ms(self.request.shards, replica), self._asked.count_max or NO_LIMIT
        )
        with closing(count.steps()) as steps:
            for _ in steps:
                if self._is_late():
                    count.rows_max = min(count.rows_max, STEP_ROWS)
                yield
        if not count.is_empty:
            self._page.queues.append(count.counts)

    def _is_late(self) -> bool:
        return self._now_ms() >= self.until_ms

    def _has_same_keys(self) -> bool:
        return self.request.replica.state() == self.request.state

    def _finish(self) -> Reply:
        return replies.done(self.request.operation, self._page.SerializeToString())

    def _shard_changed(self) -> Reply:
        text = f"{self.request.replica.shard_id} changed while its jobs were counted"
        return replies.unavailable(self.request.operation, text)


def _report_time(request: LeaderRequest) -> None:
    def reply(_: object) -> None:
        time_ms = queue_time_ms(request.shards, request.replica)
        page = ListQueuesResponse(time_ms=time_ms, level=request.gate.level, is_mirror=request.gate.rule.is_mirror)
        request.reply(replies.done(request.operation, page.SerializeToString()))

    if request.take_budget():
        request.after_barrier(reply)


class QueueStatsRequests:
    """Handles the requests for the statistics of queues."""

    def __init__(self) -> None:
        self._running = deque[_PageCount]()  # bounded by the budget
        self._long: set[_PageCount] = set()
        self._is_scheduled = False

    def serve(self, request: LeaderRequest) -> None:
        """Waits for open transactions across shards, whose enqueues may be acknowledged already."""
        shards = request.shards
        operation = request.operation
        try:
            asked = ListQueuesRequest.FromString(operation.value)
        except DecodeError:
            request.reply(replies.refused(operation, Refusal("value", "value is not a ListQueuesRequest")))
            return
        if asked.with_position:
            report_position(request)
            return
        if asked.time_only:
            _report_time(request)
            return
        count = _PageCount(request, asked)
        settled_by_ms = shards.wait_until_ms(operation)

        def begin(blocked: Blocked | None) -> None:
            if blocked is not None:
                request.reply(shards.locked(operation, request.replica, blocked))
                return
            self._running.append(count)
            self._schedule()

        if request.take_budget(_PAGE_BYTES):
            request.after_barrier(lambda _: shards.parking.until_settled(request.replica, settled_by_ms, begin))

    def _schedule(self) -> None:
        if self._running and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_pass, self._now_ms())

    def _run_pass(self, scheduled_ms: int) -> None:
        """The steps grow with the time that other work took, or a count would hardly advance on a busy node."""
        self._is_scheduled = False
        now_ms = self._now_ms()
        steps = min(1 + (now_ms - scheduled_ms) // PASS_MS_PER_STEP, STEPS_PER_PASS_MAX)
        for _ in range(steps):
            if self._running:
                self._step(self._running.popleft(), now_ms)
        self._schedule()

    def _step(self, count: _PageCount, now_ms: int) -> None:
        if now_ms - count.began_ms >= LONG_MS and count not in self._long:
            if len(self._long) < LONG_COUNTS_MAX:
                self._long.add(count)
            else:
                count.until_ms = now_ms
        reply = count.step()
        if reply is None:
            self._running.append(count)
        else:
            self._long.discard(count)
            count.request.reply(reply)

    def _now_ms(self) -> int:
        return self._running[0].request.shards.groups.now_ms()
