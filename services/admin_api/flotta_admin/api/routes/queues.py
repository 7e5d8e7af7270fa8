"""/admin/queues: the statistics of queues, read through a gateway with the caller's token."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Request
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE

from flotta_admin.api.routes import BAD_REQUEST, COORDINATOR, UNKNOWN
from flotta_admin.api.routes.tables import TEXT_CHARS_MAX
from flotta_admin.context import Context
from flotta_admin.models.queues import QueuePage, QueueSummary

Table = Annotated[str, Query(max_length=TEXT_CHARS_MAX, description="The table that has the queues.")]
Page = Annotated[str, Query(pattern="^([0-9a-f]{2})*$", description="`next_page` of the previous response.")]


def router(context: Context) -> APIRouter:
    routes = APIRouter(tags=["tables"], responses=COORDINATOR)

    @routes.get("/admin/queues", responses={**BAD_REQUEST, **UNKNOWN})
    async def list_queues(request: Request, table: Table = DEFAULT_QUEUE_TABLE, page: Page = "") -> QueuePage:
        """Count the jobs of a table's queues. The caller also needs read permission on the table; the admin key has
        the permissions of a client without a token. A queue that takes over 6 s to count is marked `partial`."""
        has_key = request.headers.get("x-admin-api-key")  # then nothing has checked the other header
        token = "" if has_key else request.headers.get("authorization", "").partition(" ")[2].strip()
        listed = await context.keys.queues(token, table, page_token=bytes.fromhex(page))
        queues = [QueueSummary.model_validate(queue, from_attributes=True) for queue in listed.queues]
        return QueuePage(queues=queues, next_page=listed.next_page_token.hex())

    return routes
