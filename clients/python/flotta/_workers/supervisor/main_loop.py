"""The worker's main loop, from the first runner to the exit. Only its thread touches the feeds and the pool."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from queue import Empty, SimpleQueue

from flotta._core.lock_lease import now_s
from flotta._workers.logs import LOG, enable_loggers
from flotta._workers.messages import DeadJob, Ready, TokenReply
from flotta._workers.options import WorkerError, WorkerOptions
from flotta._workers.signals import FORCING_SIGNALS, catch_stop_signals
from flotta._workers.supervisor.background_consumer import BackgroundConsumer
from flotta._workers.supervisor.clients import SupervisorClient
from flotta._workers.supervisor.database_limits import warn_of_many_connections
from flotta._workers.supervisor.dead_job_sweeps import DeadJobSweeper
from flotta._workers.supervisor.feeds import FeedPhase, QueueFeed
from flotta._workers.supervisor.health import WorkerHealth, serve_probes
from flotta._workers.supervisor.notices import NoticeOutbox, forwarded_logs
from flotta._workers.supervisor.runner_pool import RunnerPool

TICK_S = 0.05  # also bounds the delay of a signal, which does not interrupt every platform's waits
SAME_SIGNAL_S = 1.0  # a launcher may forward a signal that the whole group has got; `uv run` waits 0.2 s first
KILL_TIMEOUT_S = 5.0  # for releasing the jobs after they were killed
BROKEN_S_MAX = (
    50.0  # without a runner that can start; then the loop stops reporting that it is alive, and a burst fails
)


def run_worker(options: WorkerOptions, on_start: Callable[[list[str]], object]) -> bool:
    """Serve until a signal, or in a burst until no job is ready. Returns False if a second signal has stopped the jobs.
    An error lets the running jobs finish before it is raised. `on_start` gets the queues' names before the first take.
    """
    return _Supervisor(options, on_start).run()


class _Supervisor:
    """The worker's main loop: it takes jobs, and hands them to runners."""

    def __init__(self, options: WorkerOptions, on_start: Callable[[list[str]], object]) -> None:
        self._options = options
        self._on_start = on_start
        # One event for each job or request in flight. `put` is safe in a signal handler.
        self._events: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._outbox = NoticeOutbox(self._on_hooks_end)
        self._pool = RunnerPool(options, self._outbox, self._events.put, self)
        self._health = WorkerHealth()
        self._clients: list[SupervisorClient] = []
        self._feeds: list[QueueFeed] = []
        self._sweepers: list[DeadJobSweeper] = []  # one for each feed, if there are hooks for dead jobs
        self._has_started = False
        self._is_forced = False
        self._stopped_s = math.inf
        self._signalled_s = math.inf
        self._killed_s = math.inf
        self._poll_due_s = 0.0
        self._error: Exception | None = None

    def run(self) -> bool:
        with ExitStack() as cleanup:
            self._set_up(cleanup)
            self._advance()
            while not self._is_done() and now_s() < self._killed_s + KILL_TIMEOUT_S:
                self._handle_events()
                self._advance()
            if self._are_feeds_closed():
                for sweeper in self._sweepers:
                    sweeper.close()
                for client in self._clients:
                    client.connections.close()
            else:
                LOG.warning("the worker exits before the cluster has answered; its jobs run again after their leases")
        if self._error is not None:
            raise self._error
        return not self._is_forced

    def on_application(self, application: Ready) -> None:
        if self._is_stopping:
            return
        post = self._events.put
        warn_of_many_connections(application, self._options.processes)
        for index, spec in enumerate(application.clients):
            self._clients.append(SupervisorClient(spec, partial(post, partial(self._pool.request_token, index))))
        for index, handler in enumerate(application.handlers):
            consumer = BackgroundConsumer(handler, self._clients[handler.client_index], post)
            feed = QueueFeed(index, handler, consumer, self._options, self._on_dead, self.on_error)
            self._feeds.append(feed)
            if application.has_dead_hooks:
                consumer.keeper.has_dead_hooks = True
                sweeper = DeadJobSweeper(index, consumer.keeper, post, self._on_found, is_burst=self._options.burst)
                self._sweepers.append(sweeper)
            feed.check()

    def on_token(self, reply: TokenReply) -> None:
        self._clients[reply.client_index].runner_token.note_reply(reply.token)

    def on_error(self, error: Exception) -> None:
        self._error = self._error or error
        self._stop()

    @property
    def _is_stopping(self) -> bool:
        return self._stopped_s != math.inf

    def _set_up(self, cleanup: ExitStack) -> None:
        cleanup.callback(catch_stop_signals(lambda number: self._events.put(partial(self._on_signal, number, now_s()))))
        cleanup.callback(self._outbox.close)
        enable_loggers()
        if self._options.owns_logging:
            cleanup.enter_context(forwarded_logs(self._outbox.add_record, quiet=self._options.quiet))
        if self._options.health_address:
            cleanup.enter_context(serve_probes(self._options.health_address, self._health))
        cleanup.callback(self._pool.close)

    def _are_feeds_closed(self) -> bool:
        return self._is_stopping and all(feed.phase is FeedPhase.CLOSED for feed in self._feeds)

    def _is_done(self) -> bool:
        return self._are_feeds_closed() and self._pool.is_done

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
            self._poll()
        if self._feeds and all(feed.phase is FeedPhase.SERVING for feed in self._feeds):
            self._serve()
        for feed in self._feeds:
            feed.flush()
        self._pool.flush(are_feeds_closed=self._are_feeds_closed())

    def _poll(self) -> None:
        time_s = now_s()
        self._poll_due_s = time_s + TICK_S
        self._pool.poll()
        if time_s < self._pool.broken_since_s + BROKEN_S_MAX:
            self._health.note_alive()
        elif self._options.burst:
            self.on_error(WorkerError(f"no process has been able to start for {BROKEN_S_MAX:.0f} s"))
        if time_s >= self._stopped_s + self._options.stop_timeout_s and self._killed_s == math.inf:
            LOG.warning("the stop timeout has passed, so unfinished jobs are killed and released")
            self._kill_jobs("the worker's stop timeout has passed")

    def _serve(self) -> None:
        if not self._has_started:
            self._has_started = True
            self._health.note_serving()
            for sweeper in self._sweepers:
                sweeper.start()
            self._on_start(list(dict.fromkeys(feed.handler.queue.name for feed in self._feeds)))
        if all(feed.has_reached_cluster for feed in self._feeds):
            self._health.note_cluster_reached()
        for feed in self._feeds:
            self._pool.start_jobs(feed)
        if self._outbox.is_full:
            return
        for feed in self._select_burst_feeds() if self._options.burst else self._feeds:
            feed.take_if_needed(self._pool.count_free_slots(feed))

    def _select_burst_feeds(self) -> list[QueueFeed]:
        """The feeds that may find a job. Any job or hook can enqueue another, so the burst ends only when every queue
        has been empty since the last one finished."""
        changed_s = max(self._outbox.hooks_ran_s, *(feed.changed_s for feed in self._feeds))
        unfinished = [feed for feed in self._feeds if feed.empty_s <= changed_s]
        are_hooks_done = not self._outbox.has_dead_jobs and all(sweeper.has_swept for sweeper in self._sweepers)
        if not unfinished and are_hooks_done and all(feed.is_idle for feed in self._feeds):
            self._stop()
        return [feed for feed in unfinished if feed.empty_s == -math.inf or changed_s <= now_s()]

    def _on_dead(self, dead: DeadJob) -> None:
        if self._sweepers:
            self._sweepers[dead.handler_index].note_pending(dead.job_id)
            self._outbox.add_dead_job(dead)

    def _on_found(self, dead: DeadJob) -> None:
        if not self._is_stopping:  # otherwise another worker finds it
            self._outbox.add_dead_job(dead)

    def _on_hooks_end(self, dead: DeadJob) -> None:
        self._sweepers[dead.handler_index].note_handled(dead.job_id)

    def _on_signal(self, number: int, time_s: float) -> None:
        if self._signalled_s == math.inf:
            self._signalled_s = time_s
            LOG.info("stopping once the running jobs have finished; a second signal stops them")
            self._stop()
        elif number in FORCING_SIGNALS and time_s - self._signalled_s >= SAME_SIGNAL_S:
            self._is_forced = True
            self._kill_jobs("the worker was stopped")

    def _kill_jobs(self, reason: str) -> None:
        self._killed_s = min(self._killed_s, now_s())
        self._pool.kill_jobs(reason)

    def _stop(self) -> None:
        if self._is_stopping:
            return
        self._stopped_s = now_s()
        self._health.note_stopping()
        self._pool.stop()
        for feed in self._feeds:
            feed.stop()
