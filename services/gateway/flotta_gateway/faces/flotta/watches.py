"""`flotta.watch.v1.Watches`: clients receive the changes of a table, or of its keys with one prefix."""

from __future__ import annotations

from typing import Any, Final

import grpc
from flotta_cluster import errors
from flotta_cluster.errors import InvalidArgument, KvCode
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.request_checks import check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.tables.namespaces import any_table_name_fault
from flotta_proto.flotta.watch_pb2 import ProveRequest, ProveResponse, WatchRequest
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.face_context import FaceContext

SERVICE: Final = "flotta.watch.v1.Watches"
_ERRORS: Final[dict[int, type[errors.ServiceError]]] = {
    KvCode.INVALID_ARGUMENT: errors.InvalidArgument,
    KvCode.NO_TABLE: errors.NotFound,
    KvCode.PERMISSION_DENIED: errors.PermissionDenied,
}


class WatchesService:
    """The gRPC service that streams a table's changes to clients.

    Answers with serialised messages, since many watchers get the same ones. `Watch` writes them instead of
    yielding them, because each generator on the way would keep the last message in memory.
    """

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway

    async def Watch(self, request: WatchRequest, context: Any) -> None:
        _check_keys(request)
        if request.present and request.HasField("after"):
            raise InvalidArgument("present and after are mutually exclusive")
        try:
            await self._gateway.watches.serve(request, self._gateway.deadline_ms(context), context)
        except RequestFailed as failed:
            kind = _ERRORS.get(failed.failure.code, errors.Unavailable)
            raise kind(failed.failure.message) from failed

    async def Prove(self, request: ProveRequest, context: Any) -> ProveResponse:
        _check_keys(request)
        try:
            shards = await self._gateway.watches.prove(request, self._gateway.deadline_ms(context))
        except (errors.ServiceError, RequestFailed) as error:
            return ProveResponse(status=self._gateway.refusal(error, context, request.table or DEFAULT_TABLE))
        return ProveResponse(status=Status(code=Status.OK), shards=shards)


def _check_keys(request: WatchRequest | ProveRequest) -> None:
    if fault := any_table_name_fault(request.table or DEFAULT_TABLE):
        raise InvalidArgument(f"table {fault}")
    check_size("prefix", len(request.prefix), KEY_BYTES_MAX)


def add_to_server(service: WatchesService, server: Any) -> None:
    handler = grpc.unary_stream_rpc_method_handler(
        service.Watch, request_deserializer=WatchRequest.FromString, response_serializer=bytes
    )
    prove = grpc.unary_unary_rpc_method_handler(
        service.Prove, request_deserializer=ProveRequest.FromString, response_serializer=ProveResponse.SerializeToString
    )
    server.add_registered_method_handlers(SERVICE, {"Watch": handler, "Prove": prove})
