"""/admin/queues: the statistics and limits of queues, through a gateway with the caller's token."""

from __future__ import annotations

from typing import Annotated, Final

from fastapi import APIRouter, Query, Request
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE
from flotta_cluster.queues.limits import parse_change
from flotta_proto.flotta.queue_stats_pb2 import QueueCounts

from flotta_admin.api.routes import BAD_REQUEST, COORDINATOR, REFUSALS, UNKNOWN
from flotta_admin.api.routes.tables import TEXT_CHARS_MAX
from flotta_admin.cluster.queues.all_tables import list_all_tables, list_one_table
from flotta_admin.cluster.queues.limits import change_limits
from flotta_admin.context import Context
from flotta_admin.models.queues import QueuePage, QueueSettings, QueueSettingsRequest, QueueSummary

Table = Annotated[str, Query(max_length=TEXT_CHARS_MAX, description="The table that has the queues.")]
Name = Annotated[str, Query(max_length=TEXT_CHARS_MAX, description="The queue's name.")]
OptionalTable = Annotated[
    str | None, Query(max_length=TEXT_CHARS_MAX, description="The table that has the queues; by default `queues`.")
]
AllTables = Annotated[bool, Query(description="List the queues of all tables that the caller may read.")]
Page = Annotated[str, Query(pattern="^([0-9a-f]{2})*$", description="`next_page` of the previous response.")]

PAGE_MS: Final = 2_000  # after that, a page leaves further tables to the next one


def router(context: Context) -> APIRouter:
    routes = APIRouter(tags=["tables"], responses=COORDINATOR)

    @routes.get("/admin/queues", responses={**BAD_REQUEST, **UNKNOWN})
    async def list_queues(
        request: Request, table: OptionalTable = None, page: Page = "", all_tables: AllTables = False
    ) -> QueuePage:
        """Count the jobs of the queues in one table, or in all. The caller also needs read permission on a table; the
        admin key has the permissions of a client without a token. A queue that takes over 6 s to count is marked
        `partial`."""
        if all_tables and table is not None:
            raise InvalidArgument("table cannot be combined with all_tables")
        token = _token_of(request)
        page_token = bytes.fromhex(page)
        if all_tables:
            clock = context.clock
            until_ms = clock.monotonic_ms() + PAGE_MS
            listed = await list_all_tables(context.keys, token, page_token, lambda: clock.monotonic_ms() >= until_ms)
        else:
            listed = await list_one_table(context.keys, token, table or DEFAULT_QUEUE_TABLE, page_token)
        queues = [_summary(table_name, counts) for table_name, counts in listed.queues]
        return QueuePage(queues=queues, next_page=listed.next_page_token.hex(), tables_hidden=listed.tables_hidden)

    @routes.patch("/admin/queues", responses=REFUSALS)
    async def set_queue_limits(
        request: Request, body: QueueSettingsRequest, name: Name, table: Table = DEFAULT_QUEUE_TABLE
    ) -> QueueSettings:
        """Pause, resume or limit a queue. The caller also needs write permission on the table; the admin key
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


def _summary(table: str, counts: QueueCounts) -> QueueSummary:
    fields = {name: getattr(counts, name) for name in QueueSummary.model_fields if name != "table"}
    return QueueSummary(table=table, **fields)
