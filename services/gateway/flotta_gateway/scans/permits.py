"""Keeps a read that waits for a shard from holding what other requests need.

A read of several shards stops when one of its calls would back off, for example because the shard has no leader or a
key stays locked. The read gives up its permit, its memory and its other calls. It waits with a single *probe*: the same
request without rows. When that succeeds, the read queues again. If it fails, so does the read.

A shard is *stalled* while a read waits for it after a failure. Other reads then probe it before they ask it, like a
circuit breaker. Otherwise each new one would hold its memory until its first attempt has timed out. A lock stalls no
shard: it concerns only its keys, and the node reports that of a stuck part at once to any read but a probe.

Invariant: each further run of a read allows one more backoff, so it gets past whatever its probe has got past.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

from flotta_cluster.errors import KvCode
from flotta_cluster.retry import Failure, Fate
from flotta_cluster.shard_map import Route, ShardMap
from flotta_native import FastPathRouter
from flotta_proto.flotta.storage_pb2 import OPEN_VIEW, SCAN, Operation
from flotta_runtime.rpc.turn_service import park_call

from flotta_gateway.dispatch.admission import AdmissionQueue, Flow
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.node_call import RequestFailed, answers_to
from flotta_gateway.dispatch.shard_calls import NO_ROWS, ShardCall
from flotta_gateway.routing import Routing

PROBE_ROWS: Final = 1_024  # a probe counts this far, to meet the locks that a page of the default size would
T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Stop(Failure):
    """The answer of a call that has stopped its read."""

    call: GatewayCall
    probe: Operation


class _Probe(ShardCall):
    """A request that finds out when the shard that stopped a read answers again."""

    def __init__(self, stop: _Stop, on_backoff: Callable[..., bool], done: Callable[[Any], None]) -> None:
        super().__init__(stop.call.table, 0, stop.probe, stop.call.deadline_ms, done)
        self._stopped = stop.call
        self.is_counted = stop.call.is_counted and not stop.call.history.attempts
        self.on_backoff = on_backoff

    def route_in(self, current: ShardMap) -> Route | None:
        return self._stopped.route_in(current)


class StalledShards:
    """The shards for which reads are waiting, with the permits of those reads."""

    def __init__(self, router: FastPathRouter) -> None:
        self.waiting: dict[str, set[Permit]] = {}  # the reads that wait for each shard, by its id
        self._router = router

    def add(self, shard_id: str, permit: Permit) -> None:
        self.waiting.setdefault(shard_id, set()).add(permit)
        self._router.set_stalled(shard_id, True)

    def discard(self, shard_id: str, permit: Permit) -> None:
        permits = self.waiting.get(shard_id, set())
        permits.discard(permit)
        if not permits:
            self.waiting.pop(shard_id, None)
            self._router.set_stalled(shard_id, False)


class Permit:
    """The permit of one read. Its work calls `acquire`, and passes `submit` to `answers_to`. Its owner calls `release`
    at the end."""

    def __init__(self, queue: AdmissionQueue, stalled: StalledShards, routing: Routing, deadline_ms: float) -> None:
        self.stops = 0
        self._queue = queue
        self._stalled = stalled
        self._dispatcher = routing.dispatcher
        self._maps = routing.maps
        self._deadline_ms = deadline_ms
        self._ticket: int | None = None
        self._probed: set[str] = set()
        self._submits = 0  # of this run
        self.counted_submits = 0  # a further run does not count against the credential's limits again

    async def acquire(self, flow: Flow, cost: int = 0, *, continues: bool = False) -> None:
        """Like `AdmissionQueue.acquire`. It replaces what the read holds."""
        continues |= self._ticket is not None
        self.release()
        self._ticket = await self._queue.acquire(flow, self._deadline_ms, cost, continues=continues)

    def try_extend(self, cost: int) -> bool:
        return self._ticket is not None and self._queue.rule.try_extend(self._ticket, cost)

    def release(self) -> None:
        if self._ticket is not None:
            self._queue.release(self._ticket)
            self._ticket = None

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work`, from scratch after each wait for a shard."""
        while True:
            try:
                return await work()
            except RequestFailed as error:
                if not isinstance(stop := error.failure, _Stop):
                    raise
            self.release()
            park_call()
            await self._probe(stop)
            self.stops += 1
            self._submits = 0

    def submit(self, calls: Sequence[GatewayCall]) -> None:
        self._submits += 1
        is_counted = self._submits > self.counted_submits
        self.counted_submits = max(self.counted_submits, self._submits)
        for call in calls:
            call.is_counted = is_counted
            call.on_backoff = self._may_back_off
        stalled = next(filter(self._needs_probe, calls), None) if self._stalled.waiting else None
        if stalled is None:
            self._dispatcher.submit_to_shards(calls)
        else:
            self._stop(calls, stalled, PROBE_ROWS)

    def _needs_probe(self, call: GatewayCall) -> bool:
        shard_id = self._shard_of(call)
        return shard_id not in self._probed and shard_id in self._stalled.waiting

    def _shard_of(self, call: GatewayCall) -> str:
        route = call.route_in(self._maps.current)
        return "" if route is None else route.shard_id

    def _may_back_off(self, call: GatewayCall, failure: Failure) -> bool:
        if call.history.pauses <= self.stops:
            return True
        self._stop([call], call, None if failure.locked or call.history.met_lock else PROBE_ROWS)
        return False

    def _stop(self, calls: Sequence[GatewayCall], cause: GatewayCall, rows_max: int | None) -> None:
        """End calls without counting them as failed."""
        assert cause.node_request is not None
        probe = _without_rows(cause.node_request, rows_max)
        stop = _Stop(Fate.NOT_SENT, KvCode.UNAVAILABLE, "", shard_id=self._shard_of(cause), call=cause, probe=probe)
        for call in calls:
            done = call.done
            self._dispatcher.abandon(call)
            if done is not None:
                done(stop)

    async def _probe(self, stop: _Stop) -> None:
        def note_health(call: GatewayCall, _failure: Failure | None = None) -> bool:
            if call.history.met_lock:
                self._stalled.discard(stop.shard_id, self)
            else:
                self._stalled.add(stop.shard_id, self)
            return True

        if stop.call.history.attempts:
            note_health(stop.call)
        try:
            await answers_to(self._dispatcher, [partial(_Probe, stop, note_health)])
        finally:
            self._stalled.discard(stop.shard_id, self)
        self._probed.add(stop.shard_id)


def _without_rows(request: Operation, rows_max: int | None) -> Operation:
    if request.kind == OPEN_VIEW:
        return Operation(kind=SCAN, scan=NO_ROWS)
    probe = Operation()
    probe.CopyFrom(request)
    probe.scan.count_only = True
    probe.scan.keys_only = False
    probe.scan.positions_only = False
    probe.scan.sum_field = 0
    probe.scan.group_field = 0
    probe.scan.bytes_max = 1
    probe.scan.fails_if_stuck = False
    if rows_max is not None:
        probe.scan.rows_max = min(probe.scan.rows_max, rows_max)
        probe.scan.remembered_rows_max = 0
    return probe
