"""Chooses the table for a command of `flotta queue` that has no --table.

The default table wins if it has the queue. A search that fails only warns, because the command itself may still work.
"""

from __future__ import annotations

import shlex
from typing import Annotated, Final

import click
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE

from flotta._core.plain_text import printable
from flotta._sync.client import Client
from flotta._sync.queues.queues import Queue
from flotta.command_line.commands.jobs.queue_search import FoundQueues, locate_queue, read_settings
from flotta.command_line.declarations import Option
from flotta.command_line.hidden_tables import note_hidden_tables
from flotta.command_line.support import Exit, fail
from flotta.errors import FlottaError, InvalidArgumentError, PermissionDeniedError

AnyTable = Annotated[
    str | None, Option("--table", metavar="NAME", help="Table to use. Default: all that you may read.")
]
OwnTable = Annotated[
    str | None, Option("--table", metavar="NAME", help="Table to use. Default: the one that has the queue.")
]
DefaultTable = Annotated[
    str | None, Option("--table", metavar="NAME", help=f"Table to use. Default: {DEFAULT_QUEUE_TABLE}.")
]
SEARCH_TIMEOUT_MS: Final = 2_000  # for each request, so that an unavailable table does not stop the queues of others


def queue_in_own_table(client: Client, name: str, table: str | None) -> Queue[bytes]:
    if table is not None:
        return client.queue(name, table=table)
    default = client.queue(name)
    others = _find_other_tables(client, name, None)
    if len(others) == 1:
        click.echo(printable(f"note: using the table {others[0]}, which has this queue"), err=True)
        return client.queue(name, table=others[0])
    _require_table_if_in(others)
    return default


def queue_in_default_table(client: Client, name: str, table: str | None) -> Queue[bytes]:
    """For adding, moving and purging jobs. An idle queue has no rows, so one of its name elsewhere may or may not be
    another program's, and only the user can choose."""
    if table is not None:
        return client.queue(name, table=table)
    default = client.queue(name)
    _require_table_if_in(_find_other_tables(client, name, SEARCH_TIMEOUT_MS))
    return default


def report_omissions(search: FoundQueues) -> None:
    """Tables that the client may not read are worth a note. An unavailable one fails the command."""
    if search.has_hidden_tables:
        note_hidden_tables()
    fail_if_incomplete(search)


def fail_if_incomplete(search: FoundQueues) -> None:
    if search.errors:
        _warn(f"the queues of these tables are missing: {', '.join(search.errors)}")
        raise next(iter(search.errors.values()))


def _find_other_tables(client: Client, name: str, timeout_ms: int | None) -> list[str]:
    """The tables that have the queue, if the default table does not."""
    if _is_in_default_table(client, name):
        return []
    try:
        search = locate_queue(client, name, timeout_ms)
    except FlottaError as error:
        _warn(f"cannot look for the queue in other tables: {error}")
        return []
    if search.errors:
        _warn(f"cannot look for the queue in these tables: {', '.join(search.errors)}")
    tables = [queue.table for queue in search.queues]
    return [] if DEFAULT_QUEUE_TABLE in tables else tables


def _is_in_default_table(client: Client, name: str) -> bool:
    try:
        return bool(read_settings(client, name, DEFAULT_QUEUE_TABLE))
    except (PermissionDeniedError, InvalidArgumentError):  # the table is forbidden, or has no tags
        return False


def _require_table_if_in(tables: list[str]) -> None:
    if tables:
        text = f"this queue is in {', '.join(tables)}, and not in the table {DEFAULT_QUEUE_TABLE}"
        fail(text, Exit.USAGE, f"nothing was done; choose one, as in {shlex.join(['--table', tables[0]])}")


def _warn(text: str) -> None:
    click.echo(printable(f"warning: {text}"), err=True)
