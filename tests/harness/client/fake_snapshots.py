"""The snapshots of a `FakeGateway`. They are not frozen: reads go to the table's present rows."""

from __future__ import annotations

from typing import Any

import grpc
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.flotta.txn_pb2_grpc import SnapshotsServicer
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.harness.client.fake_tables import _none


class FakeSnapshots(SnapshotsServicer):
    """Each table has one shard, whose id is the table's name."""

    def __init__(self, gateway: Any) -> None:
        self._gateway = gateway

    async def Open(self, request: pb.OpenRequest, context: Any) -> pb.OpenResponse:
        if self._rows_of(request.table) is None:
            return pb.OpenResponse(status=_none(request))
        part = pb.Snapshot.Part(shard_id=request.table, view=1, shard_count=1)
        return pb.OpenResponse(status=Status(code=Status.OK), snapshot=pb.Snapshot(parts=[part]))

    async def Scan(self, request: pb.ScanRequest, context: Any) -> Any:
        return await self._rows_of(request.snapshot.parts[0].shard_id).Scan(request.scan, context)

    async def Close(self, request: pb.CloseRequest, context: Any) -> pb.CloseResponse:
        return pb.CloseResponse()

    async def OpenTables(self, request: Any, context: Any) -> Any:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "the fake gateway has only plain snapshots and scans")

    Read = ScanExtended = ScanFrom = OpenTables

    def _rows_of(self, table: str) -> Any:
        return self._gateway if table == "default" else self._gateway.tables.rows.get(table)
