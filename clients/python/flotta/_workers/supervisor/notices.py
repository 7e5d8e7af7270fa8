"""Delivers the supervisor's log records and dead jobs to a live runner, where the application's code sees them.

Invariant: nothing vanishes. A notice is kept until a runner has handled it, and goes to standard error if none can.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count

from flotta._core.lock_lease import now_s
from flotta._workers.logs import LOG, new_stderr_handler
from flotta._workers.messages import DeadJob, LogLine, RunnerNotice
from flotta._workers.supervisor.runner_state import RunnerState

RECORDS_MAX = 10_000
RECORDS_IN_FLIGHT_MAX = 1_000
DEAD_JOBS_MAX = 100  # no take begins while this many wait for their hooks
DELIVERIES_MAX = 3  # the notice itself may be what kills the runners
ANSWER_TIMEOUT_S = 60.0


@dataclass
class _PendingNotice:
    """A log record or dead job that waits to be delivered to a runner."""

    event: LogLine | DeadJob
    deliveries: int = 0


@dataclass
class _SentNotice:
    """A notice that a runner has not confirmed yet."""

    pending: _PendingNotice
    runner: RunnerState
    sent_s: float


class NoticeOutbox:
    """Delivers the supervisor's log records and dead jobs to a live runner.

    One dead job is in flight at a time, so a hook that crashes or hangs affects no other job's. `on_hooks_end` gets
    each dead job whose hooks have run, or are not tried again.
    """

    def __init__(self, on_hooks_end: Callable[[DeadJob], None]) -> None:
        self._on_hooks_end = on_hooks_end
        self.hooks_ran_s = 0.0  # a hook may enqueue jobs
        self._records: deque[_PendingNotice] = deque()
        self._dead_jobs: deque[_PendingNotice] = deque()
        self._sent: dict[int, _SentNotice] = {}
        self._hook_number: int | None = None  # of the dead job in flight
        self._numbers = count()
        self._stderr = new_stderr_handler()

    @property
    def has_dead_jobs(self) -> bool:
        return bool(self._dead_jobs) or self._hook_number is not None

    @property
    def is_full(self) -> bool:
        return len(self._dead_jobs) >= DEAD_JOBS_MAX

    @property
    def needs_runner(self) -> bool:
        """Whether a notice is worth starting a process for, although the worker is stopping."""
        return self.has_dead_jobs or any(_is_problem(pending.event) for pending in self._records.copy())

    def waits_for(self, runner: RunnerState) -> bool:
        return any(sent.runner is runner for sent in self._sent.values())

    def add_record(self, line: LogLine) -> None:
        """Safe in any thread. Only the supervisor's own removes records."""
        if len(self._records) < RECORDS_MAX:
            self._records.append(_PendingNotice(line))
        else:
            self._give_up(_PendingNotice(line))

    def add_dead_job(self, dead: DeadJob) -> None:
        self._dead_jobs.append(_PendingNotice(dead))

    def send_to(self, runner: RunnerState) -> None:
        while self._records and len(self._sent) < RECORDS_IN_FLIGHT_MAX:
            self._send(self._records.popleft(), runner)
        if self._dead_jobs and self._hook_number is None:
            self._hook_number = self._send(self._dead_jobs.popleft(), runner)

    def note_handled(self, number: int) -> None:
        sent = self._sent.get(number)
        self._forget(number)
        if sent is not None and isinstance(sent.pending.event, DeadJob):
            self._on_hooks_end(sent.pending.event)

    def _forget(self, number: int) -> None:
        self._sent.pop(number, None)
        if number == self._hook_number:
            self._hook_number = None
            self.hooks_ran_s = now_s()

    def note_exit(self, runner: RunnerState) -> None:
        for number, sent in reversed(list(self._sent.items())):
            if sent.runner is not runner:
                continue
            if sent.pending.deliveries >= DELIVERIES_MAX:
                self.note_handled(number)
                self._give_up(sent.pending)
                continue
            self._forget(number)
            if isinstance(sent.pending.event, LogLine):
                self._records.appendleft(sent.pending)
            else:
                self._dead_jobs.appendleft(sent.pending)

    def expire(self) -> None:
        """Give up the notices that a runner has not answered in time, and have that runner replaced."""
        for number, sent in list(self._sent.items()):
            if now_s() - sent.sent_s < ANSWER_TIMEOUT_S:
                return
            sent.runner.jobs_left = 0
            self.note_handled(number)
            self._give_up(sent.pending)

    def print_records(self) -> None:
        while self._records:
            self._give_up(self._records.popleft())

    def close(self) -> None:
        unanswered = [sent.pending for sent in self._sent.values()]
        for pending in (*unanswered, *self._records, *self._dead_jobs):
            self._give_up(pending)

    def _send(self, pending: _PendingNotice, runner: RunnerState) -> int:
        number = next(self._numbers)
        pending.deliveries += 1
        self._sent[number] = _SentNotice(pending, runner, now_s())
        runner.link.send(RunnerNotice(number, pending.event))
        return number

    def _give_up(self, pending: _PendingNotice) -> None:
        event = pending.event
        if isinstance(event, LogLine):
            record = logging.makeLogRecord(event.attributes)
        else:
            message = "the on_dead hooks of job %s did not finish"
            record = LOG.makeRecord(LOG.name, logging.ERROR, __file__, 0, message, (event.job_id,), None)
        self._stderr.handle(record)


def _is_problem(event: LogLine | DeadJob) -> bool:
    return isinstance(event, DeadJob) or event.level >= logging.WARNING


class _ForwardingHandler(logging.Handler):
    """A log handler that passes the supervisor's records on to a runner."""

    def __init__(self, forward: Callable[[LogLine], object]) -> None:
        super().__init__()
        self._forward = forward

    def emit(self, record: logging.LogRecord) -> None:
        """Arguments and exceptions become text, because not all of them can be pickled."""
        text = self.format(record)
        attributes = vars(record) | {"msg": text, "args": (), "exc_info": None, "exc_text": None, "stack_info": None}
        self._forward(LogLine(record.levelno, attributes))


@contextmanager
def forwarded_logs(forward: Callable[[LogLine], object], *, quiet: bool) -> Iterator[None]:
    """Within the block, `forward` gets the records of the worker and of the SDK, in the thread that logs them."""
    handler = _ForwardingHandler(forward)
    level = LOG.level
    LOG.setLevel(logging.WARNING if quiet else logging.INFO)
    logging.getLogger("flotta").addHandler(handler)
    try:
        yield
    finally:
        logging.getLogger("flotta").removeHandler(handler)
        LOG.setLevel(level)
