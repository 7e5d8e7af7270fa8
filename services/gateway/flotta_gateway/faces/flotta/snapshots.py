"""`flotta.txn.v1.Snapshots`: scans of a table as it was when the snapshot was opened. Each shard is seen at a moment of
its own, but a transaction across shards is in it whole or not at all.

A snapshot ends after an hour, after a minute without a read, and when a node that keeps a part of it stops.
"""

from __future__ import annotations

from typing import Any

from flotta_cluster.errors import ServiceError
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_proto.flotta.kv_pb2 import ScanResponse
from flotta_proto.flotta.txn_pb2 import CloseRequest, CloseResponse, OpenRequest, OpenResponse, ScanRequest
from flotta_proto.flotta.txn_pb2_grpc import SnapshotsServicer
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_gateway.dispatch.node_call import RequestFailed, status_after
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.named_tables import checked
from flotta_gateway.faces.flotta.scans import page
from flotta_gateway.snapshots import TableSnapshots


class SnapshotsService(SnapshotsServicer):
    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self._snapshots = TableSnapshots(gateway)

    async def Open(self, request: OpenRequest, context: Any) -> OpenResponse:
        table = checked(request.table or DEFAULT_TABLE)
        try:
            snapshot = await self._snapshots.open_cut(table, self._gateway.deadline_ms(context))
        except (ServiceError, RequestFailed) as error:
            return OpenResponse(status=status_after(error))
        return OpenResponse(status=Status(code=Status.OK), snapshot=snapshot)

    async def Scan(self, request: ScanRequest, context: Any) -> ScanResponse:
        try:
            source = self._snapshots.shards_of(request.snapshot)
        except ServiceError as error:
            return ScanResponse(status=status_after(error))
        return await page(self._gateway, request.scan, context, source=source)

    async def Close(self, request: CloseRequest, context: Any) -> CloseResponse:
        if request.snapshot.parts:
            self._snapshots.close(request.snapshot, self._gateway.deadline_ms(context))
        return CloseResponse()
