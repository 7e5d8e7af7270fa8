"""The mirrors of this cluster, as one gateway sees them.

Every few seconds, the gateway asks for the tables of the source, and compares them with the mirrors on the map. Of all
gateways with the same `mirror_source`, one copies each table; for a while it may be two, which does no harm. The others
check its progress only while writes of their clients wait for it, and copy too if it is stalled then.

`gone_sources.py` says when a mirror is removed, `replication/table_trust.py` when it stops because its source may
have lost rows, and `replication/kept_rows.py` how it keeps the rows that it replaces.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final

from flotta_cluster.change_rate import ChangeRate
from flotta_cluster.permissions import Right
from flotta_proto.flotta.gateways_pb2 import Gateway
from flotta_proto.flotta.mirror_pb2 import MirrorStatus, RejoinMirrorRequest, SourceTable
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_proto.kvdb.coordinator_pb2 import MirrorOf
from flotta_runtime.clock import Clock
from flotta_runtime.logging import get_logger

from flotta_gateway.coordinators import CoordinatorChannels
from flotta_gateway.core.mirror_failures import NotReached, SourceLost
from flotta_gateway.dispatch.call import Maps
from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.mirrors.mirror_commands import MirrorCommands
from flotta_gateway.mirrors.open_mirrors import (
    closed_unless_known,
    locks_out_anonymous,
    new_limit,
    open_mirrors_problem,
    source_permission,
)
from flotta_gateway.mirrors.promotion import MirrorPromotion
from flotta_gateway.mirrors.replication.coordinator_calls import CoordinatorCalls
from flotta_gateway.mirrors.replication.kept_rows import Keeping
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext
from flotta_gateway.mirrors.replication.source_splits import is_at_split
from flotta_gateway.mirrors.replication.source_throttle import SourceThrottle
from flotta_gateway.mirrors.replication.table_list_poller import TableListPoller
from flotta_gateway.mirrors.replication.table_mirror import TEXT_CHARS_MAX, TableMirror, problems_in
from flotta_gateway.mirrors.replication.table_plan import (
    LocalMirror,
    SourceTables,
    able,
    gateways_of_source,
    mirrors_of,
    owner_of,
    unmirrored,
)
from flotta_gateway.mirrors.replication.table_sources import ARMADA_CLUSTER_ID, SourceId, TableSource
from flotta_gateway.mirrors.replication.table_trust import Failures
from flotta_gateway.settings import GatewaySettings

ROUND_MS: Final = 5_000
SOON_MS: Final = 100  # the next round, after one that has changed something
LOOK_MS: Final = 250  # how often a round may begin early, because something has changed here or at the source
NEWS_MS: Final = 500  # shortest time between rounds that begin because of the source
SPLIT_LOOK_MS: Final = 50  # how often a write looks for a shard that the source has, and the mirror does not have yet
DESCRIBE_MS: Final = 4_000
TENDED_AT_ONCE: Final = 100  # in one step of the event loop
COMMANDS_MAX: Final = 16  # that are given at a time

MirrorCommand = Callable[[TableMirror, SourceTables | None], Awaitable[bool]]


class Mirrors:
    """Runs this gateway's share of the cluster's mirrors, and reports their state.

    All deadlines are in the gateway's monotonic milliseconds. `gateways` gives those of this cluster, and this
    one first. `spawn` runs a task of the gateway.
    """

    def __init__(
        self,
        settings: GatewaySettings,
        source: TableSource,
        dispatcher: Dispatcher,
        maps: Maps,
        coordinators: CoordinatorChannels,
        gateways: Callable[[], Sequence[Gateway]],
        clock: Clock,
        jitter: Callable[[], float],
        spawn: Callable[[str, Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self.source_name = settings.source_name
        self._source = source
        self._has_token = bool(settings.source_token())
        self._described: SourceTables | None = None  # the source's last answer
        self._poller = TableListPoller(source, clock)
        self._maps = maps
        self._gateways = gateways
        self._clock = clock
        self._coordinators = coordinators
        shared = ChangeRate(clock.monotonic_ms()), SourceThrottle(clock)
        keeping = Keeping(settings.mirror_keep, CoordinatorCalls(coordinators, maps, clock), maps, dispatcher, clock)
        self._parts = MirrorContext(
            source, dispatcher, clock, jitter, spawn, *shared, keeping=keeping if settings.mirror_keep else None
        )
        self._commands = MirrorCommands(self._parts, maps, coordinators, settings.mirrors_table)
        self._command_slots = asyncio.Semaphore(COMMANDS_MAX)
        self._tables: dict[str, TableMirror] = {}  # by the mirror's id
        self._promotions: dict[str, tuple[int, asyncio.Task[None]]] = {}  # by the mirror's id, with their kind
        self._creating: asyncio.Task[None] | None = None
        self._rivals: set[str] = set()  # that divided the tables in the last round
        self._has_news = False  # the mirrors have changed since the last round
        self._seen: object = None  # the map to which the next one belongs
        self._mirrors: dict[str, LocalMirror] = {}  # by the mirror's id

    @property
    def source_lost(self) -> bool:
        return self._poller.is_lost

    @property
    def source_problem(self) -> str:
        """Why nothing can be mirrored: the source is lost, or is this cluster. Empty if there is no such problem."""
        return self._poller.problem

    # For writes of clients

    async def ask(self, mirror_table_id: str, shard_index: int, request: Operation, deadline_ms: float) -> Reply:
        """The answer of a mirror's source to one request. A request with a key goes to the shard of the key. Number,
        shard, epoch and deadline of `request` are not used. Raises SourceLost."""
        self._sync_with_map()
        mirror = self._mirrors.get(mirror_table_id)
        if mirror is None:
            raise SourceLost(False, f"table {mirror_table_id} is no longer a mirror")
        return await self._source.ask(SourceId.of(mirror.of), shard_index, request, deadline_ms)

    async def reach(
        self, mirror_table_id: str, shard_index: int, revision: int, deadline_ms: float, key: bytes | None = None
    ) -> int:
        """Wait until a shard here has everything up to the source's `revision`. Returns a revision of the local shard
        that shows it. While all rows are copied from scratch, a `key` that was copied already is enough. Raises
        NotReached.

        The wait continues across splits within one copy: a shard splits only once it has all earlier changes, so its
        children have them too. After a new copy, one shard says nothing about the keys that it has given away."""
        self._sync_with_map()
        first = mirror = self._mirrors.get(mirror_table_id)
        while first is not None and mirror is not None and mirror.of.copy == first.of.copy:
            table = self._table(mirror)
            if shard_index < mirror.num_shards:
                try:
                    return await table.shards[shard_index].reach(revision, key, deadline_ms)
                except NotReached:
                    if self._tables.get(mirror_table_id) is table:
                        raise
            elif self._clock.monotonic_ms() + SPLIT_LOOK_MS < deadline_ms:
                await asyncio.sleep(SPLIT_LOOK_MS / 1000)
            else:
                break
            self._sync_with_map()
            mirror = self._mirrors.get(mirror_table_id)
        raise NotReached("the table is no longer a mirror, or its shards are being split or merged")

    # For operators

    def statuses(self) -> list[MirrorStatus]:
        """The mirrors that this gateway copies, and the tables that it cannot mirror."""
        source = self.source_name
        silent_ms = self._poller.silent_ms
        rejoins = self._commands.rejoins
        statuses = [table.status(source, silent_ms) for table in self._followed()]
        for name, problem in self._commands.refused.items():
            statuses.append(
                MirrorStatus(name=name, source=source, problem=problem[:TEXT_CHARS_MAX], rejoin=rejoins.get(name))
            )
        return sorted(statuses, key=lambda status: status.name)

    def is_absent(self, name: str) -> bool:
        """Whether a table of the source cannot be created here."""
        return name in self._commands.absent

    def problems(self) -> list[str]:
        """A few sentences, as the coordinators take few from each gateway. A table that is not mirrored is no
        problem."""
        own = [f"mirrors: {self._poller.problem[:TEXT_CHARS_MAX]}"] if self._poller.problem else []
        mirrors = [(table.mirror.name, table.trouble) for table in self._followed()]
        return [*own, *problems_in(sorted(mirrors))]

    def open_problem(self) -> str:
        """The problem of the mirrors that this gateway copies and that are more open than their sources, if any."""
        mirrors = (table.mirror for table in self._followed())
        local = self._parts.dispatcher.permissions.anonymous().permission_on
        return open_mirrors_problem(mirrors, lambda mirror: self._source_permission(mirror, self._described), local)

    def _followed(self) -> list[TableMirror]:
        """The mirrors that this gateway copies. Another may have replaced or removed one since the last round."""
        self._sync_with_map()
        return [table for table in self._tables.values() if table.is_followed]

    def _source_permission(self, mirror: LocalMirror, there: SourceTables | None) -> Right | None:
        if locks_out_anonymous(self._poller.refusal, has_token=self._has_token):
            return Right.NONE
        return source_permission(mirror, there)

    # The work

    async def run(self) -> None:
        """Create, follow, show, drop and promote mirrors, until cancelled."""
        while True:
            if not self._maps.current.version:  # this gateway has just started
                await asyncio.sleep(SOON_MS / 1000)
                continue
            began_ms = self._clock.monotonic_ms()
            has_changed = False
            try:
                has_changed = await self._round()
            except Exception as error:  # existing mirrors keep replicating
                get_logger("gateway.mirrors").error("checking the mirrors failed", exc_info=error)
            next_ms = self._clock.monotonic_ms() + SOON_MS if has_changed else began_ms + ROUND_MS
            if not has_changed:
                self._poller.poll_until(next_ms, self._source_ids())
            while (left_ms := next_ms - self._clock.monotonic_ms()) > 0:
                await asyncio.sleep(min(LOOK_MS, left_ms) / 1000)
                self._sync_with_map()
                has_rivals = able(gateways_of_source(self._gateways(), self.source_name)) != self._rivals
                if self._has_news or has_rivals or self._is_any_to_show() or self._is_any_to_split():
                    self._poller.stop()
                    break
                if self._clock.monotonic_ms() - began_ms >= NEWS_MS and self._poller.has_changed():
                    break

    async def close(self) -> None:
        self._poller.stop()
        if self._creating is not None:
            self._creating.cancel()
        await self._source.close()

    async def _round(self) -> bool:
        """Returns whether the coordinators have changed something."""
        self._sync_with_map()
        self._has_news = False
        ids = self._source_ids()
        until_ms = self._clock.monotonic_ms() + DESCRIBE_MS
        there = await self._poller.tables(ids, self._maps.current.cluster_id, until_ms)
        self._described = there or self._described
        rivals = gateways_of_source(self._gateways(), self.source_name)
        own = rivals[0].gateway_id
        self._rivals = able(rivals)
        tended = []
        async with asyncio.TaskGroup() as group:
            for number, mirror in enumerate(self._mirrors.values(), start=1):
                if not number % TENDED_AT_ONCE:
                    await asyncio.sleep(0)  # yield to client requests
                if self._mirrors.get(mirror.table.table_id) != mirror:
                    continue  # the map has changed meanwhile, and the next round is soon
                table = self._table(mirror)
                table.note_listing(there)
                if owner_of(mirror.table.table_id, rivals) == own:
                    tended.append(group.create_task(self._reconcile(table, there)))
                elif table.is_followed:
                    table.leave()
        has_changed = any(task.result() for task in tended)
        if there is not None:
            self._sync_with_map()
            new = unmirrored(there, self._mirrors.values())
            mine = [new_table for new_table in new if owner_of(new_table.table_id, rivals) == own]
            if self._creating is None or self._creating.done():
                self._creating = asyncio.create_task(self._create(there.cluster_id, mine))
        return has_changed

    async def _create(self, cluster_id: str, new: Sequence[SourceTable]) -> None:
        """Tables may wait long for their leaders. Promotions do not wait for that."""
        if self._has_token:  # without a token, this cluster can do only what any client of the source can
            new = [closed_unless_known(source) for source in new]
        try:
            self._has_news |= await self._commands.create_missing(cluster_id, new, self._maps.current)
        except Exception as error:  # the next round tries again
            get_logger("gateway.mirrors").error("mirrors could not be created", exc_info=error)

    def _source_ids(self) -> list[SourceId]:
        return [SourceId.of(mirror.of) for mirror in self._mirrors.values()]

    async def _reconcile(self, table: TableMirror, there: SourceTables | None) -> bool:
        """Follow a mirror, and submit the command that it needs. Returns whether there was one."""
        mirror = table.mirror
        table.awaits_split = False
        is_of_source = there is None or there.cluster_id == mirror.of.cluster_id
        if mirror.of.promotion != MirrorOf.NONE:  # its last problem is reported until it ends or has another one
            return await self._promote(table, there if is_of_source else None)
        table.clear_problem()
        table.rejoin = None
        if there is not None and not is_of_source:
            self._note_other_cluster(table, there)
            return False
        if not mirror.is_changing:
            table.follow()
        if (limit := new_limit(mirror, self._source_permission(mirror, there))) is not None:
            return await self._run_command(lambda table, _: self._commands.limit(table, limit), table, there)
        has_changed = await self._run_command(self._commands.give, table, there)
        if there is not None and table.file_bytes is None and table.is_in_first_copy:
            table.file_bytes = await self._source.file_bytes(mirror.of.cluster_id, mirror.of.table_id)
        return has_changed

    def _note_other_cluster(self, table: TableMirror, there: SourceTables) -> None:
        """The source was restored into a new cluster, for example. An operator decides whose rows count."""
        mirror = table.mirror
        source = there.by_name.get(mirror.name) if there.cluster_id != ARMADA_CLUSTER_ID else None
        if source is not None and self._has_token:
            source = closed_unless_known(source)
        table.leave()
        table.is_followed = table.is_source_gone = True
        table.rejoin = RejoinMirrorRequest(table_id=mirror.table.table_id, cluster_id=there.cluster_id, source=source)
        last = "drop it" if source is None else "replace its rows with `flotta mirror rejoin`"
        table.problem = (
            f"mirror_source is cluster {there.cluster_id} now, and this table follows cluster "
            f"{mirror.of.cluster_id}: correct the setting, promote the mirror with --unsafe, or {last}"
        )

    async def _run_command(self, give: MirrorCommand, table: TableMirror, there: SourceTables | None) -> bool:
        async with self._command_slots:
            try:
                return await give(table, there)
            except Failures as failure:
                table.fail(failure)
            except Exception as error:  # the other mirrors are tended
                get_logger("gateway.mirrors").error("a mirror command failed", exc_info=error)
                table.problem = "this gateway failed to submit a command for it: see its log"
            return False

    async def _promote(self, table: TableMirror, there: SourceTables | None) -> bool:
        """Continue a promotion. A planned one first needs a copy of all rows if the source has split, for example.
        Returns whether that was ordered."""
        mirror = table.mirror
        table.is_followed = True
        table_id = mirror.table.table_id
        kind, running = self._promotions.get(table_id, (MirrorOf.NONE, None))
        if running is not None and kind != mirror.of.promotion and not table.is_committed:
            running.cancel()  # an operator has given the source up meanwhile
            running = None
        if running is None:
            table.clear_problem()
        if mirror.is_changing or (running is not None and not running.done()):
            return False
        if mirror.of.promotion == MirrorOf.PLANNED and await self._run_command(self._commands.prepare, table, there):
            return True
        self._sync_with_map()
        if self._mirrors.get(table_id) != mirror:
            return False  # it was cancelled meanwhile, for example
        work = self._promoted(table, there)
        self._promotions[table_id] = mirror.of.promotion, self._parts.spawn(f"promotion of {table_id}", work)
        return False

    async def _promoted(self, table: TableMirror, there: SourceTables | None) -> None:
        try:
            await MirrorPromotion(self._parts, self._coordinators, table, self._maps.current.cluster_id).run(there)
        except Failures as failure:
            table.fail(failure)

    def _is_any_to_show(self) -> bool:
        return any(
            table.mirror.is_hidden and table.is_followed and table.is_whole and not table.problem
            for table in self._tables.values()
        )

    def _is_any_to_split(self) -> bool:
        return any(table.awaits_split and is_at_split(table) for table in self._tables.values())

    def _table(self, mirror: LocalMirror) -> TableMirror:
        table_id = mirror.table.table_id
        known = self._tables.get(table_id)
        if known is None or not known.is_same(mirror):
            earlier, known = known, TableMirror(self._parts, mirror)
            self._tables[table_id] = known
            if earlier is not None:
                known.take_over(earlier)
        known.update(mirror)
        return known

    def _sync_with_map(self) -> None:
        """Learn which mirrors there are now."""
        current = self._maps.current
        if current is self._seen:
            return
        self._seen = current
        known = self._mirrors
        self._mirrors = mirrors_of(current)
        if self._mirrors == known:
            return
        self._has_news = True
        for table_id, mirror in self._mirrors.items():
            if table_id in self._tables and not self._tables[table_id].has_source_of(mirror):
                self._tables[table_id].clear_problem()
            if mirror.of.promotion == MirrorOf.NONE and table_id in self._promotions:
                self._promotions.pop(table_id)[1].cancel()  # as an operator has cancelled it
                self._tables[table_id].promotion = ""
        for table_id in self._tables.keys() - self._mirrors.keys():
            self._tables.pop(table_id).close()
            if table_id in self._promotions:  # another gateway has completed it, and the source may rejoin
                self._promotions.pop(table_id)[1].cancel()
