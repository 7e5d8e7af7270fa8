"""The supervisor's record of one runner: its jobs, their time limits, and what becomes of them when it exits.

Invariant: a job is given back only once its process has exited, so that it never runs twice at the same time.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass
from typing import Any

from flotta._core.lock_lease import now_s
from flotta._core.queues.job_lease import ConsumerLease
from flotta._workers.feeds import QueueFeed, is_suspect
from flotta._workers.logs import LOG
from flotta._workers.messages import Finished, JobDelivery
from flotta._workers.runner_links import RunnerLink

START_TIMEOUT_S = 600.0
EXIT_TIMEOUT_S = 10.0  # for atexit functions, and threads that a job has left behind
CANCEL_TIMEOUT_S = 2.0  # a runner cancels a task at its time limit, which spares the other jobs
LAST_REPORTS_S = 1.0  # a process that has left the tree can keep the connection open


@dataclass
class _Run:
    feed: QueueFeed
    job: Any
    kill_at_s: float
    is_overdue: bool = False


class RunnerState:
    """`busy` counts running jobs by handler. A recycled runner shares it with its successor, so that together they keep
    to each handler's concurrency."""

    def __init__(self, link: RunnerLink, busy: Counter[int], jobs_max: float) -> None:
        self.link = link
        self.jobs_left = jobs_max
        self.ready_s: float | None = None
        self.load_error = ""
        self.is_leaving = False  # the supervisor has asked it to exit, or killed it
        self._busy = busy
        self._runs: dict[int, _Run] = {}  # by slot
        self._free_slots = list(range(len(link.lease_deadlines_s)))
        self._unsent: list[JobDelivery] = []
        self._kill_reason = ""
        self._kill_at_s = now_s() + START_TIMEOUT_S
        self._exited_s: float | None = None
        self._is_connected = True

    @property
    def is_idle(self) -> bool:
        return not self._runs

    @property
    def has_suspect(self) -> bool:
        return any(is_suspect(run.job) for run in self._runs.values())

    def count_free_slots(self, feed: QueueFeed) -> int:
        if self.ready_s is None or self.is_leaving or not self._is_connected or self._exited_s is not None:
            return 0
        return int(min(feed.handler.concurrency - self._busy[feed.index], self.jobs_left))

    def note_ready(self) -> None:
        self.ready_s = now_s()
        if not self.is_leaving:
            self._kill_at_s = math.inf

    def note_disconnect(self) -> None:
        self._is_connected = False
        self._kill_at_s = min(self._kill_at_s, now_s() + EXIT_TIMEOUT_S)

    def start(self, feed: QueueFeed, job: Any) -> None:
        feed.start(job)
        hold = job._hold
        slot = self._free_slots.pop()
        self._runs[slot] = _Run(feed, job, hold.started_s + _time_limit_s(feed))
        self._busy[feed.index] += 1
        self.jobs_left -= 1
        self.link.lease_deadlines_s[slot] = _deadline_s(hold.lease)
        marker = hold.marker.SerializeToString()
        self._unsent.append(JobDelivery(slot, feed.index, hold.lease.name, job.id, job.token, marker, job.value))

    def finish(self, report: Finished) -> None:
        if report.slot in self._runs:  # otherwise the report came after LAST_REPORTS_S
            run = self._end_run(report.slot)
            run.feed.finish(run.job, report)

    def flush(self) -> None:
        if self._unsent:
            self.link.send(self._unsent)
            self._unsent = []

    def ask_to_exit(self) -> None:
        if not self.is_leaving:
            self.is_leaving = True
            self._kill_at_s = now_s() + EXIT_TIMEOUT_S
            self.link.ask_to_exit()

    def kill(self, reason: str) -> None:
        """`reason` is for the log lines of its jobs."""
        self.is_leaving = True
        self._kill_reason = self._kill_reason or reason
        self.link.kill()

    def poll(self) -> int | None:
        """Share the leases' deadlines, and enforce the time limits. Returns the exit code, once the runner has exited
        and its reports have been read."""
        time_s = now_s()
        exit_code = self.link.poll_exit_code()
        if exit_code is None:
            self._watch_jobs(time_s)
            if time_s >= self._kill_at_s:
                LOG.warning("process %d hangs while it starts or exits, and is killed", self.link.pid)
                self._kill_at_s = math.inf
                self.link.kill()
            return None
        if self._exited_s is None:
            self._exited_s = time_s
            self.link.close()
        if self._is_connected and time_s < self._exited_s + LAST_REPORTS_S:
            return None
        self._give_back_jobs(exit_code)
        return exit_code

    def _watch_jobs(self, time_s: float) -> None:
        for slot, run in self._runs.items():
            self.link.lease_deadlines_s[slot] = _deadline_s(run.job._hold.lease)
        if self._kill_reason:
            return
        # Only the first counts, because it may have kept the others from running by holding the GIL.
        first = min(self._runs.values(), key=lambda run: run.kill_at_s, default=None)
        if first is not None and time_s >= first.kill_at_s:
            first.is_overdue = True
            self.kill(f"job {first.job.id} in the same process reached its time limit")

    def _give_back_jobs(self, exit_code: int) -> None:
        for slot in list(self._runs):
            run = self._end_run(slot)
            if run.is_overdue:
                run.feed.note_timeout(run.job)
            elif self._kill_reason:
                run.feed.note_kill(run.job, self._kill_reason)
            else:
                run.feed.note_crash(run.job, f"its process {describe_exit(exit_code)}")

    def _end_run(self, slot: int) -> _Run:
        run = self._runs.pop(slot)
        self._free_slots.append(slot)
        self._busy[run.feed.index] -= 1
        return run


def describe_exit(exit_code: int) -> str:
    return f"was killed by signal {-exit_code}" if exit_code < 0 else f"exited with code {exit_code}"


def _deadline_s(lease: ConsumerLease) -> float:
    return 0.0 if lease.is_lost else lease.valid_until_s


def _time_limit_s(feed: QueueFeed) -> float:
    handler = feed.handler
    if not handler.run_ms_max:
        return math.inf
    grace_s = CANCEL_TIMEOUT_S if handler.runs_in_tasks else 0.0
    return handler.run_ms_max / 1000 + grace_s
