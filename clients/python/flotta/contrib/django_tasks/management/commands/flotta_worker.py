"""`manage.py flotta_worker`: its arguments, threads and signals."""

from __future__ import annotations

import os
import signal
from argparse import ArgumentParser
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Thread
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.tasks import task_backends

from flotta import Consumer, FlottaError
from flotta.contrib.django_tasks.backend import TaskBackend
from flotta.contrib.django_tasks.worker import TaskWorker

THREADS_MAX = 256
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


class Command(BaseCommand):  # type: ignore[misc]
    help = "Runs tasks from Flotta's queues. SIGTERM or Ctrl-C lets running tasks finish; a second one exits at once."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queues", nargs="*", help="The queues to serve. Default: all in the backend's QUEUES.")
        parser.add_argument("--backend", default="default", help="The alias in the TASKS setting.")
        parser.add_argument("--threads", type=int, default=1, help="Concurrent tasks for each queue. Default: 1.")
        parser.add_argument("--burst", action="store_true", help="Exit once no task is ready.")

    def handle(self, *, queues: list[str], backend: str, threads: int, burst: bool, **options: Any) -> None:
        if backend not in task_backends or not isinstance(tasks := task_backends[backend], TaskBackend):
            raise CommandError(f"TASKS[{backend!r}] must have the BACKEND flotta.contrib.django_tasks.TaskBackend")
        if not (names := sorted(set(queues) or tasks.queues)):
            raise CommandError("QUEUES is empty, so name the queues to serve")
        if tasks.queues and (unknown := set(names) - tasks.queues):
            raise CommandError(f"queue {min(unknown)!r} is not in QUEUES: {', '.join(sorted(tasks.queues))}")
        if not 1 <= threads <= THREADS_MAX:
            raise CommandError(f"--threads must be from 1 to {THREADS_MAX}")
        try:
            self._serve(tasks, names, threads, idle_ms=0 if burst else None)
        except FlottaError as error:
            raise CommandError(str(error)) from error

    def _serve(self, backend: TaskBackend, names: list[str], threads: int, idle_ms: int | None) -> None:
        worker = TaskWorker(backend)
        queues = [backend.queue(name) for name in names] * threads
        consumers = [(queue.name, queue.consume(lease_ms=backend.lease_ms, idle_ms=idle_ms)) for queue in queues]
        errors: list[BaseException] = []

        def stop() -> None:
            for _name, consumer in consumers:
                consumer.stop()

        def serve(name: str, consumer: Consumer[bytes]) -> None:
            try:
                worker.serve(name, consumer)
            except BaseException as error:
                errors.append(error)
                stop()

        # Not an executor: in some releases of Python 3.12, a process forked from its threads always exits with 1.
        running = [Thread(target=serve, args=pair, name="flotta-worker") for pair in consumers]
        with _stop_on_signals(stop):
            self.stdout.write(f"Worker {worker.id} serves {', '.join(names)}.")
            self.stdout.flush()
            for thread in running:
                thread.start()
            for thread in running:
                while thread.is_alive():
                    thread.join(0.2)  # a signal does not interrupt every platform's waits
        if errors:
            raise errors[0]


@contextmanager
def _stop_on_signals(stop: Callable[[], None]) -> Iterator[None]:
    """Calls `stop` on the first signal, and when the block ends. A second signal ends the process."""

    def handle(*_: object) -> None:
        for number in STOP_SIGNALS:
            signal.signal(number, lambda *_: os._exit(1))  # an ordinary exit would wait for the threads
        stop()

    def restore() -> None:
        while previous:
            signal.signal(*previous.pop())

    previous = [(number, signal.signal(number, handle)) for number in STOP_SIGNALS]
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=restore)  # or a task could not terminate its child processes
    try:
        yield
    finally:
        stop()
        restore()
