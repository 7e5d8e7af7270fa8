"""Procrastinate's task and worker: python -m bench.queues.procrastinate_jobs URL FILE CONCURRENCY DELETE.

Each job appends one byte to the file. The task is an `async def`, which saves Procrastinate a thread.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import procrastinate
import psycopg

TASK = "count"


class ProcrastinateQueue:
    def __init__(self, app: procrastinate.App, connection: psycopg.Connection) -> None:
        self._app = app
        self._connection = connection

    def fill(self, count: int, value: str) -> None:
        arguments: dict[str, Any] = {"value": value}
        self._app.configure_task(TASK).batch_defer(*[arguments] * count)
        self._connection.execute("ANALYZE procrastinate_jobs")  # or the planner assumes an empty table

    def is_empty(self) -> bool:
        unfinished = "SELECT 1 FROM procrastinate_jobs WHERE status IN ('todo', 'doing') LIMIT 1"
        return self._connection.execute(unfinished).fetchone() is None

    def clean(self) -> None:
        """Remove all traces of earlier rounds."""
        self._connection.execute("TRUNCATE procrastinate_jobs CASCADE")


@contextmanager
def procrastinate_queue(url: str) -> Iterator[ProcrastinateQueue]:
    app = procrastinate.App(connector=procrastinate.SyncPsycopgConnector(conninfo=url))
    with app.open(), psycopg.connect(url, autocommit=True) as connection:
        app.schema_manager.apply_schema()
        yield ProcrastinateQueue(app, connection)


def _run_worker(url: str, path: str, concurrency: str, delete_jobs: str) -> None:
    done = os.open(path, os.O_WRONLY | os.O_APPEND)

    async def count(value: str) -> None:
        os.write(done, b".")

    connections = int(concurrency) + 2
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url, min_size=connections))
    app.task(name=TASK)(count)
    app.run_worker(concurrency=int(concurrency), delete_jobs=delete_jobs)


if __name__ == "__main__":
    _run_worker(*sys.argv[1:])
