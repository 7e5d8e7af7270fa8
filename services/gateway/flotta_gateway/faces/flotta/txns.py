"""`flotta.txn.v1.Transactions`. A transaction goes to the shard of its first key, which must have all others as
well."""

from __future__ import annotations

from typing import Any

from flotta_cluster.errors import ServiceError
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.node_requests import add_trace
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.retry import Failure, status_of
from flotta_proto.flotta import txn_pb2
from flotta_proto.flotta.queues_pb2 import TakeRequest, TakeResponse
from flotta_proto.flotta.storage_pb2 import TXN, Operation
from flotta_proto.flotta.txn_pb2 import CallRequest, CallResponse, CommitRequest, CommitResponse
from flotta_runtime.checks.requests import CheckedTxn, check_context, check_txn

from flotta_gateway.dispatch.call import Caller, GatewayCall, Respond
from flotta_gateway.dispatch.kv_call import RESPONSES
from flotta_gateway.dispatch.node_call import RequestCalls
from flotta_gateway.faces.flotta.named_tables import checked
from flotta_gateway.native_handlers import TableHandlers, methods_of


class RequestCall(GatewayCall):
    """A transaction, function call or take. `done` takes the serialised response."""

    response: type[CommitResponse] | type[CallResponse] | type[TakeResponse]
    _request: CommitRequest | CallRequest | TakeRequest

    def caller(self) -> Caller:
        ctx = self._request.ctx
        return ctx.tenant_id, ctx.principal

    def refusal(self, failure: Failure) -> bytes:
        return self.response(
            status=status_of(failure),
            shard_count=failure.shard_count,
            time_ms=failure.time_ms if failure.untimely else 0,
            untimely=failure.untimely,
        ).SerializeToString()


class TxnCall(RequestCall):
    """A transaction within one shard, on its way to that shard's leader."""

    response = CommitResponse
    fails_fast = True

    def __init__(self, request: CommitRequest, limits: RequestLimits, deadline_ms: float, done: Respond) -> None:
        super().__init__(TXN, b"", deadline_ms, RESPONSES[TXN], done)
        self._request: CommitRequest = request
        self._txn: CheckedTxn | ServiceError
        try:
            self._txn = txn = check_txn(request.txn, limits)
        except ServiceError as error:
            self._txn = error  # the dispatcher counts the refusal, and makes its response
        else:
            self.kind = txn.kind
            self.key = txn.first_key

    def to_node_request(self, limits: RequestLimits) -> Operation:
        request = self._request
        txn = self._txn
        if isinstance(txn, ServiceError):
            raise txn
        node_request = Operation(kind=txn.kind, key=self.key, value=txn.serialised, request_id=request.ctx.request_id)
        node_request.ticket = request.ticket
        if request.HasField("ctx"):
            check_context(request.ctx)
            add_trace(node_request, request.ctx)
        return node_request


class TransactionHandlers(TableHandlers):
    """The handlers of `flotta.txn.v1.Transactions`: commits within one shard."""

    methods = methods_of(txn_pb2.DESCRIPTOR, "Transactions", "Commit")

    def calls(self, method: int, request: Any, size: int, deadline_ms: float, done: Respond) -> RequestCalls:
        call = TxnCall(request, RequestLimits(self._gateway.settings.value_bytes_max), deadline_ms, done)
        call.table = checked(request.table or DEFAULT_TABLE)
        return (call,), (call,)
