"""The worker's main loop, from the first check to the exit. Only its thread touches the feeds and the pool."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from queue import Empty, SimpleQueue

from flotta._core.lock_lease import now_s
from flotta._core.queues.handlers import JobHandler
from flotta._workers.feeds import QueueFeed
from flotta._workers.logs import LOG
from flotta._workers.options import WorkerOptions
from flotta._workers.runner_pool import RunnerPool
from flotta._workers.signals import on_stop_signals

TICK_S = 0.05  # also bounds the delay of a signal, which does not interrupt every platform's waits
SAME_SIGNAL_S = 0.2  # a launcher may forward the Ctrl-C that the terminal has already delivered
KILL_TIMEOUT_S = 5.0  # for releasing the jobs after a second signal


def run_worker(handlers: list[JobHandler], options: WorkerOptions, on_start: Callable[[], object]) -> bool:
    """Serve until a signal, or in a burst until no job is ready. Returns False if a second signal has stopped the jobs.
    An error lets the running jobs finish before it is raised. `on_start` is called before the first take."""
    return _Supervisor(handlers, options, on_start).run()


class _Supervisor:
    def __init__(self, handlers: list[JobHandler], options: WorkerOptions, on_start: Callable[[], object]) -> None:
        self._options = options
        self._on_start = on_start
        self._events = SimpleQueue[Callable[[], object]]()  # one for each job or request in flight; safe in signals
        post = self._events.put
        self._feeds = [QueueFeed(index, handler, options, post, self._fail) for index, handler in enumerate(handlers)]
        self._pool = RunnerPool(handlers, options, post, self._fail)
        self._has_started = False
        self._is_stopping = False
        self._signalled_s: float | None = None
        self._give_up_s = math.inf
        self._poll_due_s = 0.0
        self._error: Exception | None = None

    def run(self) -> bool:
        with on_stop_signals(lambda: self._events.put(partial(self._on_signal, now_s()))):
            try:
                for feed in self._feeds:
                    feed.check()
                while not self._is_done():
                    self._handle_events()
                    self._advance()
            finally:
                self._pool.close()
        if self._error is not None:
            raise self._error
        return self._give_up_s == math.inf

    def _is_done(self) -> bool:
        if now_s() >= self._give_up_s:
            return True
        return self._pool.is_empty and all(feed.is_closed for feed in self._feeds)

    def _handle_events(self) -> None:
        try:
            first = self._events.get(timeout=TICK_S)
        except Empty:
            return
        first()
        for _ in range(self._events.qsize()):
            self._events.get()()

    def _advance(self) -> None:
        if now_s() >= self._poll_due_s:
            self._poll_due_s = now_s() + TICK_S
            self._pool.poll()
        if not self._is_stopping and all(feed.is_checked for feed in self._feeds):
            self._serve()
        for feed in self._feeds:
            feed.flush()
        self._pool.flush()

    def _serve(self) -> None:
        if not self._has_started:
            self._has_started = True
            self._on_start()
        for feed in self._feeds:
            self._pool.start_jobs(feed)
        for feed in self._select_burst_feeds() if self._options.burst else self._feeds:
            feed.take_if_needed(self._pool.count_free_slots(feed))

    def _select_burst_feeds(self) -> list[QueueFeed]:
        """The feeds that may find a job. Any job can enqueue another, so the burst ends only when every queue has been
        empty since the last job finished."""
        changed_s = max(feed.changed_s for feed in self._feeds)
        unfinished = [feed for feed in self._feeds if feed.empty_s <= changed_s]
        if not unfinished and all(feed.is_idle for feed in self._feeds):
            self._stop()
        return [feed for feed in unfinished if feed.empty_s == -math.inf or changed_s <= now_s()]

    def _on_signal(self, time_s: float) -> None:
        if self._signalled_s is None:
            self._signalled_s = time_s
            LOG.info("stopping once the running jobs have finished; a second signal stops them")
            self._stop()
        elif time_s - self._signalled_s >= SAME_SIGNAL_S:
            self._give_up_s = min(self._give_up_s, time_s + KILL_TIMEOUT_S)
            self._pool.kill()

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._stop()

    def _stop(self) -> None:
        self._is_stopping = True
        self._pool.stop()
        for feed in self._feeds:
            feed.stop()
