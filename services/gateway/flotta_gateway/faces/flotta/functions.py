"""`flotta.txn.v1.Functions`: calls of the functions that storage nodes have. The leader of a shard runs them.

The calls for one shard go to its leader together, unless tenants or principals have rates: then each goes alone. If the
leader could take only some of them, each of the others continues separately, because the shard may have split or
changed its leader meanwhile. So does a call with a request id if the leader answers that it does not know the outcome.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from flotta_cluster.error_info import ErrorInfo
from flotta_cluster.errors import InvalidArgument, KvCode, duplicate_index
from flotta_cluster.hashing import DEFAULT_TABLE, hashed_parts
from flotta_cluster.requests.call_many_results import CallManyResults
from flotta_cluster.requests.node_requests import add_trace
from flotta_cluster.requests.request_checks import RequestLimits, check_batch, check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.retry import AttemptHistory, Failure, Fate, final_answer
from flotta_cluster.wire import field_head
from flotta_native import key_hashes
from flotta_proto.flotta import txn_pb2
from flotta_proto.flotta.storage_pb2 import CALL, CALL_MANY, Operation, Reply
from flotta_proto.flotta.txn_pb2 import CallManyRequest, CallManyResponse, CallRequest, CallResponse
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.checks.requests import check_context

from flotta_gateway.dispatch.call import Caller, GatewayCall, Respond
from flotta_gateway.dispatch.node_call import RequestCalls
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.named_tables import checked
from flotta_gateway.faces.flotta.txns import RequestCall
from flotta_gateway.native_handlers import TableHandlers, methods_of


class FunctionHandlers(TableHandlers):
    """The handlers of the gRPC methods that call server-side functions."""

    methods = methods_of(txn_pb2.DESCRIPTOR, "Functions", "Call", "CallMany")

    def calls(self, method: int, request: Any, size: int, deadline_ms: float, done: Respond) -> RequestCalls:
        table = checked(request.table or DEFAULT_TABLE)
        if isinstance(request, txn_pb2.CallManyRequest):
            calls = FunctionBatch(request, size, deadline_ms, self._gateway, done).calls
            return calls, [*calls]
        call = FunctionCall(request, deadline_ms, done)
        call.table = table
        return (call,), (call,)


class FunctionCall(RequestCall):
    """One call of a server-side function, on its way to a shard's leader."""

    response = CallResponse

    def __init__(self, request: CallRequest, deadline_ms: float, done: Respond) -> None:
        super().__init__(CALL, request.key, deadline_ms, _response, done)
        self._request: CallRequest = request

    def to_node_request(self, limits: RequestLimits) -> Operation:
        request = self._request
        if not request.call.function:
            raise InvalidArgument("call.function must not be empty")
        check_size("key", len(request.key), KEY_BYTES_MAX)
        # Deterministic, so that a retry through another gateway has the same bytes.
        value = request.call.SerializeToString(deterministic=True)
        node_request = Operation(kind=CALL, key=request.key, value=value, request_id=request.ctx.request_id)
        if request.HasField("ctx"):
            check_context(request.ctx)
            add_trace(node_request, request.ctx)
        return node_request

    def refusal(self, failure: Failure) -> bytes:
        if failure.code is KvCode.INVALID_ARGUMENT and self.history.in_doubt and not failure.decided:
            # The leader before this one may have had the function, and may have run it.
            message = f"an earlier attempt may have happened; the last one failed: {failure.message}"
            failure = replace(failure, code=KvCode.TIMEOUT, message=message)
        decided = CallResponse(decided=failure.decided)
        return super().refusal(failure) + decided.SerializeToString()


ShardResult = tuple[Reply, AttemptHistory]


class _ShardBatch(GatewayCall):
    """The calls for one shard. `done` takes the node's reply with the history of the attempts, or a Failure."""

    def __init__(
        self, request: CallManyRequest, table: str, deadline_ms: float, done: Callable[[ShardResult | Failure], None]
    ) -> None:
        super().__init__(CALL_MANY, request.calls[0].key, deadline_ms, self._with_history, done)
        self.table = table
        self.weight = len(request.calls)
        self._request = request

    def to_node_request(self, limits: RequestLimits) -> Operation:
        request = self._request
        node_request = Operation(kind=CALL_MANY, key=self.key, value=request.SerializeToString())
        if all(call.ctx.request_id for call in request.calls):
            node_request.request_id = "each"  # each call has an id of its own, so they may all be retried
        if request.HasField("ctx"):
            check_context(request.ctx)
            add_trace(node_request, request.ctx)
        return node_request

    def _with_history(self, _key: bytes, reply: Reply, _shard_count: int) -> ShardResult:
        return reply, self.history

    def caller(self) -> Caller:
        return self._request.ctx.tenant_id, self._request.ctx.principal


class FunctionBatch:
    """The function calls of one `CallManyRequest`.

    `done` takes the serialised response after the last answer. `calls` grows when calls continue alone; all are to be
    abandoned if the client leaves.
    """

    def __init__(
        self,
        request: CallManyRequest,
        size: int,
        deadline_ms: float,
        gateway: FaceContext,
        done: Respond,
    ) -> None:
        """Check the request, and group its function calls by shard.

        `size` is that of the request in bytes. Raises InvalidArgument or PayloadTooLarge for a refused request.
        """
        check_batch(
            "calls", len(request.calls), size, gateway.settings.batch_items_max, gateway.settings.batch_bytes_max
        )
        self._request = request
        self._table = request.table or DEFAULT_TABLE
        self._deadline_ms = deadline_ms
        self._gateway = gateway
        self._done = done
        self._results = CallManyResults(len(request.calls))
        self.calls: list[GatewayCall] = []
        for places in self._by_shard():
            together = request
            if len(places) < len(request.calls):
                together = CallManyRequest(ctx=request.ctx, calls=[request.calls[place] for place in places])
            self.calls.append(_ShardBatch(together, self._table, deadline_ms, partial(self._answered, places)))

    def _by_shard(self) -> list[Sequence[int]]:
        """The places of the calls in the request, for each shard."""
        every = range(len(self._request.calls))
        settings = self._gateway.settings
        if settings.tenant_rate_max or settings.principal_rate_max:
            return [(place,) for place in every]  # together they might never fit into a rate
        table = self._gateway.routing.maps.current.table(self._table)
        if not every or table is None or table.num_shards <= 1:
            return [every] if every else []
        places_by_shard: dict[int, list[int]] = {}
        hashes = key_hashes(hashed_parts(table.table_id, [call.key for call in self._request.calls]))
        for place, hashed in enumerate(hashes):
            places_by_shard.setdefault(hashed % table.num_shards, []).append(place)
        return [*places_by_shard.values()]

    def _answered(self, places: Sequence[int], answer: ShardResult | Failure) -> None:
        if isinstance(answer, Failure):
            for place in places:
                refusal = FunctionCall(self._request.calls[place], self._deadline_ms, partial(self._put, place))
                self._put(place, refusal.refusal(answer))
            return
        reply, history = answer
        if len(places) == len(self._request.calls) and not reply.unfinished and not history.in_doubt:
            self._done(reply.value)
            return
        again: list[GatewayCall] = []
        for place, response in zip(places, CallManyResponse.FromString(reply.value).results, strict=True):
            code = response.status.code
            if code in _DONE:
                self._put(place, response.SerializeToString())
                continue
            call = FunctionCall(self._request.calls[place], self._deadline_ms, partial(self._put, place))
            is_lost = code == Status.TIMEOUT
            if code in _ELSEWHERE or (is_lost and self._request.calls[place].ctx.request_id):
                call.history = AttemptHistory(in_doubt=history.in_doubt or is_lost)
                call.presented = self.calls[0].presented
                again.append(call)
            else:  # an earlier attempt may have been done
                call.history = history
                self._put(place, call.refusal(final_answer(history, _failure_of(response)).failure))
        if again:
            self.calls += again
            self._gateway.dispatcher.submit(again, self._table)

    def _put(self, place: int, response: bytes) -> None:
        self._results.put(place, response)
        if not self._results.left:
            self._done(self._results.message())


_DONE = (Status.OK, Status.PAYLOAD_TOO_LARGE)  # the second: the call is over, but its answer was too large
_ELSEWHERE = frozenset((Status.NOT_LEADER, Status.SHARD_MOVED, Status.UNAVAILABLE))


def _failure_of(response: CallResponse) -> Failure:
    status = response.status
    return Failure(
        Fate.REPLIED,
        KvCode(status.code),
        status.message,
        shard_id=status.shard_id,
        retry_after_ms=status.retry_after_ms,
        untimely=response.untimely,
        time_ms=response.time_ms,
        shard_count=response.shard_count,
        decided=response.decided,
        duplicate_index=duplicate_index(status),
        info=ErrorInfo.of_message(status.info),
    )


def _response(_key: bytes, reply: Reply, shard_count: int) -> bytes:
    """The response to one call. The node's result is passed on as it is."""
    response = CallResponse(
        status=Status(code=Status.OK, shard_id=reply.shard_id), shard_count=shard_count, time_ms=reply.time_ms
    )
    return b"".join((response.SerializeToString(), field_head(2, len(reply.value)), reply.value))
