"""`flotta.tables.v1.StagedTables`, by which gateways restore tables: a table is created beside the old one, if there is
one, filled, and gets its name. Restores by the admin service do not use it."""

from __future__ import annotations

from flotta_cluster.errors import Unfinished
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.flotta import tables_pb2_grpc

from flotta_coordinator.api.tables_service import (
    wait_for_free_name,
    wait_for_leaders,
)
from flotta_coordinator.core.commands import table_commands
from flotta_coordinator.core.tables.staged_tables import staged
from flotta_coordinator.core.tables.table_transitions import drop_progress
from flotta_coordinator.member import (
    Context,
    TableCreatingService,
    at_leader,
    reply_of,
    time_left_ms,
)


class StagedTablesService(TableCreatingService, tables_pb2_grpc.StagedTablesServicer):
    """The gRPC service by which gateways restore a table: it is created hidden, filled, and then gets its name."""

    @at_leader()
    async def Stage(self, request: pb.StageTableRequest, context: Context) -> pb.CreateTableResponse:
        member = self._member
        command = table_commands.StageTable(request.name, request.token, request.revision, self._replicas)
        await member.ready_session()
        done = reply_of(await member.pipeline.submit(command)).message
        return await wait_for_leaders(member, staged(member.store.state(), request.name), request.name, done, context)

    @at_leader()
    async def Replace(self, request: pb.StagedTableRequest, context: Context) -> pb.StagedTableResponse:
        member = self._member
        command = table_commands.ReplaceTable(request.table_id)
        await member.ready_session()
        table = (await member.fresh(context)).tables.get(request.table_id)
        if table is not None and member.store.state().table_named(table.stands_for) is None:
            await wait_for_free_name(member, table.stands_for, context)  # an operator may just have dropped it
        reply_of(await member.pipeline.submit(command))
        give_up_ms = member.clock.monotonic_ms() + time_left_ms(context)
        while (staged := member.store.state().tables.get(request.table_id)) is not None and staged.stands_for:
            if not await member.store.changed(give_up_ms - member.clock.monotonic_ms()):
                name = staged.stands_for
                raise Unfinished(f"{name} is being replaced: {drop_progress(member.store.state(), name)}")
        return pb.StagedTableResponse(map_version=member.store.state().map_version)

    @at_leader()
    async def Unstage(self, request: pb.StagedTableRequest, context: Context) -> pb.StagedTableResponse:
        member = self._member
        command = table_commands.UnstageTable(request.table_id)
        await member.ready_session()
        done = reply_of(await member.pipeline.submit(command))
        return pb.StagedTableResponse(map_version=done.map_version)
