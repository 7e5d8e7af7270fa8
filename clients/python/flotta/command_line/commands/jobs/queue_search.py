"""Finds queues in one table, or in all that the client may read. An unavailable table does not hide the others."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from flotta_cluster.hashing import DEFAULT_TABLE, has_tags
from flotta_cluster.queue_rows import DEFAULT_QUEUE_TABLE
from flotta_cluster.tables.table_lists import has_hidden_tables

from flotta._sync import table_admin
from flotta._sync.client import Client
from flotta._sync.queues.queue_stats import read_queue_stats
from flotta._sync.queues.queues import calls_of
from flotta._sync.tables import calls_of_table
from flotta.errors import UnavailableError
from flotta.models import QueueStats


class TableQueue(NamedTuple):
    """The statistics of a queue, with the name of its table."""

    table: str
    stats: QueueStats


@dataclass
class FoundQueues:
    """The queues that a search has found, and the errors of tables that it could not read."""

    queues: list[TableQueue] = field(default_factory=list)
    errors: dict[str, UnavailableError] = field(default_factory=dict)  # by the table that could not be read
    has_hidden_tables: bool = False  # permissions have kept the search from some tables


def find_queues(client: Client, table: str | None) -> FoundQueues:
    """The queues that have jobs, consumers, limits or schedules."""
    if table is not None:
        return FoundQueues([TableQueue(table, stats) for stats in client.list_queues(table=table)])
    return _search(client, lambda table: client.list_queues(table=table))


def find_queue(client: Client, name: str, table: str | None) -> FoundQueues:
    """The queues with this name. If no table has one, the empty queue of the default table."""
    if table is not None:
        return FoundQueues([TableQueue(table, client.queue(name, table=table).stats())])
    empty = QueueStats(client.queue(name).name)  # refuses an invalid name

    def read(table: str) -> list[QueueStats]:
        stats = client.queue(name, table=table).stats()
        return [] if stats == empty else [stats]

    search = _search(client, read)
    if not search.queues and not search.errors:
        search.queues.append(TableQueue(DEFAULT_QUEUE_TABLE, empty))
    return search


def locate_queue(client: Client, name: str, timeout_ms: int | None = None) -> FoundQueues:
    """The queues with this name. It is quick, because their jobs are hardly counted."""
    return _search(client, lambda table: read_settings(client, name, table, timeout_ms), timeout_ms)


def locate_queues(client: Client, name: str | None, table: str | None) -> FoundQueues:
    """Like `locate_queue`. None stands for all queues, or all tables."""
    checked_name = "" if name is None else client.queue(name).name

    def read(table: str) -> list[QueueStats]:
        return read_queue_stats(calls_of_table(client.table(table)), checked_name, None, count_max=1)

    if table is not None:
        return FoundQueues([TableQueue(table, stats) for stats in read(table)])
    return _search(client, read)


def read_settings(client: Client, name: str, table: str, timeout_ms: int | None = None) -> list[QueueStats]:
    """Nothing if the queue has no jobs, consumers, limits or schedules."""
    queue = client.queue(name, table=table)
    return read_queue_stats(calls_of(queue), name, timeout_ms, count_max=1)


def _search(client: Client, read: Callable[[str], list[QueueStats]], timeout_ms: int | None = None) -> FoundQueues:
    listed = table_admin.listing(calls_of_table(client.table(DEFAULT_TABLE)), timeout_ms)
    search = FoundQueues(has_hidden_tables=has_hidden_tables(listed))
    for table in listed.tables:
        if not has_tags(table.table_id):
            continue
        try:
            search.queues += [TableQueue(table.name, stats) for stats in read(table.name)]
        except UnavailableError as error:
            search.errors[table.name] = error
    return search
