"""Writes for Armada's clients. Each is atomic in one shard, except for the deletion of a range: each shard
deletes its keys independently, and a large range may be deleted in chunks."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from flotta_cluster.errors import KvCode, PreconditionFailed, ServiceError
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.retry import failure_of_error
from flotta_proto.flotta import txn_pb2 as flotta
from flotta_proto.flotta.storage_pb2 import PUT, Operation, Reply, ScanRange
from flotta_proto.kvdb.gateway_pb2 import KeyValue as StoredRow
from flotta_proto.regatta import regatta_pb2 as pb
from flotta_proto.regatta.mvcc_pb2 import Compare, KeyValue, RequestOp, ResponseOp
from flotta_runtime.checks.requests import CheckedTxn, check_txn

from flotta_gateway.core.scans import PagePlan
from flotta_gateway.dispatch.node_call import RequestFailed, reply_to
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.regatta.armada_errors import LONG_ANSWER, armada_errors, from_failure
from flotta_gateway.faces.regatta.checks import ZERO, bounds
from flotta_gateway.faces.regatta.chunks import CHUNK_BYTES, shorten
from flotta_gateway.faces.regatta.table_access import TableAccess
from flotta_gateway.range_deletes import clear

PIECE_ROWS: Final = 500
LIMIT_MAX: Final = (1 << 32) - 1
_RELATIONS: Final = {
    Compare.EQUAL: flotta.Compare.EQUAL,
    Compare.GREATER: flotta.Compare.GREATER,
    Compare.LESS: flotta.Compare.LESS,
    Compare.NOT_EQUAL: flotta.Compare.NOT_EQUAL,
}


class TableWriter:
    """Carries out the puts, deletes and transactions of Armada's clients."""

    def __init__(self, gateway: FaceContext, access: TableAccess) -> None:
        self._gateway = gateway
        self._access = access

    async def put(self, table: str, request: pb.PutRequest, deadline_ms: float) -> pb.PutResponse:
        if not request.prev_kv:
            node_request = Operation(kind=PUT, key=request.key, value=request.value)
            with armada_errors():
                reply = await reply_to(self._gateway.dispatcher, table, node_request, deadline_ms)
            return pb.PutResponse(header=self._access.header(table, reply.revision))
        step = flotta.Step(put=flotta.PutStep(key=request.key, value=request.value, previous=True))
        reply, answer = await self._commit_or_raise(table, request.key, flotta.Txn(success=[step]), deadline_ms)
        response = pb.PutResponse(header=self._access.header(table, reply.revision))
        for row in answer.results[0].rows:
            response.prev_kv.CopyFrom(_armada_row(row))
        return response

    async def delete(self, table: str, request: pb.DeleteRangeRequest, deadline_ms: float) -> pb.DeleteRangeResponse:
        """Delete a key or a range. If the client wants to know the number of the keys, or their rows, a range that is
        too large for a transaction, or lies in several shards, is deleted in pieces. Other ranges are deleted in pieces
        only while shards split or merge."""
        counts = request.prev_kv or request.count
        delete = _delete_step(request)
        if request.range_end and not counts:
            revision = await self._clear(table, delete, deadline_ms)
            if revision:
                return pb.DeleteRangeResponse(header=self._access.header(table, revision))
        response = pb.DeleteRangeResponse()
        results: Sequence[flotta.StepResult]
        txn = flotta.Txn(success=[flotta.Step(delete=delete)])
        try:
            reply, answer = await self._commit(table, delete.key, txn, deadline_ms)
            revision = reply.revision
            results = answer.results
        except RequestFailed as failed:
            is_too_large = failed.failure.code in (KvCode.PRECONDITION_FAILED, KvCode.INVALID_ARGUMENT)
            if not request.range_end or not is_too_large:
                raise from_failure(failed.failure) from failed
            revision, results = await self._delete_in_chunks(table, delete, deadline_ms)
        response.header.CopyFrom(self._access.header(table, revision))
        if counts:
            response.deleted = sum(result.count for result in results)
        response.prev_kvs.extend(_armada_row(row) for result in results for row in result.rows)
        return response

    async def txn(self, table: str, request: pb.TxnRequest, deadline_ms: float) -> pb.TxnResponse:
        txn = flotta.Txn(
            compares=[_compare(compare) for compare in request.compare],
            success=_steps(request.success),
            failure=_steps(request.failure),
        )
        if not txn.compares and not txn.success and not txn.failure:
            return pb.TxnResponse(header=self._access.header(table), succeeded=True)
        with armada_errors():
            checked = _checked(txn)
            reply, answer = await self._send(table, checked.first_key, checked, deadline_ms)
        writes = checked.writes
        response = pb.TxnResponse(
            header=self._access.header(table, reply.revision if writes else 0), succeeded=answer.succeeded
        )
        steps = request.success if answer.succeeded else request.failure
        given = [step for step in steps if step.WhichOneof("request") is not None]
        response.responses.extend(_response(step, result) for step, result in zip(given, answer.results, strict=True))
        # A transaction that writes is done by now, so its client gets the answer even if it is too long.
        if not shorten(response) and not writes:
            raise PreconditionFailed(LONG_ANSWER)
        return response

    async def _commit_or_raise(
        self, table: str, key: bytes, txn: flotta.Txn, deadline_ms: float
    ) -> tuple[Reply, flotta.CommitResponse]:
        with armada_errors():
            return await self._commit(table, key, txn, deadline_ms)

    async def _commit(
        self, table: str, key: bytes, txn: flotta.Txn, deadline_ms: float
    ) -> tuple[Reply, flotta.CommitResponse]:
        return await self._send(table, key, _checked(txn), deadline_ms)

    async def _send(
        self, table: str, key: bytes, txn: CheckedTxn, deadline_ms: float
    ) -> tuple[Reply, flotta.CommitResponse]:
        node_request = Operation(kind=txn.kind, key=key, value=txn.serialised)
        reply = await reply_to(self._gateway.dispatcher, table, node_request, deadline_ms)
        return reply, flotta.CommitResponse.FromString(reply.value)

    async def _clear(self, table: str, delete: flotta.DeleteStep, deadline_ms: float) -> int:
        """Delete a range as a whole. Returns the revision, or 0 if the range has to be deleted in another way."""
        if delete.range_end and delete.key >= delete.range_end:
            return 0
        template = Operation(scan=ScanRange(start=delete.key, end=delete.range_end))
        with armada_errors():
            cleared = await clear(self._gateway.routing, table, template, deadline_ms)
        return 0 if cleared.changing else cleared.revision

    async def _delete_in_chunks(
        self, table: str, delete: flotta.DeleteStep, deadline_ms: float
    ) -> tuple[int, list[flotta.StepResult]]:
        """Delete a range in pieces, for as long as the client waits. Each piece is a transaction of one shard. Other
        clients may write meanwhile."""
        if self._access.is_mirror(table):
            # The source may have newer rows. A deletion of nothing is answered once they are here.
            nothing = Operation(scan=ScanRange(start=ZERO, end=ZERO))
            with armada_errors():
                await clear(self._gateway.routing, table, nothing, deadline_ms)
        revision = 0
        results: list[flotta.StepResult] = []
        # If the client wants the deleted rows, they must fit into the answer of the transaction.
        plan = PagePlan.of_keys(
            delete.key, delete.range_end, rows=PIECE_ROWS, page_bytes=1 << 20, keys_only=not delete.previous
        )
        while True:
            page = await self._access.while_busy(partial(self._access.page, table, plan))
            for keys in self._by_shard(table, [key for key, _ in page.rows]):
                steps = [flotta.Step(delete=flotta.DeleteStep(key=key, previous=delete.previous)) for key in keys]
                txn = flotta.Txn(success=steps)
                reply, answer = await self._access.while_busy(partial(self._commit_or_raise, table, keys[0], txn))
                revision = max(revision, reply.revision)
                results += answer.results
            if not page.rest:
                return revision, results
            plan = plan.rest(page.rest)

    def _by_shard(self, table: str, keys: Iterable[bytes]) -> Iterable[list[bytes]]:
        routes = self._gateway.routing.maps.current.table(table)
        keys_by_shard: dict[str, list[bytes]] = {}
        for key in keys:
            route = routes.route_of(key) if routes is not None else None
            keys_by_shard.setdefault(route.shard_id if route is not None else "", []).append(key)
        return keys_by_shard.values()


def _armada_row(row: StoredRow) -> KeyValue:
    return KeyValue(key=row.key, value=row.value)


def _checked(txn: flotta.Txn) -> CheckedTxn:
    """Raises RequestFailed, as for a storage node's refusal."""
    try:
        return check_txn(txn, RequestLimits())
    except ServiceError as error:
        raise RequestFailed(failure_of_error(error)) from error


def _compare(given: Compare) -> flotta.Compare:
    """Without a value, the comparison checks that the key exists."""
    made = flotta.Compare(key=given.key)
    if given.range_end:
        made.key, made.range_end = bounds(given.key, given.range_end)
    if given.WhichOneof("target_union") == "value":
        made.target = flotta.Compare.VALUE
        made.value = given.value
        made.relation = _RELATIONS[given.result]
    return made


def _steps(given: Iterable[RequestOp]) -> list[flotta.Step]:
    """The steps for these requests, without the empty ones."""
    return [step for request in given if (step := _step(request)) is not None]


def _step(given: RequestOp) -> flotta.Step | None:
    name = given.WhichOneof("request")
    if name == "request_put":
        put = given.request_put
        return flotta.Step(put=flotta.PutStep(key=put.key, value=put.value, previous=put.prev_kv))
    if name == "request_delete_range":
        return flotta.Step(delete=_delete_step(given.request_delete_range))
    if name == "request_range":
        query = given.request_range
        get = flotta.GetStep(
            key=query.key,
            limit=min(max(0, query.limit), LIMIT_MAX),
            bytes_max=CHUNK_BYTES,
            keys_only=query.keys_only,
            count_only=query.count_only and not query.keys_only,
        )
        if query.range_end:
            get.key, get.range_end = bounds(query.key, query.range_end)
        return flotta.Step(get=get)
    return None


def _delete_step(request: pb.DeleteRangeRequest | RequestOp.DeleteRange) -> flotta.DeleteStep:
    delete = flotta.DeleteStep(key=request.key, previous=request.prev_kv)
    if request.range_end:
        delete.key, delete.range_end = bounds(request.key, request.range_end)
    return delete


def _response(request: RequestOp, result: flotta.StepResult) -> ResponseOp:
    name = request.WhichOneof("request")
    rows = [_armada_row(row) for row in result.rows]
    if name == "request_range":
        return ResponseOp(response_range=ResponseOp.Range(kvs=rows, more=result.more, count=result.count))
    if name == "request_put":
        return ResponseOp(response_put=ResponseOp.Put(prev_kv=rows[0] if rows else None))
    delete = request.request_delete_range
    count = result.count if delete.count or delete.prev_kv else 0
    return ResponseOp(response_delete_range=ResponseOp.DeleteRange(deleted=count, prev_kvs=rows))
