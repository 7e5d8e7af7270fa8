"""The worker's options, and its error class."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from flotta._core.queues.handlers import JobHandler

PROCESSES_MAX = 256


class WorkerError(Exception):
    """The worker cannot run its handlers."""


@dataclass(frozen=True)
class WorkerOptions:
    load: Callable[[], list[JobHandler]]  # each child process calls it, so it must be picklable
    processes: int = 1
    in_process: bool = False  # handlers run in the supervisor's own process, which then cannot kill or outlive them
    recycle_after: int | None = None  # jobs
    burst: bool = False
