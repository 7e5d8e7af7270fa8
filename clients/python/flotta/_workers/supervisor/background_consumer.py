"""The supervisor's consumer of one queue. One thread takes jobs, and another commits decisions in batches."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import NamedTuple

from flotta_cluster.queues.limits import LimitKeys
from flotta_cluster.queues.queue_txns import FINISHED, NextMarker

from flotta._core.queues.job_lease import JobHold
from flotta._core.request_ids import WriteIds
from flotta._sync.calls import Calls
from flotta._sync.queues.consumers import Consumer
from flotta._sync.queues.job_keeper import JobKeeper
from flotta._sync.queues.jobs import detach_hold
from flotta._sync.queues.queue_calls import read_rows
from flotta._sync.queues.queue_stats import read_queue_stats
from flotta._workers.logs import LOG
from flotta._workers.messages import HandlerSpec
from flotta._workers.supervisor.clients import SupervisorClient
from flotta._workers.supervisor.held_jobs import HeldJob
from flotta.errors import FlottaError

Post = Callable[[Callable[[], object]], None]
"""Has the supervisor's thread call a function."""
OnJobs = Callable[[list[HeldJob]], None]
OnError = Callable[[Exception], None]

LIMITED_POLL_S = 1.0  # then other workers may have taken the last jobs


class Decision(NamedTuple):
    """The outcome of a held job: its next marker."""

    hold: JobHold
    next_marker: NextMarker


class _HoldingConsumer(Consumer[bytes]):
    """The supervisor's consumer, which holds jobs until a runner is free.

    Its jobs do not count as started when they are taken.
    """

    @property
    def keeper(self) -> JobKeeper:
        return self._keeper

    def hold(self, count: int, wait_s: float) -> list[HeldJob]:
        return [HeldJob(detach_hold(job), job.value) for job in self._take(count, wait_s)]


class BackgroundConsumer:
    """The supervisor's consumer of one queue, which takes and commits in threads.

    The caller has at most one take and one commit in flight. Their callbacks run in the supervisor's thread. An
    error is raised there, unless a take's `on_error` gets it.
    """

    def __init__(self, handler: HandlerSpec, client: SupervisorClient, post: Post) -> None:
        calls = Calls(client.connections, handler.timeout_ms, WriteIds(), table=handler.table)
        self._consumer = _HoldingConsumer(calls, handler.queue, handler.lease_ms, 1, None, None)
        self.keeper = self._consumer.keeper
        self.has_token_function = client.has_token_function
        self.has_rate = False  # as of the last take that returned a suspect
        self._post = post
        self._has_reported_pause = False
        self._takes = self._start_thread("flotta-take")
        self._commits = self._start_thread("flotta-commit")

    def take(self, count: int, wait_s: float, on_jobs: OnJobs, on_error: OnError) -> None:
        """A count of 0 only checks that the cluster accepts the consumer."""
        self._start_take(partial(self._consumer.hold, count, wait_s), on_jobs, on_error)

    def take_ready(self, count: int, on_jobs: OnJobs, on_error: OnError) -> None:
        """Wait only while a limit holds ready jobs back."""

        def fetch() -> list[HeldJob]:
            jobs = self._consumer.hold(count, 0)
            while not jobs and not self.keeper.is_stopping and self._has_limited_jobs():
                jobs = self._consumer.hold(count, LIMITED_POLL_S)
            return jobs

        self._start_take(fetch, on_jobs, on_error)

    def commit(self, decisions: list[Decision], on_done: Callable[[], None]) -> None:
        """After an outage, the consumer's heartbeat sends them again."""

        def run() -> None:
            by_hold = dict(decisions)
            self.keeper.settle_or_log(list(by_hold), by_hold.__getitem__)
            if late := [hold.id for hold in by_hold if hold.is_lost and hold.decision == FINISHED]:
                name = self.keeper.queue.name
                LOG.warning("jobs of queue %r finished too late, and may run again: %s", name, ", ".join(late))
            self._post(on_done)

        self._commits.put(run)

    def is_settled(self, hold: JobHold) -> bool:
        with self.keeper.lock:
            return (hold.key, hold.version) not in self.keeper.ledger.holds

    def forget(self, hold: JobHold, *, is_lost: bool) -> None:
        """For a job that its handler has settled."""
        with self.keeper.lock:
            self.keeper.ledger.remove(hold, is_lost=is_lost)

    def stop(self) -> None:
        """End the take that is in flight."""
        self._consumer.stop()

    def close(self, on_done: Callable[[], None]) -> None:
        def run() -> None:
            self._consumer.close()
            self._post(on_done)

        self._commits.put(run)
        self._commits.put(None)
        self._takes.put(None)

    def _start_take(self, fetch: Callable[[], list[HeldJob]], on_jobs: OnJobs, on_error: OnError) -> None:
        def run() -> None:
            try:
                jobs = fetch()
            except Exception as error:
                self._post(partial(on_error, error))
                return
            if jobs and jobs[0].is_suspect:  # a take returns such a job alone
                self._read_rate()
            self._post(partial(on_jobs, jobs))

        self._takes.put(run)

    def _read_rate(self) -> None:
        calls = self.keeper.calls
        try:
            self.has_rate = bool(read_rows(calls, [LimitKeys(self.keeper.queue.keys).rate], calls.attempts(None)))
        except FlottaError as error:
            self.keeper.warn("cannot read its rate, and assumes that it has one", error)
            self.has_rate = True

    def _has_limited_jobs(self) -> bool:
        """Whether ready jobs wait for a limit. A pause may never end, so it is only logged."""
        name = self.keeper.queue.name
        listed = read_queue_stats(self.keeper.calls, name, None, count_max=1)
        if not listed or not listed[0].ready:
            return False
        stats = listed[0]
        if not stats.paused:
            return bool(stats.rate_jobs or stats.running_max)
        if not self._has_reported_pause:
            self._has_reported_pause = True
            LOG.warning("queue %r is paused, so its ready jobs are not run", name)
        return False

    def _start_thread(self, name: str) -> SimpleQueue[Callable[[], None] | None]:
        calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()

        def run() -> None:
            while (call := calls.get()) is not None:
                try:
                    call()
                except Exception as error:
                    self._post(partial(raise_error, error))

        Thread(target=run, name=name, daemon=True).start()
        return calls


def raise_error(error: Exception) -> None:
    """For `Post`, so that a thread's error ends the supervisor."""
    raise error
