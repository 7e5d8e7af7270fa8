"""The forms that change a queue: pause or resume it, redrive one job, and redrive or purge all after a confirmation.

Gateways authorise each step by the viewer's token.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from fastapi import APIRouter
from flotta.models import JobState
from flotta_cluster.errors import InvalidArgument, PreconditionFailed, Timeout
from flotta_cluster.queue_rows import JOB_ID
from flotta_cluster.queues.limits import LimitChange
from flotta_proto.flotta.queue_stats_pb2 import QueueCounts
from starlette.responses import Response

from flotta_admin.cluster.queues.job_changes import BulkChange, BulkProgress, change_jobs, redrive_job
from flotta_admin.cluster.queues.limits import change_limits
from flotta_admin.cluster.queues.sdk_calls import OpenQueue, check_queue_name, open_queue
from flotta_admin.console.forms import same_text
from flotta_admin.console.key_display import link, sentence
from flotta_admin.console.visits import ConsoleContext, SignedIn, Visit, form_of

COUNT_MAX: Final = 10_000  # low, because an open page counts every two seconds
CHANGE_MS: Final = 10_000  # no step begins later, so that the response comes before a proxy gives up


class _Action(NamedTuple):
    """A bulk action on a queue's jobs, and the words for its pages."""

    page: str
    verb: str
    past_tense: str
    kind: str  # one word for the states
    states: tuple[JobState, ...]
    effect: str
    loses_jobs: bool
    run: BulkChange
    group: str = ""  # that it is limited to


_ACTIONS: Final = (
    _Action(
        page="redrive-jobs",
        verb="Redrive",
        past_tense="redriven",
        kind="dead",
        states=("dead",),
        effect="They become ready again, with their attempts reset and their errors cleared.",
        loses_jobs=False,
        run=lambda queue: queue.redrive(),
    ),
    _Action(
        page="purge-dead-jobs",
        verb="Purge",
        past_tense="deleted",
        kind="dead",
        states=("dead",),
        effect="They are deleted permanently, with their errors.",
        loses_jobs=True,
        run=lambda queue: queue.purge(dead=True),
    ),
    _Action(
        page="purge-jobs",
        verb="Purge",
        past_tense="deleted",
        kind="waiting",
        states=("ready", "delayed", "blocked"),
        effect="These are its ready, delayed and blocked jobs. They are deleted permanently, and never run.",
        loses_jobs=True,
        run=lambda queue: queue.purge(),
    ),
)


def _for_group(action: _Action, group: str | None) -> _Action:
    """The action itself without a group. Only a purge of all its jobs can be limited to one."""
    if group is None:
        return action
    if action.page != "purge-jobs":
        raise InvalidArgument(f"{action.page} takes no group")
    if not group:
        raise InvalidArgument("group must not be empty")
    return action._replace(
        effect="They are deleted permanently, also the dead ones. A running job stays.",
        run=lambda queue: queue.purge(group=group),
        group=group,
    )


async def why_read_only(parts: ConsoleContext, table: str) -> str:
    """A sentence; empty if jobs can be changed here. Call it only once a gateway has let the viewer read the table.

    A mirror may lag, so a purge that read its markers could miss jobs of the source and still report success.
    """
    known = await parts.context.known_map.latest()
    record = known.view.tables_by_name.get(table)
    if record is None or not record.options.read_only:
        return ""
    if record.options.HasField("mirror"):
        return f"Table {table} is a mirror. Redrive or purge its jobs in the source cluster."
    return f"Table {table} is read-only, so its jobs cannot be redriven or purged."


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    for action in _ACTIONS:
        _add_bulk_routes(routes, parts, action)

    @routes.post("/pause-queue")
    async def pause(visit: SignedIn, table: str, name: str) -> Response:
        await change_limits(parts.context.keys, visit.viewer.token, table, name, LimitChange(paused=True))
        notice = "The queue is paused. Jobs that consumers have already taken still run."
        return visit.redirect(link("queues", table=table, name=name), notice)

    @routes.post("/resume-queue")
    async def resume(visit: SignedIn, table: str, name: str) -> Response:
        await change_limits(parts.context.keys, visit.viewer.token, table, name, LimitChange(paused=False))
        return visit.redirect(link("queues", table=table, name=name), "The queue is no longer paused.")

    @routes.post("/redrive-job")
    async def redrive_one(visit: SignedIn, table: str, name: str, job: str) -> Response:
        if not JOB_ID.fullmatch(job):
            raise InvalidArgument("job must be an id of 32 hexadecimal digits")
        queue = await _open_for_change(parts, visit, table, name)
        is_redriven = await redrive_job(queue, job)
        notice = f"Job {job} is ready again." if is_redriven else f"Job {job} was already redriven or deleted."
        return visit.redirect(link("queues", table=table, name=name, state="dead"), notice)


def _add_bulk_routes(routes: APIRouter, parts: ConsoleContext, on_all_jobs: _Action) -> None:
    clock = parts.context.clock

    def confirm(
        action: _Action, visit: Visit, table: str, name: str, scope: str, problem: str = "", status: int = 200
    ) -> Response:
        only = {"group": action.group} if action.group else {}
        jobs = "jobs of the group" if action.group else f"{action.kind} jobs"
        return visit.show(
            "confirm.html",
            status,
            title=f"{action.verb} all {jobs}?",
            effects=[scope, action.effect],
            button=f"{action.verb} {jobs}",
            action=link(action.page, table=table, name=name, **only),
            back=link("queues", table=table, name=name, state=action.states[0], **only),
            fields={},
            name=name if action.loses_jobs else "",
            problem=problem,
        )

    @routes.get(f"/{on_all_jobs.page}")
    async def ask(visit: SignedIn, table: str, name: str, group: str | None = None) -> Response:
        action = _for_group(on_all_jobs, group)
        check_queue_name(name)
        listed = await parts.context.keys.queues(visit.viewer.token, table, name, count_max=COUNT_MAX)
        if denial := await parts.write_denial(visit.viewer, table):
            raise denial
        await _check_writable(parts, table)
        if action.group:
            return confirm(action, visit, table, name, _describe_scope(action, table, name))
        counts = listed.queues[0] if listed.queues else QueueCounts()
        number = sum(getattr(counts, state) for state in action.states)
        at_least = "at least " if counts.partial else ""
        jobs = at_least + _jobs(number, action.kind)
        scope = f"Queue {name} in table {table} has {jobs} now. Later ones are included too."
        return confirm(action, visit, table, name, scope)

    @routes.post(f"/{on_all_jobs.page}")
    async def change(visit: SignedIn, table: str, name: str, group: str | None = None) -> Response:
        action = _for_group(on_all_jobs, group)
        form = await form_of(visit.request)
        queue = await _open_for_change(parts, visit, table, name)
        scope = _describe_scope(action, table, name)
        if action.loses_jobs and not same_text(form.get("typed", ""), name):
            return confirm(action, visit, table, name, scope, "The name does not match. Nothing was changed.", 400)
        deadline_ms = clock.monotonic_ms() + CHANGE_MS
        result = await change_jobs(queue, action.run, lambda: clock.monotonic_ms() >= deadline_ms)
        if result.is_finished:
            notice = f"{_jobs(result.changed)} {action.past_tense}."
            return visit.redirect(link("queues", table=table, name=name, state=action.states[0]), notice)
        status = 200 if result.error is None else result.error.http_status
        return confirm(action, visit, table, name, scope, _describe_unfinished(action, result), status)


def _describe_scope(action: _Action, table: str, name: str) -> str:
    jobs = f"jobs of group {action.group}" if action.group else f"{action.kind} jobs"
    return f"This applies to all {jobs} that queue {name} in table {table} still has."


async def _open_for_change(parts: ConsoleContext, visit: Visit, table: str, name: str) -> OpenQueue:
    queue = await open_queue(parts.context.keys, visit.viewer.token, table, name)
    await _check_writable(parts, table)
    return queue


async def _check_writable(parts: ConsoleContext, table: str) -> None:
    if reason := await why_read_only(parts, table):
        raise PreconditionFailed(reason)


def _describe_unfinished(action: _Action, result: BulkProgress) -> str:
    done = f"{_jobs(result.changed)} {action.past_tense}"
    if result.error is None:
        return f"Not finished: {done} in {CHANGE_MS // 1000} s. Confirm again to continue."
    if isinstance(result.error, Timeout):
        return f"Not finished: at least {done}, and then a request timed out. Confirm again to continue."
    if result.changed:
        return f"Not finished: {done}. {sentence(result.error)}"
    return f"{sentence(result.error)} Nothing was changed."


def _jobs(number: int, kind: str = "") -> str:
    noun = "job" if number == 1 else "jobs"
    return " ".join(filter(None, (f"{number:,}", kind, noun)))
