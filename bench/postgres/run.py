"""Rows, an index and jobs from a Python program, compared with PostgreSQL.

Both systems keep three copies, and commit when two are on disk.
"""

from __future__ import annotations

import contextlib
import os
import signal
from argparse import Namespace
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from bench.clients.client_runs import WithClient, by_program, program_table
from bench.harness.checkouts import OTHER, OURS, checkouts, python_of
from bench.harness.machine import cpu_s
from bench.harness.programs import Call, running
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Measure, ratios
from bench.harness.systems import Target, flotta
from bench.postgres.cluster import postgres
from bench.reporting.records import Result
from bench.reporting.tables import by_cell, failures, rate_ratio_table

PROGRAMS = "bench.postgres.programs"
COPIES = 3
SMOKE_CALLS = 64


class Row(NamedTuple):
    """A workload, and its goals as ratios to PostgreSQL's rate."""

    operation: str
    cell: Call
    rate_min: float
    rate_aim: float

    @property
    def label(self) -> str:
        return f"{self.operation}, {self.cell.concurrency}"

    @property
    def fact(self) -> str:
        return f"{self.label}: rate ÷ PostgreSQL's"


ROWS = [
    Row("get", Call("read", 1), 0.24, 0.35),
    Row("get", Call("read", 32), 0.8, 1),
    Row("put", Call("put", 1), 0.78, 0.85),
    Row("put", Call("put", 32), 1.45, 1.5),
    Row("indexed insert", Call("insert", 1), 0.78, 0.85),
    Row("indexed insert", Call("insert", 32), 1.45, 1.5),
    Row("index page of 20", Call("page", 1), 0.19, 0.3),
    Row("index page of 20", Call("page", 32), 0.5, 0.7),
    Row("order and job", Call("order_and_job", 1), 0.3, 0.4),
    Row("order and job", Call("order_and_job", 32), 0.62, 0.85),
    Row("order and job in one shard", Call("order_and_local_job", 1), 0.6, 0.8),
    Row("order and job in one shard", Call("order_and_local_job", 32), 0.95, 1.2),
    Row("a job's life", Call("job", 1), 0.45, 0.7),
    Row("a job's life", Call("job", 32), 0.85, 1),
]


class ServiceWithClient(WithClient):
    """Lets the service count and pause its own processes, since PostgreSQL's come and go."""

    def cpu_s(self) -> dict[str, float]:
        return {"program": cpu_s(self.pids["program"]), **self._service.cpu_s()}

    def pause(self) -> None:
        os.kill(self.pids["program"], signal.SIGSTOP)
        self._service.pause()


def run(given: Namespace, folder: Path) -> Result:
    plan = Plan(given.rounds, given.seconds, SMOKE_CALLS if given.smoke else given.calls)
    return result_of(measure_rows(given, folder, plan, PROGRAMS, ROWS))


def measure_rows(
    given: Namespace,
    folder: Path,
    plan: Plan,
    programs: str,
    rows: Sequence[Row],
    variables: Mapping[str, str] | None = None,
) -> list[Measure]:
    """`programs`: the module that has the program for each system. `variables`: for its environment."""
    options = {"nodes": COPIES, "coordinators": given.coordinators}
    with contextlib.ExitStack() as stack:
        clients = []
        for name, checkout in checkouts(given).items():
            cluster = stack.enter_context(flotta(folder / name, shards=1, checkout=checkout, **options))
            cluster.name = name
            python = python_of(checkout)
            clients.append(ServiceWithClient(folder / f"{name}-client", cluster, programs, OURS, variables, python))
        server = stack.enter_context(postgres(folder / "postgres", standbys=COPIES - 1))
        clients.append(ServiceWithClient(folder / "postgres-client", server, programs, variables=variables))
        cells: dict[str, tuple[Target, Sequence[Cell]]] = {}
        for client in clients:
            cells[client.name] = (stack.enter_context(running(client)), [row.cell for row in rows])
        return Bench(folder, plan, {"program": by_program}).run(cells)


def result_of(measures: list[Measure]) -> Result:
    return result_of_rows("postgres", "A program in Python, with Flotta and with PostgreSQL", ROWS, measures)


def result_of_rows(part: str, title: str, rows: Sequence[Row], measures: list[Measure]) -> Result:
    facts = {}
    for row in rows:
        systems = by_cell(measures)[row.cell.name]
        if ratio := ratios(systems["flotta"], systems["postgres"], "rate"):
            facts[row.fact] = ratio
    tables = [program_table(title, measures)]
    if any(measure.system == OTHER for measure in measures):
        tables.append(rate_ratio_table({row.label: row.cell for row in rows}, measures))
    return Result(part, tables, facts, measures, failures(measures))
