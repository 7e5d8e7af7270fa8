"""The supervisor's consumer of one queue. One thread takes jobs, and another commits decisions in batches.

Its jobs are not decoded, because that would run the application's code.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any, NamedTuple

from flotta_cluster.queue_txns import FINISHED, NextMarker

from flotta._async.queues import queue_stats as async_stats
from flotta._core.queues.handlers import JobHandler
from flotta._sync.queues import queue_stats as sync_stats
from flotta._workers.logs import LOG
from flotta._workers.loop_thread import LoopThread

Post = Callable[[Callable[[], object]], None]
"""Has the supervisor's thread call a function."""
OnJobs = Callable[[list[Any]], None]
OnError = Callable[[Exception], None]

LIMITED_POLL_S = 1.0  # then other workers may have taken the last jobs


class Decision(NamedTuple):
    job: Any
    next_marker: NextMarker


class BackgroundConsumer:
    """The caller has at most one take and one commit in flight. Their callbacks run in the supervisor's thread. An
    error is raised there, unless a take's `on_error` gets it."""

    def __init__(self, handler: JobHandler, post: Post) -> None:
        queue = handler.queue
        untyped_queue = type(queue)(queue._calls, queue._spec.without_type())
        self._consumer = untyped_queue.consume(lease_ms=handler.lease_ms)
        self.keeper = self._consumer._keeper
        self._post = post
        self._read_stats = async_stats.read_queue_stats if handler.has_async_client else sync_stats.read_queue_stats
        self._is_stopped = False
        self._has_reported_pause = False
        self._loop = LoopThread() if handler.has_async_client else None
        self._takes = self._start_thread("flotta-take")
        self._commits = self._start_thread("flotta-commit")

    def take(self, count: int, wait_s: float, on_jobs: OnJobs, on_error: OnError) -> None:
        """A count of 0 only checks that the cluster accepts the consumer."""
        self._start_take(partial(self._take, count, wait_s), on_jobs, on_error)

    def take_ready(self, count: int, on_jobs: OnJobs, on_error: OnError) -> None:
        """Wait only while a limit holds ready jobs back."""

        def fetch() -> list[Any]:
            jobs = self._take(count, 0)
            while not jobs and not self._is_stopped and self._has_limited_jobs():
                jobs = self._take(count, LIMITED_POLL_S)
            return jobs

        self._start_take(fetch, on_jobs, on_error)

    def commit(self, decisions: list[Decision], on_done: Callable[[], None]) -> None:
        """After an outage, the consumer's heartbeat sends them again."""

        def run() -> None:
            by_hold = {decision.job._hold: decision.next_marker for decision in decisions}
            self._wait(self.keeper.settle_or_log(list(by_hold), by_hold.__getitem__))
            if late := [hold.id for hold in by_hold if hold.is_lost and hold.decision == FINISHED]:
                name = self.keeper.queue.name
                LOG.warning("jobs of queue %r finished too late, and may run again: %s", name, ", ".join(late))
            self._post(on_done)

        self._commits.put(run)

    def forget(self, job: Any) -> None:
        """For a job that its handler has settled."""
        with self.keeper.lock:
            self.keeper.ledger.remove(job._hold, is_lost=False)

    def stop(self) -> None:
        """End the take that is in flight."""
        self._is_stopped = True
        self._consumer.stop()

    def close(self, on_done: Callable[[], None]) -> None:
        def run() -> None:
            self._wait(self._consumer.close())
            if self._loop is not None:
                self._loop.stop()
            self._post(on_done)

        self._commits.put(run)
        self._commits.put(None)
        self._takes.put(None)

    def _start_take(self, fetch: Callable[[], list[Any]], on_jobs: OnJobs, on_error: OnError) -> None:
        def run() -> None:
            try:
                jobs = fetch()
            except Exception as error:
                self._post(partial(on_error, error))
            else:
                self._post(partial(on_jobs, jobs))

        self._takes.put(run)

    def _take(self, count: int, wait_s: float) -> list[Any]:
        return list(self._wait(self._consumer._take(count, wait_s)))

    def _has_limited_jobs(self) -> bool:
        """Whether ready jobs wait for a limit. A pause may never end, so it is only logged."""
        name = self.keeper.queue.name
        listed = self._wait(self._read_stats(self.keeper.calls, name, None, count_max=1))
        if not listed or not listed[0].ready:
            return False
        stats = listed[0]
        if not stats.paused:
            return bool(stats.rate_jobs or stats.running_max)
        if not self._has_reported_pause:
            self._has_reported_pause = True
            LOG.warning("queue %r is paused, so its ready jobs are not run", name)
        return False

    def _wait(self, result: Any) -> Any:
        """The result of a call of either kind of client."""
        if self._loop is not None and inspect.iscoroutine(result):
            return self._loop.call(result)
        return result

    def _start_thread(self, name: str) -> SimpleQueue[Callable[[], None] | None]:
        calls = SimpleQueue[Callable[[], None] | None]()

        def run() -> None:
            while (call := calls.get()) is not None:
                try:
                    call()
                except Exception as error:
                    self._post(partial(_raise, error))

        Thread(target=run, name=name, daemon=True).start()
        return calls


def _raise(error: Exception) -> None:
    raise error
