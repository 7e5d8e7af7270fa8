"""The commands of `flotta queue` that declare, list and remove schedules."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

from flotta_cluster.queues.schedules import CATCH_UP_MS_DEFAULT
from flotta_cluster.times import format_time

from flotta._core.plain_text import single_line
from flotta._sync.queues.queues import Queue
from flotta.command_line import tables
from flotta.command_line.commands.jobs.queue_tables import OwnTable, queue_in_own_table
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Timeout
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, as_json, duration_ms, explained, fail, find, gateway_hint, value_bytes
from flotta.models import ScheduleInfo

QueueName = Annotated[str, Argument(metavar="QUEUE", help="Queue name.")]
ScheduleName = Annotated[str, Argument(metavar="NAME", help="Schedule name.")]
BODY_BYTES_SHOWN: Final = 40
SCHEDULES_HINT: Final = "`flotta queue schedules QUEUE` lists the schedules"


def schedule(
    queue: QueueName,
    name: ScheduleName,
    cron: Annotated[str, Argument(metavar="CRON", help="Minute, hour, day of month, month and day of week.")],
    value: Annotated[str | None, Argument(metavar="[VALUE]", help="The body. Default: --file or stdin.")] = None,
    file: Annotated[Path | None, Option("--file", "-f", metavar="PATH", help="Read the body from a file.")] = None,
    zone: Annotated[str, Option("--zone", metavar="NAME", help="Time zone, e.g. Europe/Oslo.")] = "UTC",
    priority: Annotated[int, Option("--priority", metavar="N", help="From -100 to 100; higher runs first.")] = 0,
    catch_up: Annotated[
        str, Option("--catch-up", metavar="TIME", help="After an outage, run all ticks that are at most this late.")
    ] = f"{CATCH_UP_MS_DEFAULT // 1000}s",
    no_overlap: Annotated[bool, Option("--no-overlap", help="Skip ticks while the last job waits or runs.")] = False,
    table: OwnTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Add a job at each tick of a cron expression.

    Replaces the schedule of that name, unless it is the same. Creates the table if it is missing.

    Examples:
        flotta queue schedule mail digest '0 9 * * *' all
    """
    with _open_queue(queue, table, gateway, timeout) as handle:
        body = value_bytes(value, file)
        catch_up_ms = duration_ms(catch_up, "--catch-up")
        is_changed = handle.schedule(
            name, cron, body, zone=zone, priority=priority, catch_up_ms=catch_up_ms, overlap=not no_overlap
        )
    if json_:
        print(json.dumps({"name": name, "changed": is_changed}))
    else:
        print("scheduled" if is_changed else "unchanged")


def schedules(
    queue: QueueName,
    table: OwnTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """List the schedules of a queue.

    --json prints a line for each, with its whole body.

    Examples:
        flotta queue schedules mail
    """
    with _open_queue(queue, table, gateway, timeout) as handle:
        listed = handle.schedules()
    if not json_:
        _print_schedules(listed)
        return
    for info in listed:
        fields = {field: value for field, value in asdict(info).items() if field not in ("value", "body")}
        print(json.dumps(fields | as_json("body", info.body)))


def unschedule(
    queue: QueueName,
    name: ScheduleName,
    table: OwnTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Remove a schedule, but not its jobs.

    Examples:
        flotta queue unschedule mail digest
    """
    with _open_queue(queue, table, gateway, timeout) as handle:
        if not handle.unschedule(name):
            fail(f"{queue} has no schedule {name}", Exit.NOT_FOUND, SCHEDULES_HINT)
    print(json.dumps({"name": name, "removed": True}) if json_ else "removed")


@contextmanager
def _open_queue(name: str, table: str | None, gateway: str | None, timeout: str) -> Iterator[Queue[bytes]]:
    where = find(gateway=gateway)
    with explained(gateway_hint(where), SCHEDULES_HINT), client_of(where, timeout) as client:
        yield queue_in_own_table(client, name, table)


def _print_schedules(listed: Sequence[ScheduleInfo[bytes]]) -> None:
    listing = tables.table("schedule", "cron", "zone", "last tick", "next tick", "body")
    for column in listing.columns:
        column.overflow = "fold"
    for info in listed:
        last = format_time(info.last_ms) if info.last_ms else "-"
        following = f"never: {info.error}" if info.error else format_time(info.next_ms)
        body = single_line(info.body[:BODY_BYTES_SHOWN]) + "…" * (len(info.body) > BODY_BYTES_SHOWN)
        listing.add_row(single_line(info.name.encode()), info.cron, info.zone, last, following, body)
    tables.console().print(listing)
