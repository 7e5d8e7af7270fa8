"""The queues in which the transactions of one client wait for a permit to use what they race for: keys, or the same
queries. Each of those *places* has a queue. `reservations` does the same among clients.

Permits serve progress only: every commit validates its reads. So a wait may end early.

The order is that of `CallQueue`: the oldest first, but the newest first while the oldest is late. If the holders of a
queue stay for `PERMIT_S_MAX`, all its transactions stop waiting. A slow function, whose run takes over 125 ms, stops
waiting for a permit or a reservation while it has the time for two runs (`time_for_rerun_s`). It keeps waiting at a key
that the last holder has written, because a run without the permit would only conflict with the next holder.

Invariants:
- A caller gets all its places at once, and holds none while it waits. Any two callers have the same order in all their
  queues. So there is no deadlock, and a caller with several places is not overtaken at each in turn.
- A wait leaves its caller the time to run its function again, unless that run is known to be futile.
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict
from collections.abc import Hashable, Iterable, Mapping
from enum import Enum, auto

from flotta_proto.flotta.txn_pb2 import IndexRead

from flotta._async.primitives import Event, current_caller
from flotta._core.requests.attempts import Attempts, time_for_rerun_s
from flotta.models import Entry
from flotta.transport.calls import LATE_SHARE

PERMIT_S_MAX = 2.0  # a holder may be waiting for a later caller or a lost shard, or have been interrupted while leaving


class PermitState(Enum):
    """Where a caller is in the queues of its places."""

    OUTSIDE = auto()
    WAITING = auto()
    HOLDING = auto()


class PermitQueue:
    """The transactions at one contended key or query. Exists until its last caller has left."""

    def __init__(self, width: int, run_s: float) -> None:
        self.holders: dict[AsyncPermit, None] = {}
        self.waiters: OrderedDict[AsyncPermit, None] = OrderedDict()
        self.width = width  # a waiter is admitted while there are fewer holders
        self.run_s = run_s  # how long the function of a recent holder took
        self.hold_s = 0.0  # how long the last holder needed, with its commit
        self.moved_s = time.monotonic()
        self.writers: set[object] = set()  # at a key: the functions that join before they read it
        self.entry: Entry | None = None  # the key as the last caller has committed it, so the next need not read
        self.newest_reads: list[IndexRead] | None = None  # at queries: their result in the last rerun
        self.committed_reads: list[IndexRead] | None = None  # the same in the last commit

    def admits(self, permit: AsyncPermit) -> bool:
        return len(self.holders) < self.width and next(iter(self.waiters), None) is permit


class PermitQueues(dict[Hashable, PermitQueue]):
    """The queues of a client, by place."""

    def __init__(self) -> None:
        self.lock = threading.RLock()  # for all queues and permits; never held during a wait
        self.callers: dict[object, AsyncPermit] = {}  # the tasks or threads that are in a queue


class AsyncPermit:
    """The position of one `transact` call in the queues of its places. `leave` must be called.

    `code` identifies the call's function.
    """

    def __init__(self, all_queues: PermitQueues, attempts: Attempts, code: object) -> None:
        self.state = PermitState.OUTSIDE
        self.queues: dict[Hashable, PermitQueue] = {}  # of its last wait
        self._all = all_queues
        self._attempts = attempts
        self._code = code
        self._caller: object = None
        self._granted_s = 0.0
        self._wait_ended = Event()

    async def wait(self, widths: Mapping[Hashable, int], run_s: float = 0) -> bool:
        """Give up the present places, and wait for those of `widths`. A holder stays ahead of all waiters. `widths` and
        `run_s` are for queues that do not exist yet. Returns whether there was a wait."""
        caller = current_caller()
        with self._all.lock:
            if self._all.callers.get(caller, self) is not self:  # a transaction in a signal handler
                return False
            self._join(caller, widths, run_s)
        has_waited = False
        halfway_s = (time.monotonic() + self._attempts.deadline_s) / 2
        while pause_s := self._next_pause_s(halfway_s):
            has_waited = True
            await self._wait_ended.wait(pause_s)
        return has_waited

    def leave(self) -> None:
        """Give up all places."""
        with self._all.lock:
            if self.state is PermitState.HOLDING:
                now_s = time.monotonic()
                for queue in self.queues.values():
                    queue.hold_s = now_s - self._granted_s
                    queue.moved_s = now_s
            self._withdraw()
            self._tidy(self.queues)

    def _join(self, caller: object, widths: Mapping[Hashable, int], run_s: float) -> None:
        was_holding = self.state is PermitState.HOLDING
        former = self.queues
        self._withdraw()
        self._caller = caller
        self._all.callers[caller] = self
        self._wait_ended = Event()
        self.state = PermitState.WAITING
        self.queues = {}
        for place, width in widths.items():
            queue = self._all.get(place) or self._all.setdefault(place, PermitQueue(width, run_s))
            self.queues[place] = queue
            queue.waiters[self] = None
            queue.writers.add(self._code)
        if was_holding:
            self._move_to_front()
        self._tidy(former | self.queues)

    def _next_pause_s(self, halfway_s: float) -> float:
        """End the wait if that is due. Returns the time until the next check; 0: the wait is over."""
        with self._all.lock:
            if self.state is not PermitState.WAITING:
                return 0
            blocking = [queue for queue in self.queues.values() if not queue.admits(self)]
            end_s = self._attempts.deadline_s - time_for_rerun_s(min((queue.run_s for queue in blocking), default=0))
            if all(queue.width > 1 for queue in blocking):  # no race is proven, and holders may wait for a lost shard
                end_s = min(end_s, halfway_s)
            now_s = time.monotonic()
            if self._attempts.is_over():
                self.leave()
                return 0
            if now_s >= end_s or not blocking:
                self._grant(now_s)
                self._tidy(self.queues)
                return 0
            held = [queue for queue in blocking if queue.holders]  # the others wait for an earlier caller's turn
            if not held:
                return min(end_s - now_s, PERMIT_S_MAX)
            slowest = min(held, key=lambda queue: queue.moved_s)
            stalled_s = slowest.moved_s + PERMIT_S_MAX
            if now_s >= stalled_s:
                self._dissolve(slowest)
                return 0
            return min(end_s, stalled_s) - now_s

    def _dissolve(self, queue: PermitQueue) -> None:
        """Its callers continue without a permit, and join again if they lose."""
        left: dict[Hashable, PermitQueue] = {}
        for permit in [*queue.holders, *queue.waiters]:
            permit._withdraw()
            left |= permit.queues
        self._tidy(left)

    def _withdraw(self) -> None:
        """Leave all queues, without advancing them. `_tidy` must follow."""
        for queue in self.queues.values():
            queue.holders.pop(self, None)
            queue.waiters.pop(self, None)
        if self._all.callers.get(self._caller) is self:
            del self._all.callers[self._caller]
        self.state = PermitState.OUTSIDE
        self._wait_ended.set()

    def _tidy(self, changed: Mapping[Hashable, PermitQueue]) -> None:
        """Forget empty queues, and advance the others."""
        for place, queue in changed.items():
            if not (queue.holders or queue.waiters) and self._all.get(place) is queue:
                del self._all[place]
        _advance(changed.values())

    def _move_to_front(self) -> None:
        for queue in self.queues.values():
            queue.waiters.move_to_end(self, last=False)

    def _is_late(self, hold_s: float, now_s: float) -> bool:
        """Whether it has waited for most of its time, or might not finish a run and a commit that take `hold_s`."""
        left_s = self._attempts.deadline_s - now_s
        return left_s < max(self._attempts.timeout_s * (1 - LATE_SHARE), 2 * hold_s)

    def _grant(self, now_s: float) -> None:
        assert self.state is PermitState.WAITING, "only a waiter can become a holder"
        for queue in self.queues.values():
            queue.waiters.pop(self, None)
            queue.holders[self] = None
            queue.moved_s = now_s
        self.state = PermitState.HOLDING
        self._granted_s = now_s
        self._wait_ended.set()


def _advance(changed: Iterable[PermitQueue]) -> None:
    """Grant the permits of the waiters that are next in all their queues."""
    now_s = time.monotonic()
    pending = list(changed)
    blocked: set[AsyncPermit] = set()  # each is examined once, however many keys it has
    while pending:
        queue = pending.pop()
        if not queue.waiters or len(queue.holders) >= queue.width:
            continue
        permit = next(iter(queue.waiters))
        if permit in blocked:
            continue
        if permit._is_late(queue.hold_s, now_s):
            permit = next(reversed(queue.waiters))
            permit._move_to_front()
        if all(other.admits(permit) for other in permit.queues.values()):
            permit._grant(now_s)
            pending += permit.queues.values()
            blocked.clear()
        else:
            blocked.add(permit)
