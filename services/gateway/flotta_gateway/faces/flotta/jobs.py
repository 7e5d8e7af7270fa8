"""`flotta.jobs.v1.Jobs`: enqueues of clients without an SDK. `core/new_jobs.py` builds the rows.

A job without a group is a transaction within its shard. All else is committed like a transaction across shards, because
only there does the gateway choose the fingerprint.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, ServiceError
from flotta_cluster.hashing import has_tags
from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_checks import RequestLimits, check_value_size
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
from flotta_gateway.core.new_jobs import JOBS_MAX, Positions, QueueName, queue_of
from flotta_gateway.cross_shard.commit import CrossShardCommits
from flotta_gateway.cross_shard.part_calls import failure_of_status, not_written
from flotta_gateway.cross_shard.parts import check_request
from flotta_gateway.dispatch.call import GatewayCall, Respond
from flotta_gateway.dispatch.node_call import RequestCalls, RequestFailed, response_to
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.job_groups import PositionCall
from flotta_gateway.faces.flotta.txns import TxnCall

_Tables = Sequence[CrossShardRequest.Table]


class JobsService(JobsServicer):
    """The gRPC service that enqueues jobs, alone or within a commit."""

    def __init__(self, gateway: FaceContext, commits: CrossShardCommits) -> None:
        self._gateway = gateway
        self._commits = commits
        self._limits = RequestLimits(gateway.settings.value_bytes_max)

    async def Enqueue(self, request: pb.EnqueueRequest, context: Any) -> pb.EnqueueResponse:
        job = request.job
        try:
            check_known_fields("request", request)
            (job_id,) = await self._admit("Enqueue", request.ctx, {"job": job}, context)
            result = await self._add(request.ctx, job, job_id, context)
        except (ServiceError, RequestFailed) as error:
            result = self._refusal(error, context)
        return pb.EnqueueResponse(
            status=result.status,
            job_id=job_id if result.succeeded else "",
            duplicate=result.status.code == Status.OK and not result.succeeded,
            time_ms=result.time_ms,
            untimely=result.untimely,
        )

    async def Commit(self, request: pb.CommitRequest, context: Any) -> pb.CommitResponse:
        try:
            tables = self._check_commit(request)
            jobs = {f"jobs[{index}]": job for index, job in enumerate(request.jobs)}
            job_ids = await self._admit("Commit", request.ctx, jobs, context)
            build = partial(new_jobs.tables_with_jobs, tables, request.jobs, job_ids)
            result = await self._commit(request.ctx, request.jobs, build, context)
        except (ServiceError, RequestFailed) as error:
            result = self._refusal(error, context)
        return pb.CommitResponse(
            status=result.status,
            succeeded=result.succeeded,
            job_ids=job_ids if result.succeeded else (),
            time_ms=result.time_ms,
            untimely=result.untimely,
        )

    def _check_commit(self, request: pb.CommitRequest) -> _Tables:
        """Check the client's own tables before the jobs join them, so that errors name their fields."""
        if not self._gateway.settings.cross_shard_transactions:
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
        if commit.tables:
            check_request(commit, self._limits)
        return commit.tables

    async def _admit(self, method: str, ctx: RequestContext, jobs: dict[str, pb.Job], context: Any) -> list[str]:
        """Check the jobs, which are by their fields in the request, and return their ids."""
        check_context(ctx)
        for name, job in jobs.items():
            new_jobs.check_job(name, job)
            await self._check_table(name, job, self._gateway.deadline_ms(context))
        request_id = ctx.request_id or f"flotta:{self._gateway.clock.wall_ms()}:{self._gateway.jitter()}"
        return new_jobs.job_ids_of(method, request_id, list(jobs.values()))

    async def _check_table(self, name: str, job: pb.Job, deadline_ms: float) -> None:
        """A table without tags would accept jobs that no consumer can take."""
        table = queue_of(job).table
        gateway = self._gateway
        await gateway.routing.shards(table, deadline_ms)
        routes = gateway.routing.maps.current.table(table)
        if routes is None:
            raise gateway.permissions.missing_table(PRESENTED.get(), table)
        gateway.permissions.caller().require(Right.WRITE, routes.table_id, table)
        if not has_tags(routes.table_id):
            text = f"table {table} has no tags, so it cannot hold queues; create one with `flotta table create --tags`"
            raise InvalidArgument(text, ErrorInfo(field=f"{name}.table"))
        check_value_size(f"{name}.body", len(job.body), self._limits.value_bytes_max)
        if routes.options is not None and routes.options.value_bytes_max:
            check_value_size(f"{name}.body", len(job.body), routes.options.value_bytes_max)

    async def _add(
        self, ctx: RequestContext, job: pb.Job, job_id: str, context: Any
    ) -> CrossShardResponse | txn_pb2.CommitResponse:
        table = queue_of(job).table

        def build(positions: Positions) -> _Tables:
            return [CrossShardRequest.Table(name=table, txn=new_jobs.job_txn(job, job_id, positions))]

        if job.group:
            return await self._commit(ctx, [job], build, context)
        request = txn_pb2.CommitRequest(ctx=ctx, txn=new_jobs.job_txn(job, job_id, {}))
        make = partial(TxnCall, request, self._limits, self._gateway.deadline_ms(context))
        return txn_pb2.CommitResponse.FromString(await self._ask(table, make))

    async def _commit(
        self, ctx: RequestContext, jobs: Sequence[pb.Job], build: Callable[[Positions], _Tables], context: Any
    ) -> CrossShardResponse:
        deadline_ms = self._gateway.deadline_ms(context)
        grouped = dict.fromkeys(queue_of(job) for job in jobs if job.group)
        positions = {queue: await self._read_position(ctx, queue, deadline_ms) for queue in grouped}
        request = CrossShardRequest(ctx=ctx, tables=build(positions))
        fingerprinted = CrossShardRequest(tables=build({})) if positions else None
        return await self._commits.commit(request, deadline_ms, client=context.peer(), fingerprinted=fingerprinted)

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
