"""`flotta.queues.v1.QueueStatistics`: asks the shard of one queue, or merges a page from each shard of the table.

A merged page drops what some shards have counted beyond the others, and the next page counts that again. So shards list
their queues with short counts, and only the long queues that a page keeps are then counted to the end.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, ServiceError
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE, QueueKeys, queue_name_fault
from flotta_cluster.requests.request_checks import check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesRequest, ListQueuesResponse
from flotta_proto.flotta.queue_stats_pb2_grpc import QueueStatisticsServicer
from flotta_proto.flotta.storage_pb2 import QUEUE_STATS, Operation
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_gateway.core.scans import Residue, missing_residues
from flotta_gateway.dispatch.node_call import NodeCall, RequestFailed, answers_to
from flotta_gateway.dispatch.shard_calls import ShardCall
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.named_tables import checked

LISTING_COUNT_MAX: Final = 10_000
PAGE_TIME_SHARE: Final = 0.25  # after this part of its time, a page leaves further long queues to the next one


class _CountCall(NodeCall):
    """A request to count the jobs of queues."""

    is_patient = True  # the node counts for as long as an attempt may take


class QueueStatisticsService(QueueStatisticsServicer):
    """The gRPC service that lists queues with their statistics."""

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway

    async def List(self, request: ListQueuesRequest, context: Any) -> ListQueuesResponse:
        try:
            page = await self._count_page(request, self._gateway.deadline_ms(context))
        except (ServiceError, RequestFailed) as error:
            status = self._gateway.refusal(error, context, request.table)
            return ListQueuesResponse(status=status)
        page.status.code = Status.OK
        page.queues.sort(key=lambda queue: queue.name)
        return page

    async def _count_page(self, request: ListQueuesRequest, deadline_ms: float) -> ListQueuesResponse:
        table = checked(request.table or DEFAULT_QUEUE_TABLE)
        if request.queue and (fault := queue_name_fault(request.queue)):
            raise InvalidArgument(f"queue {fault}")
        check_size("page_token", len(request.page_token), KEY_BYTES_MAX + 1)
        self._gateway.routing.admit((request.ctx.tenant_id, request.ctx.principal))
        if request.queue:
            asked = ListQueuesRequest(queue=request.queue, count_max=request.count_max, time_only=request.time_only)
            return await self._ask_about_queue(table, asked, deadline_ms)
        began_ms = self._gateway.clock.monotonic_ms()
        count_max = min(request.count_max or LISTING_COUNT_MAX, LISTING_COUNT_MAX)
        asked = ListQueuesRequest(page_token=request.page_token, count_max=count_max)
        listed = _merge_pages(await self._ask_shards(table, asked, deadline_ms))
        if count_max == request.count_max:
            return listed
        page = ListQueuesResponse(next_page_token=listed.next_page_token)
        last_start_ms = began_ms + (deadline_ms - began_ms) * PAGE_TIME_SHARE
        for queue in listed.queues:
            if not queue.partial:
                page.queues.append(queue)
            elif page.queues and self._gateway.clock.monotonic_ms() > last_start_ms:
                page.next_page_token = QueueKeys(queue.name).prefix
                break
            else:
                asked = ListQueuesRequest(queue=queue.name, count_max=request.count_max)
                page.queues.extend((await self._ask_about_queue(table, asked, deadline_ms)).queues)
        return page

    async def _ask_about_queue(self, table: str, asked: ListQueuesRequest, deadline_ms: float) -> ListQueuesResponse:
        """It lists no queue if that has no jobs or consumers."""
        dispatcher = self._gateway.dispatcher
        operation = Operation(kind=QUEUE_STATS, key=QueueKeys(asked.queue).prefix, value=asked.SerializeToString())
        make_call = partial(_CountCall, operation, deadline_ms)
        (reply,) = await answers_to(dispatcher, [make_call], partial(dispatcher.submit, table=table))
        page = ListQueuesResponse.FromString(reply.value)
        return ListQueuesResponse(queues=page.queues, time_ms=page.time_ms, level=page.level, is_mirror=page.is_mirror)

    async def _ask_shards(self, table: str, asked: ListQueuesRequest, deadline_ms: float) -> list[ListQueuesResponse]:
        routing = self._gateway.routing
        operation = partial(Operation, kind=QUEUE_STATS, value=asked.SerializeToString())
        pauses = 0
        while True:
            pages: dict[Residue, ListQueuesResponse] = {}
            count = await routing.shards(table, deadline_ms)
            missing: list[Residue] | None = [(index, count) for index in range(count)]
            tried = set[Residue]()
            while missing and tried.isdisjoint(missing):  # the children of a shard that has split are asked next
                tried.update(missing)
                calls = [partial(ShardCall, table, index, operation(), deadline_ms) for index, _ in missing]
                for page in map(ListQueuesResponse.FromString, await answers_to(self._gateway.dispatcher, calls)):
                    pages[page.shard_index, page.shard_count] = page
                missing = missing_residues(pages)
            if missing == []:
                return list(pages.values())
            text = f"the shards of {table} are being split or merged"
            await routing.pause(pauses, deadline_ms, text, ErrorInfo(ErrorReason.RESHARDING))
            pauses += 1


def _merge_pages(pages: list[ListQueuesResponse]) -> ListQueuesResponse:
    """In key order. A token is a key, and all shards have counted the queues below the smallest one."""
    token = min((page.next_page_token for page in pages if page.next_page_token), default=b"")
    queues = [queue for page in pages for queue in page.queues if not token or QueueKeys(queue.name).prefix < token]
    queues.sort(key=lambda queue: QueueKeys(queue.name).prefix)
    return ListQueuesResponse(queues=queues, next_page_token=token)
