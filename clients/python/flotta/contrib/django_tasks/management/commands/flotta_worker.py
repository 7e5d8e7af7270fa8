"""`manage.py flotta_worker`: its arguments, threads and signals."""

from __future__ import annotations

import os
import signal
from argparse import ArgumentParser
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.tasks import task_backends

from flotta import FlottaError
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
        worker, queues = TaskWorker(backend), [backend.queue(name) for name in names] * threads
        consumers = [(queue.name, queue.consume(lease_ms=backend.lease_ms, idle_ms=idle_ms)) for queue in queues]

        def stop(*_: object) -> None:
            for number in STOP_SIGNALS:
                signal.signal(number, lambda *_: os._exit(1))  # an ordinary exit would wait for the threads
            for _name, consumer in consumers:
                consumer.stop()

        with ExitStack() as stack:
            for number in STOP_SIGNALS:
                stack.callback(signal.signal, number, signal.signal(number, stop))
            pool = stack.enter_context(ThreadPoolExecutor(len(consumers), "flotta-worker"))
            stack.callback(stop)  # an error in one thread stops the others
            self.stdout.write(f"Worker {worker.id} serves {', '.join(names)}.")
            self.stdout.flush()
            running = {pool.submit(worker.serve, name, consumer) for name, consumer in consumers}
            while running:
                done, running = wait(running, timeout=0.2)  # a signal does not interrupt every platform's waits
                for future in done:
                    future.result()
