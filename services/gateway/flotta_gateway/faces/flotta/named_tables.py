"""`flotta.tables.v1.Tables`: the gateway passes these requests on to the coordinators.

A request may arrive there twice if a connection breaks. So each create has a token by which the coordinators recognise
a retry, and each drop of a table that exists has the table's id. The gateway adds them if the client has sent none.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final
from uuid import uuid4

from flotta_cluster import previous_release
from flotta_cluster.errors import InvalidArgument, NotFound, RateLimited
from flotta_cluster.permissions import ALL_TABLES, Right
from flotta_cluster.tables.namespaces import any_table_name_fault
from flotta_cluster.tables.table_names import table_name_fault
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.flotta.tables_pb2_grpc import TablesServicer, TablesStub

from flotta_gateway.face_context import FaceContext

CALLS_MAX: Final = 64
RETRY_AFTER_MS: Final = 100


def checked(table: str) -> str:
    """The name of the table in a request. Raises InvalidArgument for an invalid one. Error messages repeat the name, in
    a batch once for each item, so it must be short."""
    fault = table_name_fault(table)
    if fault:
        raise InvalidArgument(f"table {fault}")
    return table


def _checked_any(table: str) -> str:
    """Like `checked`, but the table may belong to a namespace."""
    if fault := any_table_name_fault(table):
        raise InvalidArgument(f"table {fault}")
    return table


def _older(method: str) -> Any:
    """A superseded form of CreateWithOptions or Alter; see `previous_release.py`."""

    async def serve(self: FlottaTablesService, request: Any, context: Any) -> Any:
        if method.startswith("Create"):
            return await self.CreateWithOptions(previous_release.create_request(method, request), context)
        return await self.Alter(previous_release.alter_request(request), context)

    return serve


class CoordinatorProxy:
    """Base of services that pass requests on to the coordinators."""

    _stub: type

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self._open = 0

    async def _ask(self, method: str, request: Any, context: Any) -> Any:
        """Send a request to the coordinators. Only a few run at a time, because any client may send them."""
        if self._open >= CALLS_MAX:
            raise RateLimited(
                f"{CALLS_MAX} requests about tables are open on this gateway", retry_after_ms=RETRY_AFTER_MS
            )
        self._open += 1
        try:
            return await self._gateway.coordinators.call(
                self._stub, method, request, self._gateway.deadline_ms(context)
            )
        finally:
            self._open -= 1


class FlottaTablesService(CoordinatorProxy, TablesServicer):
    """The gateway's gRPC service that passes requests to manage tables on to the coordinators."""

    _stub = TablesStub

    Create = _older("Create")
    CreateWithTags = _older("CreateWithTags")
    CreateGrowing = _older("CreateGrowing")
    CreateInZone = _older("CreateInZone")
    SetOptions = _older("SetOptions")
    SetGrow = _older("SetGrow")
    SetLeaderZone = _older("SetLeaderZone")

    async def CreateWithOptions(self, request: pb.CreateWithOptionsRequest, context: Any) -> pb.CreateTableResponse:
        self._gateway.permissions.caller().require(Right.ADMIN, ALL_TABLES, "")
        if not request.table.token:
            request.table.token = uuid4().hex
        response: pb.CreateTableResponse = await self._ask("CreateWithOptions", request, context)
        return response

    async def Drop(self, request: pb.DropTableRequest, context: Any) -> pb.DropTableResponse:
        if not request.table_id:
            listed: pb.ListTablesResponse = await self._ask(
                "List", pb.ListTablesRequest(name=_checked_any(request.name)), context
            )
            if not listed.tables:
                self._gateway.permissions.caller().require(Right.READ, "", request.name)
                return await self._drop(request, context)  # answers NotFound, but only after an earlier drop has ended
            request.table_id = listed.tables[0].table_id
            self._gateway.permissions.caller().require(Right.ADMIN, request.table_id, request.name)
            with suppress(NotFound):  # dropped meanwhile, perhaps by an attempt whose answer was lost
                return await self._drop(request, context)
            return pb.DropTableResponse(table_id=request.table_id)
        self._gateway.permissions.caller().require(Right.ADMIN, request.table_id, request.name or request.table_id)
        return await self._drop(request, context)

    async def _drop(self, request: pb.DropTableRequest, context: Any) -> pb.DropTableResponse:
        response: pb.DropTableResponse = await self._ask("Drop", request, context)
        return response

    async def Alter(self, request: pb.AlterTableRequest, context: Any) -> pb.SetTableOptionsResponse:
        name = _checked_any(request.name)
        permissions = self._gateway.permissions
        if not permissions.is_open:  # the coordinators are asked, because the map of this gateway may be late
            listed: pb.ListTablesResponse = await self._ask("List", pb.ListTablesRequest(name=name), context)
            table_id = listed.tables[0].table_id if listed.tables else ALL_TABLES
            permissions.caller().require(Right.ADMIN, table_id, name)
        response: pb.SetTableOptionsResponse = await self._ask("Alter", request, context)
        return response

    async def List(self, request: pb.ListTablesRequest, context: Any) -> pb.ListTablesResponse:
        """The tables that the client may read."""
        response: pb.ListTablesResponse = await self._ask("List", request, context)
        permissions = self._gateway.permissions
        response.tables_hidden = False
        if not permissions.is_open:
            shown = [table for table in response.tables if permissions.may(Right.READ, table.table_id)]
            # With a name, the flag would reveal that this table exists.
            response.tables_hidden = not request.name and len(shown) < len(response.tables)
            del response.tables[:]
            response.tables.extend(shown)
        return response
