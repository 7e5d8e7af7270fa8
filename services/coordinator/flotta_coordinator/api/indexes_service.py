"""`flotta.indexes.v1.Indexes`: create, drop and list the secondary indexes of a table."""

from __future__ import annotations

from collections.abc import Iterable

from flotta_cluster.errors import InvalidArgument, NotFound, Unfinished
from flotta_cluster.features import Feature
from flotta_cluster.indexes.definitions import (
    SECOND_EXTRACTION,
    check_definition,
    check_index_name,
    has_extended_fields,
    satisfies,
    without_state,
)
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta import indexes_pb2_grpc
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

from flotta_coordinator import wire
from flotta_coordinator.api import tables_service
from flotta_coordinator.core.commands.index_commands import CreateIndex, DeclareIndex, DropIndex
from flotta_coordinator.core.state import ClusterState, Table
from flotta_coordinator.member import Context, CoordinatorMember, MemberService, at_leader, reply_of, time_left_ms


class IndexesService(MemberService, indexes_pb2_grpc.IndexesServicer):
    """The coordinator's gRPC service that creates, drops and lists secondary indexes."""

    @at_leader()
    async def Create(self, request: pb.CreateIndexRequest, context: Context) -> pb.ChangeIndexResponse:
        return await self._create(request, context)

    @at_leader()
    async def CreateExtended(self, request: pb.CreateIndexRequest, context: Context) -> pb.ChangeIndexResponse:
        return await self._create(request, context)

    @at_leader(check=lambda request: check_index_name(request.name))
    async def Drop(self, request: pb.DropIndexRequest, context: Context) -> pb.ChangeIndexResponse:
        member = self._member
        table = await self._table(request.table, request.table_id, context)
        index = table.index_named(request.name)
        index_id = request.index_id or (index.id if index is not None else 0)
        done = reply_of(await member.pipeline.submit(DropIndex(table.table_id, index_id)))
        if index is None or index.spec.checks_writes:  # None: this may be a retry
            await tables_service.wait_for_nodes_to_follow(member, table.table_id, done, context)
            while member.leadership.require().indexes.of_index(member.store.state(), table, index_id):
                if time_left_ms(context) <= tables_service.ANSWER_MS:
                    raise Unfinished(f"{done.message}, but some shards still enforce it: retry to keep waiting")
                await member.leadership.require().wait_for_heartbeat(tables_service.LOOK_AGAIN_MS)
        return pb.ChangeIndexResponse(map_version=done.map_version)

    @at_leader(reads=True)
    async def List(self, request: pb.ListIndexesRequest, context: Context) -> pb.ListIndexesResponse:
        table = await self._table(request.table, "", context)
        reports = self._member.leadership.require().indexes
        state = self._member.store.state()
        response = pb.ListIndexesResponse(table_id=table.table_id)
        for index in table.indexes:
            definition = wire.index_definition(index)
            if index.became_strict:
                definition.strict = False
            listed = response.extended_indexes if has_extended_fields(definition) else response.indexes
            status = listed.add(index=definition, became_strict=index.became_strict)
            status.MergeFrom(reports.status(state, table, index))
        return response

    async def _create(self, request: pb.CreateIndexRequest, context: Context) -> pb.ChangeIndexResponse:
        member = self._member
        definition = without_state(request.index)
        check_definition(definition)
        table = await self._table(request.table, request.table_id, context)
        if request.index_id:
            return await self._declare(table, request.index_id, definition, context)
        omit_unusable_options(member, [definition])
        known = table.index_named(definition.name)
        if known is not None and not known.error and satisfies(wire.index_definition(known), definition):
            definition = wire.index_definition(known)
        else:
            definition.extraction = SECOND_EXTRACTION
        (spec,) = wire.index_specs([definition])
        command = CreateIndex(table.table_id, spec)
        return pb.ChangeIndexResponse(map_version=reply_of(await member.pipeline.submit(command)).map_version)

    async def _declare(
        self, table: Table, index_id: int, definition: IndexDefinition, context: Context
    ) -> pb.ChangeIndexResponse:
        member = self._member
        if not definition.strict and not definition.skips_invalid:
            raise InvalidArgument("index_id needs an index with strict or skips_invalid")
        command = DeclareIndex(table.table_id, index_id, definition.strict)
        if not tables_service.is_done(member, command):
            _check_feature(member, Feature.DECLARED_INDEXES)
        done = reply_of(await member.pipeline.submit(command))
        while command.strict and not self._is_enforced(table, index_id):
            if time_left_ms(context) <= tables_service.ANSWER_MS:
                raise Unfinished(f"{done.message}, but some shards do not enforce that yet: retry to keep waiting")
            await member.leadership.require().wait_for_heartbeat(tables_service.LOOK_AGAIN_MS)
        return pb.ChangeIndexResponse(map_version=done.map_version)

    def _is_enforced(self, table: Table, index_id: int) -> bool:
        reports = self._member.leadership.require().indexes.of_index(self._member.store.state(), table, index_id)
        return sum(report.strict for report in reports) == table.num_shards

    async def _table(self, name: str, table_id: str, context: Context) -> Table:
        await self._member.ready_session()
        table = (await self._member.fresh(context)).table_named(name)
        if table is None or table_id not in ("", table.table_id):
            raise NotFound(f"there is no table {name[:200]!r}")
        return table


def omit_unusable_options(member: CoordinatorMember, indexes: Iterable[IndexDefinition]) -> None:
    """Clears `skips_invalid` during an upgrade. That is safe: without it, a query that could miss a row raises."""
    if member.level() < Feature.DECLARED_INDEXES.level:
        for index in indexes:
            index.skips_invalid = False


def _check_feature(member: CoordinatorMember, feature: Feature) -> None:
    """The planner may move a shard to any node, so all must have the feature."""
    tables_service.check_coordinators(member, feature)
    tables_service.check_nodes(member, tables_service.living_nodes(member.store.state()), feature)


def has_restored_indexes(state: ClusterState) -> bool:
    return not any(index.is_building for table in state.tables.values() if table.restoring for index in table.indexes)
