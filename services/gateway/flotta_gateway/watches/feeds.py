"""A feed serves all watches of this gateway that follow one shard. Its requests wait there for the next changes.

The shard's leader is asked. If it no longer knows the changes, or its release knows no watches, the other replicas are
asked before a watch ends.

A feed is for one class of keys, so it never passes a split of its shard. Each watcher that has received all changes
before the split is handed over to the feeds of the new classes. That keeps the changes of each key in order.

Watchers that catch up from different positions have a request each, and each answer may have the same large value. So
only a few of these requests run at a time.

After a request has failed, the feed cannot know whether the shard has changed. It retries with probes, which the shard
answers at once. If the shard stays silent for `SILENT_MS_MAX`, or this gateway is cut off from it, the watches end, so
that clients try another gateway. They continue if the shard has lost its quorum: it cannot change then, and no other
gateway would accept them.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final, Generic, Protocol, TypeVar

from flotta_cluster.change_rate import ChangeRate
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import KvCode, ServiceError, Unavailable, UnexpectedError
from flotta_cluster.hashing import shard_name
from flotta_cluster.retry import Failure, Fate, pause_ms
from flotta_cluster.shard_map import Route
from flotta_cluster.tables.namespaces import is_of_namespace
from flotta_proto.flotta.storage_pb2 import CHANGES, ChangesWanted, Operation, Reply, ShardChanges, ShardSplit
from flotta_proto.flotta.watch_pb2 import Change
from flotta_proto.kvdb.coordinator_pb2 import DEAD
from flotta_runtime.logging import get_logger

from flotta_gateway.core.scans import Residue
from flotta_gateway.dispatch.shard_calls import PinnedTable, WatchCall
from flotta_gateway.routing import Routing
from flotta_gateway.watches import positions
from flotta_gateway.watches.batches import ChangeBatch
from flotta_gateway.watches.hidden_rows import visible_changes
from flotta_gateway.watches.prefixes import HasPrefix
from flotta_gateway.watches.shard_feed import Reading, ShardFeed, Update

ANSWER_BYTES_MAX: Final = 512 << 10
WAIT_MS: Final = 10_000  # a storage node answers by then, also without changes
OTHER_REPLICA_WAIT_MS: Final = 2_000
PROBE_WAIT_MS: Final = 2_000  # short, since the map may soon name a new leader; it doubles up to WAIT_MS
SILENT_MS_MAX: Final = 20_000  # a long poll that a dead leader never answers, and then time for an election
EVERY_MS: Final = 2  # a reading asks its shard at most this often
FAST_EVERY_MS: Final = 50  # the same after a short answer while watched shards change fast: each costs all processes
WATCHERS_PER_MS: Final = 100  # the pause is at least 1 ms for so many watchers, so that they get more changes at once
CATCH_UPS_MAX: Final = 4  # running requests of readings that catch up


class FeedWatcher(HasPrefix, Protocol):
    """The interface of a watcher, as a feed uses it."""

    def end(self, error: ServiceError) -> None:
        """End the watch with this error. The watcher leaves all its feeds by itself."""
        ...


W = TypeVar("W", bound=FeedWatcher)


class _FeedRequest(Generic[W]):
    """The running request of a reading, or the timer of the next one."""

    __slots__ = ("address", "began_ms", "call", "failures", "has_advanced", "reading", "replied", "sent_ms",
                 "timer", "too_old", "tried")  # fmt: skip

    def __init__(self, reading: Reading[W], began_ms: float) -> None:
        self.reading = reading
        self.began_ms = began_ms
        self.sent_ms = 0.0
        self.call: WatchCall | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.address = ""  # the replica that is asked; empty: the leader
        self.tried: set[str] = set()  # replicas that cannot return these changes
        self.replied: set[str] = set()  # those of them that have said so themselves
        self.too_old: ServiceError | None = None  # set once a replica no longer knows these changes
        self.has_advanced = True  # by the last answer; otherwise the next request waits for a change
        self.failures = 0


class Feed(Generic[W]):
    """All watches of this gateway that follow one shard. `deliver` sends the updates of an answer. `on_split`
    takes over the watchers that have reached a split, and have left this feed."""

    def __init__(
        self,
        table: PinnedTable,
        residue: Residue,
        routing: Routing,
        rate: ChangeRate,
        deliver: Callable[[Feed[W], ChangeBatch, Sequence[Update[W]]], None],
        on_split: Callable[[Feed[W], ShardSplit, Sequence[W]], None],
    ) -> None:
        self.table = table
        self.residue = residue
        self.members = 0  # its watchers, also those that have left it for a while
        self.is_failing = False  # a request has failed since the shard's last answer
        self._heard_ms = 0.0  # when the shard last answered, or an idle feed began to ask
        self._dispatcher = routing.dispatcher
        self._maps = routing.maps
        self._clock = routing.clock
        self._rate = rate
        self._deliver = deliver
        self._on_split = on_split
        self._watchers: ShardFeed[W] = ShardFeed()
        self._requests: dict[Reading[W], _FeedRequest[W]] = {}
        self._catching_up: set[_FeedRequest[W]] = set()
        self._queued: OrderedDict[_FeedRequest[W], None] = OrderedDict()  # for a place in `_catching_up`

    def __contains__(self, watcher: W) -> bool:
        return watcher in self._watchers

    def join(self, watcher: W, position: int, newest: int = 0) -> None:
        """Deliver to a watcher every change after `position`. `newest`: a revision that the shard has reached."""
        self._begin(self._watchers.join(watcher, position, newest))

    def leave(self, watcher: W) -> int:
        """Forget a watcher. Returns the revision up to which all changes were delivered to it."""
        position, unwanted = self._watchers.leave(watcher)
        if unwanted is not None:
            self._abandon(unwanted)
        return position

    def position_of(self, watcher: W) -> int:
        return self._watchers.position_of(watcher)

    def _abandon(self, reading: Reading[W]) -> None:
        request = self._requests.pop(reading)
        self.is_failing = self.is_failing and bool(self._requests)
        if request.timer is not None:
            request.timer.cancel()
        if request.call is not None:
            self._dispatcher.abandon(request.call)
        self._release(request)

    def _release(self, request: _FeedRequest[W]) -> None:
        """Give the place of a request that has ended to the next one."""
        self._queued.pop(request, None)
        self._catching_up.discard(request)
        while self._queued and len(self._catching_up) < CATCH_UPS_MAX:
            self._send(self._queued.popitem(last=False)[0])

    def _begin(self, reading: Reading[W] | None) -> None:
        if reading is not None:
            if not self._requests:
                self._heard_ms = self._clock.monotonic_ms()
            request = self._requests[reading] = _FeedRequest(reading, self._clock.monotonic_ms())
            self._send(request)

    def _send_after(self, request: _FeedRequest[W], wait_ms: float) -> None:
        request.call = None
        if wait_ms <= 0:
            self._send(request)
        else:
            request.timer = asyncio.get_running_loop().call_later(wait_ms / 1000, self._send, request)

    def _send(self, request: _FeedRequest[W]) -> None:
        request.timer = None
        at_once = request.has_advanced and self._watchers.is_catching_up(request.reading)
        if at_once:
            if len(self._catching_up) >= CATCH_UPS_MAX:
                self._queued[request] = None
                return
            self._catching_up.add(request)
        request.sent_ms = self._clock.monotonic_ms()
        wait_ms = OTHER_REPLICA_WAIT_MS if request.address else WAIT_MS
        if request.failures:
            at_once, wait_ms = True, min(wait_ms, PROBE_WAIT_MS << (request.failures - 1))
        deadline_ms = request.sent_ms + wait_ms
        loop = asyncio.get_running_loop()

        def done(answer: tuple[str, Reply] | Failure) -> None:
            # Later, so that the other requests in this turn do not wait until all watchers are notified.
            loop.call_soon(self._take, request, answer)

        index, count = self.residue
        wanted = ChangesWanted(
            after=request.reading.after,
            shard_index=index,
            shard_count=count,
            bytes_max=ANSWER_BYTES_MAX,
            at_once=at_once,
            follows_splits=True,
        )
        request.call = WatchCall(self.table, index, Operation(kind=CHANGES, changes=wanted), deadline_ms, done)
        request.call.address = request.address
        self._dispatcher.submit_to_shards((request.call,))

    def _take(self, request: _FeedRequest[W], answer: tuple[str, Reply] | Failure) -> None:
        if self._requests.get(request.reading) is not request:
            return  # no watcher waits for it any more
        try:
            self._release(request)
            if isinstance(answer, Failure):
                self._failed(request, answer)
            else:
                address, reply = answer
                self._answered(request, address, reply.value)
        except Exception as error:  # without an end, the watches would be silent for ever
            get_logger("gateway.watches").error("a feed has failed", table=self.table.name, exc_info=error)
            self._end_all(UnexpectedError("this gateway failed to deliver a change: see its log"))

    def _answered(self, request: _FeedRequest[W], address: str, value: bytes) -> None:
        answer = ShardChanges.FromString(value)
        if answer.shard_index != self.residue[0] and not self._was_merged(request):
            request.address = ""
            self._retry(request, "", "its shard map is out of date")
            return
        self.is_failing, self._heard_ms = False, self._clock.monotonic_ms()
        if answer.compacted:
            request.too_old = positions.too_old(answer.compacted)
            request.replied.add(address)
            self._ask_another(request, address, request.too_old)
            return
        request.failures = 0
        request.too_old = None
        request.tried.clear()
        request.replied.clear()
        request.address = ""
        reading = request.reading
        changes: Sequence[Change] = answer.changes
        self._rate.add(len(changes))
        if is_of_namespace(self.table.name):
            changes = visible_changes(changes)
        request.has_advanced = answer.upto > reading.after
        batch = ChangeBatch(changes, len(value))
        updates, following = self._watchers.answered(reading, batch, max(answer.upto, reading.after))
        if following is None:
            del self._requests[reading]
        self._deliver(self, batch, updates)
        if reading not in self._requests:  # its watchers have joined another reading, or have left
            return
        if answer.HasField("split"):
            self._on_split(self, answer.split, self._finish(reading))
        else:
            now_ms = self._clock.monotonic_ms()
            has_more = answer.newest > answer.upto
            every_ms = FAST_EVERY_MS if self._rate.is_fast(now_ms) and not has_more else EVERY_MS
            every_ms = max(every_ms, len(self._watchers) // WATCHERS_PER_MS)
            self._send_after(request, request.sent_ms + every_ms - now_ms)

    def _was_merged(self, request: _FeedRequest[W]) -> bool:
        """Whether the shard is missing from a map that is newer than the reading. An older map may lack a new child,
        and sends its requests to the parent."""
        route = self._route()
        is_missing = route is None or route.shard_id != shard_name(self.table.table_id, self.residue[0])
        return is_missing and self._maps.asked_ms > request.began_ms

    def _route(self) -> Route | None:
        return self.table.route_at(self._maps.current, self.residue[0])

    def _failed(self, request: _FeedRequest[W], failure: Failure) -> None:
        """Ask again after a pause, or ask another replica, unless the table was dropped or the shard has been silent
        for too long. The positions of the watchers stay as they are."""
        gone = self.table.why_gone(self._maps.current)
        if gone is not None:
            self._end_all(gone)
            return
        is_busy = failure.code is KvCode.RATE_LIMITED  # it may be the only replica that knows the changes
        if (request.address and not is_busy) or failure.code is KvCode.INVALID_ARGUMENT:
            text = f"no replica of {failure.shard_id or 'a shard'} can return its changes: {failure.message}"
            address = request.address or failure.address
            if failure.fate is Fate.REPLIED:
                request.replied.add(address)
            self._ask_another(request, address, Unavailable(text))
            return
        if failure.cut_off:
            self._end_all(Unavailable(f"{failure.message}; resume there, from your last position"))
        else:
            self._retry(request, failure.shard_id, failure.message)

    def _retry(self, request: _FeedRequest[W], shard_id: str, reason: str) -> None:
        self._maps.refresh_soon()
        if is_down := self._is_down():
            self._heard_ms = self._clock.monotonic_ms()
        elif self._clock.monotonic_ms() - self._heard_ms >= SILENT_MS_MAX:
            shard = shard_id or f"a shard of table {self.table.name!r}"
            text = f"this gateway has had no answer from {shard} for {SILENT_MS_MAX // 1000} s ({reason})"
            self._end_all(Unavailable(f"{text}: resume at another gateway, from your last position"))
            return
        self.is_failing = not is_down
        request.failures += 1
        self._send_after(request, pause_ms(request.failures, 0.5))

    def _is_down(self) -> bool:
        """Whether a fresh map shows that the shard has lost its quorum."""
        current = self._maps.current
        route = self._route()
        if route is None or self._clock.monotonic_ms() - self._maps.asked_ms >= SILENT_MS_MAX:
            return False
        dead = {node.address for node in current.nodes.values() if node.status == DEAD}
        return 2 * len(dead.intersection(route.replicas)) >= len(route.replicas) > 0

    def _ask_another(self, request: _FeedRequest[W], address: str, why: ServiceError) -> None:
        """Retry the request at a replica that has not been tried.

        `address` cannot return these changes. If no other replica can, the watchers that need them end, with `why`
        unless a replica no longer knew the changes.
        """
        request.tried.add(address)
        route = self._route()
        replicas = route.candidates() if route is not None else ()
        request.address = next((replica for replica in replicas if replica not in request.tried), "")
        if request.address:
            self._send_after(request, EVERY_MS)
            return
        # The detector looks only now and then, so it may still miss a node that has just connected and replied.
        unheard = [replica for replica in replicas if replica not in request.replied]
        if request.too_old and (cut_off := self._dispatcher.partition.unreached(unheard)):
            request.too_old = None
            why = Unavailable(
                f"this gateway cannot reach {cut_off[0]}, which may have the changes",
                ErrorInfo(ErrorReason.NODE_UNREACHABLE),
            )
        for watcher in self._finish(request.reading):
            watcher.end(request.too_old or why)

    def _finish(self, reading: Reading[W]) -> list[W]:
        """End a reading. Returns the watchers at its position, which have left the feed."""
        self._abandon(reading)
        watchers, following = self._watchers.finish(reading)
        self._begin(following)
        return watchers

    def _end_all(self, error: ServiceError) -> None:
        for watcher in tuple(self._watchers):
            watcher.end(error)
