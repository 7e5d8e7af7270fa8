"""`flotta.txn.v1.Functions`: calls of the functions that storage nodes have. The leader of a shard runs them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_proto.flotta import txn_pb2

from flotta_gateway.dispatch.native_handlers import TableHandlers, methods_of
from flotta_gateway.dispatch.node_call import RequestCalls
from flotta_gateway.faces.flotta.function_batch import FunctionBatch, FunctionCall
from flotta_gateway.faces.flotta.named_tables import checked


class FunctionHandlers(TableHandlers):
    methods = methods_of(txn_pb2.DESCRIPTOR, "Functions", "Call", "CallMany")

    def calls(
        self, method: int, request: Any, size: int, deadline_ms: float, done: Callable[[bytes], None]
    ) -> RequestCalls:
        table = checked(request.table or DEFAULT_TABLE)
        if isinstance(request, txn_pb2.CallManyRequest):
            calls = FunctionBatch(request, size, deadline_ms, self._gateway, done).calls
            return calls, [*calls]
        call = FunctionCall(request, deadline_ms, done)
        call.table = table
        return (call,), (call,)
