"""`flotta.txn.v1.Snapshots`: scans of a table as it was when the snapshot was opened. Unless it is strict, each shard
is seen at its own point in time. A transaction across shards is always included completely or not at all.

A snapshot ends after a day, after a minute without a read, and when a node that keeps a part of it stops.
"""

from __future__ import annotations

from typing import Any, Final

from flotta_cluster.errors import InvalidArgument, ServiceError
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, SNAPSHOT_KEYS_MAX
from flotta_cluster.shard_map import TableRoutes
from flotta_proto.flotta.kv_pb2 import ScanResponse
from flotta_proto.flotta.txn_pb2 import (
    CloseRequest,
    CloseResponse,
    OpenRequest,
    OpenResponse,
    OpenTablesRequest,
    OpenTablesResponse,
    ScanRequest,
    Snapshot,
)
from flotta_proto.flotta.txn_pb2_grpc import SnapshotsServicer
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.security.credentials import PRESENTED

from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.named_tables import checked
from flotta_gateway.faces.flotta.scans import page
from flotta_gateway.scans.shared_cuts import SharedCuts
from flotta_gateway.scans.strict_snapshots import StrictShards, StrictSnapshots

TABLES_MAX: Final = 64


class SnapshotsService(SnapshotsServicer):
    """The gRPC service that opens, reads and closes snapshots of tables."""

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self._snapshots = StrictSnapshots(gateway.routing, gateway.scanner)
        self._cuts = SharedCuts(gateway.routing, gateway.scanner)

    async def Open(self, request: OpenRequest, context: Any) -> OpenResponse:
        table = checked(request.table or DEFAULT_TABLE)
        deadline_ms = self._gateway.deadline_ms(context)
        try:
            (snapshot,) = await self._open_cut([table], deadline_ms, context.peer())
        except (ServiceError, RequestFailed) as error:
            return OpenResponse(status=self._gateway.refusal(error, context, table))
        return OpenResponse(status=Status(code=Status.OK), snapshot=snapshot)

    async def OpenTables(self, request: OpenTablesRequest, context: Any) -> OpenTablesResponse:
        deadline_ms = self._gateway.deadline_ms(context)
        try:
            if not 0 < len(request.tables) <= TABLES_MAX:
                raise InvalidArgument(f"tables has {len(request.tables)} entries; it must have 1 to {TABLES_MAX}")
            tables = [checked(name or DEFAULT_TABLE) for name in request.tables]
            if request.strict:
                snapshots = await self._open_strict(tables, deadline_ms, context.peer())
            else:
                snapshots = await self._open_cut(tables, deadline_ms, context.peer())
        except (ServiceError, RequestFailed) as error:
            table = (request.tables[0] or DEFAULT_TABLE) if len(request.tables) == 1 else ""
            return OpenTablesResponse(status=self._gateway.refusal(error, context, table))
        return OpenTablesResponse(status=Status(code=Status.OK), snapshots=snapshots)

    async def _open_cut(self, tables: list[str], deadline_ms: float, client: str) -> list[Snapshot]:
        await self._admit(tables, deadline_ms)
        return await self._cuts.open_shared(tables, deadline_ms, client)

    async def _open_strict(self, tables: list[str], deadline_ms: float, client: str) -> list[Snapshot]:
        await self._admit(tables, deadline_ms)
        return await self._snapshots.open_strict(tables, deadline_ms, client)

    async def _admit(self, tables: list[str], deadline_ms: float) -> None:
        """Count one request for each table against the limits of the credential."""
        gateway = self._gateway
        for name, routes in await self._readable(tables, deadline_ms):
            now_ms = gateway.clock.monotonic_ms()
            gateway.dispatcher.permissions.admit_reader(PRESENTED.get(), routes.table_id, name, now_ms)

    async def _readable(self, tables: list[str], deadline_ms: float) -> list[tuple[str, TableRoutes]]:
        """The tables with their routes. Raises a ServiceError for any of them, before one is paused."""
        gateway = self._gateway
        readable = []
        for name in tables:
            await gateway.routing.shards(name, deadline_ms)
            if (routes := gateway.routing.maps.current.table(name)) is not None:
                gateway.dispatcher.permissions.check_reader(PRESENTED.get(), routes.table_id, name)
                readable.append((name, routes))
        return readable

    async def Read(self, request: ScanRequest, context: Any) -> ScanResponse:
        try:
            if len(request.keys) > SNAPSHOT_KEYS_MAX or not all(0 < len(key) <= KEY_BYTES_MAX for key in request.keys):
                raise InvalidArgument(f"keys takes up to {SNAPSHOT_KEYS_MAX} keys of 1 to {KEY_BYTES_MAX} bytes")
            source = StrictShards(self._snapshots.shards_of(request.snapshot), request.keys)
        except ServiceError as error:
            return ScanResponse(status=self._gateway.refusal(error, context))
        return await page(self._gateway, request.scan, context, source=source)

    async def Scan(self, request: ScanRequest, context: Any) -> ScanResponse:
        try:
            source = self._snapshots.shards_of(request.snapshot)
        except ServiceError as error:
            return ScanResponse(status=self._gateway.refusal(error, context))
        return await page(self._gateway, request.scan, context, source=source)

    async def ScanExtended(self, request: ScanRequest, context: Any) -> ScanResponse:
        return await self.Scan(request, context)

    async def ScanFrom(self, request: ScanRequest, context: Any) -> ScanResponse:
        return await self.Scan(request, context)

    async def Close(self, request: CloseRequest, context: Any) -> CloseResponse:
        if request.snapshot.parts:
            self._snapshots.close(request.snapshot, self._gateway.deadline_ms(context))
        return CloseResponse()
