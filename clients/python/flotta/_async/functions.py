"""Calls of functions that users have registered on the storage nodes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, cast

from flotta_cluster.values import python_of, value_of
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._async.transactions import until_known
from flotta._core import arguments
from flotta._core.messages import raise_unless_ok
from flotta._core.retries import raise_in_doubt, renewed_id
from flotta._core.tracing import add_trace
from flotta.errors import FlottaError, InternalError, InvalidArgumentError, OutcomeUnknownError
from flotta.models import Call, Duration
from flotta.transport.methods import service

_FUNCTIONS = service(pb, "Functions", "functions")

_NO_ROOM = "the call was done, but its result did not fit into one response with those of the others"


def _request_of(call: Call) -> pb.CallRequest:
    try:
        given = [value_of(one) for one in call.arguments]
    except (TypeError, ValueError) as error:
        raise InvalidArgumentError(f"arguments: {error}") from error
    invocation = pb.Invocation(function=arguments.text("function", call.function), arguments=given)
    request = pb.CallRequest(call=invocation, key=arguments.data("key", call.key))
    add_trace(request)
    return request


async def invoke(calls: AsyncCalls, call: Call, timeout_ms: Duration | None) -> Any:
    request = _request_of(call)
    request.table = calls.table
    attempts = calls.attempts(timeout_ms)
    response: pb.CallResponse = await until_known(calls, _FUNCTIONS["Call"], request, attempts, writes=True)
    raise_unless_ok(response.status)
    return python_of(response.result)


async def invoke_many(calls: AsyncCalls, given: Iterable[Call], timeout_ms: Duration | None) -> list[Any]:
    """The result of each call, or the error that the call would raise alone. An error that concerns all calls is
    raised.

    PAYLOAD_TOO_LARGE in a response: the call was done, and only its result did not fit beside the others. With a
    request id, the call is sent again for the result. Otherwise the caller gets an OutcomeUnknownError for it.
    """
    requests = [_request_of(call) for call in arguments.invocations(given)]
    attempts, cluster, ids = calls.attempts(timeout_ms), calls.cluster, calls.ids
    if ids is not None:
        for request in requests:
            request.ctx.request_id = ids.new()

    done: set[int] = set()  # calls that were done, and whose result is not known yet

    async def send(positions: Sequence[int]) -> Sequence[pb.CallResponse]:
        batch = pb.CallManyRequest(table=calls.table, calls=[requests[position] for position in positions])
        safe = ids is not None
        answer = await cluster.exchange(_FUNCTIONS["CallMany"], batch, attempts, changes=True, safe=safe)
        if len(answer.results) != len(positions):
            raise InternalError(f"the gateway gave {len(answer.results)} results for {len(positions)} calls")
        return cast("Sequence[pb.CallResponse]", answer.results)

    def settle(position: int, response: pb.CallResponse) -> tuple[Any, bool]:
        if response.status.code == Status.PAYLOAD_TOO_LARGE:
            done.add(position)
            return OutcomeUnknownError(_NO_ROOM, shard_id=response.status.shard_id), ids is not None
        try:
            if attempts.in_doubt or position in done:
                raise_in_doubt(response)
            raise_unless_ok(response.status)
            result = python_of(response.result)
        except FlottaError as error:
            result = error
        if ids is None or position in done:
            return result, False
        return result, renewed_id(ids, requests[position], response, attempts)

    return await calls.send_all(len(requests), send, settle, attempts)
