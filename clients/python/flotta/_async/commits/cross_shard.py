"""Sends the commit of a `transact` call: to one shard if its keys allow that, and otherwise across shards.

Invariant: a commit gets a new request id only after a refusal that proves that nothing was written. A one-shard commit
in doubt continues across shards with the same id and first key. Both methods record the id under that key, with
different fingerprints, so the shard refuses whichever comes second.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from functools import lru_cache, partial

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE, table_of
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, GetRequest, Status

from flotta._async.calls import AsyncCalls
from flotta._async.commits.transactions import COMMIT, until_known
from flotta._async.connections import Cluster
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.txn_accesses import TableQueries
from flotta._core.transactions.txn_routing import (
    any_key,
    home_rank,
    is_refused_as_spread,
    participant_txn,
    spans_shards,
)
from flotta.errors import (
    FlottaError,
    InvalidArgumentError,
    OutcomeUnknownError,
    PreconditionFailedError,
)
from flotta.transport.methods import service

COMMIT_ACROSS = service(pb, "CrossShard", "transactions across shards")["Commit"]
NO_OPTIONS = pb.CrossShardRequest()
_NO_QUERIES: TableQueries = {}
LAYOUTS_MAX = 1_000
_ROW_REASONS = (
    ErrorReason.DUPLICATE_VALUE,
    ErrorReason.EXPIRY_PASSED,
    ErrorReason.OUT_OF_BOUNDS,
    ErrorReason.NOT_A_NUMBER,
    ErrorReason.NUMBER_TOO_LARGE,
)


async def answer_to(
    calls: AsyncCalls,
    txns: Mapping[str, pb.Txn],
    attempts: Attempts,
    options: pb.CrossShardRequest = NO_OPTIONS,
    queries: TableQueries = _NO_QUERIES,
) -> pb.CommitResponse | pb.CrossShardResponse:
    """Commit a transaction, given by table. A refusal may be returned or raised. The last step of a table may be a
    get, which runs only if the transaction is in one shard, and has no queries. `options`: further fields of the
    request. Each table of `queries` must be in `txns`."""
    if options.idempotency_key:  # it belongs to the first table
        return await _across_shards(calls, {calls.table or DEFAULT_TABLE: pb.Txn(), **txns}, attempts, options, queries)
    if len(txns) > 1 or queries:
        return await _across_shards(calls, txns, attempts, options, queries)
    ((table, txn),) = txns.items()
    cluster = calls.cluster
    layouts = cluster.layouts
    if (layout := layouts.get(table)) is not None and spans_shards(txn, *layout):
        try:
            return await _across_shards(calls, txns, attempts, options)
        except (InvalidArgumentError, PreconditionFailedError) as error:
            if error.reason in _ROW_REASONS:
                raise
            layouts.pop(table, None)  # the keys may be in one shard by now, where fewer limits apply
    request = pb.CommitRequest(table=table, ticket=options.ticket if txn.success else 0)
    request.txn.CopyFrom(txn)
    sent_s = time.monotonic()
    response: pb.CommitResponse = await until_known(
        calls, COMMIT, request, attempts, writes=bool(txn.success), proves_nothing=partial(is_refused_as_spread, txn)
    )
    if table in cluster.job_queues.checked_tables and response.succeeded:
        cluster.job_queues.renew_check(table, table_of(response.status.shard_id), sent_s)
    if not is_refused_as_spread(txn, response):
        if attempts.in_doubt:
            raise OutcomeUnknownError(f"an earlier attempt may have been carried out; {response.status.message}")
        return response
    if attempts.in_doubt:  # a delayed attempt could still be applied, if the shards merge
        return await _across_shards(calls, txns, attempts, options, id_in_doubt=request.ctx.request_id)
    try:
        return await _across_shards(calls, txns, attempts, options)
    except InvalidArgumentError as refusal:
        if refusal.reason != ErrorReason.CROSS_SHARD_DISABLED:
            raise
        spread = InvalidArgumentError(
            response.status.message, shard_id=response.status.shard_id, reason=ErrorReason.SEVERAL_SHARDS
        )
        spread.add_note(str(refusal))
        raise spread from None


async def _across_shards(
    calls: AsyncCalls,
    txns: Mapping[str, pb.Txn],
    attempts: Attempts,
    options: pb.CrossShardRequest,
    queries: TableQueries = _NO_QUERIES,
    id_in_doubt: str = "",
) -> pb.CrossShardResponse:
    """Commit across shards, and return the response. Raises an error unless its status is OK."""
    cluster = calls.cluster
    parts = {name: participant_txn(txn, reorder=not id_in_doubt) for name, txn in txns.items()}
    writes = any(txn.success for txn in parts.values()) or bool(options.answer)
    names = list(parts)
    if writes and not options.idempotency_key:
        names.sort(key=lambda name: home_rank(parts[name], has_queries=name in queries))
    request = pb.CrossShardRequest()
    request.CopyFrom(options)
    request.ctx.request_id = id_in_doubt
    for name in names:
        request.tables.add(name=name, txn=parts[name], queries=queries.get(name))
    retry_fields = b""
    if writes and len(names) > 1:
        layout = cluster.layouts.get(names[0])
        home_id = await _home_id(calls, request, attempts) if layout is None else layout[0]
        retry_fields = retry_fields_of(home_id)
    sent_s = time.monotonic()
    try:
        response: pb.CrossShardResponse = await until_known(
            calls,
            COMMIT_ACROSS,
            request,
            attempts,
            writes=writes,
            proves_nothing=_proves_nothing,
            retry_fields=retry_fields,
        )
        if response.turned_off:
            raise InvalidArgumentError(response.status.message, reason=ErrorReason.CROSS_SHARD_DISABLED)
        raise_unless_ok(response.status)
    except FlottaError as error:
        if attempts.in_doubt and not isinstance(error, OutcomeUnknownError):
            raise OutcomeUnknownError(f"an earlier attempt may have been carried out; {error}") from error
        raise
    note_tables(cluster, names, response, sent_s)
    return response


async def retry_in_doubt(
    calls: AsyncCalls, request: pb.CrossShardRequest, attempts: Attempts, retry_fields: bytes
) -> pb.CrossShardResponse:
    """Continue a shared commit under its request id."""
    response: pb.CrossShardResponse = await until_known(
        calls, COMMIT_ACROSS, request, attempts, writes=True, proves_nothing=_proves_nothing, retry_fields=retry_fields
    )
    return response


def note_layout(cluster: Cluster, name: str, table_id: str, shard_count: int) -> None:
    if len(cluster.layouts) >= LAYOUTS_MAX:
        cluster.layouts.clear()
    cluster.layouts[name] = table_id, shard_count


def note_tables(cluster: Cluster, names: Iterable[str], response: pb.CrossShardResponse, sent_s: float) -> None:
    for name, placed in zip(names, response.tables[:], strict=True):
        note_layout(cluster, name, placed.table_id, placed.shard_count)
        if name in cluster.job_queues.checked_tables:
            cluster.job_queues.renew_check(name, placed.table_id, sent_s)


@lru_cache(maxsize=LAYOUTS_MAX)
def retry_fields_of(home_id: str) -> bytes:
    """An outdated id is safe: a retry then ends with an unknown outcome."""
    return pb.CrossShardRequest(retry_table_id=home_id).SerializeToString()


async def _home_id(calls: AsyncCalls, commit: pb.CrossShardRequest, attempts: Attempts) -> str:
    """The id of the table that decides."""
    table = commit.tables[0]
    if table.name == DEFAULT_TABLE:
        return DEFAULT_TABLE
    request = GetRequest(key=commit.idempotency_key.encode() or any_key(table), head_only=True)
    request.options.consistency = EVENTUAL  # waits for no lock
    with nothing_written():
        response = await calls.retry_on_overload(partial(calls.cluster.call, table.name, request, attempts), attempts)
        if response.status.code != Status.NOT_FOUND:
            raise_unless_ok(response.status)
    return table_of(response.status.shard_id)


def _proves_nothing(response: pb.CrossShardResponse) -> bool:
    """Whether the response leaves an earlier attempt in doubt. The refusal of a key does not: the home records it."""
    return response.status.code != Status.OK and not response.status.info.key
