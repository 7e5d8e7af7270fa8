"""The snapshots of a `FakeGateway`. They are not frozen: reads go to the table's present rows."""

from __future__ import annotations

from typing import Any

import grpc
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.txn_pb2_grpc import SnapshotsServicer
from flotta_proto.kvdb.gateway_pb2 import Status


class FakeSnapshots(SnapshotsServicer):
    """Each table has one shard, whose id is the table's name."""

    def __init__(self, gateway: Any) -> None:
        self._gateway = gateway

    async def OpenTables(self, request: pb.OpenTablesRequest, context: Any) -> pb.OpenTablesResponse:
        if request.strict:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, "the fake gateway has only plain snapshots")
        response = pb.OpenTablesResponse(status=Status(code=Status.OK))
        for table in request.tables:
            if self._rows_of(table) is None:
                return pb.OpenTablesResponse(
                    status=Status(code=Status.NO_TABLE, message=f"there is no table {table!r}")
                )
            response.snapshots.add().parts.add(shard_id=table, view=1, shard_count=1)
        return response

    async def Scan(self, request: pb.ScanRequest, context: Any) -> Any:
        return await self._rows_of(request.snapshot.parts[0].shard_id).Scan(request.scan, context)

    async def Close(self, request: pb.CloseRequest, context: Any) -> pb.CloseResponse:
        return pb.CloseResponse()

    async def Read(self, request: pb.ScanRequest, context: Any) -> Any:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "the fake gateway has only plain scans")

    def _rows_of(self, table: str) -> Any:
        return self._gateway if table == "default" else self._gateway.tables.rows.get(table)
