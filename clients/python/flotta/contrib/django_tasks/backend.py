"""Enqueues Django's tasks, and reads their results.

A job's body is the call, in JSON. A worker adds a record on the queue's shard, which always has a TTL. Until the commit
that acknowledges the job puts the call and its outcome in that record, the status comes from the job. So no crash or
cancellation leaves a stale status.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any

from django.conf import settings
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils.json import normalize_json
from django.utils.module_loading import import_string
from flotta_cluster.queue_rows import (
    ATTEMPTS_DEFAULT,
    ATTEMPTS_MAX,
    JOB_ID,
    LEASE_MS_MAX,
    LEASE_MS_MIN,
    QueueKeys,
    queue_name_fault,
    tick_ms_of,
)
from flotta_cluster.queues.schedules import CATCH_UP_MS_DEFAULT

from flotta import Queue, Schedule
from flotta._core.transactions.outside_calls import refuse_in_transaction
from flotta.contrib._tables import shared_table, warn_of_unknown_options
from flotta.contrib.django_tasks.groups import group_of, with_group
from flotta.contrib.django_tasks.schedules import OVERRIDES_QUEUE, BackendSchedules, TaskSchedule

Record = dict[str, Any]
QUEUE_NAME_MAX = 30  # Django promises result ids under 64 characters
_OPTIONS = {  # default, min, max
    "ATTEMPTS_MAX": (ATTEMPTS_DEFAULT, 1, ATTEMPTS_MAX),
    "RETRIES": (0, 0, ATTEMPTS_MAX - 1),
    "LEASE_MS": (30_000, LEASE_MS_MIN, LEASE_MS_MAX),
    "RESULT_TTL_MS": (86_400_000, 1, 4 * 10**12),
}
_STATUSES = {"ready": "READY", "delayed": "READY", "blocked": "READY", "running": "RUNNING", "dead": "FAILED"}
_TIMES = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")


class TaskBackend(BaseTaskBackend):  # type: ignore[misc]  # Django has no type hints
    """A backend for Django's tasks that stores them in queues.

    `LOCATION` is a URL whose path is the table of the queues.
    """

    supports_async_task = supports_defer = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if not isinstance(params.get("LOCATION"), str):
            raise InvalidTaskBackend(f"TASKS[{alias!r}] needs a LOCATION, such as flotta://localhost:7000/queues")
        warn_of_unknown_options("the task backend's OPTIONS", self.options, *_OPTIONS)
        self.retries = self._option("RETRIES")
        self.attempts_max = max(self._option("ATTEMPTS_MAX"), self.retries + 1)
        self.lease_ms = self._option("LEASE_MS")
        self.result_ttl_ms = self._option("RESULT_TTL_MS")
        self.shared = shared_table(params["LOCATION"], timeout_ms=10_000, refused_as="this call of the task backend")

    def validate_task(self, task: Task) -> None:
        super().validate_task(task)
        if len(task.queue_name) > QUEUE_NAME_MAX:
            raise InvalidTask(f"queue_name has {len(task.queue_name)} characters; the limit is {QUEUE_NAME_MAX}")
        if fault := queue_name_fault(task.queue_name):
            raise InvalidTask(f"queue_name {fault}")
        if group_of(task) and task.priority:
            raise InvalidTask("a task with a group cannot have a priority, because its group runs in order")

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        self.validate_task(task)
        now = time.time()
        run_after = task.run_after and task.run_after.timestamp()
        call = _call_of(task, args, kwargs) | {"run_after": run_after, "enqueued_at": now}
        delay_ms = max(0, math.ceil(((run_after or now) - now) * 1000))
        if group := group_of(task):
            call["group"] = group
        transaction = self.shared.running_transaction()
        options = {"delay_ms": delay_ms, "priority": call["priority"], "group": group}
        job_id = self.shared.enqueue(transaction, task.queue_name, self.attempts_max, json.dumps(call), **options)
        result = self.build_result(task, job_id, call | {"status": "READY"})
        task_enqueued.send(type(self), task_result=result)
        return result

    def schedule(
        self,
        name: str,
        cron: str,
        task: Task,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        *,
        zone: str | tzinfo | None = None,
        catch_up_ms: int | timedelta = CATCH_UP_MS_DEFAULT,
        overlap: bool = True,
    ) -> bool:
        """Like `Queue.schedule`, in the task's queue. `zone` defaults to the setting `TIME_ZONE`. If the queue in the
        task's decorator has changed, its schedule moves too. Any other task's schedule of that name in another queue
        raises InvalidArgumentError."""
        schedule = TaskSchedule(name, cron, task, args, kwargs, zone=zone, catch_up_ms=catch_up_ms, overlap=overlap)
        return self._schedules().declare(schedule)

    def set_schedules(self, schedules: Iterable[TaskSchedule]) -> bool:
        """Like `Queue.set_schedules`, for the scheduled tasks in all the backend's queues."""
        return self._schedules().replace(schedules)

    def get_result(self, result_id: str) -> TaskResult:
        job_id, _, name = str(result_id).partition(":")
        if not JOB_ID.fullmatch(job_id) or queue_name_fault(name):
            raise TaskResultDoesNotExist(result_id)
        job = self.queue(name).get(job_id)  # first, so that a job that finishes between the reads is still found
        entry = self.shared.run(lambda table: table.get(record_key(name, job_id)))
        record = json.loads(entry.value) if entry else {}
        if "status" not in record:
            if job is None:
                raise TaskResultDoesNotExist(result_id)
            record |= json.loads(job.body) | {"status": _STATUSES[job.state]}
            if job.state == "dead":
                record["errors"] = [*record.get("errors", ()), ["django.tasks.exceptions.TaskException", job.error]]
        return self.build_result(self.load_task(name, record), job_id, record)

    def queue(self, name: str) -> Queue[bytes]:
        return self.shared.client.queue(name, table=self.shared.name, attempts_max=self.attempts_max)

    def load_task(self, queue_name: str, call: Record) -> Task:
        task = _import_task(call["task"]).using(
            backend=self.alias, queue_name=queue_name, priority=call["priority"], run_after=_datetime(call["run_after"])
        )
        return with_group(task, call["group"]) if "group" in call else task

    def build_result(self, task: Task, job_id: str, record: Record) -> TaskResult:
        if tick_ms := tick_ms_of(job_id):
            record = record | {"enqueued_at": tick_ms / 1000}
        result = TaskResult(
            task=task,
            id=f"{job_id}:{task.queue_name}",
            status=TaskResultStatus(record["status"]),
            args=record["args"],
            kwargs=record["kwargs"],
            backend=self.alias,
            errors=[TaskError(exception_class_path=path, traceback=text) for path, text in record.get("errors", ())],
            worker_ids=list(record.get("worker_ids", ())),
            **{name: _datetime(record.get(name)) for name in _TIMES},
        )
        object.__setattr__(result, "_return_value", record.get("return_value"))  # as Django's own backends do
        return result

    def _schedules(self) -> BackendSchedules:
        refuse_in_transaction("scheduling a task")
        return BackendSchedules(self.shared, self.queues, self._queue_schedule)

    def _queue_schedule(self, schedule: TaskSchedule) -> tuple[Queue[bytes], Schedule[str]]:
        task = schedule.task
        if not isinstance(task, Task):
            raise InvalidTask(f"task is of type {type(task).__name__}; it must be a function with @task")
        self.validate_task(task)
        if task.run_after is not None:
            raise InvalidTask("a scheduled task cannot have run_after")
        if group_of(task):
            raise InvalidTask("a scheduled task cannot have a group")
        call = _call_of(task, schedule.args, schedule.kwargs or {}) | {"run_after": None}
        if task.queue_name != _import_task(task.module_path).queue_name:
            call[OVERRIDES_QUEUE] = True
        return self.queue(task.queue_name), Schedule(
            schedule.name,
            schedule.cron,
            json.dumps(call),
            zone=settings.TIME_ZONE if schedule.zone is None else schedule.zone,
            priority=call["priority"],
            catch_up_ms=schedule.catch_up_ms,
            overlap=schedule.overlap,
        )

    def _option(self, name: str) -> int:
        default, low, high = _OPTIONS[name]
        value = self.options.get(name, default)
        if type(value) is not int or not low <= value <= high:
            raise InvalidTaskBackend(f"{name} must be an integer from {low:,} to {high:,}, not {value!r}")
        return value


def record_key(queue_name: str, job_id: str) -> bytes:
    return QueueKeys(queue_name).prefix + b"t/" + job_id.encode()


def _call_of(task: Task, args: Any, kwargs: Any) -> Record:
    _import_task(task.module_path)  # the caller gets the error that every worker would get
    return {
        "task": task.module_path,
        "args": normalize_json(args),
        "kwargs": normalize_json(kwargs),
        "priority": int(task.priority),
    }


def _import_task(path: str) -> Task:
    try:
        task = import_string(path)
    except ImportError as error:
        raise InvalidTask(f"cannot import the task {path!r}: {error}") from error
    if not isinstance(task, Task):
        raise InvalidTask(f"{path!r} is not a task; @task must be its outermost decorator")
    return task


def _datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC if settings.USE_TZ else None)
