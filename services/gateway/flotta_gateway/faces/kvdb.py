"""Clients of KvDB: `kvdb.gateway.KvGateway`, with one key in each request."""

from __future__ import annotations

from typing import Any

from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT
from flotta_proto.kvdb import gateway_pb2
from flotta_proto.kvdb.gateway_pb2_grpc import add_KvGatewayServicer_to_server

from flotta_gateway.dispatch.call import Respond
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_gateway.dispatch.node_call import RequestCalls
from flotta_gateway.face_context import Face, FaceContext
from flotta_gateway.native_handlers import NativeHandlers, methods_of

_KINDS = (GET, PUT, DELETE)


class KvdbHandlers(NativeHandlers):
    """The handlers of KvDB's gateway service, with one key in each request."""

    methods = methods_of(gateway_pb2.DESCRIPTOR, "KvGateway", "Get", "Put", "Delete")

    def calls(self, method: int, request: Any, size: int, deadline_ms: float, done: Respond) -> RequestCalls:
        single = (KvCall(_KINDS[method], request, deadline_ms, done),)
        return single, single


def face(gateway: FaceContext) -> Face:
    handlers = KvdbHandlers(gateway)
    return Face(
        services=((add_KvGatewayServicer_to_server, handlers, "kvdb.gateway.KvGateway"),),
        native_handlers=(handlers,),
    )
