"""`flotta.jobs.v1.Jobs`: enqueues of clients without an SDK. `core/new_jobs.py` builds the rows.

A *plain* request adds one batch without a group, and nothing else. It is a transaction within its shard, and usually
needs no task. All else is committed like a transaction across shards, because only there does the gateway choose the
fingerprint. The choice depends only on the request, so that a retry is recognised.

Each request has its own log entry, because an entry records only one request id.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PayloadTooLarge, ServiceError
from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_proto.flotta import jobs_pb2 as pb
from flotta_proto.flotta import txn_pb2
from flotta_proto.flotta.job_groups_pb2 import PositionRequest, PositionResponse
from flotta_proto.flotta.jobs_pb2_grpc import JobsServicer
from flotta_proto.flotta.txn_pb2 import CrossShardRequest, CrossShardResponse
from flotta_proto.kvdb.gateway_pb2 import RequestContext, Status
from flotta_runtime.checks.requests import check_context
from flotta_runtime.security.credentials import PRESENTED

from flotta_gateway.core import new_jobs
from flotta_gateway.core.known_fields import check_known_fields
from flotta_gateway.core.new_jobs import JOBS_MAX, JobBatch, Positions, QueueName
from flotta_gateway.cross_shard.commit import CrossShardCommits
from flotta_gateway.cross_shard.part_calls import failure_of_status, not_written
from flotta_gateway.cross_shard.parts import BYTES_MAX, check_request
from flotta_gateway.dispatch.call import GatewayCall, Respond
from flotta_gateway.dispatch.node_call import RequestCalls, RequestFailed, response_to
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.job_groups import PositionCall
from flotta_gateway.faces.flotta.txns import TxnCall
from flotta_gateway.native_handlers import PassOn, TableHandlers, methods_of

_Tables = Sequence[CrossShardRequest.Table]
_Result = CrossShardResponse | txn_pb2.CommitResponse


class _Checked(NamedTuple):
    """A request after the checks that need no shard map."""

    ctx: RequestContext
    batches: Sequence[JobBatch]
    job_ids: Sequence[str]
    is_plain: bool
    build: Callable[[Positions], _Tables]  # its commit across shards


def _check_enqueue(gateway: FaceContext, request: pb.EnqueueRequest) -> _Checked:
    check_known_fields("request", request)
    (batch,) = batches = new_jobs.batches_of("job", [request.job])
    if batch.job.group:
        _check_total("job.body", batches)
    job_ids = _job_ids(gateway, "Enqueue", request.ctx, batches)

    def build(positions: Positions) -> _Tables:
        return [CrossShardRequest.Table(name=batch.queue.table, txn=new_jobs.batch_txn(batch, job_ids, positions))]

    return _Checked(request.ctx, batches, job_ids, not batch.job.group, build)


def _check_commit(gateway: FaceContext, request: pb.CommitRequest) -> _Checked:
    if not gateway.settings.cross_shard_transactions:
        text = "this gateway has `cross_shard_transactions` turned off; add each job with Enqueue"
        raise InvalidArgument(text, ErrorInfo(ErrorReason.CROSS_SHARD_DISABLED))
    check_known_fields("request", request)
    count = len(request.jobs)
    if not 0 < count <= JOBS_MAX:
        info = ErrorInfo(ErrorReason.TOO_MANY_ITEMS, "jobs", count, JOBS_MAX) if count else ErrorInfo(field="jobs")
        raise InvalidArgument(f"jobs has {count} entries; it must have 1 to {JOBS_MAX}", info)
    if any(table.queries for table in request.tables):
        raise InvalidArgument("tables cannot have queries in a commit with jobs", ErrorInfo(field="tables"))
    commit = CrossShardRequest(tables=request.tables)
    if commit.tables:  # before the jobs join them, so that errors name their fields
        check_request(commit, RequestLimits(gateway.settings.value_bytes_max))
    batches = new_jobs.batches_of("jobs[{}]", request.jobs)
    _check_total("jobs", batches)
    job_ids = _job_ids(gateway, "Commit", request.ctx, batches)
    first = batches[0].job
    is_plain = len(batches) == 1 and not (commit.tables or first.group or first.dedup)
    build = partial(new_jobs.tables_with_jobs, commit.tables, batches, job_ids)
    return _Checked(request.ctx, batches, job_ids, is_plain, build)


def _check_total(field: str, batches: Sequence[JobBatch]) -> None:
    size = sum(sum(map(len, batch.bodies)) for batch in batches)
    if size > BYTES_MAX:
        text = f"{field} has {size} bytes; the limit for a commit, or for a job with a group, is {BYTES_MAX}"
        raise PayloadTooLarge(text, ErrorInfo(ErrorReason.REQUEST_TOO_LARGE, field, size, BYTES_MAX))


def _job_ids(gateway: FaceContext, method: str, ctx: RequestContext, batches: Sequence[JobBatch]) -> list[str]:
    check_context(ctx)
    request_id = ctx.request_id or f"flotta:{gateway.clock.wall_ms()}:{gateway.jitter()}"
    return new_jobs.job_ids_of(method, request_id, batches)


def _plain_call(checked: _Checked, limits: RequestLimits, deadline_ms: float, done: Respond) -> TxnCall:
    (batch,) = checked.batches
    request = txn_pb2.CommitRequest(ctx=checked.ctx, txn=new_jobs.batch_txn(batch, checked.job_ids, {}))
    call = TxnCall(request, limits, deadline_ms, done)
    call.table = batch.queue.table
    return call


def _enqueue_response(job_ids: Sequence[str], result: _Result) -> pb.EnqueueResponse:
    return pb.EnqueueResponse(
        status=result.status,
        job_id=job_ids[0] if result.succeeded else "",
        duplicate=not result.succeeded and result.status.code == Status.OK,
        time_ms=result.time_ms,
        untimely=result.untimely,
    )


def _commit_response(job_ids: Sequence[str], result: _Result) -> pb.CommitResponse:
    return pb.CommitResponse(
        status=result.status,
        succeeded=result.succeeded,
        job_ids=job_ids if result.succeeded else (),
        time_ms=result.time_ms,
        untimely=result.untimely,
    )


class JobHandlers(TableHandlers):
    """Routes the valid, plain requests of a turn together. `JobsService` gets all others, and words the refusals."""

    methods = methods_of(pb.DESCRIPTOR, "Jobs", "Enqueue", "Commit")

    def __init__(self, gateway: FaceContext) -> None:
        super().__init__(gateway)
        self._limits = RequestLimits(gateway.settings.value_bytes_max)

    def calls(self, method: int, request: Any, size: int, deadline_ms: float, done: Respond) -> RequestCalls:
        checked = self._plain(request)
        if checked is None:
            raise PassOn
        job_ids = checked.job_ids
        response_of = _enqueue_response if isinstance(request, pb.EnqueueRequest) else _commit_response

        def respond(result: bytes) -> None:
            done(response_of(job_ids, txn_pb2.CommitResponse.FromString(result)).SerializeToString())

        call = (_plain_call(checked, self._limits, deadline_ms, respond),)
        return call, call

    def _plain(self, request: pb.EnqueueRequest | pb.CommitRequest) -> _Checked | None:
        """None unless it can be sent at once. The dispatcher checks its permission."""
        gateway = self._gateway
        try:
            if isinstance(request, pb.EnqueueRequest):
                checked = None if request.job.group else _check_enqueue(gateway, request)
            else:
                checked = None if request.tables else _check_commit(gateway, request)
            if checked is None or not checked.is_plain:
                return None
            routes = gateway.routing.maps.current.table(checked.batches[0].queue.table)
            if routes is None or not routes.initialised:
                return None
            new_jobs.check_table(checked.batches[0], routes, self._limits.value_bytes_max)
        except ServiceError:
            return None  # a caller without the permission must learn nothing about the table
        return checked


class JobsService(JobsServicer):
    """The gRPC service that enqueues jobs, alone or within a commit."""

    def __init__(self, gateway: FaceContext, commits: CrossShardCommits) -> None:
        self._gateway = gateway
        self._commits = commits
        self._limits = RequestLimits(gateway.settings.value_bytes_max)

    async def Enqueue(self, request: pb.EnqueueRequest, context: Any) -> pb.EnqueueResponse:
        try:
            checked = _check_enqueue(self._gateway, request)
            return _enqueue_response(checked.job_ids, await self._add(checked, context))
        except (ServiceError, RequestFailed) as error:
            return _enqueue_response((), self._refusal(error, context))

    async def Commit(self, request: pb.CommitRequest, context: Any) -> pb.CommitResponse:
        try:
            checked = _check_commit(self._gateway, request)
            return _commit_response(checked.job_ids, await self._add(checked, context))
        except (ServiceError, RequestFailed) as error:
            return _commit_response((), self._refusal(error, context))

    async def _add(self, checked: _Checked, context: Any) -> _Result:
        deadline_ms = self._gateway.deadline_ms(context)
        for batch in checked.batches:
            await self._check_table(batch, deadline_ms)
        if checked.is_plain:
            make = partial(_plain_call, checked, self._limits, deadline_ms)
            return txn_pb2.CommitResponse.FromString(await self._ask(checked.batches[0].queue.table, make))
        grouped = dict.fromkeys(batch.queue for batch in checked.batches if batch.job.group)
        positions = {queue: await self._read_position(checked.ctx, queue, deadline_ms) for queue in grouped}
        request = CrossShardRequest(ctx=checked.ctx, tables=checked.build(positions))
        fingerprinted = CrossShardRequest(tables=checked.build({})) if positions else None
        return await self._commits.commit(request, deadline_ms, client=context.peer(), fingerprinted=fingerprinted)

    async def _check_table(self, batch: JobBatch, deadline_ms: float) -> None:
        table = batch.queue.table
        gateway = self._gateway
        await gateway.routing.shards(table, deadline_ms)
        routes = gateway.routing.maps.current.table(table)
        if routes is None:
            raise gateway.permissions.missing_table(PRESENTED.get(), table)
        gateway.permissions.caller().require(Right.WRITE, routes.table_id, table)
        new_jobs.check_table(batch, routes, self._limits.value_bytes_max)

    async def _read_position(self, ctx: RequestContext, queue: QueueName, deadline_ms: float) -> int:
        request = PositionRequest(ctx=ctx, table=queue.table, queue=queue.queue)
        response = PositionResponse.FromString(
            await self._ask(queue.table, partial(PositionCall, request, deadline_ms))
        )
        if response.status.code != Status.OK:
            raise RequestFailed(not_written(failure_of_status(response.status)))
        return response.position

    async def _ask(self, table: str, make: Callable[[Respond], GatewayCall]) -> bytes:
        """The serialised response to one call."""
        dispatcher = self._gateway.dispatcher

        def calls(done: Respond) -> RequestCalls:
            call = make(done)
            return (call,), (call,)

        return await response_to(dispatcher, calls, partial(dispatcher.submit, table=table))

    def _refusal(self, error: ServiceError | RequestFailed, context: Any) -> CrossShardResponse:
        response = CrossShardResponse(status=self._gateway.refusal(error, context))
        if isinstance(error, RequestFailed) and error.failure.untimely:
            response.untimely = True
            response.time_ms = error.failure.time_ms
        return response
