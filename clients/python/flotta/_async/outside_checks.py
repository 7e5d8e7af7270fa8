"""Applies `outside_calls` to a call, after finding out whether its client is of the transaction's cluster.

Invariant: gateways are asked only in a transaction's function, by a client that shares no address with that of the
transaction, and only until both have answered.
"""

from __future__ import annotations

from collections.abc import Iterable

from flotta._async.calls import AsyncCalls
from flotta._async.connections import AsyncConnections
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions import outside_calls
from flotta._core.transactions.running_functions import ClientConnections, innermost_function
from flotta.errors import InvalidArgumentError, PermissionDeniedError
from flotta.models import Consistency, Duration
from flotta.transport.methods import service


async def check_call(operation: str, calls: AsyncCalls, timeout_ms: Duration | None = None) -> None:
    """Raise InvalidArgumentError if the caller is within the function of a transaction in this client's cluster."""
    if innermost_function() is not None and not outside_calls.is_always_allowed(operation):
        await _compare_clusters(calls, timeout_ms)
        outside_calls.refuse_call(operation, calls.connections)


async def check_gets(
    operation: str, calls: AsyncCalls, keys: Iterable[bytes], consistency: Consistency, timeout_ms: Duration | None
) -> None:
    """Like `check_call`, with the exception of `refuse_gets`."""
    if innermost_function() is not None:
        await _compare_clusters(calls, timeout_ms)
        outside_calls.refuse_gets(operation, calls, keys, consistency)


async def _compare_clusters(calls: AsyncCalls, timeout_ms: Duration | None) -> None:
    for pair, other in outside_calls.uncompared_clients(calls.connections).items():
        attempts = calls.attempts(timeout_ms)
        own_id = await read_cluster_id(calls.connections, attempts.__copy__())
        other_id = await read_cluster_id(other, attempts)
        calls.connections.is_same_cluster[pair] = bool(own_id) and own_id == other_id


async def read_cluster_id(connections: ClientConnections, attempts: Attempts) -> str:
    """Empty if the gateway refuses to say."""
    if isinstance(connections, AsyncConnections):
        return await _ask_gateway(connections, attempts)
    # The transaction has the other kind of client, whose connections this thread cannot wait for.
    temporary = AsyncConnections.to_gateways(connections.gateway_access())
    try:
        return await _ask_gateway(temporary, attempts)
    finally:
        await temporary.close()


async def _ask_gateway(connections: AsyncConnections, attempts: Attempts) -> str:
    """Empty if the gateway refuses to say, as that of another product does."""
    from flotta_proto.flotta import mirror_pb2 as pb  # most programs have one cluster

    describe = service(pb, "Sources", "descriptions of its cluster")["Describe"]
    attempts.has_begun = True  # it must not queue behind calls that wait for the transaction
    try:
        with nothing_written():
            response: pb.DescribeResponse = await connections.here().exchange(describe, pb.DescribeRequest(), attempts)
    except (InvalidArgumentError, PermissionDeniedError):
        return ""
    return response.cluster_id
