"""Clients of KvDB: `kvdb.gateway.KvGateway`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from flotta_cluster.errors import InvalidArgument, KvCode, PayloadTooLarge, ServiceError
from flotta_cluster.requests.replies import RESPONSE_CLASS, failure_message
from flotta_cluster.retry import Failure, failure_of_error, status_of
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT
from flotta_proto.kvdb import gateway_pb2
from flotta_proto.kvdb.gateway_pb2_grpc import add_KvGatewayServicer_to_server
from flotta_runtime.rpc.turn_service import CallMetadata, Replier

from flotta_gateway.dispatch.batch_get import batch_get_calls
from flotta_gateway.dispatch.call import GatewayCall, Respond
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_gateway.dispatch.node_call import RequestCalls
from flotta_gateway.face_context import Face, FaceContext
from flotta_gateway.native_handlers import NativeHandlers, methods_of

_KINDS: Final = (GET, PUT, DELETE)
_BATCH_GET: Final = len(_KINDS)
_OWN_USER_AGENT: Final = "flotta"


class _Write(KvCall):
    """A put or a delete. As in KvDB, one with `require_idempotency` keeps TIMEOUT, since it can be retried."""

    names_unknown_outcome = False

    def refusal(self, failure: Failure) -> bytes:
        request: Any = self._request
        if failure.code != KvCode.TIMEOUT or not self.names_unknown_outcome or request.options.require_idempotency:
            return super().refusal(failure)
        response = failure_message(RESPONSE_CLASS[self.kind], failure)
        response.status.code = gateway_pb2.Status.WRITE_OUTCOME_UNKNOWN
        return response.SerializeToString()


class KvdbHandlers(NativeHandlers):
    """The handlers of KvDB's gateway service."""

    methods = methods_of(gateway_pb2.DESCRIPTOR, "KvGateway", "Get", "Put", "Delete", "BatchGet")

    def calls(self, method: int, request: Any, size: int, deadline_ms: float, done: Respond) -> RequestCalls:
        if method == _BATCH_GET:
            gets = batch_get_calls(request, size, deadline_ms, self._gateway.settings, done)
            return gets, gets
        kind = _KINDS[method]
        call_class = KvCall if kind == GET else _Write
        single = (call_class(kind, request, deadline_ms, done),)
        return single, single

    def adapt(self, calls: Sequence[GatewayCall], metadata: CallMetadata | None) -> None:
        """The SDK of 0.10.0 takes a code that it does not know for "not applied". Requests in its pipelines have no
        user agent."""
        call = calls[0]
        if isinstance(call, _Write):
            agent = next((str(value) for name, value in metadata or () if name == "user-agent"), _OWN_USER_AGENT)
            call.names_unknown_outcome = not agent.startswith(_OWN_USER_AGENT)

    def refuse(self, method: int, error: ServiceError, replier: Replier, number: int) -> None:
        if method == _BATCH_GET and isinstance(error, InvalidArgument | PayloadTooLarge):
            response = gateway_pb2.BatchGetResponse(status=status_of(failure_of_error(error)))
            replier.reply(number, response.SerializeToString())
        else:
            super().refuse(method, error, replier, number)


def face(gateway: FaceContext) -> Face:
    handlers = KvdbHandlers(gateway)
    return Face(
        services=((add_KvGatewayServicer_to_server, handlers, "kvdb.gateway.KvGateway"),),
        native_handlers=(handlers,),
    )
