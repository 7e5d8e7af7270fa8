"""`flotta queue move`: moves jobs to another queue.

Invariant: one transaction acknowledges a job and adds its copy, so no interruption loses or doubles it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Final

import click
from flotta_cluster.text_format import count

from flotta.command_line.commands.jobs.queue_tables import DefaultTable, queue_in_default_table
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Timeout
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import USAGE_HINT, Exit, explained, fail, find, gateway_hint

if TYPE_CHECKING:
    from flotta import Client, Job, Queue, Transaction

JOBS_PER_COMMIT: Final = 100


def move(
    name: Annotated[str, Argument(metavar="QUEUE", help="The queue that has the jobs.")],
    target_name: Annotated[str, Argument(metavar="TARGET", help="Another queue of the same table.")],
    follow: Annotated[bool, Option("--follow", help="Keep moving jobs as they become ready, until Ctrl-C.")] = False,
    table: DefaultTable = None,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Move the ready jobs to another queue.

    A job keeps its body, priority, group, tick and limit of attempts. It gets a new id, fresh attempts and the
    default backoff. The command takes jobs as a consumer does, so delays, pauses and limits apply. Dead jobs and
    schedules stay where they are. Between queues on different shards, jobs over 3 MiB can exceed the limit of a
    transaction.

    Examples:
        flotta queue move mail newsletter
    """
    if name == target_name:
        fail("QUEUE and TARGET are the same", Exit.USAGE, USAGE_HINT)
    where = find(gateway=gateway)
    moved = 0
    with explained(gateway_hint(where), "run the command again", in_parts=True), client_of(where, timeout) as client:
        source = queue_in_default_table(client, name, table)
        target = client.queue(target_name, table=source.table)
        client.table(source.table).get("ready", head_only=True)  # a consumer would create a mistyped table
        with source.consume() as consumer:
            while jobs := consumer.take(JOBS_PER_COMMIT, timeout_ms=None if follow else 0):
                try:
                    _move_jobs(client, jobs, target)
                except BaseException:
                    consumer.release(jobs)  # closing the consumer would spend an attempt
                    raise
                moved += len(jobs)
        stats = source.stats()
    left = stats.ready + stats.delayed + stats.blocked + stats.running
    print(json.dumps({"moved": moved, "left": left}) if json_ else f"moved {count(moved, 'job')}")
    if left:
        click.echo(f"warning: {count(left, 'job')} could not be taken yet; --follow waits for them", err=True)
    for number, noun in ((stats.dead, "dead job"), (stats.schedules, "schedule")):
        if number:
            click.echo(f"warning: the queue keeps its {count(number, noun)}", err=True)


def _move_jobs(client: Client, jobs: Sequence[Job[bytes]], target: Queue[bytes]) -> None:
    from flotta._observers.observed_jobs import keep_trace_of  # other commands start without the SDK
    from flotta._sync.queues.queues import Queue, calls_of, spec_of

    def replace_with_copies(t: Transaction[bytes]) -> None:
        for job in jobs:
            queue = client.queue(target.name, table=target.table, attempts_max=job.attempts_max)
            queue = Queue(calls_of(queue), spec_of(queue).for_tick(job.tick_ms))
            with keep_trace_of(job):
                t.enqueue(queue, job.value, priority=job.priority, group=job.group)
            t.ack(job)

    client.table(target.table).transact(replace_with_copies)
