"""`flotta.queues.v1.QueueStatistics`: asks the shard of one queue, or merges a page from each shard of the table."""

from __future__ import annotations

from functools import partial
from typing import Any

from flotta_cluster.errors import InvalidArgument, PreconditionFailed, ServiceError
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE, QueueKeys, queue_name_fault
from flotta_cluster.requests.request_checks import check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesRequest, ListQueuesResponse
from flotta_proto.flotta.queue_stats_pb2_grpc import QueueStatisticsServicer
from flotta_proto.flotta.storage_pb2 import QUEUE_STATS, Operation
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_gateway.core.scans import Residue, missing_residues
from flotta_gateway.dispatch.node_call import RequestFailed, answers_to, reply_to, status_after
from flotta_gateway.dispatch.shard_calls import ShardCall
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.named_tables import checked


class QueueStatisticsService(QueueStatisticsServicer):
    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway

    async def List(self, request: ListQueuesRequest, context: Any) -> ListQueuesResponse:
        try:
            pages = await self._ask_shards(request, self._gateway.deadline_ms(context))
        except (ServiceError, RequestFailed) as error:
            status = status_after(error)
            if status.message.startswith(f"kind is {QUEUE_STATS},"):
                status = status_after(PreconditionFailed("queues need a newer release: upgrade the storage nodes"))
            return ListQueuesResponse(status=status)
        # A token is a key, and all shards have counted the queues below the smallest one.
        token = min((page.next_page_token for page in pages if page.next_page_token), default=b"")
        queues = [queue for page in pages for queue in page.queues if not token or QueueKeys(queue.name).prefix < token]
        queues.sort(key=lambda queue: queue.name)
        return ListQueuesResponse(status=Status(code=Status.OK), queues=queues, next_page_token=token)

    async def _ask_shards(self, request: ListQueuesRequest, deadline_ms: float) -> list[ListQueuesResponse]:
        dispatcher, scanner = self._gateway.dispatcher, self._gateway.scanner
        table = checked(request.table or DEFAULT_QUEUE_TABLE)
        if request.queue and (fault := queue_name_fault(request.queue)):
            raise InvalidArgument(f"queue {fault}")
        check_size("page_token", len(request.page_token), KEY_BYTES_MAX + 1)
        scanner.admit((request.ctx.tenant_id, request.ctx.principal))
        asked = ListQueuesRequest(queue=request.queue, page_token=request.page_token, count_max=request.count_max)
        operation = partial(Operation, kind=QUEUE_STATS, value=asked.SerializeToString())
        if request.queue:
            reply = await reply_to(dispatcher, table, operation(key=QueueKeys(request.queue).prefix), deadline_ms)
            return [ListQueuesResponse.FromString(reply.value)]
        pauses = 0
        while True:
            pages: dict[Residue, ListQueuesResponse] = {}
            count = await scanner.shards(table, deadline_ms)
            missing: list[Residue] | None = [(index, count) for index in range(count)]
            tried = set[Residue]()
            while missing and tried.isdisjoint(missing):  # the children of a shard that has split are asked next
                tried.update(missing)
                calls = [partial(ShardCall, table, index, operation(), deadline_ms) for index, _ in missing]
                for page in map(ListQueuesResponse.FromString, await answers_to(dispatcher, calls)):
                    pages[page.shard_index, page.shard_count] = page
                missing = missing_residues(pages)
            if missing == []:
                return list(pages.values())
            await scanner.pause(pauses, deadline_ms, f"the shards of {table} are being split or merged")
            pauses += 1
