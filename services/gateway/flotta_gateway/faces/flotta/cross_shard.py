"""`flotta.txn.v1.CrossShard`: transactions over keys of any shards and tables."""

from __future__ import annotations

from typing import Any, Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, ServiceError
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.storage_pb2 import Reply
from flotta_proto.flotta.txn_pb2 import CrossShardRequest, CrossShardResponse
from flotta_proto.flotta.txn_pb2_grpc import CrossShardServicer
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.rpc.turn_service import router_attempts, was_routed

from flotta_gateway.cross_shard.commit import CrossShardCommits
from flotta_gateway.cross_shard.part_calls import is_duplicate
from flotta_gateway.dispatch.node_call import RequestFailed, status_after
from flotta_gateway.face_context import FaceContext

DISABLED: Final = (
    "the keys of a transaction must be in one shard, because this gateway has `cross_shard_transactions` turned off"
)
QUERIES_DISABLED: Final = (
    "a transaction cannot query an index, because this gateway has `cross_shard_transactions` turned off"
)


class CrossShardService(CrossShardServicer):
    """The gRPC service for transactions across shards and tables."""

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self.commits = CrossShardCommits(
            gateway.routing, gateway.scanner, gateway.jitter, gateway.settings.value_bytes_max
        )

    async def Commit(self, request: CrossShardRequest, context: Any) -> CrossShardResponse:
        return await self._serve(request, context)

    async def CommitKeyed(self, request: CrossShardRequest, context: Any) -> CrossShardResponse:
        return await self._serve(request, context)

    async def CommitShared(self, request: CrossShardRequest, context: Any) -> CrossShardResponse:
        return await self._serve(request, context)

    async def CommitQueried(self, request: CrossShardRequest, context: Any) -> CrossShardResponse:
        return await self._serve(request, context)

    async def Reserve(self, request: CrossShardRequest, context: Any) -> CrossShardResponse:
        return await self._serve(request, context, only_reserves=True)

    async def _serve(
        self, request: CrossShardRequest, context: Any, *, only_reserves: bool = False
    ) -> CrossShardResponse:
        if not self._gateway.settings.cross_shard_transactions:
            return _turned_off(QUERIES_DISABLED if any(table.queries for table in request.tables) else DISABLED)
        try:
            if only_reserves:
                return await self.commits.reserve(request, self._gateway.deadline_ms(context))
            replies = [Reply.FromString(attempt.reply or b"") for attempt in router_attempts(context)]
            lost = next((reply for reply in replies if reply.code == Status.TIMEOUT), None)
            locked_after_ms = int(context.router_ms) if any(map(_has_met_lock, replies)) else None
            deadline_ms = self._gateway.deadline_ms(context)
            return await self.commits.commit(
                request,
                deadline_ms,
                lost,
                context.peer(),
                is_counted=was_routed(context),
                locked_after_ms=locked_after_ms,
            )
        except ServiceError as error:
            return CrossShardResponse(status=self._gateway.refusal(error, context))
        except RequestFailed as error:
            status = status_after(error)
            untimely = error.failure.untimely
            time_ms = error.failure.time_ms
            if is_duplicate(error.failure):
                # After PRECONDITION_FAILED, `put_many` of SDKs up to 0.5 would write each shard's keys separately.
                status.code = status.INVALID_ARGUMENT
            return CrossShardResponse(status=status, untimely=untimely, time_ms=time_ms if untimely else 0)


def _has_met_lock(reply: Reply) -> bool:
    return Verdict.FromString(reply.value).is_locked if reply.code == Status.OK else reply.locked


def _turned_off(message: str) -> CrossShardResponse:
    error = InvalidArgument(message, ErrorInfo(ErrorReason.CROSS_SHARD_DISABLED))
    return CrossShardResponse(status=status_after(error), turned_off=True)
