"""Admission control for the calls of one event loop. It is written by hand, and so is its blocking form.

A call often needs several requests. If each of them competed with new calls, an overloaded client would begin ever more
calls and finish none. So only new calls wait, while their flow has a full window of open requests (`flow_window`).

Invariants:
- A call that has begun never waits here. Neither does a call that is made within a transaction's function.
- Only a call that awaits an answer holds a place. A long poll holds none, and neither does a request that its gateway
  has parked, unless it opens a snapshot. A call that was just admitted holds one until the next turn of the loop. So no
  call waits for user code or for a lost shard that it does not need, and nested calls cannot deadlock.
- No call is refused before its deadline. The order is that of `CallQueue`: the oldest first, but the newest first while
  the oldest is late.
- A waiting call costs only a future. The line is bounded by its callers: each leaves at its deadline.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any, NamedTuple

from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._core.requests.attempts import Attempts
from flotta._core.requests.flow_window import LONG_CALLS_LATE_SHARE, WIDEN_S, FlowKey, FlowWindow, Sent
from flotta._core.requests.retries import may_be_cut_off
from flotta._core.requests.rpc_failures import ADVICE
from flotta._core.transactions.running_functions import enclosing_attempts
from flotta.errors import UnavailableError
from flotta.transport.calls import LATE_SHARE, CallQueue

_EXPIRIES_PER_S = 100  # waiting calls whose deadlines are this close share a timer
# It speaks only of the request: a long operation, such as a rewrite, may have changed rows with earlier ones.
_NOT_ADMITTED = f"the request was not sent: it timed out while it waited behind other calls; {ADVICE}"


@dataclass(slots=True, eq=False)
class _Waiter:
    """A call that waits for admission."""

    flow: Hashable  # its line within the `CallQueue`
    submitted_s: float
    deadline_s: float
    is_admitted: asyncio.Future[bool]


class _Expiry(NamedTuple):
    """The timer that ends the wait of some calls."""

    timer: asyncio.TimerHandle
    waiters: dict[_Waiter, None]


class _Flow:
    """The window of one flow, its open requests, and the calls that wait for it."""

    def __init__(self, key: FlowKey) -> None:
        self.key = key
        self.loop = asyncio.get_running_loop()  # a request that is garbage-collected ends outside of it
        self.window = FlowWindow(key)
        self.open = 0  # requests
        self.starting = 0  # calls that were admitted since the last `_advance`
        self.queue = CallQueue[_Waiter](LONG_CALLS_LATE_SHARE if key.has_long_calls else LATE_SHARE)
        self.is_advancing = False  # `_advance` is scheduled
        self.widening: asyncio.TimerHandle | None = None

    def has_room(self) -> bool:
        return self.open + self.starting < self.window.size


@dataclass(slots=True)
class Place:
    """The place of one open request in its window."""

    flow: _Flow
    sent: Sent
    is_vacated: bool = False


class Admission:
    """Admission control for the calls of one client.

    Callers skip it while the client is nearly idle, so that a lone call pays nothing: see `ClientState.is_busy`.
    """

    def __init__(self) -> None:
        self.waiting = 0  # calls, in all flows
        self._flows: dict[FlowKey, _Flow] = {}  # none is idle for longer than a turn
        self._expiries: dict[int, _Expiry] = {}

    async def admit(self, key: FlowKey, attempts: Attempts, line: str = "") -> None:
        """Return when the call may begin, and make `key` its flow unless it has one. UnavailableError at its
        deadline. The lines of a flow are served round-robin."""
        if (enclosing := enclosing_attempts()) is not None:
            attempts.has_begun = True
            key = enclosing.flow or key
        key = attempts.flow or key
        attempts.flow = key
        if attempts.has_begun or attempts.is_admitted:
            return
        flow = self._flow(key)
        if flow.queue.first or not flow.has_room():
            waiter = _Waiter(line, time.monotonic(), attempts.deadline_s, flow.loop.create_future())
            slot = math.ceil(attempts.deadline_s * _EXPIRIES_PER_S)
            self.waiting += 1
            try:
                self._enqueue(flow, waiter, slot)
                is_admitted = await waiter.is_admitted
            finally:
                self.waiting -= 1
                self._dequeue(flow, waiter, slot)
            if not is_admitted or attempts.is_over():
                raise UnavailableError(_NOT_ADMITTED)
        else:
            flow.starting += 1
            self._advance_soon(flow)
        attempts.is_admitted = True

    def take_place(self, key: FlowKey, *, has_begun: bool) -> Place:
        """For a request of an admitted call. `leave` must follow."""
        flow = self._flow(key)
        flow.open += 1
        return Place(flow, Sent(time.monotonic(), flow.window.answers, has_begun))

    def leave(self, place: Place, reply: Any) -> None:
        """Free the place of a finished request, and adjust its flow's window. `reply` is None if it got none."""
        if place.is_vacated:  # the time of its reply says nothing about load
            return
        flow = place.flow
        if isinstance(status := getattr(reply, "status", None), Status) and status.code == Status.RATE_LIMITED:
            flow.window.note_refusal()
        elif reply is not None and not may_be_cut_off(reply):
            flow.window.note_answer(place.sent, time.monotonic(), is_full=flow.queue.first is not None)
        self.vacate(place)

    def vacate(self, place: Place) -> None:
        """Free the place of a request that is still open, but that its gateway has parked."""
        if not place.is_vacated:
            place.is_vacated = True
            place.flow.open -= 1
            self._advance_soon(place.flow)

    def _flow(self, key: FlowKey) -> _Flow:
        if key not in self._flows:
            self._flows[key] = _Flow(key)
        return self._flows[key]

    def _enqueue(self, flow: _Flow, waiter: _Waiter, slot: int) -> None:
        if slot not in self._expiries:
            timer = flow.loop.call_later(slot / _EXPIRIES_PER_S - time.monotonic(), self._expire, slot)
            self._expiries[slot] = _Expiry(timer, {})
        self._expiries[slot].waiters[waiter] = None
        flow.queue.add(waiter)
        if flow.widening is None:
            flow.widening = flow.loop.call_later(WIDEN_S, self._widen, flow)

    def _dequeue(self, flow: _Flow, waiter: _Waiter, slot: int) -> None:
        flow.queue.remove(waiter, time.monotonic())
        if (expiry := self._expiries.get(slot)) is not None:
            expiry.waiters.pop(waiter, None)
            if not expiry.waiters:
                expiry.timer.cancel()
                del self._expiries[slot]

    def _expire(self, slot: int) -> None:
        for waiter in self._expiries.pop(slot).waiters:
            if not waiter.is_admitted.done():
                waiter.is_admitted.set_result(False)

    def _widen(self, flow: _Flow) -> None:
        flow.widening = None
        if flow.queue.first:
            flow.widening = flow.loop.call_later(WIDEN_S, self._widen, flow)
            flow.window.widen()
            self._advance_soon(flow)

    def _advance_soon(self, flow: _Flow) -> None:
        """In the next turn, so that a call whose request has ended can send its next one first."""
        if not flow.is_advancing and not flow.loop.is_closed():
            flow.loop.call_soon(self._advance, flow)
            flow.is_advancing = True

    def _advance(self, flow: _Flow) -> None:
        flow.is_advancing = False
        flow.starting = 0
        now_s = time.monotonic()
        while (waiter := flow.queue.first) and flow.has_room():
            flow.queue.remove(waiter, now_s)
            if not waiter.is_admitted.done():
                waiter.is_admitted.set_result(True)
                flow.starting += 1
        if flow.starting:
            self._advance_soon(flow)
        elif not flow.open:
            del self._flows[flow.key]
