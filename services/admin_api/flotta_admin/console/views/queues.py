"""The Queues pages: the statistics of queues, and the jobs of one. Bodies are shown by the page of a key."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from fastapi import APIRouter
from flotta.models import JobState
from flotta_cluster.errors import InvalidArgument, NotFound, ServiceError
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE, JOB_ID, QueueKeys, job_id_of, priority_of, queue_name_fault
from flotta_cluster.queue_txns import marker_in, redrive_txn
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from starlette.responses import Response

from flotta_admin.console.key_display import link, needs_token, sentence
from flotta_admin.console.views.keys import next_page_link, parse_page_token
from flotta_admin.console.visits import ConsoleContext, SignedIn

JOBS: Final = 50
TABLES: Final = 20  # whose queues one page counts
COUNT_MAX: Final = 10_000  # low, because an open page counts every two seconds


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    client = parts.context.keys

    async def all_tables(visit: SignedIn, name: str, after: str) -> Response:
        """The first queues of each table whose name follows `after`. A table that fails does not hide the others."""
        token = visit.viewer.token
        content: dict[str, Any] = {"queues": [], "longer": [], "problem": "", "needs_token": False, "following": ""}
        try:
            if name and (fault := queue_name_fault(name)):
                raise InvalidArgument(f"queue {fault}")
            tables = sorted(table for table in await client.queue_tables(token) if table > after)
        except ServiceError as error:
            content |= {"problem": sentence(error), "needs_token": needs_token(visit.viewer, error)}
            return visit.show("queues.html", error.http_status, table="", name=name, link=link, **content)
        shown = tables[:TABLES]
        counts = [client.queues(token, table, name, count_max=COUNT_MAX) for table in shown]
        problems = []
        for table, listed in zip(shown, await asyncio.gather(*counts, return_exceptions=True), strict=True):
            if isinstance(listed, ServiceError):
                problems.append(f"The queues of table {table} are missing. {sentence(listed)}")
            elif isinstance(listed, BaseException):
                raise listed
            else:
                content["queues"] += [(table, queue) for queue in listed.queues]
                if listed.next_page_token:
                    content["longer"].append(table)
        content["problem"] = " ".join(problems)
        content["needs_token"] = visit.viewer.has_key and not token and not tables
        if len(tables) > TABLES:
            content["following"] = link("queues", name=name, after=shown[-1])
        return visit.show("queues.html", 200, table="", name=name, link=link, **content)

    @routes.get("/queues")
    async def queues(
        visit: SignedIn, table: str = "", name: str = "", state: JobState = "ready", page: str = "", after: str = ""
    ) -> Response:
        """With a table and a name, the page lists that queue's jobs in one state."""
        if not table:
            return await all_tables(visit, name, after)
        content: dict[str, Any] = {"queues": [], "longer": [], "jobs": [], "problem": "", "needs_token": False}
        status = 200
        token = visit.viewer.token
        next_token = b""
        try:
            page_token = parse_page_token(page)
            listed = await client.queues(token, table, name, b"" if name else page_token, COUNT_MAX)
            content["queues"] = [(table, queue) for queue in listed.queues]
            next_token = listed.next_page_token
            if name:
                keys = QueueKeys(name)
                prefix = {"ready": keys.ready(), "delayed": keys.waiting(), "running": keys.held(), "dead": keys.dead()}
                rows, next_token = await client.page(token, table, prefix[state], JOBS, page_token, keys_only=False)
                content["jobs"] = [_describe_job(table, keys, state, row) for row in rows if job_id_of(row.key)]
        except ServiceError as error:
            if not (isinstance(error, NotFound) and table == DEFAULT_QUEUE_TABLE):  # the first job creates that table
                content |= {"problem": sentence(error), "needs_token": needs_token(visit.viewer, error)}
                status = error.http_status
        content["following"] = next_page_link(link("queues", table=table, name=name, state=state), next_token)
        return visit.show("queues.html", status, table=table, name=name, state=state, link=link, **content)

    @routes.post("/redrive-job")
    async def redrive_job(visit: SignedIn, table: str, name: str, job: str) -> Response:
        if not JOB_ID.fullmatch(job):
            raise InvalidArgument("job must be an id of 32 hexadecimal digits")
        keys = QueueKeys(name)
        token = visit.viewer.token
        row = await client.get(token, table, keys.dead(job))
        is_redriven = row is not None and await client.commit(token, table, redrive_txn(keys, [row]))
        notice = f"Job {job} is ready again." if is_redriven else f"Job {job} was already redriven or deleted."
        return visit.redirect(link("queues", table=table, name=name, state="dead"), notice)


def _describe_job(table: str, keys: QueueKeys, state: JobState, row: KeyValue) -> dict[str, Any]:
    job_id = job_id_of(row.key)
    time_ms = row.update_time_ms
    marker = marker_in(row)
    return {
        "id": job_id,
        "body": link("key", table=table, key=keys.body(job_id)),
        "priority": priority_of(job_id),
        "marker": marker,
        "time_ms": time_ms,
        "due_ms": (keys.due_ms_of(row.key) or time_ms + marker.delay_ms) if state == "delayed" else 0,
    }
