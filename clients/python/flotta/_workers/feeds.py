"""The supervisor's state of one handler's queue: when to take, the jobs that wait for a slot, and their decisions.

Invariants:
- Every job that was taken is waiting, running, or has a decision.
- Only a job that has started spends an attempt, and only if it may be at fault.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from flotta_cluster.queue_rows import TAKE_JOBS_MAX
from flotta_cluster.queue_txns import NextMarker
from flotta_proto.flotta.queues_pb2 import Marker

from flotta._core.lock_lease import now_s
from flotta._core.queues.handlers import JobHandler
from flotta._workers.background_consumer import BackgroundConsumer, Decision, Post
from flotta._workers.logs import LOG, log_job
from flotta._workers.messages import Finished
from flotta._workers.options import WorkerOptions
from flotta._workers.prefetch import WAIT_S_MAX, Prefetch
from flotta.errors import UnavailableError

SHARED_ATTEMPTS_MAX = 2  # after these, a job whose process died runs apart from other such jobs
POSTPONE_MS = 1_000
PREFETCH_POLL_S = 1.0  # so that an idle worker soon asks only for its free slots
DECISIONS_MAX = 2_000  # no take begins while this many wait for their commit


class _WaitingJob(NamedTuple):
    job: Any
    since_s: float


def is_suspect(job: Any) -> bool:
    """Whether the job's process has died so often that the job may be the cause."""
    return bool(job.is_recovered and job.attempt > min(job.attempts_max // 2, SHARED_ATTEMPTS_MAX))


class QueueFeed:
    def __init__(
        self, index: int, handler: JobHandler, options: WorkerOptions, post: Post, on_error: Callable[[Exception], None]
    ) -> None:
        self.index = index
        self.handler = handler
        self._options = options
        self._on_error = on_error
        self._consumer = BackgroundConsumer(handler, post)
        self._keeper = self._consumer.keeper
        self._keeper.may_extend_lease = options.in_process
        self._prefetch = Prefetch()
        self._waiting: deque[_WaitingJob] = deque()
        self._decisions: list[Decision] = []
        self._running = 0
        self._is_taking = False
        self._is_committing = False
        self._is_stopped = False
        self._is_closing = False
        self.is_checked = False
        self.is_closed = False
        self.changed_s = 0.0  # when this feed's jobs may last have made a job ready; in the future after a postponement
        self.empty_s = -math.inf  # when the last take began, if it returned no job

    @property
    def is_idle(self) -> bool:
        return not (self._waiting or self._running or self._decisions or self._is_taking or self._is_committing)

    def check(self) -> None:
        """Find out whether the cluster refuses this consumer, without taking a job."""
        self._is_taking = True
        self._consumer.take(0, 0, lambda _: self._end_take(), self._on_take_error)

    def take_if_needed(self, free_slots: int) -> None:
        if self._is_taking or self._is_stopped or len(self._decisions) >= DECISIONS_MAX:
            return
        if not free_slots and not self._prefetch.gets_batches:
            return
        # Without a supervisor that outlives a crash, prefetched jobs would spend an attempt for it.
        ahead = 0 if self._options.in_process else self._prefetch.jobs_ahead(free_slots + self._running)
        count = min(free_slots + ahead - len(self._waiting), TAKE_JOBS_MAX)
        if count <= 0 or len(self._waiting) > ahead // 2:
            return
        self._is_taking = True
        on_jobs = partial(self._on_jobs, now_s())
        if self._options.burst:
            self._consumer.take_ready(count, on_jobs, self._on_take_error)
        else:
            self._consumer.take(count, PREFETCH_POLL_S if ahead else math.inf, on_jobs, self._on_take_error)

    def next_job(self) -> Any | None:
        """The caller must `start` or `postpone` it."""
        while self._waiting:
            job = self._waiting.popleft().job
            if job.is_held:
                return job
            self._release(job)
        return None

    def start(self, job: Any) -> None:
        job._hold.started_s = now_s()
        self._running += 1

    def postpone(self, job: Any) -> None:
        """Return a suspect that cannot run yet. With a delay, it does not block the jobs behind it."""
        self._decide(job, _as_recovered(self._keeper.snoozed(POSTPONE_MS, job._hold)))
        self.changed_s = now_s() + 2 * POSTPONE_MS / 1000

    def finish(self, job: Any, report: Finished) -> None:
        self._running -= 1
        self._prefetch.note_run(now_s() - job._hold.started_s)
        if report.decision is None:
            self._consumer.forget(job)
            self._note_change()
        else:
            job._hold.is_in_doubt = report.may_be_settled
            self._decide(job, report.decision)

    def note_timeout(self, job: Any) -> None:
        reason = f"it ran longer than {self.handler.run_ms_max} ms"
        self._interrupt(job, self._keeper.retried(reason, None, job._hold), reason)

    def note_crash(self, job: Any, reason: str) -> None:
        """A suspect gets the queue's backoff, or it would kill each new process before other jobs can finish."""
        delay_ms = None if is_suspect(job) else 0
        self._interrupt(job, _as_recovered(self._keeper.retried(reason, delay_ms, job._hold)), reason)

    def note_kill(self, job: Any, reason: str) -> None:
        """For a job that is not at fault."""
        self._interrupt(job, self._keeper.released(job._hold), reason)

    def stop(self) -> None:
        self._is_stopped = True
        self._consumer.stop()

    def flush(self) -> None:
        """Release jobs that have waited too long, commit decisions, and close once all is done after `stop`."""
        if self._waiting and (self._is_stopped or now_s() - self._waiting[0].since_s > WAIT_S_MAX):
            self._prefetch.note_stall()
            while self._waiting:
                self._release(self._waiting.popleft().job)
        if self._decisions and not self._is_committing:
            self._is_committing = True
            self._consumer.commit(self._decisions, self._on_committed)
            self._decisions = []
        if self._is_stopped and self.is_idle and not self._is_closing:
            self._is_closing = True
            self._consumer.close(self._on_closed)

    def _interrupt(self, job: Any, decision: NextMarker, reason: str) -> None:
        self._running -= 1
        log_job(self._keeper.queue, job._hold, decision, now_s() - job._hold.started_s, reason, None)
        self._decide(job, decision)

    def _release(self, job: Any) -> None:
        self._decide(job, self._keeper.released(job._hold))

    def _decide(self, job: Any, next_marker: NextMarker) -> None:
        self._decisions.append(Decision(job, next_marker))

    def _note_change(self) -> None:
        self.changed_s = max(self.changed_s, now_s())

    def _end_take(self) -> None:
        self._is_taking = False
        self.is_checked = True

    def _on_jobs(self, began_s: float, jobs: list[Any]) -> None:
        self._end_take()
        self._prefetch.note_take(len(jobs))
        self.empty_s = -math.inf if jobs else began_s
        arrived_s = now_s()
        self._waiting.extend(_WaitingJob(job, arrived_s) for job in jobs)

    def _on_take_error(self, error: Exception) -> None:
        self._end_take()
        self._prefetch.note_take(0)
        if isinstance(error, UnavailableError) and not self._options.burst:
            LOG.warning("queue %r is unavailable, and the worker keeps trying: %s", self.handler.queue.name, error)
        else:
            self._on_error(error)

    def _on_committed(self) -> None:
        self._is_committing = False
        self._note_change()

    def _on_closed(self) -> None:
        self.is_closed = True


def _as_recovered(decision: NextMarker) -> NextMarker:
    marker = Marker.FromString(decision.value)
    marker.recovered = True
    return NextMarker(decision.key, marker.SerializeToString())
