"""`flotta backup`, `flotta restore` and `flotta archive`: copy rows to and from a directory of the admin service."""

from __future__ import annotations

import json
import time
from datetime import datetime
from typing import Annotated, Any, Literal

import click

from flotta._core.plain_text import printable
from flotta.command_line.commands.operations import Service, Wait, admin_command, report_started
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, duration_ms, fail
from flotta.command_line.tables import console, table
from flotta.command_line.times import iso_time, local_time

NAMES_SHOWN = 5
POLL_S = 0.5
WINDOW_POLLS = 20  # a full backup can be restored once the archiver has stored the changes after it

Directory = Annotated[str, Argument(metavar="DIRECTORY", help="Path under the admin service's backup_dir.")]
Tables = Annotated[list[str] | None, Option("--table", metavar="NAME", help="Only this table; may be repeated.")]


@admin_command("10s")
def backup(
    service: Service,
    directory: Directory,
    tables: Tables = None,
    format_: Annotated[
        Literal["flotta", "armada"],
        Option("--format", metavar="flotta|armada", help="Use armada for Armada and Regatta, which have no TTLs."),
    ] = "flotta",
    keep: Annotated[
        str | None,
        Option("--keep", metavar="TIME", help="Then delete its series' backups older than this, e.g. 7d."),
    ] = None,
    confirm_keep: Annotated[
        bool, Option("--confirm-keep", help="Confirm a --keep of less than 3h, which otherwise deletes nothing.")
    ] = False,
    wait: Wait = False,
) -> None:
    """Back up tables while the cluster is running.

    Saves every table, except partly restored tables and mirrors that do not have their name yet. Each shard is saved as
    of a single point in time. DIRECTORY must not exist yet.

    With --format armada, the `default` table and namespaces are saved only if you name them with --table.

    Examples:
        flotta backup monday --wait
        flotta backup daily/2026-12-24 --keep 7d
    """
    if directory.rpartition("/")[2] in ("", "."):  # as in "daily/$DATE" without a date
        fail(f"DIRECTORY {directory!r} does not end in a name", Exit.USAGE, "name the new backup, as in daily/monday")
    body: dict[str, Any] = {"directory": directory, **({"tables": tables} if tables else {})}
    if format_ != "flotta":
        body["format"] = format_
    if keep is not None:
        body["keep_ms"] = duration_ms(keep, "--keep")
    if confirm_keep:
        if keep is None:
            fail("--confirm-keep needs --keep", Exit.USAGE, "for example: --keep 30m --confirm-keep")
        body["confirm_keep"] = True
    report_started(service, service.ask("post", "backups", body=body), wait)


@admin_command(
    "60s",
    "nothing was done; `flotta restore --help` explains DIRECTORY, --table and --as; `flotta ops` lists operations",
)
def restore(
    service: Service,
    directory: Directory,
    until: Annotated[
        str | None,
        Option(
            "--until",
            metavar="TIME",
            help="Restore an archive to just before this time, e.g. '2026-12-24 09:30' or '10m ago'. "
            "Default: its latest state.",
        ),
    ] = None,
    tables: Tables = None,
    name: Annotated[str | None, Option("--as", metavar="NAME", help="New name; needs exactly one --table.")] = None,
    shards: Annotated[
        int | None,
        Option(
            "--shards",
            min=1,
            metavar="N",
            help="Number of shards for `default`, or for a single --table. Default: as in the backup.",
        ),
    ] = None,
    replicas: Annotated[
        int | None,
        Option(
            "--replicas",
            min=1,
            metavar="N",
            help="Replicas per shard. Default: as in the backup; from another cluster, at least this one's default.",
        ),
    ] = None,
    abandon: Annotated[bool, Option("--abandon", help="Discard the data of an unfinished restore.")] = False,
    wait: Wait = False,
    credentials: Annotated[
        bool, Option("--credentials", help="Also restore credentials, so old tokens stay valid (new cluster only).")
    ] = False,
    credentials_only: Annotated[
        bool, Option("--credentials-only", help="Restore credentials but no tables (new cluster only).")
    ] = False,
    partial: Annotated[
        bool,
        Option("--partial", help="Restore what is available from an incomplete archive."),
    ] = False,
    extend_ttls: Annotated[
        str | None,
        Option("--extend-ttls", metavar="TIME", help="Add this to all TTLs, e.g. 7d, to bring back expired rows."),
    ] = None,
) -> None:
    """Restore a backup, or an archive to a point in time.

    Restores into a new cluster, or resumes an interrupted restore. Tables other than `default` can also be restored
    into a cluster that is in use, under names that are not taken. If the backup is corrupt, nothing is changed.

    Examples:
        flotta restore monday --wait
        flotta restore monday --table orders --as old-orders
        flotta restore archive --until '10m ago' --wait
    """
    if name is not None and len(tables or ()) != 1:
        fail("--as needs exactly one table", Exit.USAGE, "specify it with --table")
    if credentials_only and (tables or shards or replicas or extend_ttls is not None):
        fail("--credentials-only restores no table", Exit.USAGE, "use --credentials to restore both")
    if abandon:
        if (
            tables
            or shards
            or replicas
            or until
            or credentials
            or credentials_only
            or partial
            or extend_ttls is not None
        ):
            fail("--abandon applies to the whole restore", Exit.USAGE, "specify only the backup directory")
        report_started(service, service.ask("post", "restores", body={"directory": directory, "abandon": True}), wait)
        return
    body: dict[str, Any] = {"directory": directory, "num_shards": shards, "replication_factor": replicas}
    if until is not None:
        body["until"] = iso_time(until, "--until", datetime.now().astimezone())
    if tables:
        body["tables"] = tables
        body["names"] = {tables[0]: name} if name is not None else {}
    if credentials or credentials_only:
        body["credentials_only" if credentials_only else "credentials"] = True
    if partial:
        body["partial"] = True
    if extend_ttls is not None:
        body["extend_ttls_ms"] = duration_ms(extend_ttls, "--extend-ttls")
    report_started(service, service.ask("post", "restores", body=body), wait)


def _end_archives(service: Service, *, has_other_flags: bool) -> None:
    if has_other_flags:
        fail("--end cannot be combined with other actions", Exit.USAGE, "use two commands")
    service.not_now = "nothing was done; `flotta status` shows an archive that has stopped"
    ended = service.ask("post", "archive", "end", body={})
    places = ", ".join(ended["archives"])
    text = f"no longer expected: {places}; the files are kept" if places else "the cluster expects no archive"
    service.report(ended, text)


@admin_command("10s", "set `archive` on the admin service to enable it; see Backups in the manual")
def archive(
    service: Service,
    full_backup: Annotated[bool, Option("--full-backup", help="Start a full backup of all tables now.")] = False,
    wait: Annotated[bool, Option("--wait", help="With --full-backup: wait until it is complete.")] = False,
    tables: Annotated[bool, Option("--tables", help="List the tables, and whether each can be restored.")] = False,
    at: Annotated[
        str | None, Option("--at", metavar="TIME", help="List the tables as of this time, e.g. '10m ago'.")
    ] = None,
    directory: Annotated[
        str | None, Option("--directory", metavar="DIRECTORY", help="List the tables of another archive.")
    ] = None,
    end: Annotated[
        bool, Option("--end", help="Stop reporting an archive that you turned off. Its files are kept.")
    ] = False,
) -> None:
    """Show the point-in-time restore window.

    Shows the earliest and latest time that tables can be restored to, how far the archive lags behind, and any gaps.
    Exits with code 1 if archiving is failing or a listed table cannot be restored.

    Examples:
        flotta archive
        flotta archive --tables --at '10m ago'
        flotta archive --full-backup --wait
    """
    is_listing = tables or at is not None or directory is not None
    if end:
        _end_archives(service, has_other_flags=is_listing or full_backup or wait)
        return
    if (wait and not full_backup) or (full_backup and is_listing):
        fail("--full-backup can only be combined with --wait", Exit.USAGE, "use two commands")
    if is_listing:
        service.about = service.not_now = "`flotta archive` shows the times; --directory names another archive"
        query = {"at": iso_time(at, "--at", datetime.now().astimezone()) if at else "", "directory": directory or ""}
        answer = service.ask("get", "archive", "tables", **query)
        problem = any(archived_table["problem"] for archived_table in answer["tables"])
        show = _show_tables
    else:
        requested_ms = service.ask("post", "archive", "full-backups", body={})["requested_ms"] if full_backup else 0
        answer = _wait_for_full_backup(service, requested_ms) if wait else service.ask("get", "archive")
        problem = answer["problem"]
        show = _show
    if service.prints_json:
        print(json.dumps(answer, indent=2))
    else:
        show(answer)
        if full_backup:
            is_complete = (answer["full_backup_ms"] or 0) >= requested_ms
            unfinished = "not complete" if wait else "in progress"
            print(f"the full backup is {'complete' if is_complete else unfinished}")
    raise click.exceptions.Exit(Exit.NOT_FOUND if problem else Exit.OK)


def _wait_for_full_backup(service: Service, requested_ms: int) -> Any:
    """The archive once its full backup can be restored, or has stalled."""
    answer = service.ask("get", "archive")
    while (answer["full_backup_ms"] or 0) < requested_ms and not answer["is_stalled"]:
        time.sleep(POLL_S)
        answer = service.ask("get", "archive")
    for _ in range(WINDOW_POLLS):
        if answer["is_stalled"] or (_has_window(answer) and not answer["waiting"]):
            break
        time.sleep(POLL_S)
        answer = service.ask("get", "archive")
    return answer


def _has_window(answer: Any) -> bool:
    """Whether a whole second can be restored."""
    return bool(answer["from_ms"]) and answer["from_ms"] + 999 <= (answer["until_ms"] or 0)


def _show_tables(answer: Any) -> None:
    shown = table("table", "shards", "can be restored")
    for archived_table in answer["tables"]:
        shown.add_row(
            printable(archived_table["name"]),
            str(archived_table["num_shards"]),
            printable(archived_table["problem"] or "yes"),
        )
    print(f"at {local_time(answer['time_ms'])}")
    console().print(shown)


def _show(answer: Any) -> None:
    """Times are rounded to whole seconds so that each of them can be restored."""
    has_full_backup = bool(answer.get("full_backup_ms"))  # of every table
    out = console()
    out.print(f"{answer['archive']}, {_size(answer['bytes'])}", soft_wrap=True, markup=False)
    if _has_window(answer):
        first = local_time(answer["from_ms"] + 999)
        last = local_time(answer["until_ms"])
        text = f"tables can be restored to any point from {first} to {last}, {answer['lag_ms'] / 1000:.0f} s ago"
        out.print(text, soft_wrap=True)
    elif answer["problem"]:
        out.print("nothing can be restored")
    elif has_full_backup:
        out.print("nothing can be restored yet: the changes since the full backup are being archived", soft_wrap=True)
    else:
        out.print("nothing can be restored yet: the first full backup is not complete")
    for gap in answer["gaps"]:
        end = f"to {local_time(gap['until_ms'] + 999)}" if gap["until_ms"] else "onwards"
        text = f"except {gap['table']} from {local_time(gap['from_ms'])} {end}: {gap['why']}"
        out.print(printable(text), soft_wrap=True, markup=False)
    if answer["waiting"]:
        names = ", ".join(answer["waiting"][:NAMES_SHOWN])
        more = len(answer["waiting"]) - NAMES_SHOWN
        what = "not archived yet: the latest changes" if has_full_backup else "not complete yet: the full backup"
        text = f"{what} of {names}{f' and {more} more' if more > 0 else ''}"
        out.print(printable(text), soft_wrap=True, markup=False)
    if answer["problem"]:
        out.print(printable(answer["problem"]), soft_wrap=True, markup=False)


def _size(size_bytes: int) -> str:
    size = float(size_bytes)
    units = ["bytes", "KiB", "MiB", "GiB"]
    while size >= 1024 and len(units) > 1:
        size /= 1024
        del units[0]
    return f"{size:.0f} {units[0]}" if units[0] == "bytes" else f"{size:.1f} {units[0]}"
