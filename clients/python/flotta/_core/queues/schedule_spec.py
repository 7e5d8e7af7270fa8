"""Validates declared schedules, compares them with the stored ones, and describes those."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, tzinfo
from typing import Any, Final, NamedTuple, TypeVar

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.queue_rows import PRIORITY_MAX, queue_name_fault
from flotta_cluster.queues.cron import CronRule, ScheduleError, check_steps, normalize_cron
from flotta_cluster.queues.schedules import CATCH_UP_MS_MAX, SCHEDULE_BODY_BYTES_MAX, StoredSchedule
from flotta_proto.flotta.schedules_pb2 import Schedule as ScheduleRow

from flotta._core import arguments
from flotta._core.queues.queue_spec import QueueSpec
from flotta.errors import DecodeError, InvalidArgumentError, PayloadTooLargeError
from flotta.models import Entry, Schedule, ScheduleInfo

SET_SCHEDULES_MAX: Final = 1_000
_T = TypeVar("_T")


class ScheduleDeclaration(NamedTuple):
    """A validated schedule, as the row to store."""

    queue: str
    key: bytes
    row: ScheduleRow


class ScheduleChanges(NamedTuple):
    """The schedules to write and to remove."""

    written: list[ScheduleDeclaration]  # with the rows to store
    removed: list[bytes]


def schedule_key(spec: QueueSpec, name: str) -> bytes:
    name = arguments.name("name", name)
    if fault := queue_name_fault(name):
        raise InvalidArgumentError(f"name {fault}")
    return spec.keys.schedule(name)


def new_declaration(spec: QueueSpec, schedule: Schedule[Any]) -> ScheduleDeclaration:
    key = schedule_key(spec, schedule.name)
    cron = normalize_cron(arguments.name("cron", schedule.cron))
    zone = _zone_name(schedule.zone)
    try:
        CronRule(cron, zone).first_after(int(time.time() * 1000))
        check_steps(cron)
    except ScheduleError as error:
        raise InvalidArgumentError(str(error)) from None
    row = ScheduleRow(
        cron=cron,
        zone=zone,
        body=spec.encode(schedule.value, SCHEDULE_BODY_BYTES_MAX),
        priority=arguments.within("priority", schedule.priority, -PRIORITY_MAX, PRIORITY_MAX),
        attempts_max=spec.attempts_max,
        catch_up_ms=arguments.delay_ms("catch_up_ms", schedule.catch_up_ms, CATCH_UP_MS_MAX),
        no_overlap=not arguments.flag("overlap", schedule.overlap),
    )
    return ScheduleDeclaration(spec.name, key, row)


def checked_set(schedules: object, item_type: type[_T]) -> list[_T]:
    """An empty string or dict must not pass for an empty set, which removes every schedule."""
    expected = f"it must be a list of {item_type.__name__} objects"
    if isinstance(schedules, str | bytes | dict) or not isinstance(schedules, Iterable):
        raise InvalidArgumentError(f"schedules is of type {type(schedules).__name__}; {expected}")
    listed = list(schedules)
    if len(listed) > SET_SCHEDULES_MAX:
        raise InvalidArgumentError(
            f"schedules has {len(listed)} items; the limit is {SET_SCHEDULES_MAX}", reason=ErrorReason.TOO_MANY_ITEMS
        )
    for item in listed:
        if not isinstance(item, item_type):
            raise InvalidArgumentError(f"schedules has an item of type {type(item).__name__}; {expected}")
    return listed


def new_declarations(schedules: Iterable[tuple[QueueSpec, Schedule[Any]]]) -> list[ScheduleDeclaration]:
    by_name: dict[str, ScheduleDeclaration] = {}
    for spec, schedule in schedules:
        try:
            declared = new_declaration(spec, schedule)
        except (InvalidArgumentError, PayloadTooLargeError) as error:
            raise type(error)(f"schedule {schedule.name!r:.80}: {error}", reason=error.reason) from error.__cause__
        if schedule.name in by_name:
            raise InvalidArgumentError(f"schedules has the name {schedule.name!r} twice")
        by_name[schedule.name] = declared
    return list(by_name.values())


def plan_changes(declarations: Sequence[ScheduleDeclaration], replaced: Iterable[Entry]) -> ScheduleChanges:
    """A schedule that keeps its name in another queue keeps its times, because two shards' clocks can differ."""
    stored = {row.key: row for row in replaced}
    removed = sorted(stored.keys() - {declared.key for declared in declarations})
    removed_by_name = {_name_in(key): stored[key] for key in removed}
    written = []
    for declared in declarations:
        row = row_to_store(declared.row, stored.get(declared.key))
        moved = removed_by_name.get(_name_in(declared.key))
        if moved is not None and declared.key not in stored:
            with suppress(ScheduleError):  # an invalid row has no times to keep
                row = StoredSchedule(moved.value, moved.update_time_ms).changed_to(declared.row)
        if row is not None:
            written.append(declared._replace(row=row))
    return ScheduleChanges(written, removed)


def row_to_store(declared: ScheduleRow, row: Entry | None) -> ScheduleRow | None:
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
    if fields.error:
        return ScheduleInfo(name, error=fields.error)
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
        overlap=not fields.no_overlap,
        skipped_ms=fields.skipped_ms,
    )


def _name_in(key: bytes) -> bytes:
    return key.rpartition(b"/")[2]


def _zone_name(zone: str | tzinfo) -> str:
    from zoneinfo import ZoneInfo  # most programs have no schedule

    if not isinstance(zone, tzinfo):
        return arguments.name("zone", zone)
    if zone == UTC:
        return "UTC"
    if isinstance(zone, ZoneInfo) and zone.key:
        return zone.key
    raise InvalidArgumentError(f"zone is {zone!r:.80}; it must be an IANA name, or a ZoneInfo that has one")
