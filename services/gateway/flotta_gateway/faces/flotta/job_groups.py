"""`flotta.queues.v1.JobGroups`. A position is read at the leader of its queue's shard."""

from __future__ import annotations

from typing import Any

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE, QueueKeys, queue_name_fault
from flotta_cluster.requests.node_requests import add_trace
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.retry import Failure, status_of
from flotta_proto.flotta import job_groups_pb2
from flotta_proto.flotta.job_groups_pb2 import PositionRequest, PositionResponse
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesRequest, ListQueuesResponse
from flotta_proto.flotta.storage_pb2 import QUEUE_STATS, Operation, Reply
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.checks.requests import check_context

from flotta_gateway.dispatch.call import Caller, GatewayCall, Respond
from flotta_gateway.dispatch.node_call import RequestCalls
from flotta_gateway.faces.flotta.named_tables import checked
from flotta_gateway.native_handlers import TableHandlers, methods_of


class PositionCall(GatewayCall):
    """A request for a position in a queue's group, on its way to the queue's shard."""

    fails_fast = True

    def __init__(self, request: PositionRequest, deadline_ms: float, done: Respond) -> None:
        super().__init__(QUEUE_STATS, QueueKeys(request.queue).prefix, deadline_ms, self._response, done)
        self._request = request
        self.table = checked(request.table or DEFAULT_QUEUE_TABLE)

    def caller(self) -> Caller:
        ctx = self._request.ctx
        return ctx.tenant_id, ctx.principal

    def to_node_request(self, limits: RequestLimits) -> Operation:
        request = self._request
        if fault := queue_name_fault(request.queue):
            raise InvalidArgument(f"queue {fault}")
        check_context(request.ctx)
        # An older node ignores `with_position`. The other fields keep it from counting.
        asked = ListQueuesRequest(queue=request.queue, count_max=1, time_only=True, with_position=True)
        node_request = Operation(kind=QUEUE_STATS, key=self.key, value=asked.SerializeToString())
        add_trace(node_request, request.ctx)
        return node_request

    def refusal(self, failure: Failure) -> bytes:
        return PositionResponse(status=status_of(failure)).SerializeToString()

    def _response(self, _key: bytes, reply: Reply, _shard_count: int) -> bytes:
        position = ListQueuesResponse.FromString(reply.value).position
        status = Status(code=Status.OK, shard_id=reply.shard_id)
        return PositionResponse(status=status, position=position).SerializeToString()


class JobGroupHandlers(TableHandlers):
    """The handlers of `flotta.queues.v1.JobGroups`."""

    methods = methods_of(job_groups_pb2.DESCRIPTOR, "JobGroups", "Position")

    def calls(self, method: int, request: Any, size: int, deadline_ms: float, done: Respond) -> RequestCalls:
        call = PositionCall(request, deadline_ms, done)
        return (call,), (call,)
