"""`flotta queue workers`: lists the consumers of queues."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Annotated, NamedTuple

from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.consumer_names import ConsumerSummary, summarize_consumers
from flotta_cluster.times import format_time

from flotta._sync.client import Client
from flotta.command_line import tables
from flotta.command_line.commands.jobs.queue_search import locate_queues
from flotta.command_line.commands.jobs.queue_tables import AnyTable, report_omissions
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Timeout
from flotta.command_line.declarations import Argument
from flotta.command_line.support import explained, find, gateway_hint


class _Worker(NamedTuple):
    """A consumer, with its table and queue."""

    table: str
    queue: str
    consumer: ConsumerSummary


def workers(
    name: Annotated[str | None, Argument(metavar="[QUEUE]", help="Queue name. Default: all queues.")] = None,
    table: AnyTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """List the workers, and the jobs that they run.

    A worker has a line for each of its queues, and so has any other consumer. One that has died is listed until its
    lease ends. --json prints the ids of the jobs.

    Examples:
        flotta queue workers mail
    """
    where = find(gateway=gateway)
    with explained(gateway_hint(where)), client_of(where, timeout) as client:
        search = locate_queues(client, name, table)
        listed = [worker for queue in search.queues for worker in _read_workers(client, queue.table, queue.stats.name)]
        if json_:
            for worker in listed:
                print(json.dumps({"table": worker.table, "queue": worker.queue} | asdict(worker.consumer)))
        else:
            _print_workers(listed)
        report_omissions(search)


def _read_workers(client: Client, table: str, queue: str) -> list[_Worker]:
    keys = QueueKeys(queue)
    rows = client.table(table)
    leases = {row.key: row.create_time_ms for row in rows.scan(keys.lease())}
    if not leases:
        return []
    held_keys = (row.key for row in rows.scan(keys.held()))
    return [_Worker(table, queue, consumer) for consumer in summarize_consumers(keys, leases, held_keys)]


def _print_workers(listed: list[_Worker]) -> None:
    listing = tables.table("queue", "host", "process", "started", "running", "table")
    for column in listing.columns:
        column.overflow = "fold"
    for table, queue, consumer in listed:
        started = format_time(consumer.started_ms // 1000 * 1000)
        running = f"{len(consumer.running):,}"
        listing.add_row(queue, consumer.host or "unknown", str(consumer.pid or "-"), started, running, table)
    tables.console().print(listing)
