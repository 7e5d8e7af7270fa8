"""`primatomic.v1.KeyValueService`: keys of namespaces. All requests are linearizable, except for reads of a mirror,
which may be a moment behind its source."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.permissions import ANONYMOUS, Right
from flotta_cluster.ranges import bounds_of
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.tables import namespace_rows
from flotta_cluster.tables.namespaces import table_of_namespace
from flotta_proto.flotta.storage_pb2 import DELETE, PUT
from flotta_proto.flotta.tables_pb2 import CreateNamespaceRequest as Order
from flotta_proto.flotta.tables_pb2 import CreateTableResponse
from flotta_proto.flotta.tables_pb2_grpc import NamespacesStub
from flotta_proto.flotta.txn_pb2 import Compare, PutStep, Step, Txn
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_proto.primatomic import kv_pb2 as pb
from flotta_proto.primatomic.kv_pb2_grpc import KeyValueServiceServicer

from flotta_gateway.core.missing import MissingKey
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.primatomic.namespace_access import check, checked_key, namespace_table, request_id_of
from flotta_gateway.faces.primatomic.rows import NamespaceRows, TooManyRows

KEYS_MAX: Final = 1_000_000  # in one answer; the last page of a list with a limit may exceed this and LIST_BYTES_MAX
LIST_BYTES_MAX: Final = 16 << 20
LOOK_AGAIN_S: Final = 0.01
CREATE_AT_SOURCE: Final = (
    "this cluster mirrors the namespaces of another one: create {!r} there, and it appears here within seconds"
)
_OK: Final = pb.Status()


class KeyValueService(KeyValueServiceServicer):
    """Primatomic's gRPC service for the keys of namespaces."""

    def __init__(self, gateway: FaceContext, rows: NamespaceRows) -> None:
        self._gateway = gateway
        self._rows = rows

    async def CreateNamespace(self, request: pb.CreateNamespaceRequest, context: Any) -> pb.CreateNamespaceResponse:
        gateway = self._gateway
        deadline_ms = self._gateway.deadline_ms(context)
        async with namespace_table(gateway, context, request.namespace):
            owner = gateway.permissions.caller().name
            table = table_of_namespace(request.namespace)
            is_new = gateway.routing.maps.current.table(table) is None
            if is_new and gateway.settings.mirror_source and gateway.settings.mirrors_table(table):
                raise PreconditionFailed(CREATE_AT_SOURCE.format(request.namespace), ErrorInfo(ErrorReason.IS_MIRROR))
        order = Order(name=request.namespace, owner="" if owner == ANONYMOUS else owner)
        made: CreateTableResponse = await gateway.coordinators.call(NamespacesStub, "Create", order, deadline_ms)
        # The owner's permissions arrive a moment after the table.
        while not gateway.permissions.may(Right.WRITE, made.table.table_id):
            if gateway.clock.monotonic_ms() >= deadline_ms:
                break
            await asyncio.sleep(LOOK_AGAIN_S)
        return pb.CreateNamespaceResponse(namespace=request.namespace, status=_OK)

    async def GetKey(self, request: pb.GetKeyRequest, context: Any) -> pb.GetKeyResponse:
        async with namespace_table(self._gateway, context, request.namespace) as table:
            row = await self._rows.get(table, checked_key(request.key), self._gateway.deadline_ms(context))
        if row is None:
            raise MissingKey(f"there is no key {request.key!r} in namespace {request.namespace!r}")
        return pb.GetKeyResponse(key=request.key, namespace=request.namespace, value=row.value, status=_OK)

    async def PutKey(self, request: pb.PutKeyRequest, context: Any) -> pb.PutKeyResponse:
        async with namespace_table(self._gateway, context, request.namespace) as table:
            ctx, options = _once(context)
            options.ttl_ms = request.ttl_ms
            put = kv.PutRequest(ctx=ctx, key=checked_key(request.key), value=request.value, options=options)
            check((await self._put(table, put, context)).status)
        return pb.PutKeyResponse(key=request.key, status=_OK)

    async def DeleteKey(self, request: pb.DeleteKeyRequest, context: Any) -> pb.DeleteKeyResponse:
        async with namespace_table(self._gateway, context, request.namespace) as table:
            ctx, options = _once(context)
            delete = kv.DeleteRequest(ctx=ctx, key=checked_key(request.key), options=options)
            answer = await self._rows.respond(DELETE, table, delete, self._gateway.deadline_ms(context))
            status = kv.DeleteResponse.FromString(answer).status
            if status.code != kv.Status.NOT_FOUND:
                check(status)
        return pb.DeleteKeyResponse(key=request.key, status=_OK)

    async def ListKeys(self, request: pb.ListKeysRequest, context: Any) -> pb.ListKeysResponse:
        async with namespace_table(self._gateway, context, request.namespace) as table:
            prefix = request.prefix.encode()
            if len(prefix) > KEY_BYTES_MAX:
                return pb.ListKeysResponse(status=_OK)  # no key begins with it
            bounds = bounds_of(prefix, b"", namespace_rows.HIDDEN_START)
            deadline_ms = self._gateway.deadline_ms(context)
            most = {"limit": request.limit, "most": KEYS_MAX, "most_bytes": LIST_BYTES_MAX}
            try:
                rows = await self._rows.list(table, bounds, deadline_ms, **most, keys_only=True)
            except TooManyRows:
                excess = f"over {KEYS_MAX} keys or {LIST_BYTES_MAX >> 20} MiB"
                text = f"there are too many keys for one response ({excess}): set a limit, or use a longer prefix"
                raise PreconditionFailed(text) from None
        return pb.ListKeysResponse(keys=[key.decode() for key, _ in rows], status=_OK)

    async def CompareAndSwap(self, request: pb.CompareAndSwapRequest, context: Any) -> pb.CompareAndSwapResponse:
        """Swap if the value is the expected one. If the key is written between the read and the swap, begin again. The
        client's request id is not used: a retry may find the value of its first attempt, and then swaps nothing."""
        response = pb.CompareAndSwapResponse(key=request.key, namespace=request.namespace, status=_OK)
        async with namespace_table(self._gateway, context, request.namespace) as table:
            key = checked_key(request.key)
            while True:
                row = await self._rows.get_for_write(table, key, self._gateway.deadline_ms(context), request.expected)
                if row is None:
                    return response
                if await self._replace(table, key, row, request.newValue, context):
                    response.swapped = True
                    return response

    async def _replace(self, table: str, key: bytes, row: kv.KeyValue, value: bytes, context: Any) -> bool:
        """Give the row another value, and keep its expiry time. Returns False if the row has changed."""
        if row.expire_time_ms:
            is_same = Compare(key=key, target=Compare.VERSION, version=row.version)
            txn = Txn(compares=[is_same], success=[Step(rewrite=PutStep(key=key, value=value))])
            return (await self._rows.commit(table, key, txn, self._gateway.deadline_ms(context))).succeeded
        options = kv.WriteOptions(if_version_equals=row.version)
        status = (await self._put(table, kv.PutRequest(key=key, value=value, options=options), context)).status
        if status.code in (kv.Status.VERSION_MISMATCH, kv.Status.NOT_FOUND):
            return False
        check(status)
        return True

    async def _put(self, table: str, put: kv.PutRequest, context: Any) -> kv.PutResponse:
        return kv.PutResponse.FromString(await self._rows.respond(PUT, table, put, self._gateway.deadline_ms(context)))


def _once(context: Any) -> tuple[kv.RequestContext, kv.WriteOptions]:
    """For a write that is done once under the request id of the client, if it has given one."""
    request_id = request_id_of(context)
    return kv.RequestContext(request_id=request_id), kv.WriteOptions(require_idempotency=bool(request_id))
