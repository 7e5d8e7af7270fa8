"""`manage.py flotta_worker`: its arguments."""

from __future__ import annotations

import math
from argparse import ArgumentParser, ArgumentTypeError
from dataclasses import replace
from functools import partial
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.tasks import task_backends
from flotta_cluster.times import parse_duration
from flotta_runtime.config.addresses import check_address

from flotta import FlottaError
from flotta._workers.frameworks import PROCESSES_MAX, WorkerError, WorkerOptions, after_main_script, run_worker
from flotta.contrib.django_tasks.backend import TaskBackend
from flotta.contrib.django_tasks.worker import load_handlers, worker_id

THREADS_MAX = 256


class Command(BaseCommand):  # type: ignore[misc]
    """The management command `flotta_worker`, which runs Django's tasks."""

    help = "Runs tasks from Flotta's queues. SIGTERM or Ctrl-C lets running tasks finish; a second one exits at once."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queues", nargs="*", help="The queues to serve. Default: all in the backend's QUEUES.")
        parser.add_argument("--backend", default="default", help="The alias in the TASKS setting.")
        parser.add_argument("--threads", type=int, default=1, help="Concurrent tasks for each queue. Default: 1.")
        parser.add_argument("--processes", type=int, help="Run tasks in this many supervised child processes.")
        parser.add_argument("--burst", action="store_true", help="Exit once no task is ready.")
        parser.add_argument(
            "--stop-timeout",
            type=_parse_seconds,
            metavar="DURATION",
            help="Kill and release tasks that still run this long after SIGTERM. Needs --processes.",
        )
        parser.add_argument("--health-address", metavar="HOST:PORT", help="Serve /livez and /readyz over HTTP.")

    def handle(
        self,
        *,
        queues: list[str],
        backend: str,
        threads: int,
        burst: bool,
        processes: int | None = None,
        stop_timeout: float | None = None,
        health_address: str | None = None,
        **options: Any,
    ) -> None:
        if backend not in task_backends or not isinstance(tasks := task_backends[backend], TaskBackend):
            raise CommandError(f"TASKS[{backend!r}] must have the BACKEND flotta.contrib.django_tasks.TaskBackend")
        if not (names := sorted(set(queues) or tasks.queues)):
            raise CommandError("QUEUES is empty, so name the queues to serve")
        if tasks.queues and (unknown := set(names) - tasks.queues):
            raise CommandError(f"queue {min(unknown)!r} is not in QUEUES: {', '.join(sorted(tasks.queues))}")
        if not 1 <= threads <= THREADS_MAX:
            raise CommandError(f"--threads must be from 1 to {THREADS_MAX}")
        if processes is not None and not 1 <= processes <= PROCESSES_MAX:
            raise CommandError(f"--processes must be from 1 to {PROCESSES_MAX}")
        _check_deployment(processes, stop_timeout, health_address)
        if processes is None:
            # Each thread gets its own consumer, whose lease can then be extended for a task that holds the GIL.
            worker = WorkerOptions(partial(load_handlers, backend, names * threads, 1), in_process=True)
        else:
            worker = WorkerOptions(after_main_script(partial(load_handlers, backend, names, threads)), processes)
        worker = replace(
            worker,
            burst=burst,
            stop_timeout_s=stop_timeout or math.inf,
            health_address=health_address or "",
            owns_logging=False,
        )
        try:
            is_graceful = run_worker(worker, self._announce)
        except (FlottaError, WorkerError) as error:
            raise CommandError(str(error)) from error
        if not is_graceful:
            raise CommandError("a second signal has stopped the running tasks")

    def _announce(self, names: list[str]) -> None:
        self.stdout.write(f"Worker {worker_id()} serves {', '.join(names)}.")
        self.stdout.flush()


def _parse_seconds(text: str) -> float:
    try:
        return parse_duration(text) / 1000
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from None


def _check_deployment(processes: int | None, stop_timeout: float | None, health_address: str | None) -> None:
    if stop_timeout is not None and not stop_timeout > 0:
        raise CommandError("--stop-timeout must be greater than 0")
    if stop_timeout is not None and processes is None:
        raise CommandError("--stop-timeout needs --processes, because a thread cannot be killed")
    if health_address is not None:
        try:
            check_address(health_address)
        except ValueError as error:
            raise CommandError(f"--health-address {error}") from None
