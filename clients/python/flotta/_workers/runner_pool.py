"""Keeps the configured number of runners: starts, recycles and restarts them, and spreads jobs over them."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from flotta_cluster.backoff import backoff

from flotta._core.lock_lease import now_s
from flotta._core.queues.handlers import JobHandler
from flotta._workers.background_consumer import Post
from flotta._workers.feeds import QueueFeed, is_suspect
from flotta._workers.logs import LOG
from flotta._workers.messages import Finished, LoadFailed, Report, describe_handlers
from flotta._workers.options import WorkerError, WorkerOptions
from flotta._workers.runner_links import ChildLink, RunnerLink, ThreadLink
from flotta._workers.runner_state import RunnerState, describe_exit

RESTART_DELAY_S = 0.1
RESTART_DELAY_S_MAX = 10.0
STABLE_S = 10.0  # a process that has served this long resets the backoff


@dataclass
class _Position:
    """One of `--processes`, which one runner after the other fills."""

    runner: RunnerState | None = None
    busy: Counter[int] = field(default_factory=Counter)
    crashes: int = 0
    start_at_s: float = 0.0


class RunnerPool:
    def __init__(
        self, handlers: list[JobHandler], options: WorkerOptions, post: Post, on_error: Callable[[Exception], None]
    ) -> None:
        self._handlers = handlers
        self._options = options
        self._post = post
        self._on_error = on_error
        self._positions = [_Position() for _ in range(options.processes)]
        self._runners: list[RunnerState] = []  # with the recycled ones that still finish their jobs
        self._has_served = False
        self._is_stopped = False

    @property
    def is_empty(self) -> bool:
        return not self._runners

    def count_free_slots(self, feed: QueueFeed) -> int:
        return sum(runner.count_free_slots(feed) for runner in self._runners)

    def start_jobs(self, feed: QueueFeed) -> None:
        for _ in range(self.count_free_slots(feed)):
            if (job := feed.next_job()) is None:
                return
            if (runner := self._choose_runner(feed, job)) is None:
                feed.postpone(job)
            else:
                runner.start(feed, job)

    def flush(self) -> None:
        """Send the jobs that were started, and start or stop runners as needed."""
        for runner in self._runners:
            runner.flush()
            if runner.is_idle and (self._is_stopped or runner.jobs_left == 0):
                self._retire(runner)
        for position in self._positions:
            if position.runner is not None and position.runner.jobs_left == 0:
                position.runner = None
            if position.runner is None and not self._is_stopped and now_s() >= position.start_at_s:
                self._start_runner(position)

    def poll(self) -> None:
        for runner in list(self._runners):
            if (exit_code := runner.poll()) is not None:
                self._remove(runner, exit_code)

    def stop(self) -> None:
        """Let each runner exit once its jobs have finished."""
        self._is_stopped = True

    def kill(self) -> None:
        for runner in self._runners:
            runner.kill("the worker was stopped")

    def close(self) -> None:
        for runner in self._runners:
            runner.link.close()

    def _choose_runner(self, feed: QueueFeed, job: Any) -> RunnerState | None:
        """Suspects run apart, or the one that kills its process would use up the attempts of the others."""
        runners = [runner for runner in self._runners if runner.count_free_slots(feed)]
        if is_suspect(job):
            runners = [runner for runner in runners if not runner.has_suspect]
        return max(runners, key=lambda runner: runner.count_free_slots(feed), default=None)

    def _retire(self, runner: RunnerState) -> None:
        if runner.ready_s is None and not self._options.in_process:
            runner.kill("")  # it reads no message while it imports
        else:
            runner.ask_to_exit()

    def _start_runner(self, position: _Position) -> None:
        try:
            link = self._new_link()
        except OSError as error:
            self._note_crash(position, f"cannot start a process: {error}")
            return
        runner = RunnerState(link, position.busy, self._options.recycle_after or math.inf)
        position.runner = runner
        self._runners.append(runner)
        link.listen(
            lambda report: self._post(partial(self._on_report, runner, report)),
            partial(self._post, partial(self._on_disconnect, runner)),
        )

    def _new_link(self) -> RunnerLink:
        slots = sum(handler.concurrency for handler in self._handlers)
        if self._options.in_process:
            return ThreadLink(self._handlers, slots)
        return ChildLink(self._options.load, slots)

    def _on_report(self, runner: RunnerState, report: Report) -> None:
        if isinstance(report, Finished):
            runner.finish(report)
        elif isinstance(report, LoadFailed):
            runner.load_error = report.error
        elif report.handlers == describe_handlers(self._handlers):
            self._has_served = True
            runner.note_ready()
        else:
            self._on_error(WorkerError("the handlers have changed since the worker started; start it again"))

    def _on_disconnect(self, runner: RunnerState) -> None:
        runner.note_disconnect()
        self.poll()

    def _remove(self, runner: RunnerState, exit_code: int) -> None:
        self._runners.remove(runner)
        for position in self._positions:
            if position.runner is not runner:
                continue
            position.runner = None
            if runner.ready_s is not None and now_s() - runner.ready_s >= STABLE_S:
                position.crashes = 0
            if not runner.is_leaving and not self._is_stopped:
                self._note_crash(position, runner.load_error or f"process {runner.link.pid} {describe_exit(exit_code)}")

    def _note_crash(self, position: _Position, problem: str) -> None:
        if not self._has_served:
            self._on_error(WorkerError(f"the worker's first process did not start: {problem}"))
            return
        delay_s = backoff(position.crashes, RESTART_DELAY_S, RESTART_DELAY_S_MAX)
        position.crashes += 1
        position.start_at_s = now_s() + delay_s
        LOG.error("a new process starts in %.1f s: %s", delay_s, problem)
