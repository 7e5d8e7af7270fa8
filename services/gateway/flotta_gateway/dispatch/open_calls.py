"""The dispatcher's calls until they are answered: when each comes due, and which of them wait for another attempt."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from flotta_cluster import retry
from flotta_cluster.requests.request_kinds import KINDS
from flotta_cluster.shard_map import Route, ShardMap
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, READ_TXN, TXN
from flotta_runtime.clock import Clock

from flotta_gateway.core.deadlines import DeadlineWheel
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.parked_calls import ParkedCalls

TICK_MS: Final = 10
# The retry of such a request may still be on its way when a late reply ends the call. It leaves nothing at the node.
_ACCEPT_LATE_REPLIES: Final = frozenset({GET, PUT, DELETE, TXN, READ_TXN})


class OpenCalls:
    """The calls that the dispatcher has not answered yet.

    A call is open while it has a time in `deadlines`: its own deadline, or the end of the running attempt if that
    comes first. `due` takes the calls whose time has come, and `resume` those whose wait for another attempt is over,
    all of a turn together.
    """

    def __init__(
        self,
        clock: Clock,
        parked: ParkedCalls,
        due: Callable[[Sequence[GatewayCall]], None],
        resume: Callable[[Sequence[GatewayCall]], None],
    ) -> None:
        self._clock = clock
        self._parked = parked
        self._due = due
        self._resume = resume
        self.deadlines: DeadlineWheel[GatewayCall] = DeadlineWheel(TICK_MS)
        self.bytes = 0  # the `size` of all open calls
        self._ticker: asyncio.TimerHandle | None = None
        self._waiting: dict[GatewayCall, None] = {}  # each has a timer
        self._resumed: list[GatewayCall] = []  # to resume at the end of this turn
        self._overdue: dict[int, tuple[GatewayCall, Route]] = {}  # by attempt number; only of open calls

    def start_ticker(self) -> None:
        """Look at the deadlines from now on, for as long as calls are open."""
        if self._ticker is None and len(self.deadlines):
            self._ticker = asyncio.get_running_loop().call_later(TICK_MS / 1000, self.tick)

    def tick(self) -> None:
        self._ticker = None
        self._due(self.deadlines.due(self._clock.monotonic_ms()))
        self.start_ticker()

    def stop_ticker(self) -> None:
        if self._ticker is not None:
            self._ticker.cancel()
            self._ticker = None

    def wait(self, call: GatewayCall, resend: retry.Resend) -> None:
        """Let a call wait for `resend.delay_ms`, or until the map names another route for it."""
        call.resend = resend
        self._waiting[call] = None
        self.deadlines.set(call, call.deadline_ms)
        call.timer = asyncio.get_running_loop().call_later(resend.delay_ms / 1000, self._continue, call)

    def map_changed(self, current: ShardMap) -> None:
        """End the wait of the calls whose route has changed."""
        for call in list(self._waiting):
            if call.route_in(current) is not call.route:
                self._continue(call)

    def _continue(self, call: GatewayCall) -> None:
        self.stop_waiting(call)
        if not self._resumed:
            asyncio.get_running_loop().call_soon(self._resume_all)
        self._resumed.append(call)

    def _resume_all(self) -> None:
        resumed, self._resumed = self._resumed, []
        self._resume(resumed)

    def stop_waiting(self, call: GatewayCall) -> None:
        if call.timer is not None:
            call.timer.cancel()
            call.timer = None
            del self._waiting[call]

    def give_up_attempt(self, call: GatewayCall) -> bool:
        """Stop waiting for the running attempt, if there is one. Returns whether it was sent."""
        attempt, call.attempt = call.attempt, None
        return attempt is not None and call.link is not None and call.link.forget(attempt)

    def end_attempt(self, call: GatewayCall) -> bool:
        """The time of the running attempt is up, but not that of the call. Returns whether the attempt was sent."""
        if KINDS[call.kind].waits_at_node and call.attempt and call.link and call.link.has_sent(call.attempt):
            return True  # the node may run the function only now: its answer counts until the next attempt leaves
        self.note_overdue(call)
        return self.give_up_attempt(call)

    def note_overdue(self, call: GatewayCall) -> None:
        """Remember the running attempt before it is given up: its node may only be slow."""
        if call.kind in _ACCEPT_LATE_REPLIES and call.attempt is not None and call.route is not None:
            self._overdue[call.attempt.number] = (call, call.route)
            call.overdue += (call.attempt.number,)

    def find_overdue(self, number: int) -> tuple[GatewayCall, Route] | None:
        """The call and the route of such an attempt, while the call is open."""
        return self._overdue.get(number)

    def close(self, call: GatewayCall) -> None:
        """Forget a call that was answered, or abandoned."""
        if call.timer is not None:
            self.stop_waiting(call)
        if call.attempt is not None:
            self.give_up_attempt(call)
        if call.overdue:
            for number in call.overdue:
                del self._overdue[number]
            call.overdue = ()
        if self._parked.calls:
            self._parked.discard(call)
        self.deadlines.discard(call)
        self.bytes -= call.size
        call.size = 0
        call.node_request = None
