"""A runner: receives jobs from the supervisor, and runs each in a thread or task."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Callable, MutableSequence
from contextlib import suppress
from queue import SimpleQueue
from threading import Lock, Thread
from typing import Any

from flotta._core.queues.handlers import JobHandler
from flotta._workers.job_calls import JobCaller
from flotta._workers.loop_thread import LoopThread
from flotta._workers.messages import JobDelivery, LoadFailed, Ready, Report, describe_handlers
from flotta._workers.options import WorkerError
from flotta._workers.process_trees import enter_own_tree, kill_own_tree
from flotta._workers.signals import on_stop_signals


def run_child(
    load: Callable[[], list[JobHandler]], connection: Any, lifeline: Any, lease_deadlines_s: MutableSequence[float]
) -> None:
    """The main function of a child process."""
    with on_stop_signals(lambda: None):  # systemd and Windows' console signal every process; the supervisor decides
        enter_own_tree(lifeline)
        if sys.platform != "win32":
            os.set_inheritable(connection.fileno(), False)
        if isinstance(sys.stdout, io.TextIOWrapper):
            sys.stdout.reconfigure(line_buffering=True)  # a kill must not lose what earlier jobs have printed
        try:
            handlers = load()
        except WorkerError as error:
            with suppress(OSError):  # the supervisor has gone
                connection.send(LoadFailed(str(error)))
            return
        JobRunner(handlers, connection, lease_deadlines_s).serve(on_disconnect=kill_own_tree)


class JobRunner:
    """Its queues are bounded, because the supervisor sends a handler no more jobs than its concurrency."""

    def __init__(self, handlers: list[JobHandler], connection: Any, lease_deadlines_s: MutableSequence[float]) -> None:
        self._handlers = handlers
        self._connection = connection
        self._send_lock = Lock()
        self._callers = [JobCaller(handler, lease_deadlines_s) for handler in handlers]
        self._inboxes = [SimpleQueue[JobDelivery | None]() for _ in handlers]
        self._threads: list[Thread] = []
        self._loop = LoopThread() if any(handler.runs_in_tasks for handler in handlers) else None

    def serve(self, on_disconnect: Callable[[], object] | None = None) -> None:
        """Returns when the supervisor asks for it, or has gone."""
        try:
            self._start_threads()
            self._report(Ready(describe_handlers(self._handlers)))
            while (deliveries := self._connection.recv()) is not None:
                for delivery in deliveries:
                    self._start(delivery)
        except (EOFError, OSError):
            if on_disconnect is not None:
                on_disconnect()
        finally:
            self._stop()

    def _start_threads(self) -> None:
        # Not an executor: in some releases of Python 3.12, a process forked from its threads always exits with 1.
        for index, handler in enumerate(self._handlers):
            if handler.runs_in_tasks:
                continue
            for _ in range(handler.concurrency):
                thread = Thread(target=self._serve_inbox, args=(index,), name="flotta-worker", daemon=False)
                thread.start()
                self._threads.append(thread)

    def _start(self, delivery: JobDelivery) -> None:
        if self._handlers[delivery.handler_index].runs_in_tasks:
            assert self._loop is not None
            self._loop.start(self._run_task(delivery))
        else:
            self._inboxes[delivery.handler_index].put(delivery)

    def _serve_inbox(self, index: int) -> None:
        while (delivery := self._inboxes[index].get()) is not None:
            self._report(self._callers[index].call(delivery))
        if on_exit := self._handlers[index].on_thread_exit:
            on_exit()

    async def _run_task(self, delivery: JobDelivery) -> None:
        self._report(await self._callers[delivery.handler_index].call_in_task(delivery))

    def _report(self, report: Report) -> None:
        with self._send_lock, suppress(OSError):  # `serve` also notices that the supervisor has gone
            self._connection.send(report)

    def _stop(self) -> None:
        for handler, inbox in zip(self._handlers, self._inboxes, strict=True):
            for _ in range(handler.concurrency):
                inbox.put(None)
        for thread in self._threads:
            thread.join()
        if self._loop is not None:
            self._loop.stop()
        self._connection.close()
