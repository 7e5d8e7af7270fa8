"""The Queues pages: the statistics of a table's queues, and the jobs of one. Bodies are shown by the page of a key."""

from __future__ import annotations

from typing import Any, Final

from fastapi import APIRouter
from flotta.models import JobState
from flotta_cluster.errors import InvalidArgument, NotFound, ServiceError
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE, JOB_ID, QueueKeys, job_id_of, priority_of
from flotta_cluster.queue_txns import marker_in, redrive_txn
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from starlette.responses import Response

from flotta_admin.console.key_display import link, needs_token, sentence
from flotta_admin.console.views.keys import next_page_link, parse_page_token
from flotta_admin.console.visits import ConsoleContext, SignedIn

JOBS: Final = 50
COUNT_MAX: Final = 10_000  # low, because an open page counts every two seconds


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    client = parts.context.keys

    @routes.get("/queues")
    async def queues(
        visit: SignedIn, table: str = DEFAULT_QUEUE_TABLE, name: str = "", state: JobState = "ready", page: str = ""
    ) -> Response:
        """With a name, the page lists that queue's jobs in one state."""
        content: dict[str, Any] = {"queues": [], "jobs": [], "problem": "", "needs_token": False}
        status = 200
        token = visit.viewer.token
        next_token = b""
        try:
            page_token = parse_page_token(page)
            listed = await client.queues(token, table, name, b"" if name else page_token, COUNT_MAX)
            content["queues"] = listed.queues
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
