"""Runs the application's code for the supervisor: token functions, log handlers, and hooks for dead jobs.

Each kind has a thread of its own, so that a slow hook delays no token.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context

from flotta_cluster.queue_rows import priority_of
from flotta_proto.flotta.queues_pb2 import Marker

from flotta._core.arguments import secret
from flotta._core.queues.handlers import JobHandler
from flotta._core.queues.queue_spec import QueueSpec
from flotta._hooks.async_blocks import RunOnLoop
from flotta._hooks.django_connections import run_dead_hooks_as_request
from flotta._workers.logs import guard_logging, log_safely
from flotta._workers.messages import DeadJob, GetToken, LogLine, NoticeHandled, Report, RunnerNotice, TokenReply
from flotta._workers.runner.descriptions import list_clients, plain_text, spec_of
from flotta._workers.runner.inboxes import ThreadInbox
from flotta._workers.runner.signal_exits import exit_if_signalled
from flotta.errors import DecodeError, FlottaError
from flotta.models import JobInfo


class ApplicationCallbacks:
    """Runs the application's token functions, log handlers and hooks for the supervisor."""

    def __init__(self, handlers: list[JobHandler], report: Callable[[Report], None], run_on_loop: RunOnLoop) -> None:
        self._handlers = handlers
        self._report = report
        self._run_on_loop = run_on_loop
        self._tokens = ThreadInbox("flotta-tokens", self._fetch_token)
        self._log_lines = ThreadInbox("flotta-log", self._handle_notice)
        self._dead_jobs = ThreadInbox("flotta-hooks", self._handle_notice)

    def start(self) -> None:
        for inbox in (self._tokens, self._log_lines, self._dead_jobs):
            inbox.start()

    def put(self, command: GetToken | RunnerNotice) -> None:
        if isinstance(command, GetToken):
            self._tokens.put(command)
        elif isinstance(command.event, LogLine):
            self._log_lines.put(command)
        else:
            self._dead_jobs.put(command)

    def close(self) -> None:
        for inbox in (self._tokens, self._log_lines, self._dead_jobs):
            inbox.close()

    def _fetch_token(self, request: GetToken) -> None:
        source = list_clients(self._handlers)[request.client_index].token
        token = None
        try:
            token = plain_text(secret("token", source() if callable(source) else source))
        except BaseException as error:
            log_safely(logging.ERROR, "the client's token function failed, and will be called again", error)
        self._report(TokenReply(request.client_index, token))

    def _handle_notice(self, notice: RunnerNotice) -> None:
        if isinstance(notice.event, LogLine):
            _log(notice.event)
        else:
            Context().run(self._call_dead_hooks, notice.event)
        self._report(NoticeHandled(notice.number))

    def _call_dead_hooks(self, dead: DeadJob) -> None:
        handler = self._handlers[dead.handler_index]
        queue = spec_of(handler)
        try:
            if not queue.is_complete(dead.body):
                dead = dead._replace(body=self._read_body(handler, dead))
            run_dead_hooks_as_request(queue.name, _describe(queue, dead), self._run_on_loop)
        except BaseException as error:
            exit_if_signalled(error)  # so that the hooks run again
            log_safely(logging.ERROR, f"an on_dead hook failed for job {dead.job_id} of queue {queue.name!r}", error)

    def _read_body(self, handler: JobHandler, dead: DeadJob) -> bytes:
        """The supervisor has the body from before the last attempt, which may have stored defaults in it."""
        try:
            job = handler.queue.get(dead.job_id)
            if handler.has_async_client:
                job = self._run_on_loop(job)
        except FlottaError as error:
            log_safely(logging.WARNING, f"cannot read the generated defaults of dead job {dead.job_id}", error)
            return dead.body
        return dead.body if job is None else bytes(job.body)


def _log(line: LogLine) -> None:
    with guard_logging():
        record = logging.makeLogRecord(line.attributes)
        logger = logging.getLogger(record.name)
        if logger.isEnabledFor(record.levelno):
            logger.handle(record)


def _describe(queue: QueueSpec, dead: DeadJob) -> JobInfo[object]:
    marker = Marker.FromString(dead.marker)
    value = None
    with suppress(DecodeError):  # as in `queue.dead()`, the job then has only its body
        value = queue.decode(dead.job_id, dead.body)
    return JobInfo(
        id=dead.job_id,
        state="dead",
        value=value,
        body=dead.body,
        priority=priority_of(dead.job_id),
        attempts=marker.attempts,
        attempts_max=marker.attempts_max,
        enqueued_ms=dead.enqueued_ms,
        due_ms=0,
        error=marker.error,
        group=dead.group,
    )
