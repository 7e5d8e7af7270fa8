"""The commands with which a gateway creates, recopies, splits, shows and drops mirrors. Each is idempotent."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from math import gcd
from typing import Any, Final

from flotta_cluster.errors import ServiceError
from flotta_cluster.permissions import Right
from flotta_cluster.shard_map import ShardMap
from flotta_proto.flotta.mirror_pb2 import (
    CopyMirrorRequest,
    CreateMirrorRequest,
    DropMirrorRequest,
    LimitMirrorRequest,
    MirrorRequest,
    Progress,
    PromoteMirrorRequest,
    RejoinMirrorRequest,
    SetMirrorIndexesRequest,
    SourceTable,
)
from flotta_proto.flotta.mirror_pb2_grpc import MirrorsStub
from flotta_runtime.logging import get_logger

from flotta_gateway.coordinators import CoordinatorChannels
from flotta_gateway.core.mirror_failures import MirrorFailure, SourceDoubtful
from flotta_gateway.dispatch.call import Maps
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.dispatch.shard_calls import PinnedTable
from flotta_gateway.mirrors import rejoins
from flotta_gateway.mirrors.mirrored_indexes import method_to_set
from flotta_gateway.mirrors.replication.local_shard import LocalShard
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext
from flotta_gateway.mirrors.replication.source_checks import UNPROVEN, why_doubtful
from flotta_gateway.mirrors.replication.source_proofs import has_branched
from flotta_gateway.mirrors.replication.source_splits import can_follow_split, is_at_split, record_split
from flotta_gateway.mirrors.replication.table_mirror import TableMirror
from flotta_gateway.mirrors.replication.table_plan import (
    DROP_AFTER_MS,
    LocalMirror,
    Renewal,
    SourceTables,
    missing_mirrors,
    new_indexes,
    renewal_of,
    replacement_of,
)
from flotta_gateway.mirrors.replication.table_sources import ARMADA_CLUSTER_ID

COMMAND_TIMEOUT_MS: Final = 30_000
MAP_LOOK_MS: Final = 50
CREATED_AT_ONCE: Final = 16


class MirrorCommands:
    """`is_wanted` returns whether a table of the source is to be mirrored."""

    def __init__(
        self,
        parts: MirrorContext,
        maps: Maps,
        coordinators: CoordinatorChannels,
        is_wanted: Callable[[str], bool],
    ) -> None:
        self._parts = parts
        self._maps = maps
        self._coordinators = coordinators
        self._is_wanted = is_wanted
        # Dropped sources: when that was found, and the number of the mirror's copy then.
        self._dropped: dict[tuple[str, str], tuple[int, int]] = {}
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
        wanted = {source.name: source for source in (*missing.tables, *(one.source for one in proven.values()))}
        # Some at a time, so that the first mirrors are copied while others are made. Those that failed come last.
        some = sorted(wanted.values(), key=lambda source: source.name in self._failed)[:CREATED_AT_ONCE]
        problems = await asyncio.gather(*(self._create(cluster_id, one, current, proven.get(one.name)) for one in some))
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
                await self._run_command(MirrorsStub, "Rejoin", rejoin)
                return ""
            await self._check_unused(source, current)
            is_limited = source.HasField("anonymous") and source.anonymous < Right.ADMIN
            method = "CreateLimited" if is_limited else "Create"
            file_bytes = await self._parts.source.file_bytes(cluster_id, source.table_id)
            request = CreateMirrorRequest(cluster_id=cluster_id, source=source, file_bytes=file_bytes)
            await self._run_command(MirrorsStub, method, request)
        except (MirrorFailure, RequestFailed, ServiceError) as failure:
            return str(failure)
        return ""

    async def limit(self, table: TableMirror, permission: Right) -> bool:
        """Record what clients without a token may do at the source. Returns and raises the same as `give`."""
        request = LimitMirrorRequest(table_id=table.mirror.table.table_id, anonymous=permission)
        return await self._run_command(MirrorsStub, "Limit", request)

    async def give(self, table: TableMirror, there: SourceTables | None) -> bool:
        """Submit the command that a mirror needs now. Returns whether there was one. Raises a MirrorFailure,
        RequestFailed or ServiceError."""
        mirror = table.mirror
        if there is not None and mirror.of.table_id in there.dropped:
            return await self._handle_dropped_source(table, there)
        if there is not None and mirror.table.table_id in there.mirrored:
            return await self._end_loop(table, there)
        if there is not None:
            self._dropped.pop(_source_of(mirror), None)  # it has older disks: what it said does not count any more
        if await self.renew(table, there):
            return True
        if mirror.is_hidden and table.is_whole:
            return await self._run_command(MirrorsStub, "Show", MirrorRequest(table_id=mirror.table.table_id))
        if there is not None and (indexes := new_indexes(mirror, there)) is not None:
            request = SetMirrorIndexesRequest(table_id=mirror.table.table_id, indexes=indexes)
            return await self._run_command(MirrorsStub, method_to_set(indexes), request)
        return False

    async def _end_loop(self, table: TableMirror, there: SourceTables) -> bool:
        """Two clusters have made mirrors of each other's table at the same time, so neither takes writes. If no client
        has written there, one of the two becomes an ordinary table again. After a rejoin an operator decides: both may
        have rows, or the source's gateway may have a map from before its promotion."""
        mirror = table.mirror
        if mirror.of.first_copy:
            table.problem = "the source mirrors this table in turn: promote the one with the right rows with --unsafe"
            return False
        if self._maps.current.cluster_id > there.cluster_id:
            return False
        self._log.info("abandoning a mirror because its source mirrors this table", table=mirror.name)
        return await self._run_command(MirrorsStub, "Promote", PromoteMirrorRequest(name=mirror.name, unsafe=True))

    async def renew(self, table: TableMirror, there: SourceTables | None) -> bool:
        """Request a split or a new copy if the mirror cannot continue without one. Returns and raises the same as
        `give`."""
        mirror = table.mirror
        if (reason := table.forgotten) and not mirror.is_changing and not table.only_unsafe:
            self._log.info("copying a mirror from scratch", table=mirror.name, reason=reason)
            return await self._copy(table, Renewal("", 0))
        if there is not None and (renewal := renewal_of(mirror, there)) is not None:
            landed = await asyncio.gather(*(shard.local.progress() for shard in table.shards))
            positions = [one.progress for one in landed]
            # An operator's copy cannot begin while the shard counts differ, so this copy takes its place.
            is_ordered = not mirror.of.guarded and all(0 < at.copy < mirror.of.copy for at in positions)
            follows = can_follow_split(table, positions, renewal.num_shards)
            if follows and not is_at_split(table):
                table.awaits_split = True
                return False
            if not is_ordered:
                await self._check_source(mirror, positions, renewal.num_shards)
            if follows and not is_at_split(table):
                return False  # a shard has lost contact with the source meanwhile
            if follows and (count := await record_split(table)):
                self._log.info("splitting a mirror as its source has split", table=mirror.name, shards=count)
                return await self._copy(table, Renewal("", count), follows_split=True)
            return await self._renew(table, renewal, by_operator=is_ordered and not mirror.of.promotion)
        return False

    async def _handle_dropped_source(self, table: TableMirror, there: SourceTables) -> bool:
        """The source was dropped. The mirror is dropped as well: some time later, or at once while it is hidden. If the
        source has replaced it by then (`replacement_of`), the new table is copied. An operator who orders a new copy
        need not wait."""
        mirror = table.mirror
        now_ms = self._parts.clock.monotonic_ms()
        since_ms, copy = self._dropped.setdefault(_source_of(mirror), (now_ms, mirror.of.copy))
        if mirror.is_changing:
            return False
        left_ms = 0 if copy != mirror.of.copy or mirror.is_hidden else since_ms + DROP_AFTER_MS - now_ms
        heir = replacement_of(mirror, there)
        if left_ms > 0:
            table.is_source_gone = True
            end = "dropped here, too" if heir is None else "replaced by the new table that has its name there"
            table.problem = (
                f"the source has dropped this table, so it will be {end}, in {left_ms // 1000} s: promote it with "
                "--unsafe to keep it"
            )
            return False
        del self._dropped[_source_of(mirror)]
        if heir is not None:
            return await self._renew(table, heir)
        self._log.info("dropping a mirror because its source was dropped", table=mirror.name)
        cluster_id, source_id = _source_of(mirror)
        request = DropMirrorRequest(table_id=mirror.table.table_id, cluster_id=cluster_id, source_id=source_id)
        return await self._run_command(MirrorsStub, "Drop", request)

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
        return await self._run_command(MirrorsStub, "Copy", request)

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

    async def _check_source(self, mirror: LocalMirror, positions: Sequence[Progress], there: int) -> None:
        """Raise SourceDoubtful if the source's shards, of which it has `there` now, have gone back or were recovered
        unsafely since they were copied. Splits and merges keep the source's revisions, but they erase the `positions`
        of the shards here. Only their witnesses are left then, and an older storage node keeps none."""
        source_of = partial(self._parts.source.shard, mirror.of.cluster_id, mirror.of.table_id, mirror.name)
        sources = [source_of((index, there)) for index in range(there)]
        revisions = await asyncio.gather(*(source.revision() for source in sources))
        logs = await asyncio.gather(*(source.terms() for source in sources))
        shared = gcd(len(positions), there)
        for index, at in enumerate(positions):
            for other in range(index % shared, there, shared):  # the shards that may have keys of this one
                if doubt := why_doubtful(at, revisions[other]):
                    raise SourceDoubtful(doubt)
                if has_branched(at, (index, len(positions)), logs[other]):
                    raise SourceDoubtful(UNPROVEN)

    async def _run_command(self, stub: Callable[[Any], Any], method: str, request: Any) -> bool:
        """Returns once the command is carried out, and this gateway's map shows that or the deadline has passed. False:
        the coordinators had nothing to do."""
        deadline_ms = self._parts.clock.monotonic_ms() + COMMAND_TIMEOUT_MS
        answer = await self._coordinators.call(stub, method, request, deadline_ms)
        while self._maps.current.version < answer.map_version and self._parts.clock.monotonic_ms() < deadline_ms:
            self._maps.refresh_soon()
            await asyncio.sleep(MAP_LOOK_MS / 1000)
        return bool(answer.map_version)


def _source_of(mirror: LocalMirror) -> tuple[str, str]:
    """Tables of two clusters may have the same id."""
    return mirror.of.cluster_id, mirror.of.table_id
