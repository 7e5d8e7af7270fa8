"""The requests about secondary indexes."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import statuses_in
from flotta_cluster.indexes.queries import set_range
from flotta_proto.flotta import indexes_pb2 as pb
from flotta_proto.flotta.kv_pb2 import ScanResponse
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._async.calls import AsyncCalls
from flotta._core.indexes.client_indexes import indexes_of
from flotta._core.messages import raise_unless_read
from flotta._core.paging.pages import ScanReply
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.flow_window import COUNTS, FlowKey
from flotta._core.requests.retries import METADATA_CHANGE, METADATA_READ, nothing_written
from flotta.errors import NoIndexError
from flotta.transport.methods import service

_METHODS = service(pb, "Indexes", "secondary indexes") | service(pb, "IndexQueries", "secondary indexes")
_QUERY = _METHODS["Query"]._replace(parse=ScanReply)
_SUM = _METHODS["Sum"]._replace(feature="sums and group_by")
_NOT_FOUND = Status.NOT_FOUND


async def send_query(calls: AsyncCalls, query: pb.QueryRequest, attempts: Attempts) -> ScanReply:
    """Sends the range along if this client has seen the index, which spares the gateway's Python."""
    table = query.table
    known = indexes_of(calls.connections)
    seen = known.definitions.get((table, query.index))
    if seen is None:
        query.ClearField("range")  # it may be a copy of a query with other conditions
    else:
        with suppress(InvalidArgument):  # the gateway decides that, because the index may have been replaced
            set_range(query, seen.parsed, seen.serialised)
    reply: ScanReply = await calls.cluster.exchange(_QUERY, query, attempts, table=table)
    definition = reply.columns.index_definition
    if definition and (seen is None or definition != seen.serialised):
        known.keep_definition(table, query.index, definition)
    if reply.status.code == _NOT_FOUND:
        raise NoIndexError(reply.status.message)
    return reply


async def send_sum(calls: AsyncCalls, request: pb.SumRequest, attempts: Attempts) -> pb.SumResponse:
    """One unchecked sum, with retries while the cluster is overloaded."""
    table = request.query.table
    attempts.flow = attempts.flow or FlowKey(table, COUNTS)  # short calls must not wait behind it
    send = partial(calls.cluster.exchange, _SUM, request, attempts, table=table)
    response: pb.SumResponse = await calls.retry_on_overload(send, attempts)
    if response.status.code == _NOT_FOUND:
        raise NoIndexError(response.status.message)
    raise_unless_read(response.status)
    return response


async def read_rows(
    calls: AsyncCalls, like: pb.QueryRequest, conditions: pb.QueryRequest, attempts: Attempts
) -> ScanResponse:
    """One unchecked page, from the index and the snapshot of the query `like`, and with its consistency."""
    query = pb.QueryRequest(table=like.table, index=like.index)
    query.MergeFrom(conditions)
    query.scan.options.CopyFrom(like.scan.options)
    if like.HasField("snapshot"):
        query.snapshot.CopyFrom(like.snapshot)
    reply: ScanReply = await calls.retry_on_overload(partial(send_query, calls, query, attempts), attempts)
    raise_unless_read(reply.status)
    return reply.response


async def list_statuses(calls: AsyncCalls, attempts: Attempts) -> dict[str, pb.IndexStatus]:
    """By name, in that order."""
    request = pb.ListIndexesRequest(table=calls.table)
    with nothing_written("the indexes cannot be listed"):
        listed: Any = await calls.cluster.exchange(_METHODS["List"], request, attempts, retry=METADATA_READ)
    return {status.index.name: status for status in statuses_in(listed)}


async def list_definitions(calls: AsyncCalls, attempts: Attempts) -> list[IndexDefinition]:
    """From the shard map of a gateway."""
    request = pb.ListIndexesRequest(table=calls.table, definitions_only=True)
    with nothing_written():
        listed: Any = await calls.cluster.exchange(_METHODS["List"], request, attempts, retry=METADATA_READ)
    return [status.index for status in statuses_in(listed)]


async def get_status(calls: AsyncCalls, name: str, attempts: Attempts) -> pb.IndexStatus:
    statuses = await list_statuses(calls, attempts)
    if name not in statuses:
        raise NoIndexError(f"{calls.table} has no index {name!r}")
    return statuses[name]


async def send_create(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts, index_id: int = 0) -> None:
    """With `index_id`, declares that index again."""
    request = pb.CreateIndexRequest(table=calls.table, index=index, index_id=index_id)
    await calls.cluster.exchange(_METHODS["Create"], request, attempts, retry=METADATA_CHANGE)


async def send_drop(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts) -> None:
    request = pb.DropIndexRequest(table=calls.table, name=index.name, index_id=index.id)
    await calls.cluster.exchange(_METHODS["Drop"], request, attempts, retry=METADATA_CHANGE)
