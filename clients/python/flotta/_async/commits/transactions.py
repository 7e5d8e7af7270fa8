"""Sends the requests that a shard runs as one transaction: commits, counters, and calls of functions
that are registered on the storage nodes.

All keys and ranges of a transaction must be in one shard. The cluster refuses any other transaction; `transact` then
continues in `cross_shard`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, cast

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.values import python_of, value_of
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._core import arguments
from flotta._core.expiry import Expiry
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import READ, RetryPolicy, raise_in_doubt, renewed_id
from flotta._core.tracing import add_trace
from flotta._core.transactions.counters import expiry_of_new_row, has_bounds, plain_add
from flotta.errors import FlottaError, InternalError, InvalidArgumentError, OutcomeUnknownError
from flotta.models import Call, Data, Duration
from flotta.transport.methods import Method, service

if TYPE_CHECKING:
    from flotta_proto.flotta.queues_pb2 import TakeRequest

COMMIT = service(pb, "Transactions", "transactions")["Commit"]

_RATE_LIMITED = Status.RATE_LIMITED

_FUNCTIONS = service(pb, "Functions", "functions")

_RESULT_TOO_LARGE = "the call succeeded, but its result did not fit in the response with the other results"


async def commit(calls: AsyncCalls, txn: pb.Txn, attempts: Attempts, ticket: int = 0) -> pb.CommitResponse:
    """The cluster's answer to a transaction that was carried out."""
    response = await answer_to(calls, txn, attempts, ticket)
    raise_unless_ok(response.status, calls.table or DEFAULT_TABLE)
    return response


async def answer_to(calls: AsyncCalls, txn: pb.Txn, attempts: Attempts, ticket: int = 0) -> pb.CommitResponse:
    """The cluster's answer, a refusal included."""
    request = pb.CommitRequest()
    request.table = calls.table
    request.txn.CopyFrom(txn)
    if ticket:
        request.ticket = ticket
    response: pb.CommitResponse = await until_known(calls, COMMIT, request, attempts, writes=_has_write(txn))
    return response


def _has_write(txn: pb.Txn) -> bool:
    if txn.success and not txn.success[0].HasField("get"):  # nearly always, and each step costs an object
        return True
    return any(not step.HasField("get") for step in (*txn.success, *txn.failure))


async def until_known(
    calls: AsyncCalls,
    method: Method,
    request: pb.CommitRequest | pb.CrossShardRequest | pb.CallRequest | TakeRequest,
    attempts: Attempts,
    *,
    writes: bool,
    proves_nothing: Callable[[Any], bool] | None = None,
    retry_fields: bytes = b"",
    waits: bool = False,
    keeps_id: bool = False,
) -> Any:
    """Send a request until its outcome is known, as far as time and the rules for retries allow. `proves_nothing`
    recognizes further responses that leave an earlier attempt in doubt: `attempts.in_doubt` stays set after those.
    `keeps_id`: the request has a caller's id, which is never replaced."""
    ids = calls.ids
    if writes and ids is not None and not request.ctx.request_id:
        request.ctx.request_id = ids.new()
    retry = READ
    if writes:
        retry = RetryPolicy(changes=True, is_idempotent=ids is not None, fields_in_doubt=retry_fields)
    cluster = calls.cluster
    table = calls.table
    while True:
        response = await cluster.exchange(method, request, attempts, retry=retry, table=table, waits=waits)
        if response.status.code == _RATE_LIMITED:
            attempts.pause_at_least(response.status.retry_after_ms)
            if await cluster.backoff(attempts):
                continue
        if ids is not None and keeps_id:
            ids.heard(response)
        if ids is None or keeps_id or not renewed_id(ids, request, response, attempts):
            break
    if attempts.in_doubt and writes:
        raise_in_doubt(response)
        if proves_nothing is not None and proves_nothing(response):
            return response
    attempts.in_doubt = False  # the next request of the same call is another one
    return response


async def increment(calls: AsyncCalls, step: pb.Step, timeout_ms: Duration | None) -> int:
    """Commit a `bounded_add`, and return the sum."""
    add = step.bounded_add
    if has_bounds(add):
        txn = pb.Txn(success=[step])
    elif add.ttl_ms or add.expire_at_ms:  # an AddStep keeps its row's TTL, so a new row must get one first
        made = expiry_of_new_row(add).put_step(add.key, b"0")
        txn = pb.Txn(compares=[pb.Compare(key=add.key)], success=[plain_add(add)], failure=[made, plain_add(add)])
    else:
        txn = pb.Txn(success=[plain_add(add)])
    response = await commit(calls, txn, calls.attempts(timeout_ms))
    return response.results[-1].number


async def touch(calls: AsyncCalls, key: Data, expiry: Expiry, timeout_ms: Duration | None) -> bool:
    """Set when a key expires. Returns whether it exists."""
    step = expiry.touch_step(arguments.one_key(key))
    response = await commit(calls, pb.Txn(success=[step]), calls.attempts(timeout_ms))
    return bool(response.results[0].count)


def _call_request(call: Call) -> pb.CallRequest:
    try:
        given = [value_of(argument) for argument in call.arguments]
    except (TypeError, ValueError) as error:
        raise InvalidArgumentError(f"arguments: {error}") from error
    invocation = pb.Invocation(function=arguments.text("function", call.function), arguments=given)
    request = pb.CallRequest(call=invocation, key=arguments.data("key", call.key))
    add_trace(request)
    return request


async def invoke(calls: AsyncCalls, call: Call, timeout_ms: Duration | None) -> Any:
    request = _call_request(call)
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
    requests = [_call_request(call) for call in arguments.invocations(given)]
    attempts = calls.attempts(timeout_ms)
    cluster = calls.cluster
    ids = calls.ids
    if ids is not None:
        for request in requests:
            request.ctx.request_id = ids.new()

    done: set[int] = set()  # calls that were done, and whose result is not known yet

    async def send(positions: Sequence[int]) -> Sequence[pb.CallResponse]:
        batch = pb.CallManyRequest(table=calls.table, calls=[requests[position] for position in positions])
        retry = RetryPolicy(changes=True, is_idempotent=ids is not None)
        answer = await cluster.exchange(_FUNCTIONS["CallMany"], batch, attempts, retry=retry)
        if len(answer.results) != len(positions):
            raise InternalError(f"the gateway returned {len(answer.results)} results for {len(positions)} calls")
        return cast("Sequence[pb.CallResponse]", answer.results)

    def settle(position: int, response: pb.CallResponse) -> tuple[Any, bool]:
        if response.status.code == Status.PAYLOAD_TOO_LARGE:
            done.add(position)
            return OutcomeUnknownError(_RESULT_TOO_LARGE, shard_id=response.status.shard_id), ids is not None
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
