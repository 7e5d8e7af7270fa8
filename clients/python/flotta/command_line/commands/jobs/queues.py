"""`flotta queue`: inspects, pauses and limits queues, and adds, redrives and deletes jobs."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any, Final

import click
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE
from flotta_cluster.queues.limits import describe_limits
from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.text_format import count, duration

from flotta._core.plain_text import printable, single_line
from flotta._sync.client import Client
from flotta.command_line import tables
from flotta.command_line.commands.jobs import queue_moves, queue_schedules, queue_workers
from flotta.command_line.commands.jobs.queue_search import (
    TableQueue,
    find_queue,
    find_queues,
    locate_queue,
    read_settings,
)
from flotta.command_line.commands.jobs.queue_tables import (
    AnyTable,
    DefaultTable,
    OwnTable,
    fail_if_incomplete,
    queue_in_default_table,
    queue_in_own_table,
    report_omissions,
)
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Timeout
from flotta.command_line.commands.tables import is_terminal
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.help_pages import GroupWithHelp
from flotta.command_line.support import (
    USAGE_HINT,
    Exit,
    as_json,
    duration_ms,
    explained,
    fail,
    find,
    gateway_hint,
    value_bytes,
)
from flotta.models import JobInfo, QueueStats

group = GroupWithHelp(
    help="""Inspect, pause or limit queues, and manage their jobs.

    Examples:
        flotta queue list
        flotta queue dead mail
    """,
)
Name = Annotated[str, Argument(metavar="QUEUE", help="Queue name.")]
Limit = Annotated[int, Option("--limit", min=1, metavar="N", help="Show at most this many jobs, up to 100000.")]
All = Annotated[bool, Option("--all", help="Show all jobs, in no particular order. Ignores --limit.")]
OnlyGroup = Annotated[str | None, Option("--group", metavar="NAME", help="Only the jobs of this group.")]
BODY_BYTES_SHOWN: Final = 200
JOBS_HINT: Final = "`flotta queue peek QUEUE --state STATE` lists the jobs"
LIMITS_HINT: Final = "`flotta queue stats QUEUE` shows the limits"


@group.subcommand("list")
def list_(table: AnyTable = None, gateway: Gateway = None, timeout: Timeout = "30s", json_: Json = False) -> None:
    """List the queues that are in use.

    A queue is listed if it has jobs, consumers, limits or schedules.

    Examples:
        flotta queue list --table celery
    """
    with _connect(gateway, timeout) as client:
        search = find_queues(client, table)
        if json_:
            print(json.dumps([_as_fields(queue, with_table=table is None) for queue in search.queues], indent=2))
        else:
            _print_stats(search.queues, with_table=table is None)
        _warn_if_partial(search.queues)
        report_omissions(search)


@group.subcommand()
def stats(
    name: Name,
    table: AnyTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Count the jobs and consumers of a queue.

    If --timeout is too short for a long queue, the numbers are lower bounds, and are marked as partial. If several
    tables have the queue, --json prints the one in the table `queues`, or else needs --table.

    Examples:
        flotta queue stats mail --json
    """
    with _connect(gateway, timeout) as client:
        search = find_queue(client, name, table)
        if json_:
            fail_if_incomplete(search)
            print(json.dumps(_as_fields(_single(search.queues), with_table=table is None), indent=2))
        else:
            _print_stats(search.queues, with_table=table is None)
        _warn_if_partial(search.queues)
        report_omissions(search)


@group.subcommand()
def put(
    name: Name,
    value: Annotated[str | None, Argument(metavar="[VALUE]", help="The body. Default: --file or stdin.")] = None,
    file: Annotated[Path | None, Option("--file", "-f", metavar="PATH", help="Read the body from a file.")] = None,
    delay: Annotated[str | None, Option("--delay", metavar="TIME", help="Run it no sooner, e.g. 15m.")] = None,
    priority: Annotated[int, Option("--priority", metavar="N", help="From -100 to 100; higher runs first.")] = 0,
    dedup: Annotated[str, Option("--dedup", metavar="KEY", help="Only if no waiting job has this key.")] = "",
    job_group: Annotated[
        str, Option("--group", metavar="NAME", help="Run it after the earlier jobs of this group.")
    ] = "",
    table: DefaultTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Add a job, and print its id.

    Creates the table if it is missing. Exits with code 3 for a duplicate.

    Examples:
        flotta queue put mail '{"to": "ann"}' --delay 5m
    """
    with _connect(gateway, timeout) as client:
        body = value_bytes(value, file)
        delay_ms = duration_ms(delay, "--delay") if delay else 0
        queue = queue_in_default_table(client, name, table)
        job_id = queue.put(body, delay_ms=delay_ms, priority=priority, dedup=dedup, group=job_group)
    if job_id is None:
        fail(f"another job has the key {dedup!r}, so none was added", Exit.CONDITION, JOBS_HINT)
    print(json.dumps({"id": job_id}) if json_ else job_id)


@group.subcommand()
def peek(
    name: Name,
    state: Annotated[
        str | None,
        Option("--state", metavar="STATE", help="ready (default), delayed, blocked (by its group), running or dead."),
    ] = None,
    job_group: OnlyGroup = None,
    limit: Limit = 10,
    all_: All = False,
    table: OwnTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Show the first jobs without taking them.

    Prints a line for each job: its id, attempts, the start of its body, and its last error, separated by tabs. --json
    prints whole bodies, and groups. Ready jobs come in the order in which consumers get them. --group shows
    jobs of all states, unless you give one.

    Examples:
        flotta queue peek mail --state delayed
        flotta queue peek mail --group ann --json
    """
    with _connect(gateway, timeout) as client:
        queue = queue_in_own_table(client, name, table)
        only: dict[str, Any] = {"state": _or_omitted(state), "group": _or_omitted(job_group)}
        jobs = queue.scan(**only) if all_ else queue.peek(limit, **only)
        for job in jobs:
            _print_job(job, json_=json_)


def _or_omitted(text: str | None) -> Any:
    return OMITTED if text is None else text


def _print_job(job: JobInfo[bytes], *, json_: bool) -> None:
    if json_:
        fields = {field: value for field, value in asdict(job).items() if field not in ("value", "body")}
        print(json.dumps(fields | as_json("body", job.body)))
    else:
        body = single_line(job.body[:BODY_BYTES_SHOWN]) + "…" * (len(job.body) > BODY_BYTES_SHOWN)
        error = [single_line(job.error.encode())] if job.error else []
        print(job.id, f"{job.attempts}/{job.attempts_max}", body, *error, sep="\t")


@group.subcommand()
def dead(
    name: Name,
    limit: Limit = 100,
    all_: All = False,
    table: OwnTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Show dead jobs with their errors.

    Prints them as `flotta queue peek` does.

    Examples:
        flotta queue dead mail --json
    """
    peek(name, "dead", None, limit, all_, table, gateway, timeout, json_)


@group.subcommand()
def redrive(
    name: Name,
    job_id: Annotated[str | None, Argument(metavar="[ID]", help="Job id. Default: all dead jobs.")] = None,
    table: OwnTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Make dead jobs ready again, with fresh attempts.

    Examples:
        flotta queue redrive mail
    """
    with _connect(gateway, timeout, in_parts=True) as client:
        queue = queue_in_own_table(client, name, table)
        redriven = queue.redrive() if job_id is None else queue.redrive(job_id)
    if job_id and not redriven:
        fail(f"{name} has no dead job {job_id}", Exit.NOT_FOUND, JOBS_HINT)
    print(json.dumps({"redriven": redriven}) if json_ else f"redrove {count(redriven, 'job')}")


@group.subcommand()
def cancel(
    name: Name,
    job_id: Annotated[str, Argument(metavar="ID", help="Job id.")],
    table: OwnTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Delete a job that is not running.

    Examples:
        flotta queue cancel mail "$JOB_ID"
    """
    with _connect(gateway, timeout) as client:
        if not queue_in_own_table(client, name, table).cancel(job_id):
            fail(f"job {job_id} is running, finished or unknown", Exit.NOT_FOUND, JOBS_HINT)
    print(json.dumps({"id": job_id, "cancelled": True}) if json_ else "cancelled")


@group.subcommand()
def purge(
    name: Name,
    dead: Annotated[bool, Option("--dead", help="Delete the dead jobs instead.")] = False,
    job_group: OnlyGroup = None,
    yes: Annotated[bool, Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    table: DefaultTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Delete all ready, delayed and blocked jobs.

    With --group, it deletes all jobs of that group, also the dead ones. A running job always stays.

    Examples:
        flotta queue purge mail --dead
        flotta queue purge mail --group ann
    """
    with _connect(gateway, timeout, in_parts=True) as client:
        queue = queue_in_default_table(client, name, table)
        if not yes:
            if not is_terminal():
                fail(
                    "cannot confirm without a terminal, so nothing was done", Exit.USAGE, "add --yes to skip the prompt"
                )
            which = "dead" if dead else "ready, delayed and blocked"
            jobs = f"{which} jobs"
            if job_group is not None:
                jobs = f"{'dead jobs' if dead else 'jobs'} of group {printable(job_group)}"
            click.confirm(f"Permanently delete all {jobs} of {printable(name)}?", abort=True, err=True)
        deleted = queue.purge(dead=dead or OMITTED, group=_or_omitted(job_group))
    print(json.dumps({"deleted": deleted}) if json_ else f"deleted {count(deleted, 'job')}")


@group.subcommand()
def pause(
    name: Name, table: OwnTable = None, gateway: Gateway = None, timeout: Timeout = "30s", json_: Json = False
) -> None:
    """Hand out no more jobs until `resume`.

    The queue still accepts jobs, and those that consumers have already taken still run.

    Examples:
        flotta queue pause mail
    """
    with _connect(gateway, timeout, LIMITS_HINT) as client:
        table = _table_of(client, name) if table is None else table
        client.queue(name, table=table).pause()
        _print_settings(client, name, table, json_=json_)


@group.subcommand()
def resume(
    name: Name, table: OwnTable = None, gateway: Gateway = None, timeout: Timeout = "30s", json_: Json = False
) -> None:
    """End the pause of a queue.

    Examples:
        flotta queue resume mail
    """
    with _connect(gateway, timeout, LIMITS_HINT) as client:
        table = _table_of(client, name) if table is None else table
        client.queue(name, table=table).resume()
        _print_settings(client, name, table, json_=json_)


@group.subcommand("limit")
def limit_(
    name: Name,
    rate: Annotated[
        str | None, Option("--rate", metavar="N/TIME", help="Most jobs in any period, e.g. 10/s or 5/10m; or off.")
    ] = None,
    running: Annotated[str | None, Option("--running", metavar="N", help="Most jobs at once; or off.")] = None,
    table: OwnTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Limit all consumers of a queue together.

    A limit that you omit stays as it is. With either limit, each take returns one job.

    Examples:
        flotta queue limit mail --rate 10/s --running 5
        flotta queue limit mail --rate off
    """
    limits: dict[str, Any] = {}
    if rate is not None:
        limits["rate"] = None if rate == "off" else rate
    if running is not None:
        limits["running"] = None if running == "off" else _running_limit(running)
    with _connect(gateway, timeout, LIMITS_HINT) as client:
        table = _table_of(client, name) if table is None else table
        client.queue(name, table=table).limit(**limits)
        _print_settings(client, name, table, json_=json_)


def _running_limit(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        fail(f"--running is {text!r:.80}; it must be a whole number, or off", Exit.USAGE, USAGE_HINT)


def _table_of(client: Client, name: str) -> str:
    """A setting in another table than the queue's would silently do nothing."""
    search = locate_queue(client, client.queue(name).name)
    fail_if_incomplete(search)
    names = [queue.table for queue in search.queues]
    if len(names) > 1:
        fail(f"the tables {', '.join(names)} have this queue", Exit.USAGE, "choose one with --table")
    if names:
        return names[0]
    text = f"no table has jobs, consumers or limits of {printable(name)}; using the table {DEFAULT_QUEUE_TABLE}"
    click.echo(f"warning: {text}", err=True)
    return DEFAULT_QUEUE_TABLE


def _print_settings(client: Client, name: str, table: str, *, json_: bool) -> None:
    queue = next(iter(read_settings(client, name, table)), QueueStats(name))
    if json_:
        settings = {field: getattr(queue, field) for field in ("name", "paused", "rate_jobs", "rate_ms", "running_max")}
        print(json.dumps(settings | {"table": table}))
    else:
        print(f"{printable(name)} (table {printable(table)}): {describe_limits(queue) or 'not paused, no limits'}")


@contextmanager
def _connect(
    gateway: str | None, timeout: str, unknown_hint: str = JOBS_HINT, *, in_parts: bool = False
) -> Iterator[Client]:
    where = find(gateway=gateway)
    with explained(gateway_hint(where), unknown_hint, in_parts=in_parts), client_of(where, timeout) as client:
        yield client


group.subcommand()(queue_moves.move)
group.subcommand()(queue_workers.workers)
group.subcommand()(queue_schedules.schedule)
group.subcommand()(queue_schedules.schedules)
group.subcommand()(queue_schedules.unschedule)


def _single(queues: Sequence[TableQueue]) -> TableQueue:
    if len(queues) == 1:
        return queues[0]
    names = ", ".join(queue.table for queue in queues)
    default = next((queue for queue in queues if queue.table == DEFAULT_QUEUE_TABLE), None)
    if default is None:
        fail(f"the tables {names} have this queue", Exit.USAGE, "choose one with --table")
    click.echo(f"warning: the tables {names} have this queue; showing that of {default.table}", err=True)
    return default


def _as_fields(queue: TableQueue, *, with_table: bool) -> dict[str, Any]:
    fields = asdict(queue.stats)
    if with_table:
        fields["table"] = queue.table
    return fields


def _print_stats(queues: Sequence[TableQueue], *, with_table: bool) -> None:
    counted = ["ready", "delayed", "blocked", "running", "dead", "consumers"]
    if not any(queue.stats.blocked for queue in queues):
        counted.remove("blocked")
    headings = ["queue", *counted, "oldest ready"]
    with_limits = any(describe_limits(queue.stats) for queue in queues)
    if with_limits:
        headings.append("limits")
    if with_table:
        headings.append("table")
    listing = tables.table(*headings)
    listing.columns[0].overflow = "fold"
    listing.columns[-1].overflow = "fold"
    for table, queue in queues:
        numbers = [getattr(queue, field) for field in counted]
        name = f"{queue.name} (partly counted)" if queue.partial else queue.name
        suffix = "+" if queue.partial else ""
        oldest = duration(queue.oldest_ready_ms) if queue.ready else "-"
        cells = [name, *(f"{number:,}{suffix}" for number in numbers), oldest]
        if with_limits:
            cells.append(describe_limits(queue) or "-")
        if with_table:
            cells.append(table)
        listing.add_row(*cells)
    tables.console().print(listing)


def _warn_if_partial(queues: Sequence[TableQueue]) -> None:
    if partial := sum(queue.stats.partial for queue in queues):
        text = f"the numbers of {count(partial, 'queue')} are lower bounds; a longer --timeout counts more jobs"
        click.echo(f"warning: {text}", err=True)
