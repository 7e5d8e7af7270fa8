"""The Queues pages: the statistics of queues, and the jobs of one. Bodies are shown by the page of a key."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from fastapi import APIRouter
from flotta.models import Entry, JobState
from flotta_cluster.errors import NotFound, ServiceError
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE, LEASE_ENDED, job_id_of, priority_of
from flotta_cluster.queues.job_states import job_due_ms
from flotta_cluster.queues.queue_txns import marker_in
from flotta_proto.flotta.queue_stats_pb2 import ListQueuesResponse, QueueCounts
from flotta_proto.flotta.queues_pb2 import Marker
from starlette.responses import Response

from flotta_admin.cluster.key_client import KeyClient
from flotta_admin.cluster.queues.consumers import ConsumerPage, read_consumers
from flotta_admin.cluster.queues.job_pages import read_job_page
from flotta_admin.cluster.queues.schedules import ScheduleSummary, read_schedules
from flotta_admin.cluster.queues.sdk_calls import OpenQueue, check_queue_name, open_queue
from flotta_admin.console.job_display import short_error
from flotta_admin.console.key_display import link, needs_token, sentence
from flotta_admin.console.task_names import TaskNames
from flotta_admin.console.views.paging import PageLinks, page_links, parse_page_token
from flotta_admin.console.views.queue_actions import COUNT_MAX, why_read_only
from flotta_admin.console.visits import ConsoleContext, SignedIn, Visit

JOBS: Final = 50
SCHEDULES: Final = 20
WORKERS: Final = 100
TABLES: Final = 20  # whose queues one page counts

Having = Literal["", "ready", "dead"]


class ShownJob(NamedTuple):
    """A job as the page of its queue lists it."""

    id: str
    task: str | None  # empty: the job is no task; None: its body was not read yet
    group: str
    body_link: str
    priority: int
    marker: Marker
    short_error: str
    since_ms: int
    due_in_ms: int


@dataclass
class _Listing:
    """The queues of a page. `longer`: tables with more queues than are listed."""

    table: str
    name: str
    having: Having = ""
    queues: list[tuple[str, QueueCounts]] = field(default_factory=list)  # each with its table
    longer: list[str] = field(default_factory=list)
    pages: PageLinks = field(default_factory=PageLinks)
    problem: str = ""
    needs_token: bool = False
    tables_hidden: bool = False
    status: int = 200

    def add(self, table: str, listed: ListQueuesResponse) -> None:
        """A count that stopped early may have missed the jobs that the filter asks for."""
        for queue in listed.queues:
            if not self.having or queue.partial or getattr(queue, self.having):
                self.queues.append((table, queue))

    def fail(self, visit: Visit, error: ServiceError) -> None:
        if isinstance(error, NotFound) and self.table == DEFAULT_QUEUE_TABLE:  # the first job creates that table
            return
        self.problem = sentence(error)
        self.needs_token = needs_token(visit.viewer, error)
        self.status = error.http_status


@dataclass
class _Jobs:
    """The content of a queue's page: its jobs in one state, workers and schedules.

    `read_only`: why the jobs cannot be changed here, if so.
    """

    state: JobState
    group: str  # only its jobs are listed; empty: all
    jobs: list[ShownJob] = field(default_factory=list)
    is_partial: bool = False
    read_only: str = ""
    workers: ConsumerPage = field(default_factory=ConsumerPage)
    schedules: list[ScheduleSummary] = field(default_factory=list)


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    client = parts.context.keys
    task_names = TaskNames()

    @routes.get("/queues")
    async def queues(
        visit: SignedIn,
        table: str = "",
        name: str = "",
        state: JobState = "ready",
        group: str = "",
        having: Having = "",
        page: str = "",
        after: str = "",
    ) -> Response:
        """With a table and a name, the page lists that queue's jobs in one state."""
        is_one_queue = bool(table and name)
        listing = _Listing(table, name, "" if is_one_queue else having)
        shown = _Jobs(state, group)
        try:
            if is_one_queue:
                await _list_jobs(parts, task_names, visit, listing, shown, page)
            elif table:
                await _list_table(client, visit, listing, page)
            else:
                await _list_all_tables(client, visit, listing, after)
        except ServiceError as error:
            listing.fail(visit, error)
        template = "queue.html" if is_one_queue else "queues.html"
        return visit.show(template, link=link, **vars(listing), **vars(shown))


async def _list_all_tables(client: KeyClient, visit: Visit, listing: _Listing, after: str) -> None:
    """The first queues of each table whose name follows `after`. A table that fails does not hide the others."""
    token = visit.viewer.token
    if listing.name:
        check_queue_name(listing.name)
    readable = await client.tables(token)
    listing.tables_hidden = readable.are_others_hidden
    tables = sorted(table for table in readable.for_queues if table > after)
    shown = tables[:TABLES]
    counts = [client.queues(token, table, listing.name, count_max=COUNT_MAX) for table in shown]
    problems = []
    for table, listed in zip(shown, await asyncio.gather(*counts, return_exceptions=True), strict=True):
        if isinstance(listed, ServiceError):
            problems.append(f"The queues of table {table} are missing. {sentence(listed)}")
        elif isinstance(listed, BaseException):
            raise listed
        else:
            listing.add(table, listed)
            if listed.next_page_token:
                listing.longer.append(table)
    listing.problem = " ".join(problems)
    listing.needs_token = visit.viewer.has_key and not token and (listing.tables_hidden or not tables)
    if len(tables) > TABLES:
        following = link("queues", name=listing.name, having=listing.having, after=shown[-1])
        listing.pages = PageLinks(following=following)


async def _list_table(client: KeyClient, visit: Visit, listing: _Listing, page: str) -> None:
    listed = await client.queues(visit.viewer.token, listing.table, "", parse_page_token(page), COUNT_MAX)
    listing.add(listing.table, listed)
    first_page = link("queues", table=listing.table, having=listing.having)
    listing.pages = page_links(first_page, visit.request.query_params, listed.next_page_token)


async def _list_jobs(
    parts: ConsoleContext, task_names: TaskNames, visit: Visit, listing: _Listing, shown: _Jobs, page: str
) -> None:
    client = parts.context.keys
    token = visit.viewer.token
    after = parse_page_token(page)
    queue = await open_queue(client, token, listing.table, listing.name)
    listing.add(listing.table, await client.queues(token, listing.table, listing.name, count_max=COUNT_MAX))
    if not listing.queues:
        return
    denial = await parts.write_denial(visit.viewer, listing.table)
    shown.read_only = sentence(denial) if denial else await why_read_only(parts, listing.table)
    if any(counts.schedules for _, counts in listing.queues):
        shown.schedules = await read_schedules(queue, SCHEDULES)
    if any(counts.consumers or counts.partial for _, counts in listing.queues):
        shown.workers = await read_consumers(queue, WORKERS)
    job_page = await read_job_page(queue, shown.state, after, JOBS, shown.group)
    names = await task_names.read(queue, list(job_page.markers))
    shown.jobs = [
        _describe_job(queue, row, shown.state, names.get(job_id), job_page.groups.get(job_id, ""))
        for job_id, row in job_page.markers.items()
    ]
    shown.is_partial = job_page.is_partial
    only = {"group": shown.group} if shown.group else {}
    first_page = link("queues", table=listing.table, name=listing.name, state=shown.state, **only)
    listing.pages = page_links(first_page, visit.request.query_params, job_page.next_position)


def _describe_job(queue: OpenQueue, row: Entry, state: JobState, task: str | None, group: str) -> ShownJob:
    job_id = job_id_of(row.key)
    due_ms = job_due_ms(queue.keys, row.key, row.value, row.update_time_ms)
    marker = marker_in(row)
    if state != "running" and row.key.startswith(queue.keys.held()):
        marker.error = LEASE_ENDED
    return ShownJob(
        id=job_id,
        task=task,
        group=group,
        body_link=link("key", table=queue.table, key=queue.keys.body(job_id)),
        priority=priority_of(job_id),
        marker=marker,
        short_error=short_error(marker.error),
        since_ms=max(due_ms, row.update_time_ms) if state == "ready" else row.update_time_ms,
        due_in_ms=due_ms - queue.now_ms,
    )
