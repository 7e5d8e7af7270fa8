"""The validated arguments of `queue.schedule`, and the description of a stored schedule."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Any

from flotta_cluster.queue_rows import PRIORITY_MAX, queue_name_fault
from flotta_cluster.queues.cron import CronRule, ScheduleError
from flotta_cluster.queues.schedules import CATCH_UP_MS_MAX, SCHEDULE_BODY_BYTES_MAX, StoredSchedule
from flotta_proto.flotta.schedules_pb2 import Schedule

from flotta._core import arguments
from flotta._core.queues.queue_spec import QueueSpec
from flotta.errors import DecodeError, InvalidArgumentError
from flotta.models import Duration, Entry, ScheduleInfo


def schedule_key(spec: QueueSpec, name: str) -> bytes:
    name = arguments.name("name", name)
    if fault := queue_name_fault(name):
        raise InvalidArgumentError(f"name {fault}")
    return spec.keys.schedule(name)


def new_schedule(
    spec: QueueSpec, cron: str, value: object, zone: str, priority: int, catch_up_ms: Duration
) -> Schedule:
    cron = " ".join(arguments.name("cron", cron).split())
    zone = arguments.name("zone", zone)
    try:
        CronRule(cron, zone).first_after(int(time.time() * 1000))
    except ScheduleError as error:
        raise InvalidArgumentError(str(error)) from None
    return Schedule(
        cron=cron,
        zone=zone,
        body=spec.encode(value, SCHEDULE_BODY_BYTES_MAX),
        priority=arguments.within("priority", priority, -PRIORITY_MAX, PRIORITY_MAX),
        attempts_max=spec.attempts_max,
        catch_up_ms=arguments.delay_ms("catch_up_ms", catch_up_ms, CATCH_UP_MS_MAX),
    )


def row_to_store(declared: Schedule, row: Entry | None) -> Schedule | None:
    """None if the row needs no change. One that is malformed is replaced."""
    if row is None:
        return declared
    try:
        stored = StoredSchedule(row.value, row.update_time_ms)
    except ScheduleError:
        return declared
    return None if stored.is_declared_as(declared) else stored.changed_to(declared)


def describe_schedule(spec: QueueSpec, row: Entry) -> ScheduleInfo[Any]:
    name = row.key.removeprefix(spec.keys.schedule()).decode(errors="replace")
    try:
        stored = StoredSchedule(row.value, row.update_time_ms)
    except ScheduleError as error:
        return ScheduleInfo(name, error=str(error))
    fields = stored.fields
    value = None
    with suppress(DecodeError):
        value = spec.decode(name, fields.body)
    return ScheduleInfo(
        name=name,
        cron=fields.cron,
        zone=fields.zone,
        value=value,
        body=fields.body,
        priority=fields.priority,
        catch_up_ms=fields.catch_up_ms,
        last_ms=fields.last_ms,
        next_ms=stored.next_ms,
    )
