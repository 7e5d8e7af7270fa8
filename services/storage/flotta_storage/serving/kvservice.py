"""kvdb.kvstore.KVService and kvdb.replication.ReplicationService: the calls of KvDB's own gateway.

Get, Set and Delete are requests for the request handler, and have its guarantees: Raft replicates Set and Delete, and
Get is linearizable from any replica. An absent key gets an empty value, which a KvDB gateway turns into NOT_FOUND.

KvDB declares values as `string`, so only UTF-8 can be sent. A Get of any other value fails with an error that names the
key. Its code is INVALID_ARGUMENT, since KvDB's gateway would ask the other replicas after FAILED_PRECONDITION or
UNAVAILABLE.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

import grpc
import grpc.aio
from flotta_cluster import grpc_errors
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import (
    InvalidArgument,
    NotLeader,
    PayloadTooLarge,
    PreconditionFailed,
    RateLimited,
    ServiceError,
    ShardMoved,
    Timeout,
    Unavailable,
    UnexpectedError,
)
from flotta_cluster.requests.replies import NOT_VERSION_ZERO
from flotta_consensus.identity import Identity
from flotta_native import RequestRules
from flotta_proto.flotta.storage_pb2 import DELETE, GET, PUT, Operation, Reply
from flotta_proto.kvdb import kvstore_pb2 as kv
from flotta_proto.kvdb import replication_pb2
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_proto.kvdb.kvstore_pb2_grpc import KVServiceServicer
from flotta_proto.kvdb.replication_pb2_grpc import ReplicationServiceServicer

from flotta_storage.cluster.map_model import MapModel
from flotta_storage.requests.budget import Budget
from flotta_storage.requests.connection import FrameObserver
from flotta_storage.serving.closed_tables import Handler, checks_credentials

_WriteResponse = TypeVar("_WriteResponse", kv.SetResponse, kv.DeleteResponse)

NO_MAP = "Shard map not initialized"
NO_TEXT = "the value of key {} is not UTF-8, which this API cannot carry: read it through a Flotta gateway"
_REPLICATED_BY_RAFT = "replication between storage nodes is Raft; a single write cannot be handed to one replica"
_NOT_APPLIED = ("x-write-outcome", "not-applied")
_OUTCOMES = {
    Status.OK: kv.APPLIED,
    Status.NOT_FOUND: kv.MUTATION_OUTCOME_UNSPECIFIED,
    Status.ALREADY_EXISTS: kv.ALREADY_EXISTS,
    Status.VERSION_MISMATCH: kv.VERSION_MISMATCH,
}


def error_of(reply: Reply) -> ServiceError | None:
    """The error that a reply stands for; None for OK, NOT_FOUND and a failed condition."""
    code = reply.code
    if code in _OUTCOMES:
        return None
    if code == Status.NOT_LEADER:
        return NotLeader(reply.leader_hint or None)
    if code == Status.SHARD_MOVED:
        return ShardMoved(reply.shard_id, reply.new_node_hint or None)
    info = ErrorInfo.of_message(reply.info)
    if code == Status.RATE_LIMITED:
        return RateLimited(reply.message, info, retry_after_ms=reply.retry_after_ms)
    if code in (Status.INVALID_ARGUMENT, Status.PRECONDITION_FAILED):
        return InvalidArgument(reply.message, info)  # no other replica of a read-only table takes the write
    if code == Status.PAYLOAD_TOO_LARGE:
        return PayloadTooLarge(reply.message, info)
    if code == Status.UNAVAILABLE:
        return Unavailable(reply.message, info, shard_id=reply.shard_id)
    if code == Status.TIMEOUT:
        return Timeout(reply.message, shard_id=reply.shard_id)
    return UnexpectedError(reply.message)


def _add_options(write: Operation, request: kv.KeyValueRequest | kv.DeleteRequest) -> None:
    version = request.if_version_equals if request.HasField("if_version_equals") else None
    conditions = RequestRules.node_conditions(write.kind == DELETE, version, request.if_not_exists)
    write.if_version_equals, write.if_not_exists = conditions
    write.ttl_ms = request.ttl_ms


def _written(response: type[_WriteResponse], reply: Reply) -> _WriteResponse:
    outcome = _OUTCOMES[reply.code]
    return response(success=outcome == kv.APPLIED, version=reply.version, outcome=outcome, message=reply.message)


class KvService(KVServiceServicer):
    """KvDB's gRPC service on a storage node.

    `unchecked` takes the requests of processes that check no credentials. `shutdown` asks the process to end.
    """

    def __init__(
        self,
        handler: Handler,
        unchecked: Handler,
        budget: Budget,
        observer: FrameObserver,
        model: MapModel,
        identity: Identity,
        shutdown: Callable[[], object],
    ) -> None:
        self._handler = handler
        self._unchecked = unchecked
        self._budget = budget
        self._observer = observer
        self._model = model
        self._pong = kv.PingResponse(message="pong", node_id=identity.node_id, store_id=identity.store_id)
        self._shutdown = shutdown

    async def Get(self, request: kv.KeyRequest, context: Any) -> kv.ValueResponse:
        reply = await self._execute(Operation(kind=GET, key=request.key, head_only=request.head_only), context)
        try:
            reply.value.decode()
        except UnicodeDecodeError:
            key = request.key.decode(errors="backslashreplace")
            raise InvalidArgument(NO_TEXT.format(key)) from None
        return kv.ValueResponse(
            value=reply.value,
            version=reply.version,
            applied_version=reply.revision,
            found=reply.code == Status.OK,
            create_time_ms=reply.create_time_ms,
            update_time_ms=reply.update_time_ms,
            expire_time_ms=reply.expire_time_ms,
        )

    async def Set(self, request: kv.KeyValueRequest, context: Any) -> kv.SetResponse:
        put = Operation(kind=PUT, key=request.key, value=request.value, request_id=request.request_id)
        _add_options(put, request)
        reply = await self._write(put, context)
        if reply.code == Status.ALREADY_EXISTS and not request.if_not_exists:
            return kv.SetResponse(version=reply.version, outcome=kv.VERSION_MISMATCH, message=NOT_VERSION_ZERO)
        return _written(kv.SetResponse, reply)

    async def Delete(self, request: kv.DeleteRequest, context: Any) -> kv.DeleteResponse:
        delete = Operation(kind=DELETE, key=request.key, request_id=request.request_id)
        _add_options(delete, request)
        return _written(kv.DeleteResponse, await self._write(delete, context))

    async def ReplicateSet(self, request: kv.ReplicateSetRequest, context: Any) -> kv.SetResponse:
        raise PreconditionFailed(_REPLICATED_BY_RAFT)

    async def ReplicateDelete(self, request: kv.ReplicateDeleteRequest, context: Any) -> kv.DeleteResponse:
        raise PreconditionFailed(_REPLICATED_BY_RAFT)

    async def Ping(self, request: kv.PingRequest, context: Any) -> kv.PingResponse:
        return self._pong

    async def Shutdown(self, request: kv.ShutdownRequest, context: Any) -> kv.ShutdownResponse:
        self._shutdown()
        return kv.ShutdownResponse(message="goodbye")

    async def _write(self, request: Operation, context: Any) -> Reply:
        try:
            return await self._execute(request, context)
        except Unavailable as error:
            trailers = (*grpc_errors.trailers(error), _NOT_APPLIED)
            await context.abort(grpc_errors.grpc_code(error), error.message, trailers)
            raise

    async def _execute(self, request: Operation, context: Any) -> Reply:
        shard_id = self._model.home_of(request.key)
        if not shard_id:
            raise Unavailable(NO_MAP, ErrorInfo(ErrorReason.NOT_READY))
        future: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()

        def answer(replies: list[Reply], taken: int) -> None:
            self._budget.answered(len(replies), taken)
            self._observer.answered(replies)
            if not future.done():
                future.set_result(replies[0])

        remaining_s = context.time_remaining()
        request.call = 1
        request.shard_id = shard_id
        request.deadline_ms = max(1, int(remaining_s * 1000)) if remaining_s is not None else 0
        handler = self._handler if checks_credentials(context.invocation_metadata()) else self._unchecked
        handler.handle([request], answer)
        reply = await future
        error = error_of(reply)
        if error is not None:
            raise error
        return reply


class ReplicationService(ReplicationServiceServicer):
    """KvDB declares this service, but never serves it."""

    async def Replicate(
        self, request: replication_pb2.ReplicationRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> replication_pb2.ReplicationResponse:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, _REPLICATED_BY_RAFT)
