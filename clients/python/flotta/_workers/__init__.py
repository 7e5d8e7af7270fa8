"""The loop of `flotta worker` and of Django's `flotta_worker`. See docs/workers.md.

The *supervisor* takes jobs, renews their leases and commits their outcomes. It calls no handler. *Runners* do that,
each in a child process, and get a job only when they have a free thread or task for it.
"""

from flotta._core.queues.handlers import JobHandler
from flotta._workers.options import PROCESSES_MAX, WorkerError, WorkerOptions
from flotta._workers.supervisor import run_worker

__all__ = ["PROCESSES_MAX", "JobHandler", "WorkerError", "WorkerOptions", "run_worker"]
