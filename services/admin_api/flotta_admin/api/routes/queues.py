"""/admin/queues: the statistics and limits of queues, through a gateway with the caller's token."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Request
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE
from flotta_cluster.queues.limits import parse_change
from flotta_proto.flotta.queue_stats_pb2 import QueueCounts

from flotta_admin.api.routes import BAD_REQUEST, COORDINATOR, REFUSALS, UNKNOWN
from flotta_admin.api.routes.tables import TEXT_CHARS_MAX
from flotta_admin.context import Context
from flotta_admin.models.queues import QueuePage, QueueSettings, QueueSettingsRequest, QueueSummary
from flotta_admin.operations.queue_limits import change_limits

Table = Annotated[str, Query(max_length=TEXT_CHARS_MAX, description="The table that has the queues.")]
Name = Annotated[str, Query(max_length=TEXT_CHARS_MAX, description="The queue's name.")]
Page = Annotated[str, Query(pattern="^([0-9a-f]{2})*$", description="`next_page` of the previous response.")]


def router(context: Context) -> APIRouter:
    routes = APIRouter(tags=["tables"], responses=COORDINATOR)

    @routes.get("/admin/queues", responses={**BAD_REQUEST, **UNKNOWN})
    async def list_queues(request: Request, table: Table = DEFAULT_QUEUE_TABLE, page: Page = "") -> QueuePage:
        """Count the jobs of a table's queues. The caller also needs read permission on the table; the admin key has
        the permissions of a client without a token. A queue that takes over 6 s to count is marked `partial`."""
        listed = await context.keys.queues(_token_of(request), table, page_token=bytes.fromhex(page))
        queues = [QueueSummary.model_validate(queue, from_attributes=True) for queue in listed.queues]
        return QueuePage(queues=queues, next_page=listed.next_page_token.hex())

    @routes.patch("/admin/queues", responses=REFUSALS)
    async def set_queue_limits(
        request: Request, body: QueueSettingsRequest, name: Name, table: Table = DEFAULT_QUEUE_TABLE
    ) -> QueueSettings:
        """Pause, resume or limit a queue (preview). The caller also needs write permission on the table; the admin key
        has the permissions of a client without a token."""
        token = _token_of(request)
        await change_limits(context.keys, token, table, name, parse_change(**body.model_dump(exclude_unset=True)))
        listed = await context.keys.queues(token, table, name, count_max=1)
        return QueueSettings.model_validate(next(iter(listed.queues), QueueCounts(name=name)))

    return routes


def _token_of(request: Request) -> str:
    if request.headers.get("x-admin-api-key"):  # then nothing has checked the other header
        return ""
    return request.headers.get("authorization", "").partition(" ")[2].strip()
