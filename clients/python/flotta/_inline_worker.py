"""The worker of `flotta.testing`: takes one job at a time, and calls its handler in this process.

Like Django's test client, it leaves Django's connections open, because they hold the test's transaction.
"""

from __future__ import annotations

import asyncio
import sys
import traceback
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack, closing
from contextvars import copy_context
from functools import partial
from typing import Any

from flotta_cluster.queue_rows import DELAY_MS_MAX

from flotta._async.queues import job_values as async_values
from flotta._async.queues.queues import AsyncQueue
from flotta._core import arguments
from flotta._core.queues.handlers import REGISTERED, JobHandler
from flotta._hooks.calls import await_with_hooks, call_with_hooks, run_dead_hooks, run_start_hooks, run_stop_hooks
from flotta._hooks.registry import HOOKS
from flotta._hooks.repeated_setups import remove_earlier_setups
from flotta._observers.observed_jobs import observe_job
from flotta._queue_clock import QueueClock
from flotta._sync.queues import job_values as sync_values
from flotta._sync.queues.queues import Queue
from flotta.errors import InvalidArgumentError
from flotta.models import Duration

LEASE_MS = 3_600_000  # a debugger stops the renewals
JOBS_MAX = 1_000  # of a call that could otherwise retry or repeat a job almost endlessly


class InlineWorker:
    """A worker for tests, which runs one job at a time in this process.

    `run_on_loop` returns the result of a coroutine, which it runs with the calling thread's context variables.
    """

    def __init__(
        self,
        queues: Sequence[object],
        limit: int | None,
        advance_ms: Duration | None,
        retry_on: object,
        tick: str | None,
        run_on_loop: Callable[[Coroutine[Any, Any, Any]], Any],
    ) -> None:
        self._handlers = _select_handlers(queues)
        self._limit = sys.maxsize if limit is None else arguments.within("limit", limit, 1, sys.maxsize)
        self._left_ms = 0 if advance_ms is None else arguments.delay_ms("advance_ms", advance_ms, DELAY_MS_MAX)
        self._retry_on = _exception_classes(retry_on)
        self._tick = None if tick is None else arguments.text("tick", tick)
        self._is_capped = limit is None and bool(self._left_ms or self._retry_on)
        self._count = 0
        self._run_on_loop = run_on_loop
        self._is_cancelled = False
        self._handler_task: asyncio.Task[Any] | None = None

    def run(self) -> int:
        remove_earlier_setups()
        run_start_hooks(self._run_on_loop)
        with ExitStack() as stack:
            stack.callback(run_stop_hooks, self._run_on_loop)
            consumers = deque((handler, self._open_consumer(handler, stack)) for handler in self._handlers)
            clocks = [stack.enter_context(closing(QueueClock(handler.queue))) for handler in self._handlers]
            if self._tick is not None:
                _tick_schedules(clocks, self._tick)
            self._run_ready_jobs(consumers)
            while self._left_ms and self._may_continue():
                self._run_to_next_timer(clocks, consumers)
            return self._count

    def cancel(self) -> None:
        """Call this in the event loop. A synchronous handler still finishes."""
        self._is_cancelled = True
        if self._handler_task is not None:
            self._handler_task.cancel()

    def _may_continue(self) -> bool:
        return self._count < self._limit and not self._is_cancelled

    def _run_ready_jobs(self, consumers: deque[tuple[JobHandler, Any]]) -> None:
        empty_takes = 0  # in a row; any job may add jobs to any queue
        while empty_takes < len(consumers) and self._may_continue():
            handler, consumer = consumers[0]
            consumers.rotate(-1)
            empty_takes += 1
            for job in self._request(handler, partial(consumer.take, timeout_ms=0)):
                if self._is_capped and self._count == JOBS_MAX:
                    self._request(handler, job.release)
                    raise InvalidArgumentError(f"{JOBS_MAX} jobs have run, and {job!r} is next; pass limit to run more")
                self._run_job(handler, job)
                self._count += 1
                empty_takes = 0

    def _run_to_next_timer(self, clocks: list[QueueClock], consumers: deque[tuple[JobHandler, Any]]) -> None:
        timers = {clock: clock.read_timers() for clock in clocks}
        count_before = self._count
        self._run_ready_jobs(consumers)  # real time may have ended a timer just before the read
        if self._count > count_before:
            return
        delays_ms = {timer.left_ms for clock in clocks for timer in timers[clock]}
        step_ms = min([self._left_ms, *delays_ms])
        for clock in clocks:
            clock.advance(timers[clock], step_ms)
        self._left_ms -= step_ms
        if step_ms in delays_ms:  # otherwise, a job with a moment left could run early
            self._run_ready_jobs(consumers)

    def _open_consumer(self, handler: JobHandler, stack: ExitStack) -> Any:
        """The consumer yields bytes, because a typed one would only log a DecodeError."""
        queue = handler.queue
        consumer = type(queue)(queue._calls, queue._spec.without_type()).consume(lease_ms=LEASE_MS)
        stack.callback(self._request, handler, consumer.close)
        return consumer

    def _run_job(self, handler: JobHandler, job: Any) -> None:
        suppressed: list[Exception] = []
        job._on_suppressed = suppressed.append
        try:
            copy_context().run(self._call_handler, handler, job)
            if reason := job._find_unfinished_work():
                raise InvalidArgumentError(f"{job!r} failed: {reason}")
        except BaseException as error:
            reason = "".join(traceback.format_exception_only(error)).strip()
            self._settle(handler, job, partial(job.retry, error=reason))
            if not _is_expected(error, self._retry_on):
                raise
        else:
            self._settle(handler, job, job.ack)
        for failure in suppressed:
            if _fails_test(failure, ()) and not _is_expected(failure, self._retry_on):
                raise failure

    def _call_handler(self, handler: JobHandler, job: Any) -> None:
        if not handler.runs_in_tasks:
            with observe_job(job):
                sync_values.decode_job(job, handler.queue._spec, job.value)
                call_with_hooks(handler.function, job, self._run_on_loop)
        elif (error := self._run_on_loop(self._await_handler(handler, job))) is not None:
            raise error

    async def _await_handler(self, handler: JobHandler, job: Any) -> SystemExit | None:
        """Returns SystemExit, which would stop the test's loop if it left the task."""
        if self._is_cancelled:
            raise asyncio.CancelledError
        self._handler_task = asyncio.current_task()
        try:
            with observe_job(job):
                if handler.has_async_client:
                    await async_values.decode_job(job, handler.queue._spec, job.value)
                else:
                    sync_values.decode_job(job, handler.queue._spec, job.value)
                await await_with_hooks(handler.function, job)
        except SystemExit as error:
            return error
        return None

    def _settle(self, handler: JobHandler, job: Any, decide: Callable[[], Any]) -> None:
        """Commit the decision about a job, and run the dead hooks if it has died.

        `decide` has no effect if the handler has settled the job.
        """
        self._request(handler, decide)
        if HOOKS.dead:
            info = self._request(handler, partial(handler.queue.get, job.id))
            if info is not None and info.state == "dead":
                run_dead_hooks(job.queue, info, self._run_on_loop)

    def _request(self, handler: JobHandler, send: Callable[[], Any]) -> Any:
        """Call a method of either kind of client."""

        async def send_on_loop() -> Any:
            return await send()

        return self._run_on_loop(send_on_loop()) if handler.has_async_client else send()


def _is_expected(error: BaseException, retry_on: tuple[type[Exception], ...]) -> bool:
    """Whether the error should only retry the job.

    `retry_on=Exception` must not hide what is meant to fail the test.
    """
    named = tuple(kind for kind in retry_on if kind is not Exception)
    return isinstance(error, named) or (isinstance(error, retry_on) and not _fails_test(error, named))


def _fails_test(error: BaseException, named: tuple[type[Exception], ...]) -> bool:
    """Whether it is or contains a failed `assert`, or a warning that a filter has made an error."""
    if isinstance(error, BaseExceptionGroup):
        return any(_fails_test(inner, named) for inner in error.exceptions)
    return isinstance(error, AssertionError | Warning) and not isinstance(error, named)


def _exception_classes(retry_on: object) -> tuple[type[Exception], ...]:
    if retry_on is None:
        return ()
    classes: tuple[Any, ...] = retry_on if isinstance(retry_on, tuple) else (retry_on,)
    if not all(isinstance(kind, type) and issubclass(kind, Exception) for kind in classes):
        raise InvalidArgumentError(
            f"retry_on is {retry_on!r:.80}; it must be a subclass of Exception, or a tuple of them"
        )
    return classes


def _tick_schedules(clocks: list[QueueClock], name: str) -> None:
    schedules = {clock: clock.read_schedules() for clock in clocks}
    names = sorted({declared for rows in schedules.values() for declared in rows})
    if name not in names:
        raise InvalidArgumentError(f"tick is {name!r:.80}, but the schedules of these queues are {names!r:.500}")
    for clock, rows in schedules.items():
        if name in rows:
            clock.tick(rows[name])


def _select_handlers(queues: Sequence[object]) -> list[JobHandler]:
    """A queue's last handler counts, because a test suite may set up its application many times. One whose client is
    closed belongs to an earlier test."""
    handlers = {_place_of(handler.queue): handler for handler in REGISTERED if not handler.has_closed_client}
    selected = {}
    for queue in queues:
        if not isinstance(queue, Queue | AsyncQueue):
            raise InvalidArgumentError(f"a queue is of type {type(queue).__name__}; pass what client.queue returns")
        place = _place_of(queue)
        if place not in handlers:
            advice = _advice([handler for handler in REGISTERED if _place_of(handler.queue) == place])
            raise InvalidArgumentError(f"queue {queue.name!r} of table {queue.table!r} has no handler; {advice}")
        selected[place] = handlers[place]
    if not handlers:
        raise InvalidArgumentError(f"no queue has a handler; {_advice(REGISTERED)}")
    return list((selected or handlers).values())


def _place_of(queue: Queue[Any] | AsyncQueue[Any]) -> tuple[str, str]:
    return queue.table, queue.name


def _advice(closed_handlers: list[JobHandler]) -> str:
    if closed_handlers:
        return f"the client of {closed_handlers[-1].name} is closed, so register it with an open one"
    return "import the module that has the @queue.handler(), or call your application's factory"
