"""Runs tasks, and stores each result in the commit that acknowledges its job.

A task that raises has failed, unless it has `RETRIES` left. Otherwise a job is retried only if it leaves no result.
"""

from __future__ import annotations

import json
import logging
import os
import socket
import time
from functools import partial
from traceback import format_exception

import django
from django.apps import apps
from django.conf import settings
from django.db import connections
from django.tasks import Task, TaskContext, task_backends
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json

from flotta import FlottaError, Job, LeaseLostError, PayloadTooLargeError, Transaction
from flotta._core.arguments import as_ttl
from flotta._interruptions import is_signal_exit
from flotta._observers.running_calls import note_error
from flotta._workers.frameworks import JobHandler
from flotta.contrib._tables import OUTAGE_ERRORS
from flotta.contrib.django_tasks.backend import Record, TaskBackend, record_key

logger = logging.getLogger(__package__)
RETURN_BYTES_MAX = 4 << 20  # with the largest call, a record stays within the limit of a value
TRACEBACK_CHARACTERS_MAX = 100_000
EARLIER_ERRORS_MAX = 10  # of a retried task
EARLIER_TRACEBACK_CHARACTERS_MAX = 10_000
UNFINISHED_TTL_MS_MIN = 86_400_000  # a record counts its task's runs, so it must outlast the backoff
BACKOFF_S = 1.0


def worker_id() -> str:
    return f"{socket.gethostname()}:{os.getpid()}"


def load_handlers(alias: str, queue_names: list[str], concurrency: int) -> list[JobHandler]:
    if not apps.ready:  # in a child process
        django.setup()
    backend = task_backends[alias]
    worker = TaskWorker(backend)
    return [
        JobHandler(
            backend.queue(name),
            partial(worker.run, name),
            concurrency,
            backend.lease_ms,
            on_thread_exit=connections.close_all,
        )
        for name in queue_names
    ]


class TaskWorker:
    """Runs Django's tasks, and stores their results. All threads of a process share one."""

    def __init__(self, backend: TaskBackend) -> None:
        self._backend = backend
        self._table = backend.shared.table
        self.id = worker_id()
        self._unfinished_ttl_ms = as_ttl(max(backend.result_ttl_ms, UNFINISHED_TTL_MS_MIN))

    def run(self, queue_name: str, job: Job[bytes]) -> None:
        record = json.loads(job.value)
        task = self._backend.load_task(queue_name, record)
        try:
            record |= self._record_start(record_key(queue_name, job.id))
        except FlottaError as error:  # such as a full disk, which must not use up the attempts of every job
            logger.warning("cannot start job %s of queue %s: %s", job.id, queue_name, error)
            job.release()
            time.sleep(BACKOFF_S)
            return
        if not job.is_held:  # the start was recorded only after an outage
            job.release()
            return
        result = self._backend.build_result(task, job.id, record | {"status": "RUNNING"})
        context = [TaskContext(task_result=result)] if task.takes_context else []
        task_started.send_robust(type(self._backend), task_result=result)
        try:
            value = normalize_json(task.call(*context, *result.args, **result.kwargs))
            if (size := len(json.dumps(value))) > RETURN_BYTES_MAX:
                raise ValueError(f"the return value has {size:,} bytes as JSON; the limit is {RETURN_BYTES_MAX:,}")
        except BaseException as error:
            if is_signal_exit(error):  # like a crash, it leaves no result, so the task runs again without `RETRIES`
                raise
            note_error(type(error))
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            traceback = "".join(format_exception(error))[:TRACEBACK_CHARACTERS_MAX]
            # Django's `attempts` counts runs; the job's also count deliveries to workers that lack the task's code.
            has_retries = result.attempts <= self._backend.retries and job.attempt < job.attempts_max
            has_done_its_work = isinstance(error, SystemExit) and error.code in (0, None)
            if has_retries and not has_done_its_work:
                logger.warning("job %s of queue %s failed, and will be retried", job.id, queue_name, exc_info=True)
                self._retry(queue_name, job, path, traceback)
            else:
                errors = [*record.get("errors", ()), [path, traceback]]
                if not settings.DEBUG:  # by default, Django's own record then goes only to the admins' mail
                    logger.exception("job %s of queue %s failed", job.id, queue_name)
                # Django's receiver logs the exception that is being handled.
                self._finish(task, job, record | {"status": "FAILED", "errors": errors})
        else:
            self._finish(task, job, record | {"status": "SUCCESSFUL", "return_value": value})

    def _record_start(self, key: bytes) -> Record:
        def start(t: Transaction[bytes]) -> Record:
            now = time.time()
            entry = t.get(key)
            record: Record = json.loads(entry.value) if entry else {"started_at": now, "worker_ids": []}
            if "status" in record:
                raise LeaseLostError("another worker has finished the task")
            record |= {"last_attempted_at": now, "worker_ids": [*record["worker_ids"], self.id]}
            t.put(key, json.dumps(record), ttl_ms=self._unfinished_ttl_ms)
            return record

        return self._table.transact(start)

    def _retry(self, queue_name: str, job: Job[bytes], path: str, traceback: str) -> None:
        key = record_key(queue_name, job.id)
        error = [path, traceback[-EARLIER_TRACEBACK_CHARACTERS_MAX:]]

        def record_error(t: Transaction[bytes]) -> None:
            entry = t.get(key)
            record: Record = json.loads(entry.value) if entry else {}
            if record and "status" not in record:  # otherwise it has expired, or another worker has finished the task
                record["errors"] = [*record.get("errors", ()), error][-EARLIER_ERRORS_MAX:]
                t.put(key, json.dumps(record), ttl_ms=self._unfinished_ttl_ms)

        try:
            self._table.transact(record_error)
        except FlottaError as failure:
            logger.warning("cannot record the error of job %s of queue %s: %s", job.id, queue_name, failure)
        job.retry(error=path)

    def _finish(self, task: Task, job: Job[bytes], record: Record) -> None:
        backend = self._backend
        record = record | {"finished_at": time.time()}

        def finish(t: Transaction[bytes]) -> None:
            t.put(record_key(task.queue_name, job.id), json.dumps(record), ttl_ms=as_ttl(backend.result_ttl_ms))
            t.ack(job)

        # Giving up would run the task again, so wait for as long as the job stays ours. On a full disk, it does.
        while True:
            try:
                self._table.transact(finish, timeout_ms=max(backend.lease_ms, backend.shared.timeout_ms))
                break
            except PayloadTooLargeError as error:  # another run would only repeat the task's effects
                logger.error("cannot store the result of job %s of queue %s: %s", job.id, task.queue_name, error)
                job.bury(error=f"its result cannot be stored: {error}")
                return
            except OUTAGE_ERRORS as error:
                if not job.is_held:
                    raise
                logger.warning("cannot yet store the result of job %s of queue %s: %s", job.id, task.queue_name, error)
                time.sleep(BACKOFF_S)
        task_finished.send_robust(type(backend), task_result=backend.build_result(task, job.id, record))
