"""`flotta.indexes.v1`: the coordinators manage indexes, and a query is a scan of positions instead of keys.

The gateway checks the values of a query against the definition on its map, so clients need not cache definitions.
One that knows the definition sends the range along, which lets the router take the query. For other clients, the
router remembers the ranges that were computed here.
"""

from __future__ import annotations

from typing import Any

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, NotFound, PreconditionFailed, ServiceError, Unavailable, Unfinished
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.indexes.definitions import check_index_name, has_extended_fields
from flotta_cluster.indexes.queries import set_range
from flotta_cluster.indexes.totals import Totals, totalled_fields
from flotta_cluster.permissions import Right
from flotta_cluster.shard_map import TableRoutes
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta.indexes_pb2_grpc import IndexesServicer, IndexesStub, IndexQueriesServicer
from flotta_proto.flotta.kv_pb2 import ScanResponse
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.checks.requests import check_context, check_scan_options

from flotta_gateway.core.index_positions import add_heads, extract
from flotta_gateway.core.missing import MissingIndex
from flotta_gateway.core.scans import ScanPage
from flotta_gateway.core.text_queries import parse_query
from flotta_gateway.core.totals import TotalsPlan, needs_one_instant
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.named_tables import CoordinatorProxy, checked
from flotta_gateway.faces.flotta.scans import node_request_of, page
from flotta_gateway.scans.scanner import ScanSource
from flotta_gateway.scans.sums import SumReader


class FlottaIndexesService(CoordinatorProxy, IndexesServicer):
    """The gateway's gRPC service that passes requests to manage indexes on to the coordinators."""

    _stub = IndexesStub

    async def Create(self, request: pb.CreateIndexRequest, context: Any) -> Any:
        await self._authorize_change(request, context)
        return await self._ask("Create", request, context)

    async def CreateExtended(self, request: pb.CreateIndexRequest, context: Any) -> Any:
        return await self.Create(request, context)

    async def Drop(self, request: pb.DropIndexRequest, context: Any) -> Any:
        listed = await self._authorize_change(request, context)
        ids = {status.index.name: status.index.id for status in (*listed.indexes, *listed.extended_indexes)}
        request.index_id = request.index_id or ids.get(request.name, 0)  # the call below may be retried
        response = await self._ask("Drop", request, context)
        routing = self._gateway.routing
        deadline_ms = self._gateway.deadline_ms(context)
        # With an older map, the caller's next query would wait for shards to build the index.
        while routing.maps.current.version < response.map_version:
            try:
                await routing.pause(0, deadline_ms, "the index is dropped, but this gateway still has an older map")
            except Unavailable as late:
                raise Unfinished(late.message) from None
        return response

    async def List(self, request: pb.ListIndexesRequest, context: Any) -> pb.ListIndexesResponse:
        table = request.table or DEFAULT_TABLE
        shard_map = self._gateway.routing.maps.current
        routes = shard_map.table(table)
        if not request.definitions_only or routes is None or not shard_map.version:
            return await self._list(table, Right.READ, context)
        self._gateway.permissions.caller().require(Right.READ, routes.table_id, table)
        listed = pb.ListIndexesResponse(table_id=routes.table_id)
        for index in () if routes.options is None else routes.options.indexes:
            statuses = listed.extended_indexes if has_extended_fields(index) else listed.indexes
            statuses.add(index=index)
        return listed

    async def _authorize_change(
        self, request: pb.CreateIndexRequest | pb.DropIndexRequest, context: Any
    ) -> pb.ListIndexesResponse:
        """Binds the request to the table whose permission was checked, because another one may take its name."""
        request.table = request.table or DEFAULT_TABLE
        listed = await self._list(request.table, Right.ADMIN, context)
        if request.table_id not in ("", listed.table_id):
            raise NotFound(f"table_id: another table is named {request.table!r} now")
        request.table_id = listed.table_id
        return listed

    async def _list(self, table: str, right: Right, context: Any) -> pb.ListIndexesResponse:
        caller = self._gateway.permissions.caller()
        request = pb.ListIndexesRequest(table=checked(table))
        try:
            listed: pb.ListIndexesResponse = await self._ask("List", request, context)
        except NotFound:
            caller.require(right, "", table)  # other clients must not learn which tables exist
            raise
        caller.require(right, listed.table_id, table)
        return listed


class IndexQueriesService(IndexQueriesServicer):
    """The gRPC service for queries of secondary indexes."""

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self._snapshots = SumReader(gateway.routing, gateway.scanner)

    async def Query(self, request: pb.QueryRequest, context: Any) -> ScanResponse:
        table = checked(request.table or DEFAULT_TABLE)
        scan = request.scan
        lacks_range = not request.HasField("range")
        try:
            index = await self._ready_index(table, request.index, self._gateway.deadline_ms(context))
            ranges = set_range(request, index, index.SerializeToString())
            source = self._snapshots.shards_of(request.snapshot) if request.HasField("snapshot") else None
        except ServiceError as error:
            return ScanResponse(status=self._gateway.refusal(error, context, table))
        if lacks_range and source is None:
            self._gateway.scanner.remember_range(request)
        needs_heads = request.wants_positions and bool(request.any_of)
        keys_only = scan.keys_only
        scan.keys_only = keys_only and not needs_heads
        response = await page(self._gateway, scan, context, table, source, query=request, index_id=index.id)
        if needs_heads:
            try:
                add_heads(response, index, ranges, keys_only=keys_only)
            except InvalidArgument as error:
                return ScanResponse(status=self._gateway.refusal(error, context, table))
        return response

    async def QueryText(self, request: pb.TextQueryRequest, context: Any) -> ScanResponse:
        table = checked(request.table or DEFAULT_TABLE)
        try:
            index = await self._ready_index(table, request.index, self._gateway.deadline_ms(context))
            query = parse_query(request, index)
            set_range(query, index, index.SerializeToString())
        except ServiceError as error:
            return ScanResponse(status=self._gateway.refusal(error, context, table))
        return await page(self._gateway, query.scan, context, table, query=query, index_id=index.id)

    async def QueryExtended(self, request: pb.QueryRequest, context: Any) -> ScanResponse:
        return await self.Query(request, context)

    async def QueryFrom(self, request: pb.QueryRequest, context: Any) -> ScanResponse:
        return await self.Query(request, context)

    async def Sum(self, request: pb.SumRequest, context: Any) -> pb.SumResponse:
        table = checked(request.query.table or DEFAULT_TABLE)
        try:
            return await self._sum(request, table, context)
        except (ServiceError, RequestFailed) as error:
            return pb.SumResponse(status=self._gateway.refusal(error, context, table))

    async def _sum(self, request: pb.SumRequest, table: str, context: Any) -> pb.SumResponse:
        gateway = self._gateway
        query = request.query
        deadline_ms = gateway.deadline_ms(context)
        check_scan_options(query.scan)
        index = await self._ready_index(table, query.index, deadline_ms)
        definition = index.SerializeToString()
        set_range(query, index, definition)
        fields = totalled_fields(index, request)
        template = node_request_of(query.scan)
        options = (await self._readable_table(table, deadline_ms)).options
        plan = TotalsPlan(query, index.id, fields, needs_one_instant=needs_one_instant(template, options))
        caller = (query.scan.ctx.tenant_id, query.scan.ctx.principal)
        client = context.peer()

        async def read(source: ScanSource | None) -> ScanPage:
            async with gateway.scanner.page(plan, template, caller, deadline_ms, table, source, client=client) as whole:
                return whole

        if query.HasField("snapshot"):
            result = await read(self._snapshots.shards_of(query.snapshot))
        else:
            result = await self._snapshots.read(read, plan, table, deadline_ms, client)
        return pb.SumResponse(
            status=Status(code=Status.OK),
            groups=(result.totals or Totals(fields)).groups(),
            index_definition=definition,
            has_invalid_rows=any(part.has_invalid_rows for part in result.parts),
        )

    async def Extract(self, request: pb.ExtractRequest, context: Any) -> pb.ExtractResponse:
        table = checked(request.table or DEFAULT_TABLE)
        try:
            check_context(request.ctx)
            routes = await self._readable_table(table, self._gateway.deadline_ms(context))
            self._gateway.routing.admit((request.ctx.tenant_id, request.ctx.principal))
            rows = list(extract(request, routes.table_id))
        except ServiceError as error:
            return pb.ExtractResponse(status=self._gateway.refusal(error, context, table))
        return pb.ExtractResponse(status=Status(code=Status.OK), rows=rows)

    async def _readable_table(self, table: str, deadline_ms: float) -> TableRoutes:
        routing = self._gateway.routing
        await routing.shards(table, deadline_ms)
        routes = routing.maps.current.others.get(table, routing.maps.current)
        self._gateway.permissions.caller().require(Right.READ, routes.table_id, table)
        return routes

    async def _ready_index(self, table: str, name: str, deadline_ms: float) -> IndexDefinition:
        """A query is refused only by a map that is newer than the query."""
        check_index_name(name)
        routing = self._gateway.routing
        began_ms = self._gateway.clock.monotonic_ms()
        pauses = 0
        while True:
            routes = await self._readable_table(table, deadline_ms)
            indexes = () if routes.options is None else routes.options.indexes
            index = next((index for index in indexes if index.name == name), None)
            if index is not None and index.ready:
                return index
            if routing.maps.asked_ms > began_ms:
                break
            text = f"no coordinator reported in time whether index {name} is ready"
            await routing.pause(pauses, deadline_ms, text, ErrorInfo(ErrorReason.NOT_READY))
            pauses += 1
        if index is None:
            raise MissingIndex(f"{table} has no index {name!r}")
        state = f"was not built: {index.error}" if index.error else "is still being built"
        reason = ErrorReason.INDEX_FAILED if index.error else ErrorReason.INDEX_BUILDING
        raise PreconditionFailed(f"index {name} of {table} {state}; see `flotta index list`", ErrorInfo(reason))
