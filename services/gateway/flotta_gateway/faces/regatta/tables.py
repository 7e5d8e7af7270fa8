"""`regatta.v1.Tables`: the coordinators create and drop tables. When Create returns, all shards of the table have
leaders. A gateway that does not know the table yet asks for a newer map before it refuses a request."""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from uuid import uuid4

from flotta_cluster.errors import AlreadyExists, InvalidArgument, NotFound
from flotta_cluster.permissions import ALL_TABLES, Right
from flotta_cluster.tables.table_names import table_name_fault
from flotta_proto.flotta import tables_pb2 as flotta
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.regatta import regatta_pb2 as pb
from flotta_proto.regatta.regatta_pb2_grpc import TablesServicer

from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.regatta.armada_errors import NO_TABLE, OF_LEADERS, Unimplemented, armada_errors
from flotta_gateway.faces.regatta.table_access import TableAccess
from flotta_gateway.faces.regatta.tokens import check_token


class RegattaTablesService(TablesServicer):
    """Armada's gRPC service that creates, deletes and lists tables."""

    def __init__(self, gateway: FaceContext, access: TableAccess) -> None:
        self._gateway = gateway
        self._access = access
        self._token = gateway.settings.regatta_tables_token

    async def Create(self, request: pb.CreateTableRequest, context: Any) -> pb.CreateTableResponse:
        check_token(context, self._token, self._gateway.permissions)
        if self._gateway.settings.mirrors_all:
            raise Unimplemented(OF_LEADERS.format("Create"))
        if not request.name:
            raise InvalidArgument("name must be set")
        if fault := table_name_fault(request.name):
            raise InvalidArgument(f"name {fault}")
        self._gateway.permissions.caller().require(Right.ADMIN, ALL_TABLES, "")
        order = flotta.CreateWithOptionsRequest(table=flotta.CreateTableRequest(name=request.name, token=uuid4().hex))
        try:
            made: flotta.CreateTableResponse = await self._ask("CreateWithOptions", order, context)
        except AlreadyExists:
            raise InvalidArgument("table already exists") from None
        return pb.CreateTableResponse(id=made.table.table_id[1:])

    async def Delete(self, request: pb.DeleteTableRequest, context: Any) -> pb.DeleteTableResponse:
        check_token(context, self._token, self._gateway.permissions)
        if self._gateway.settings.mirrors_all or self._access.is_mirror(request.name):
            raise Unimplemented(OF_LEADERS.format("Delete"))
        if not request.name:
            raise InvalidArgument("name must be set")
        matching = [table for table in await self._tables(context, request.name) if table.name == request.name]
        if not matching:
            self._gateway.permissions.caller().require(Right.READ, "", request.name)
            raise InvalidArgument(NO_TABLE)
        self._gateway.permissions.caller().require(Right.ADMIN, matching[0].table_id, request.name)
        order = flotta.DropTableRequest(name=request.name, table_id=matching[0].table_id)
        with suppress(NotFound):  # dropped meanwhile, perhaps by an attempt whose answer was lost
            await self._ask("Drop", order, context)
        return pb.DeleteTableResponse()

    async def List(self, request: pb.ListTablesRequest, context: Any) -> pb.ListTablesResponse:
        check_token(context, self._token, self._gateway.permissions)
        permissions = self._gateway.permissions
        tables = [listed for listed in await self._tables(context) if permissions.may(Right.READ, listed.table_id)]
        return pb.ListTablesResponse(tables=[pb.TableInfo(name=table.name, id=table.table_id[1:]) for table in tables])

    async def _tables(self, context: Any, name: str = "") -> list[flotta.Table]:
        """The tables that these clients see if they may read them, in the order of their names."""
        listed: flotta.ListTablesResponse = await self._ask("List", flotta.ListTablesRequest(name=name), context)
        return [table for table in listed.tables if self._access.is_shown(table.name)]

    async def _ask(self, method: str, request: Any, context: Any) -> Any:
        with armada_errors():
            return await self._gateway.coordinators.call(
                TablesStub, method, request, self._gateway.deadline_ms(context)
            )
