"""The tables of a `FakeGateway`. Each table is a `FakeGateway` of its own."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc
from flotta_cluster.tables.table_options import decode_options
from flotta_proto.flotta import kv_pb2, kv_tables_pb2_grpc, tables_pb2_grpc
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.kvdb import gateway_pb2 as gw


class FakeTables(tables_pb2_grpc.TablesServicer):
    """`script` is consumed one entry per request. With a code, the request is applied but its reply is lost."""

    def __init__(self, make: Callable[[str], Any]) -> None:
        self._make = make
        self._records: dict[str, pb.Table] = {}
        self._tokens: dict[str, str] = {}
        self.rows: dict[str, Any] = {}  # by name, a gateway each
        self.made = 0
        self.get_alls: list[int] = []  # items of each
        self.seen: list[Any] = []
        self.script: list[grpc.StatusCode | None] = []

    async def CreateWithOptions(self, create: pb.CreateWithOptionsRequest, context: Any) -> pb.CreateTableResponse:
        request = create.table
        kind = "g" if create.tags else "t"
        name = request.name
        if name in self._records and self._tokens[name] != request.token:
            await context.abort(grpc.StatusCode.ALREADY_EXISTS, f"name: table {name!r} already exists")
        if request.num_shards > 4096:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "num_shards: must be between 1 and 4096")
        if name not in self._records:
            self.made += 1
            table_id = f"{kind}{10_000 + self.made}"
            self._tokens[name], self.rows[name] = request.token, self._make(f"{table_id}-0")
            self._records[name] = pb.Table(
                name=name,
                table_id=table_id,
                num_shards=request.num_shards,
                replication_factor=request.replication_factor or 3,
                replicas=min(2, request.replication_factor or 3),
                options=create.options.values,
            )
            self._records[name].shards.add(shard_id=f"{table_id}-0", leader="node-1", replicas=["node-1", "node-2"])
        await self._heard(request, context)
        message = f"{name} is created with 2 replicas, because there are only 2 nodes"
        return pb.CreateTableResponse(table=self._records[name], message=message)

    async def Drop(self, request: pb.DropTableRequest, context: Any) -> pb.DropTableResponse:
        record = self._records.get(request.name)
        if record is None or record.table_id != request.table_id:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"there is no table {request.name!r}")
        del self._records[request.name], self.rows[request.name]
        await self._heard(request, context)
        return pb.DropTableResponse(table_id=request.table_id)

    async def Alter(self, request: pb.AlterTableRequest, context: Any) -> pb.SetTableOptionsResponse:
        await self._heard(request, context)
        if request.name not in self._records:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"there is no table {request.name!r}")
        record = self._records[request.name]
        for option, value in decode_options(request.options).items():
            setattr(record.options, option, value)
        record.options.moved_to = request.moved_to
        return pb.SetTableOptionsResponse(table=record, message=f"{request.name} is as it should be")

    async def List(self, request: pb.ListTablesRequest, context: Any) -> pb.ListTablesResponse:
        await self._heard(request, context)
        response = pb.ListTablesResponse()
        for name in sorted(self._records):
            if request.name in ("", name):
                response.tables.add().CopyFrom(self._records[name])
                if not request.with_shards:
                    del response.tables[-1].shards[:]
        return response

    async def _heard(self, request: Any, context: Any) -> None:
        self.seen.append(request)
        code = self.script.pop(0) if self.script else None
        if code is not None:
            await context.abort(code, "as the test wants it")


class FakeTableKv(kv_tables_pb2_grpc.KvServicer):
    """`flotta.kv.v2`: hands each request to the gateway of its table."""

    def __init__(self, tables: FakeTables) -> None:
        self._tables = tables

    async def Get(self, request: Any, context: Any) -> Any:
        table = self._tables.rows.get(request.table)
        return gw.GetResponse(status=_none(request)) if table is None else await table.Get(request.get, context)

    async def Put(self, request: Any, context: Any) -> Any:
        table = self._tables.rows.get(request.table)
        return gw.PutResponse(status=_none(request)) if table is None else await table.Put(request.put, context)

    async def Delete(self, request: Any, context: Any) -> Any:
        table = self._tables.rows.get(request.table)
        return (
            gw.DeleteResponse(status=_none(request)) if table is None else await table.Delete(request.delete, context)
        )

    async def Scan(self, request: Any, context: Any) -> Any:
        table = self._tables.rows.get(request.table)
        return kv_pb2.ScanResponse(status=_none(request)) if table is None else await table.Scan(request.scan, context)

    async def GetAll(self, request: Any, context: Any) -> Any:
        self._tables.get_alls.append(len(request.items))
        results = [kv_pb2.BatchResult(get=await self.Get(item, context)) for item in request.items]
        return kv_pb2.BatchResponse(results=results)

    async def Batch(self, request: Any, context: Any) -> Any:
        table = self._tables.rows.get(request.table)
        if table is not None:
            return await table.Batch(kv_pb2.BatchRequest(items=request.items), context)
        response = kv_pb2.BatchResponse()
        for item in request.items:
            getattr(response.results.add(), item.WhichOneof("operation")).status.CopyFrom(_none(request))
        return response


def _none(request: Any) -> gw.Status:
    return gw.Status(code=gw.Status.NO_TABLE, message=f"there is no table {request.table!r}")
