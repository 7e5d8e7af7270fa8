"""Opens, checks and ends the watches of this gateway."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NoReturn

from flotta_cluster.change_rate import ChangeRate
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import HistoryCompacted, KvCode, RateLimited, ServiceError, Unavailable
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.request_limits import SNAPSHOT_IDLE_MS, VALUE_BYTES_MAX
from flotta_proto.flotta.storage_pb2 import ShardSplit
from flotta_proto.flotta.watch_pb2 import ProveRequest, ShardProof, WatchRequest
from flotta_runtime.security.credentials import PRESENTED
from flotta_runtime.single_flight import Spawn

from flotta_gateway.core.scans import Residue
from flotta_gateway.dispatch.call import Presented
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.dispatch.shard_calls import PinnedTable
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner
from flotta_gateway.watches import positions
from flotta_gateway.watches.backpressure import Holds
from flotta_gateway.watches.delivery import Delivery
from flotta_gateway.watches.feeds import Feed
from flotta_gateway.watches.messages import position_message
from flotta_gateway.watches.present_rows import PAGE_ROWS, PresentRows
from flotta_gateway.watches.proofs import ProofRequest
from flotta_gateway.watches.revision_lookup import RevisionLookup
from flotta_gateway.watches.slow_watchers import SlowWatchers
from flotta_gateway.watches.watcher import Watcher, Writer

LOOK_MS: Final = 1_000  # how often the permission and the table of a watch are checked
LOOKS: Final = 10  # in this time, so that many watches do not hold up requests
REMIND_MS: Final = 8_000  # a watch without changes is sent its positions after this time
RETRY_AFTER_MS: Final = 1_000
_STOPPING: Final = "this gateway is stopping: resume at another one, from your last position"


class Watches:
    """All watches of this gateway. `spawn` runs a task of the gateway."""

    def __init__(self, routing: Routing, scanner: Scanner, watches_max: int, spawn: Spawn) -> None:
        self.routing = routing
        self.scanner = scanner
        self.clock = clock = routing.clock
        self._permissions = routing.dispatcher.permissions
        self._max = watches_max
        self._rate = ChangeRate(clock.monotonic_ms())
        self._newest = RevisionLookup(routing, spawn)
        self.memory = routing.dispatcher.reply_memory
        self.holds = Holds(self._permissions, self.memory, clock)
        self.delivery = Delivery(self.holds, self.memory, clock)
        self.open_count = 0
        self._open: dict[Watcher, None] = {}
        self._feeds: dict[tuple[PinnedTable, Residue], Feed[Watcher]] = {}
        self._unseen: list[Watcher] = []  # the watches that this round of looks has not come to
        self._looking: asyncio.TimerHandle | None = None
        self._is_stopping = False
        self.compacted = 0
        self.slow = SlowWatchers()

    async def serve(self, request: WatchRequest, deadline_ms: float, writer: Writer) -> NoReturn:
        """Write the serialised responses of a watch, until its client leaves or a ServiceError or RequestFailed is
        raised. `deadline_ms` is for its beginning."""
        after = request.after if request.HasField("after") else None
        given = positions.revisions_of(after) if after is not None else None
        if self._is_stopping:
            raise Unavailable(_STOPPING, ErrorInfo(ErrorReason.STOPPING))
        if self.open_count >= self._max:
            raise RateLimited(f"{self._max} watches are open on this gateway", retry_after_ms=RETRY_AFTER_MS)
        self.open_count += 1
        watcher: Watcher | None = None
        try:
            watcher = await self._opened(request, deadline_ms, writer)
            if request.present:
                newest = given = await self._send_present(watcher, deadline_ms)
            else:
                if after is not None:
                    positions.check_origin(after, self.routing.maps.current.cluster_id, watcher.table)
                newest = await self._newest.of(watcher.table)
                if given is not None:
                    positions.check_reached(given, newest, follows_splits=request.follows_splits)
            watcher.check()
            revisions = given or newest
            self._follow(watcher, revisions, {index: revision for (index, _), revision in newest.items()})
            first = position_message(revisions, self.routing.maps.current.cluster_id, watcher.table.table_id)
            self.delivery.send((watcher,), (first,))
            await watcher.run()
        except HistoryCompacted:
            self.compacted += 1
            raise
        finally:
            # This may run while the task is being closed, so it awaits nothing.
            self.open_count -= 1
            if watcher is not None:
                del self._open[watcher]
                self._forget(watcher)

    async def prove(self, request: ProveRequest, deadline_ms: float) -> list[ShardProof]:
        """Raises a ServiceError or RequestFailed."""
        after = positions.revisions_of(request.after)
        table = await self._admitted(request.table or DEFAULT_TABLE, deadline_ms)
        positions.check_origin(request.after, self.routing.maps.current.cluster_id, table)
        return await ProofRequest(self.routing.dispatcher, table, request.prefix, deadline_ms).prove(after)

    async def _admitted(self, name: str, deadline_ms: float) -> PinnedTable:
        """The table, if the caller may read it. Counts one request."""
        await self.routing.shards(name, deadline_ms)  # raises an error for a missing table
        routes = self.routing.maps.current.table(name)
        if routes is None:
            raise Unavailable(f"table {name!r} is being dropped", ErrorInfo(ErrorReason.TABLE_DROPPING))
        self._permissions.admit_reader(PRESENTED.get(), routes.table_id, name, self.clock.monotonic_ms())
        return PinnedTable(name, routes.table_id)

    async def _opened(self, request: WatchRequest, deadline_ms: float, writer: Writer) -> Watcher:
        """A watcher that follows no feed yet."""
        table = await self._admitted(request.table or DEFAULT_TABLE, deadline_ms)
        presented = PRESENTED.get()
        watcher = Watcher(
            table, request.prefix, presented, writer, self.memory, self._forget, follows_splits=request.follows_splits
        )
        self._open[watcher] = None
        self._schedule_sweep()
        return watcher

    async def _send_present(self, watcher: Watcher, deadline_ms: float) -> dict[Residue, int]:
        """Send the present rows, as fast as the client and all limits allow. Returns their revisions."""
        present = PresentRows(self.routing, self.scanner, watcher.table, watcher.prefix)
        try:
            await present.open(deadline_ms)
            while not present.are_sent:
                await watcher.flush()
                if watcher.is_held(None):
                    await self._wait(watcher)
                else:
                    await self._send_page(watcher, present)
            return present.revisions
        finally:
            present.close()

    async def _send_page(self, watcher: Watcher, present: PresentRows) -> None:
        """Read the next page, and send it unless the watcher gets a hold. A rate-limited read is retried for as long as
        the nodes keep an unread snapshot."""
        budget = self.holds.budget_of(watcher)
        until_ms = self.clock.monotonic_ms() + SNAPSHOT_IDLE_MS
        rows_max = PAGE_ROWS if budget is None else min(PAGE_ROWS, budget.keys_per_second() or 1)
        while True:
            try:
                message = await present.next_message(rows_max, partial(self.delivery.admit_page, watcher))
                break
            except RateLimited:  # scans lack memory, so rows are large: do not read one that cannot be sent
                if self.clock.monotonic_ms() >= until_ms:
                    raise
                if not self.delivery.has_memory_for_page(watcher, VALUE_BYTES_MAX):
                    return
            except RequestFailed as failed:
                if failed.failure.code is not KvCode.RATE_LIMITED or self.clock.monotonic_ms() >= until_ms:
                    raise
            await self._wait(watcher)
        watcher.check()
        if message:
            self.delivery.send((watcher,), (message,))

    async def _wait(self, watcher: Watcher) -> None:
        """Wait before the next page. The watch has no position yet, so an empty message shows that it is alive."""
        if self.clock.monotonic_ms() - watcher.sent_ms >= REMIND_MS:
            self.delivery.send((watcher,), (b"",))
        await watcher.flush()
        await watcher.sleep(RETRY_AFTER_MS)

    def _follow(self, watcher: Watcher, revisions: Mapping[Residue, int], newest: Mapping[int, int]) -> None:
        """Deliver all changes after these positions, from the next step of the event loop on. The caller sends the
        positions before that."""
        table = watcher.table
        deliver = self.delivery.deliver
        feeds = {}
        for residue, revision in revisions.items():
            feed = self._feeds.get((table, residue))
            if feed is None:
                feed = Feed(table, residue, self.routing, self._rate, deliver, self._split)
                self._feeds[table, residue] = feed
            feed.members += 1
            feeds[feed] = revision
        watcher.follow(feeds, newest)

    def _split(self, feed: Feed[Watcher], split: ShardSplit, watchers: Sequence[Watcher]) -> None:
        """Move watchers that were sent all changes before a split to the shards that have its keys now."""
        revisions = positions.after_split(feed.residue, split)
        following = []
        for watcher in watchers:
            if watcher.follows_splits:
                watcher.drop(feed)
                self._release(feed)
                self._follow(watcher, revisions, {})
                following.append(watcher)
            else:
                watcher.end(positions.changed_shards())
        self.delivery.send(following, (position_message(revisions),))

    def _forget(self, watcher: Watcher) -> None:
        for feed in watcher.close():
            self._release(feed)

    def _release(self, feed: Feed[Watcher]) -> None:
        feed.members -= 1
        if not feed.members:
            del self._feeds[feed.table, feed.residue]

    def stop(self) -> None:
        """End all watches, and refuse new ones."""
        self._is_stopping = True
        if self._looking is not None:
            self._looking.cancel()
        self.holds.stop()
        for watcher in tuple(self._open):
            watcher.end(Unavailable(_STOPPING, ErrorInfo(ErrorReason.STOPPING)))

    def _schedule_sweep(self) -> None:
        if self._looking is None and not self._is_stopping:
            self._looking = asyncio.get_running_loop().call_later(LOOK_MS / LOOKS / 1000, self._sweep)

    def _sweep(self) -> None:
        """End the watches whose table was dropped, whose client has lost its permission, or that have waited too long
        for memory. Send the silent ones their positions. Each look is at a part of the watches."""
        self._looking = None
        if not self._unseen:
            self._unseen = list(self._open)
        size = len(self._open) // LOOKS + 1
        part, self._unseen = self._unseen[:size], self._unseen[size:]
        now_ms = self.clock.monotonic_ms()
        current = self.routing.maps.current
        errors: dict[tuple[PinnedTable, Presented], ServiceError | None] = {}
        silent: dict[tuple[tuple[Residue, int], ...], list[Watcher]] = {}
        for watcher in part:
            seen = (watcher.table, watcher.presented)
            if seen not in errors:
                errors[seen] = watcher.table.why_gone(current) or self._why_refused(watcher)
            if (error := errors[seen] or self.holds.overdue(watcher, now_ms)) is not None:
                watcher.end(error)
            elif watcher.is_paused:
                self.slow.saw_paused(watcher.table.name, self._permissions.name_of(watcher.presented), now_ms)
            elif now_ms - watcher.sent_ms >= REMIND_MS and (reached := watcher.positions()):
                silent.setdefault(tuple(reached.items()), []).append(watcher)
        for known, watchers in silent.items():
            self.delivery.send(watchers, (position_message(dict(known)),))
        if self._open:
            self._schedule_sweep()

    def _why_refused(self, watcher: Watcher) -> ServiceError | None:
        table = watcher.table
        try:
            self._permissions.check_reader(watcher.presented, table.table_id, table.name)
        except ServiceError as error:
            return error
        return None
