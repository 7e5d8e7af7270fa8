"""The commands with which a gateway creates, recopies, splits, shows and removes mirrors. Each is idempotent."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import PreconditionFailed, ServiceError
from flotta_cluster.permissions import Right
from flotta_cluster.shard_map import ShardMap
from flotta_proto.flotta.mirror_pb2 import (
    CopyMirrorRequest,
    CreateMirrorRequest,
    DropMirrorRequest,
    LimitMirrorRequest,
    MirrorRequest,
    NoteSourceRequest,
    Progress,
    PromoteMirrorRequest,
    RejoinMirrorRequest,
    SetAsideRequest,
    SetMirrorIndexesRequest,
    SourceTable,
)
from flotta_runtime.logging import get_logger

from flotta_gateway.coordinators import CoordinatorChannels
from flotta_gateway.core.mirror_failures import MirrorFailure, MirrorStalled, SourceDoubtful
from flotta_gateway.dispatch.call import Maps
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.dispatch.shard_calls import PinnedTable
from flotta_gateway.mirrors import rejoins
from flotta_gateway.mirrors.gone_sources import Absence, Fate, judge
from flotta_gateway.mirrors.replication.coordinator_calls import CoordinatorCalls
from flotta_gateway.mirrors.replication.local_shard import Landed, LocalShard
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext
from flotta_gateway.mirrors.replication.source_splits import can_follow_split, is_at_split, record_split
from flotta_gateway.mirrors.replication.table_mirror import Gone, TableMirror
from flotta_gateway.mirrors.replication.table_plan import (
    LocalMirror,
    Renewal,
    SourceTables,
    missing_mirrors,
    new_indexes,
    renewal_of,
    replacement_of,
)
from flotta_gateway.mirrors.replication.table_sources import ARMADA_CLUSTER_ID

CREATED_AT_ONCE: Final = 16


class MirrorCommands:
    """Sends the coordinators the commands that create and change mirrors.

    `is_wanted` returns whether a table of the source is to be mirrored.
    """

    def __init__(
        self,
        parts: MirrorContext,
        maps: Maps,
        coordinators: CoordinatorChannels,
        is_wanted: Callable[[str], bool],
    ) -> None:
        self._parts = parts
        self._maps = maps
        self._calls = CoordinatorCalls(coordinators, maps, parts.clock)
        self._is_wanted = is_wanted
        self._failed: dict[str, str] = {}  # tables whose mirror could not be created → why
        self.refused: dict[str, str] = {}  # tables of the source that cannot be mirrored → why
        self.absent: set[str] = set()  # those of them of which this cluster has no table at all
        self.rejoins: dict[str, RejoinMirrorRequest] = {}  # for those of them that an operator may let rejoin
        self._log = get_logger("gateway.mirrors")

    async def create_missing(self, cluster_id: str, own: Sequence[SourceTable], current: ShardMap) -> bool:
        """Create mirrors of some tables in `own`, which have none yet. Returns whether one was created."""
        missing = missing_mirrors(own, current, self._is_wanted)
        possible, obstacles = self._possible_rejoins(cluster_id, own, current)
        proven = {
            name: request
            for name, request in possible.items()
            if (table := current.table(name))
            and rejoins.is_proven(request.source, cluster_id, table, current.cluster_id)
        }
        wanted = {source.name: source for source in (*missing.tables, *(proof.source for proof in proven.values()))}
        # Some at a time, so that the first mirrors are copied while others are made. Those that failed come last.
        some = sorted(wanted.values(), key=lambda source: source.name in self._failed)[:CREATED_AT_ONCE]
        problems = await asyncio.gather(
            *(self._create(cluster_id, table, current, proven.get(table.name)) for table in some)
        )
        outcomes = {source.name: problem for source, problem in zip(some, problems, strict=True)}
        self._failed = {
            name: problem for name, problem in (self._failed | outcomes).items() if problem and name in wanted
        }
        refused = {name: problem for name, problem in missing.refused.items() if name not in proven} | self._failed
        self.rejoins = {name: request for name, request in possible.items() if name in refused and name not in proven}
        advised = {name: f"{refused[name]}; {rejoins.ADVICE}" for name in self.rejoins}
        blocked = {name: problem for name, problem in obstacles.items() if name in refused}
        unfit = {name: problem for name, problem in self._parts.source.unfit.items() if self._is_wanted(name)}
        self.refused = refused | advised | blocked | unfit
        self.absent = {name for name in self.refused if current.table(name) is None}
        return "" in problems

    def _possible_rejoins(
        self, cluster_id: str, sources: Sequence[SourceTable], current: ShardMap
    ) -> tuple[dict[str, RejoinMirrorRequest], dict[str, str]]:
        """For the tables that exist here, by name: the requests that would let them rejoin, and why others cannot.
        Armada's rows have no versions, so those of a table that took its rows would repeat."""
        possible = {}
        obstacles = {}
        if cluster_id != ARMADA_CLUSTER_ID:
            for source in sources:
                table = current.table(source.name)
                if table is None or not table.initialised or not self._is_wanted(source.name):
                    continue
                anonymous = self._parts.dispatcher.permissions.anonymous().permission_on(table.table_id)
                if obstacle := rejoins.obstacle(source, table.table_id, anonymous):
                    obstacles[source.name] = obstacle
                else:
                    request = RejoinMirrorRequest(table_id=table.table_id, cluster_id=cluster_id, source=source)
                    possible[source.name] = request
        return possible, obstacles

    async def _create(
        self, cluster_id: str, source: SourceTable, current: ShardMap, rejoin: RejoinMirrorRequest | None
    ) -> str:
        """Returns why the mirror could not be created; empty if it was. `rejoin`: one that is proven safe."""
        try:
            if rejoin is not None:
                await self._run_command("Rejoin", rejoin)
                return ""
            await self._check_unused(source, current)
            file_bytes = await self._parts.source.file_bytes(cluster_id, source.table_id)
            request = CreateMirrorRequest(cluster_id=cluster_id, source=source, file_bytes=file_bytes)
            await self._run_command("Create", request)
        except (MirrorFailure, RequestFailed, ServiceError) as failure:
            return str(failure)
        return ""

    async def limit(self, table: TableMirror, permission: Right) -> bool:
        """Record what clients without a token may do at the source. Returns and raises the same as `give`."""
        request = LimitMirrorRequest(table_id=table.mirror.table.table_id, anonymous=permission)
        return await self._run_command("Limit", request)

    async def give(self, table: TableMirror, there: SourceTables | None) -> bool:
        """Submit the command that a mirror needs now. Returns whether there was one. Raises a MirrorFailure,
        RequestFailed or ServiceError."""
        if await self._record_trust(table, there):
            return True
        if table.mirror.of.replacing_copy and table.mirror.uid and await self._end_replacement(table):
            return True
        return await self._give(table, there)

    async def prepare(self, table: TableMirror, there: SourceTables | None) -> bool:
        """Submit the command that a planned promotion needs first. Returns and raises the same as `give`."""
        table.trust.watch()
        return await self._record_trust(table, there) or await self._renew_if_needed(table, there)

    async def _record_trust(self, table: TableMirror, there: SourceTables | None) -> bool:
        """Record that the mirror has stopped, or that the source has proved itself and still lists the table."""
        if table.trust.doubt:
            return await self._note_source(table, rolled_back=True)
        is_listed = there is not None and there.source_of(table.mirror) is not None
        return is_listed and await self._note_source(table, rolled_back=False)

    async def _give(self, table: TableMirror, there: SourceTables | None) -> bool:
        mirror = table.mirror
        if there is not None and there.has_dropped(mirror):
            return await self._handle_gone_source(table, there)
        if there is not None and mirror.table.table_id in there.mirrored:
            return await self._end_loop(table, there)
        if there is not None and there.has_lost(mirror):
            return await self._handle_gone_source(table, there)
        if there is not None:
            table.gone = None  # it has older disks: what it said does not count any more
        if await self._renew_if_needed(table, there):
            return True
        if mirror.is_hidden and table.is_whole:
            return await self._run_command("Show", MirrorRequest(table_id=mirror.table.table_id))
        source = None if there is None else there.source_of(mirror)
        is_verified = source is not None and table.is_current and source.num_shards == mirror.num_shards
        if source is not None and is_verified and await self._note_source(table, rolled_back=False, uid=source.uid):
            return True
        if there is not None and (indexes := new_indexes(mirror, there)) is not None:
            await table.trust.check()  # the list of tables may be the first answer that comes from older disks
            request = SetMirrorIndexesRequest(table_id=mirror.table.table_id, indexes=indexes)
            return await self._run_command("SetIndexes", request)
        return False

    async def _end_loop(self, table: TableMirror, there: SourceTables) -> bool:
        """Two clusters have made mirrors of each other's table at the same time, so neither takes writes. If neither
        has rows, one of the two becomes an ordinary table again. Otherwise an operator decides: this cluster may have
        disks from before its promotion, which the source has rejoined since. After a rejoin here, the source's gateway
        may also have a map from before its own promotion."""
        mirror = table.mirror
        if mirror.of.first_copy or table.trust.is_stopped or await table.proofs.has_any_row():
            table.problem = "the source mirrors this table in turn: promote the one with the right rows with --unsafe"
            return False
        if self._maps.current.cluster_id > there.cluster_id:
            return False
        self._log.info("abandoning a mirror because its source mirrors this table", table=mirror.name)
        return await self._run_command("Promote", PromoteMirrorRequest(name=mirror.name, unsafe=True))

    async def _renew_if_needed(self, table: TableMirror, there: SourceTables | None) -> bool:
        """Request a split or a new copy if the mirror cannot continue without one. Returns and raises the same as
        `give`."""
        mirror = table.mirror
        if table.trust.is_stopped:
            return False
        if (reason := table.forgotten) and not mirror.is_changing and not table.only_unsafe:
            self._log.info("copying a mirror from scratch", table=mirror.name, reason=reason)
            return await self._copy(table, Renewal("", 0))
        if there is not None and (renewal := renewal_of(mirror, there)) is not None:
            landed = await asyncio.gather(*(shard.local.progress() for shard in table.shards))
            positions = [result.progress for result in landed]
            # An operator's copy cannot begin while the shard counts differ, so this copy takes its place.
            is_ordered = _is_ordered(mirror, landed)
            follows = can_follow_split(table, positions, renewal.num_shards)
            if follows and not is_at_split(table):
                table.awaits_split = True
                return False
            if not is_ordered:
                await _check_resharded(table, landed, renewal.num_shards)
            if follows and not is_at_split(table):
                return False  # a shard has lost contact with the source meanwhile
            if follows and (count := await record_split(table)):
                self._log.info("splitting a mirror as its source has split", table=mirror.name, shards=count)
                return await self._copy(table, Renewal("", count), follows_split=True)
            if renewal.num_shards % mirror.num_shards and _is_half_replaced(mirror, landed):
                # A merged shard would have rows of both tables, which no source can prove. So all are replaced again.
                renewal = Renewal(mirror.of.table_id, renewal.num_shards, mirror.of.source_uid)
            return await self._renew(table, renewal, by_operator=is_ordered and not mirror.of.promotion)
        return False

    async def _note_source(self, table: TableMirror, *, rolled_back: bool, uid: int = 0) -> bool:
        """Record what the map does not say yet, so that it outlives this gateway. A mirror that an earlier release
        created learns its source's uid like this."""
        mirror = table.mirror
        if not mirror.uid:
            uid = 0
        if rolled_back == mirror.of.rolled_back and (not uid or mirror.of.source_uid):
            return False
        request = NoteSourceRequest(table_id=mirror.table.table_id, copy=mirror.of.copy)
        request.rolled_back = rolled_back
        request.source_uid = uid
        try:
            return await self._run_command("NoteSource", request)
        except PreconditionFailed as refusal:
            if refusal.info.reason != ErrorReason.UPGRADE_REQUIRED:
                raise
            return False  # the next round tries again, and a stop binds this gateway meanwhile

    async def _end_replacement(self, table: TableMirror) -> bool:
        """Record that no shard has rows of the old table. Another gateway may not have saved those it replaced."""
        of = table.mirror.of
        landed = await asyncio.gather(*(shard.local.progress() for shard in table.shards))
        if any(shard.progress.copy < of.replacing_copy for shard in landed):
            return False
        request = NoteSourceRequest(table_id=table.mirror.table.table_id, copy=of.copy, replaced=True)
        request.rolled_back = of.rolled_back
        request.saved = all(shard.saved_for == of.replacing_copy for shard in table.shards)
        return await self._run_command("NoteSource", request)

    async def _handle_gone_source(self, table: TableMirror, there: SourceTables) -> bool:
        """The source does not list the mirror's table (`gone_sources.py`)."""
        mirror = table.mirror
        now_ms = self._parts.clock.monotonic_ms()
        is_dropped = there.has_dropped(mirror)
        if table.gone is None or table.gone.is_dropped != is_dropped:
            table.gone = Gone(now_ms, mirror.of.copy, is_dropped)
        is_overruled = mirror.of.copy != table.gone.copy and not mirror.of.guarded
        absence = Absence(now_ms - table.gone.since_ms, is_overruled, table.trust.is_stopped)
        fate, table.problem = judge(mirror, there, absence)
        table.is_source_gone = bool(table.problem)
        if fate is Fate.STOP and not mirror.of.source_uid:  # a later drop of another table may show this one's id
            return await self._note_source(table, rolled_back=True)
        if fate is Fate.REPLACE and (heir := replacement_of(mirror, there)) is not None:
            return await self._renew(table, heir)
        return fate is Fate.REMOVE and await self._remove(table)

    async def _remove(self, table: TableMirror) -> bool:
        of = table.mirror.of
        request = DropMirrorRequest(table_id=table.mirror.table.table_id, cluster_id=of.cluster_id)
        request.source_id = of.table_id
        keeping = self._parts.keeping
        if keeping is None:
            self._log.info("dropping a mirror because its source was dropped", table=table.mirror.name)
            return await self._run_command("Drop", request)
        self._log.info("setting a mirror aside because its source was dropped", table=table.mirror.name)
        landed = await asyncio.gather(*(shard.local.progress() for shard in table.shards))
        revision = max(shard.revision for shard in landed)
        return await self._run_command(
            "SetAside", SetAsideRequest(mirror=request, keep_ms=keeping.keep_ms, revision=revision)
        )

    async def _renew(self, table: TableMirror, renewal: Renewal, *, by_operator: bool = False) -> bool:
        mirror = table.mirror
        self._log.info("copying a mirror from scratch", table=mirror.name, reason="its source has changed")
        return await self._copy(table, renewal, by_operator=by_operator)

    async def _copy(
        self, table: TableMirror, renewal: Renewal, *, by_operator: bool = False, follows_split: bool = False
    ) -> bool:
        mirror = table.mirror
        request = CopyMirrorRequest(table_id=mirror.table.table_id, copy=mirror.of.copy, **renewal._asdict())
        request.whole = table.is_whole
        request.by_operator = by_operator
        request.follows_split = follows_split
        request.known_shards = mirror.num_shards
        return await self._run_command("Copy", request)

    async def _check_unused(self, source: SourceTable, current: ShardMap) -> None:
        """Raise if clients may have written to the table that is to become a mirror."""
        present = current.table(source.name)
        if present is None:
            return
        known = PinnedTable(source.name, present.table_id)
        for index in range(present.num_shards):
            landed = await LocalShard(self._parts.dispatcher, known, index, self._parts.clock).progress()
            if landed.progress != Progress():
                raise MirrorFailure("it was a mirror before, and clients may have written to it since")

    async def _run_command(self, method: str, request: Any) -> bool:
        """Returns once the command is carried out. False: the coordinators had nothing to do."""
        return bool((await self._calls.run(method, request)).map_version)


async def _check_resharded(table: TableMirror, landed: Sequence[Landed], source_shards: int) -> None:
    """Stop the mirror, and raise MirrorStalled, if a source with another number of shards may have lost rows."""
    copy = table.mirror.of.copy
    try:
        await table.proofs.check_resharded(landed, source_shards)
    except SourceDoubtful as failure:
        if copy == table.mirror.of.copy:
            table.trust.stop(failure.message)
        raise MirrorStalled(failure.message) from failure


def _is_ordered(mirror: LocalMirror, landed: Sequence[Landed]) -> bool:
    """Whether an operator has requested a copy that no shard has begun."""
    return not mirror.of.guarded and all(0 < shard.progress.copy < mirror.of.copy for shard in landed)


def _is_half_replaced(mirror: LocalMirror, landed: Sequence[Landed]) -> bool:
    """Whether some shards have rows of the table that the source has replaced, and others those of its successor."""
    copies = [shard.progress.copy for shard in landed]
    return min(copies) < mirror.of.replacing_copy <= max(copies)
