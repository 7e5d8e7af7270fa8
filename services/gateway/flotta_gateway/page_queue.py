"""Admission control for the pages that Python makes: a page waits here until there is memory for it.
Snapshots being opened, and commits across shards, also wait in such a queue (`turn`).

Lanes take turns, so a client's burst does not delay another client by its length. Load shedding resembles that of
the native router's queue (`native/src/rpc/scan_queue.rs`).

Invariants:
- The pages of one target leave capacity for others, because they may all be waiting for a lost shard.
- A page that waits holds no capacity, so pages never wait for each other in a cycle.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Hashable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from flotta_cluster.errors import RateLimited
from flotta_runtime.clock import Clock

from flotta_gateway.dispatch.attempt_failures import OVERLOAD_RETRY_AFTER_MS

WAITING_MAX: Final = 20_000
LANE_RUNNING_MAX: Final = 16
PAGE_COST_MIN: Final = 1 << 20  # a count needs no memory, but must not flood the nodes either
SHARD_COST_MIN: Final = 128 << 10
WAIT_SHARE: Final = 15 / 16  # of a page's time; after that its work would probably be wasted
OVERLOADED_WAIT_SHARE: Final = 7 / 8  # otherwise all pages of a backlog would start just before their deadlines
OVERLOADED: Final = "the cluster is overloaded: too many such requests are waiting at this gateway"


class LaneKey(NamedTuple):
    client: str
    target: Hashable  # the shards that the page reads
    running_max: int = LANE_RUNNING_MAX


@dataclass(slots=True)
class Permit:
    lane: LaneKey
    cost: int
    continues: bool


@dataclass(slots=True)
class _Lane:
    """The pages that wait. A future's result says whether its page may start."""

    waiting: OrderedDict[asyncio.Future[bool], Permit] = field(default_factory=OrderedDict)
    started: int = 0
    interval_ms: float | None = None  # the mean time between two starts; set only while the lane is overloaded
    missed_ms: float = 0  # the longest wait that ended in a refusal

    def is_overloaded_for(self, left_ms: float) -> bool:
        """A page with a short timeout proves nothing about those with much more time."""
        return self.missed_ms > left_ms / 2


class PageQueue:
    def __init__(self, capacity_bytes: int, clock: Clock) -> None:
        self._capacity = capacity_bytes
        self._clock = clock
        self._used = 0
        self._used_by_target = Counter[Hashable]()
        self._running = Counter[LaneKey]()
        self._lanes = OrderedDict[LaneKey, _Lane]()  # none is empty; the first one has the next turn
        self._waiting = 0

    async def acquire(
        self, key: LaneKey, size: int, shards: int, deadline_ms: float, *, continues: bool = False
    ) -> Permit:
        """Wait for the turn of a page of `size` bytes. Raises RateLimited if it does not come in time.

        A page that `continues` a scan goes first in an overloaded lane: a refusal would waste the earlier pages."""
        cost = max(size, PAGE_COST_MIN, shards * SHARD_COST_MIN)
        permit = Permit(key, min(cost, self._capacity // 4), continues)
        if not self._lanes and self._is_within_share(permit) and self._fits(permit):
            self._start(permit)
        else:
            await self._wait(permit, deadline_ms)
        return permit

    @asynccontextmanager
    async def turn(self, key: LaneKey, deadline_ms: float) -> AsyncIterator[None]:
        """Like `acquire` and `release`, for work that reads no rows."""
        permit = await self.acquire(key, 0, 0, deadline_ms)
        try:
            yield
        finally:
            self.release(permit)

    def try_extend(self, permit: Permit, size: int) -> bool:
        """Add `size` bytes to a running page, if they are free."""
        if self._used + size > self._capacity:
            return False
        permit.cost += size
        self._used += size
        self._used_by_target[permit.lane.target] += size
        return True

    def release(self, permit: Permit) -> None:
        key = permit.lane
        self._used -= permit.cost
        self._used_by_target[key.target] -= permit.cost
        if not self._used_by_target[key.target]:
            del self._used_by_target[key.target]
        self._running[key] -= 1
        if not self._running[key]:
            del self._running[key]
        self._start_waiting()

    async def _wait(self, permit: Permit, deadline_ms: float) -> None:
        began_ms = self._clock.monotonic_ms()
        left_ms = deadline_ms - began_ms
        lane = self._lanes.get(permit.lane) or _Lane()
        ahead = 0 if permit.continues else len(lane.waiting)
        needed_ms = ahead * (lane.interval_ms or 0) / OVERLOADED_WAIT_SHARE
        if self._waiting >= WAITING_MAX or (needed_ms > left_ms and lane.is_overloaded_for(left_ms)):
            raise RateLimited(OVERLOADED, retry_after_ms=max(math.ceil(needed_ms), OVERLOAD_RETRY_AFTER_MS))
        started_before = lane.started
        may_start = await self._wait_in_lane(lane, permit, left_ms * WAIT_SHARE)
        waited_ms = self._clock.monotonic_ms() - began_ms
        if may_start and lane.is_overloaded_for(left_ms) and waited_ms > left_ms * OVERLOADED_WAIT_SHARE:
            may_start = False
            lane.started -= 1
            self.release(permit)
        if not may_start or lane.interval_ms is not None:
            lane.interval_ms = waited_ms / max(lane.started - started_before, 1)
        if not may_start:
            lane.missed_ms = max(lane.missed_ms, waited_ms)
            raise RateLimited(OVERLOADED, retry_after_ms=max(math.ceil(waited_ms), OVERLOAD_RETRY_AFTER_MS))

    async def _wait_in_lane(self, lane: _Lane, permit: Permit, timeout_ms: float) -> bool:
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[bool] = loop.create_future()
        timer = loop.call_later(timeout_ms / 1000, _refuse, turn)
        lane.waiting[turn] = permit
        if permit.continues and lane.is_overloaded_for(timeout_ms):
            lane.waiting.move_to_end(turn, last=False)
        self._lanes[permit.lane] = lane
        self._waiting += 1
        self._start_waiting()
        try:
            return await turn
        except asyncio.CancelledError:
            if not turn.cancelled() and turn.result():
                self.release(permit)
            raise
        finally:
            timer.cancel()
            if turn in lane.waiting:
                self._remove(lane, turn)
                self._start_waiting()

    def _start_waiting(self) -> None:
        passed = 0
        while passed < len(self._lanes):
            key, lane = next(iter(self._lanes.items()))
            turn, permit = next(iter(lane.waiting.items()))
            if turn.done():  # refused or cancelled, and its task has not run since
                self._remove(lane, turn)
            elif not self._is_within_share(permit):
                self._lanes.move_to_end(key)
                passed += 1
            elif self._fits(permit):
                self._lanes.move_to_end(key)
                self._remove(lane, turn)
                self._start(permit)
                lane.started += 1
                turn.set_result(True)
                passed = 0
            else:
                return  # smaller pages must not starve this one

    def _remove(self, lane: _Lane, turn: asyncio.Future[bool]) -> None:
        permit = lane.waiting.pop(turn)
        self._waiting -= 1
        if not lane.waiting:
            del self._lanes[permit.lane]

    def _is_within_share(self, permit: Permit) -> bool:
        """A dynamic threshold: a target may grow while it has at most twice the free capacity."""
        key = permit.lane
        free = self._capacity - self._used
        return self._running[key] < key.running_max and self._used_by_target[key.target] <= 2 * free

    def _fits(self, permit: Permit) -> bool:
        return self._used + permit.cost <= self._capacity

    def _start(self, permit: Permit) -> None:
        self._used += permit.cost
        self._used_by_target[permit.lane.target] += permit.cost
        self._running[permit.lane] += 1


def _refuse(turn: asyncio.Future[bool]) -> None:
    if not turn.done():
        turn.set_result(False)
