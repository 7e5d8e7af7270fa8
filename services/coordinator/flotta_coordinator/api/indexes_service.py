"""`flotta.indexes.v1.Indexes`: create, drop and list the secondary indexes of a table."""

from __future__ import annotations

from flotta_cluster.errors import NotFound, Unfinished
from flotta_cluster.indexes.definitions import check_index_name
from flotta_cluster.requests.request_kinds import INDEX_ENTRIES
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta import indexes_pb2_grpc

from flotta_coordinator.api import tables_service, wire
from flotta_coordinator.core.commands.index_commands import CreateIndex, DropIndex
from flotta_coordinator.core.state import ClusterState, Table
from flotta_coordinator.member import Context, CoordinatorMember, MemberService, at_leader, reply_of, time_left_ms


class IndexesService(MemberService, indexes_pb2_grpc.IndexesServicer):
    @at_leader()
    async def Create(self, request: pb.CreateIndexRequest, context: Context) -> pb.ChangeIndexResponse:
        (spec,) = wire.index_specs([request.index])
        command = CreateIndex((await self._table(request.table, request.table_id, context)).table_id, spec)
        if not tables_service.is_done(self._member, command):
            check_index_level(self._member)
        return pb.ChangeIndexResponse(map_version=reply_of(await self._member.pipeline.submit(command)).map_version)

    @at_leader(check=lambda request: check_index_name(request.name))
    async def Drop(self, request: pb.DropIndexRequest, context: Context) -> pb.ChangeIndexResponse:
        member, table = self._member, await self._table(request.table, request.table_id, context)
        index = table.index_named(request.name)
        index_id = request.index_id or (index.id if index is not None else 0)
        done = reply_of(await member.pipeline.submit(DropIndex(table.table_id, index_id)))
        if index is None or index.spec.unique:  # None: this may be a retry
            await tables_service.wait_for_nodes_to_follow(member, table.table_id, done, context)
            while member.leadership.require().indexes.of_index(member.store.state(), table, index_id):
                if time_left_ms(context) <= tables_service.ANSWER_MS:
                    raise Unfinished(f"{done.message}, but some shards still enforce it: retry to keep waiting")
                await member.leadership.wait_turn(tables_service.LOOK_AGAIN_MS)
        return pb.ChangeIndexResponse(map_version=done.map_version)

    @at_leader(reads=True)
    async def List(self, request: pb.ListIndexesRequest, context: Context) -> pb.ListIndexesResponse:
        table = await self._table(request.table, "", context)
        reports, state = self._member.leadership.require().indexes, self._member.store.state()
        response = pb.ListIndexesResponse(table_id=table.table_id)
        for index in table.indexes:
            response.indexes.add(index=wire.index_definition(index)).MergeFrom(reports.status(state, table, index))
        return response

    async def _table(self, name: str, table_id: str, context: Context) -> Table:
        await self._member.ready_session()
        table = (await self._member.fresh(context)).table_named(name)
        if table is None or table_id not in ("", table.table_id):
            raise NotFound(f"there is no table {name[:200]!r}")
        return table


def check_index_level(member: CoordinatorMember) -> None:
    """The planner may move a shard to any node, so all must know indexes."""
    tables_service.check_coordinators(member, *INDEX_ENTRIES)
    tables_service.check_nodes(member, tables_service.living_nodes(member.store.state()), *INDEX_ENTRIES)


def has_restored_indexes(state: ClusterState) -> bool:
    return not any(index.is_building for table in state.tables.values() if table.restoring for index in table.indexes)
