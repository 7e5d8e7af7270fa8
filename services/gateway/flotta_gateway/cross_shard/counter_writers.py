"""Lets the commits that add to one counter run in arrival order, if they would otherwise meet each other's locks.

A commit locks a counter unless the counter's shard decides. Without this queue, each rival would prepare, abort, check
its reads and reserve its keys (`lock_waits.py`), which costs more than the commit. Adds cannot become stale, so nothing
is lost by waiting first. The commit whose turn it is still queues at the shards behind those of other gateways.

Invariants:
- A commit waits here at most once, only for earlier ones, and without a lock or reservation. So there is no cycle.
- A turn ends after `TURN_MS`, or when its commit has to wait for a fault. So a fault does not spread to other counters.
- This saves only work: a commit that has no time or no place left continues without its turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from flotta_cluster.requests.txn_checks import HOLD_MS_MAX

from flotta_gateway.cross_shard.parts import ShardPart

TURN_MS: Final = HOLD_MS_MAX
QUEUED_MAX: Final = 1_000  # commits in one queue
INSPECTED_ADDS_MAX: Final = 64  # of one commit


class _Add(NamedTuple):
    """A counter, and how a commit changes it."""

    table: str
    key: bytes
    takes_lock: bool


CounterQueues = dict[_Add, dict[asyncio.Event, None]]
"""A gateway's commits by counter, in arrival order. Each event is set when its commit leaves. No queue is empty."""


class CounterTurn:
    """The place of one commit among those that add to the same counters. Its owner calls `leave` at the end."""

    def __init__(self, queues: CounterQueues) -> None:
        self._queues = queues
        self._has_joined = False
        self._adds: list[_Add] = []
        self._left = asyncio.Event()
        self._expiry: asyncio.TimerHandle | None = None

    async def wait(self, parts: Sequence[ShardPart], wait_ms: float) -> bool:
        """Wait for the earlier commits that add to a counter of these parts. Returns whether some have gone first."""
        if self._has_joined:
            return False
        self._has_joined = True
        adds = list(dict.fromkeys(islice(_adds_of(parts), INSPECTED_ADDS_MAX)))
        if not adds or any(len(self._queues.get(add, ())) >= QUEUED_MAX for add in adds):
            return False
        rivals = self._join(adds)
        if rivals and not await _have_left(rivals, wait_ms):
            self.leave()
            return False
        self._expiry = asyncio.get_running_loop().call_later(TURN_MS / 1000, self.leave)
        return bool(rivals)

    def leave(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        for add in self._adds:
            del self._queues[add][self._left]
            if not self._queues[add]:
                del self._queues[add]
        self._adds = []
        self._left.set()

    def _join(self, adds: list[_Add]) -> list[asyncio.Event]:
        """Returns the rivals. Two commits are none if the counter's shard decides both."""
        rivals: dict[asyncio.Event, None] = {}
        for add in adds:
            rivals.update(self._queues.get(add._replace(takes_lock=True), {}))
            if add.takes_lock:
                rivals.update(self._queues.get(add._replace(takes_lock=False), {}))
        for add in adds:
            self._queues.setdefault(add, {})[self._left] = None
        self._adds = adds
        return list(rivals)


def _adds_of(parts: Sequence[ShardPart]) -> Iterator[_Add]:
    for part in parts:
        for step in part.txn.success:
            if step.HasField("bounded_add"):
                yield _Add(part.table, step.bounded_add.key, takes_lock=part is not parts[0])


async def _have_left(rivals: Sequence[asyncio.Event], wait_ms: float) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_ms / 1000):
            for left in reversed(rivals):  # the latest mostly leaves last, so this task wakes once
                await left.wait()
            return True
    return False
