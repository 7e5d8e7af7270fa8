"""Promotes a mirror to an ordinary table. Each phase may be retried, by this gateway or another.

1. If the promotion is planned, the source is made read-only, and each shard reaches the source's newest revision and
   imports its request ids. Most ids are imported while the source still takes writes. Armada cannot be made read-only:
   an operator has to stop the writes there. Then the coordinators are notified that the promotion cannot be cancelled
   any more.
2. Each shard logs that its mirror has ended, unless clients wrote to it before it could follow the source.
   No step lands after that.
3. The coordinators remove the mark, and nodes take writes of clients, unless the table is read-only.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from flotta_cluster.errors import KvCode, PreconditionFailed, ServiceError
from flotta_cluster.indexes.definitions import definitions_of
from flotta_proto.flotta.mirror_pb2 import (
    CommitMirrorRequest,
    MirrorRequest,
    Progress,
    RequestIds,
    SetMirrorIndexesRequest,
    Step,
)
from flotta_proto.flotta.mirror_pb2_grpc import MirrorsStub
from flotta_proto.flotta.tables_pb2 import SetTableOptionsResponse
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, MirrorOf

from flotta_gateway.coordinators import CoordinatorChannels
from flotta_gateway.core.mirror_failures import MovedOn, SourceDoubtful
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.mirrors.mirrored_indexes import offered_indexes
from flotta_gateway.mirrors.replication.coordinator_calls import COMMAND_TIMEOUT_MS
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext
from flotta_gateway.mirrors.replication.shard_supervisor import MirrorShard
from flotta_gateway.mirrors.replication.table_mirror import TableMirror
from flotta_gateway.mirrors.replication.table_plan import SourceTables
from flotta_gateway.mirrors.replication.table_proofs import all_or_first_failure

REACH_MS: Final = 60_000


class MirrorPromotion:
    """One promotion of a mirror to an ordinary table. `own_id` is the id of this cluster."""

    def __init__(
        self, parts: MirrorContext, coordinators: CoordinatorChannels, table: TableMirror, own_id: str
    ) -> None:
        self._parts = parts
        self._coordinators = coordinators
        self._table = table
        self._own_id = own_id
        self._reached = 0  # shards that have all changes of the source
        self._source = SetTableOptionsResponse()  # the source, before the shards fetched its last changes

    async def run(self, there: SourceTables | None) -> None:
        """Run the remaining phases of the promotion.

        `there`: the tables of the source's cluster, if it answers. Raises a MirrorFailure, RequestFailed or
        ServiceError; then the next attempt resumes.
        """
        table, of = self._table, self._table.mirror.of  # a later one may be of another promotion
        if of.promotion == MirrorOf.PLANNED:
            # An earlier release may have ended shards of a cancelled promotion. They lack the newest changes.
            if of.began or not await self._has_ended():
                table.follow()
                await self._catch_up(there)
            if of.began:  # otherwise it cannot be cancelled
                await self._commit(of)
        table.promotion = "stopping replication on the shards"
        table.leave()
        is_loop = there is not None and not of.first_copy and table.mirror.table.table_id in there.mirrored
        await asyncio.gather(*(self._end(shard, is_loop=is_loop) for shard in table.shards))
        table.promotion = "enabling writes on the nodes"
        request = MirrorRequest(table_id=table.mirror.table.table_id, first_copy=of.first_copy)
        await self._coordinators.call(MirrorsStub, "Finish", request, self._in(COMMAND_TIMEOUT_MS))

    async def _has_ended(self) -> bool:
        """Whether a shard has ended its mirror, so that there is no way back."""
        landed = await asyncio.gather(*(shard.local.progress() for shard in self._table.shards))
        return any(result.progress.ended_ms for result in landed)

    async def _catch_up(self, there: SourceTables | None) -> None:
        table = self._table
        of = self._table.mirror.of
        if there is None:
            raise PreconditionFailed("the source does not answer, so it cannot be made read-only")
        source = there.source_of(table.mirror)
        if there.has_dropped(table.mirror):
            raise SourceDoubtful("the source has dropped this table: promote it with --unsafe to keep its rows")
        if source is None:
            raise PreconditionFailed("the source does not list this table, so it cannot be made read-only")
        await table.trust.check()
        if source.HasField("indexes"):  # if this cluster refuses them, the source keeps taking writes
            await self._set_indexes(offered_indexes(source.indexes))
        table.promotion = "copying the source's request ids"
        cursors = await all_or_first_failure(self._import_ids(shard, b"", until_end=False) for shard in table.shards)
        table.promotion = "making the source read-only"
        deadline_ms = self._in(COMMAND_TIMEOUT_MS)
        self._source = await self._parts.source.forbid_writes(of.cluster_id, source.name, self._own_id, deadline_ms)
        await self._set_indexes(definitions_of(self._source.table.options))
        self._report_reached()
        await all_or_first_failure(
            self._reach_end(shard, cursor) for shard, cursor in zip(table.shards, cursors, strict=True)
        )

    async def _set_indexes(self, indexes: Sequence[IndexDefinition]) -> None:
        if indexes or self._table.mirror.indexes:
            request = SetMirrorIndexesRequest(table_id=self._table.mirror.table.table_id, indexes=indexes)
            await self._coordinators.call(MirrorsStub, "SetIndexes", request, self._in(COMMAND_TIMEOUT_MS))

    async def _commit(self, of: MirrorOf) -> None:
        table = self._table
        request = CommitMirrorRequest(table_id=table.mirror.table.table_id, began=of.began, has_request_ids=True)
        request.moved_at = self._source.table.options.moved_at
        request.options.CopyFrom(self._source.moved_options)  # not decoded: the coordinators refuse unknown ones
        table.is_committed = True  # the map may show it before the answer comes
        try:
            await self._coordinators.call(MirrorsStub, "Commit", request, self._in(COMMAND_TIMEOUT_MS))
        except ServiceError:
            table.is_committed = False
            raise

    async def _reach_end(self, shard: MirrorShard, cursor: bytes) -> None:
        revision = await shard.source.revision()
        await shard.reach(revision, None, self._in(REACH_MS))
        await self._import_ids(shard, cursor, until_end=True)
        self._reached += 1
        self._report_reached()

    async def _import_ids(self, shard: MirrorShard, cursor: bytes, *, until_end: bool) -> bytes:
        """Copy the source's request ids from a cursor on, and return where to continue. Without `until_end`, those
        that are recorded meanwhile may be left, because a busy source could record them faster than they are copied."""
        async with self._parts.importing:
            page = await self._import_page(shard, cursor)
            began_ms = page.time_ms
            while page.more and (until_end or not page.records or page.records[-1].recorded_ms <= began_ms):
                page = await self._import_page(shard, page.next)
            return page.next

    async def _import_page(self, shard: MirrorShard, cursor: bytes) -> RequestIds:
        page = await shard.source.request_ids(cursor)
        await shard.local.import_ids(page)
        return page

    def _report_reached(self) -> None:
        count = len(self._table.shards)
        self._table.promotion = f"{self._reached} of {count} shards have all changes of the source"

    async def _end(self, shard: MirrorShard, *, is_loop: bool) -> None:
        try:
            before = (await shard.local.progress()).progress
        except RequestFailed as refused:
            if refused.failure.code is KvCode.PRECONDITION_FAILED:
                return  # clients wrote to the shard before it could become a mirror's, so it never takes a step
            raise
        if before.ended_ms:
            return
        if before.copy > self._table.mirror.of.copy:  # the table may have been promoted, and have rejoined since
            raise MovedOn("this gateway does not know the newest copy yet")
        if not before.copy:
            before = Progress(copy=self._table.mirror.of.copy)
        after = Progress()
        after.CopyFrom(before)
        after.ended_ms = 1  # the node writes the shard's time
        step = Step(before=before, after=after, num_shards=len(self._table.shards), source_is_mirror=is_loop)
        if not (await shard.local.take(step)).progress.ended_ms:
            raise MovedOn("another gateway is still copying rows")

    def _in(self, ms: int) -> float:
        return self._parts.clock.monotonic_ms() + ms
