"""Compares common operations of a Python program on Flotta, etcd and MongoDB, by their rate and by the CPU time of all
server processes. Each store has one replicated group with three members.
"""

from __future__ import annotations

import contextlib
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from bench.clients.client_runs import WithClient, by_program, program_table
from bench.harness.checkouts import OURS, checkouts, python_of
from bench.harness.mongodb import mongodb
from bench.harness.programs import Call, running
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Measure, ratios
from bench.harness.systems import Target, etcd, flotta
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures, quietness, rate_ratio_table

PROGRAMS = "bench.clients.everyday_programs"
SMOKE_CALLS = 64
PEERS = {"etcd": "etcd", "mongodb": "MongoDB"}
"""The titles of the peers, by the names of their systems."""


class Row(NamedTuple):
    """A workload, and its goals as ratios to etcd."""

    label: str
    cell: Call
    rate_min: float
    cpu_max: float


ROWS = [
    Row("scan of 100 rows", Call("scan", 1), 1.1, 1.0),
    Row("scan of 100 rows", Call("scan", 8), 1.2, 1.0),
    Row("read two keys and write both", Call("transact", 1), 1.1, 1.0),
    Row("read two keys and write both", Call("transact", 32), 2.0, 0.45),
    Row("get", Call("read", 1), 1.2, 0.8),
    Row("get", Call("read", 32), 3.5, 0.42),
    Row("put", Call("put", 1), 1.2, 0.8),
    Row("put", Call("put", 32), 2.1, 0.42),
    Row("compare-and-swap", Call("swap", 1), 1.2, 0.8),
    Row("compare-and-swap", Call("swap", 32), 2.7, 0.42),
]


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, SMOKE_CALLS) if given.smoke else (given.rounds, given.calls)
    with contextlib.ExitStack() as stack:
        options = {"coordinators": given.coordinators}
        clients = []
        for name, checkout in checkouts(given).items():
            cluster = stack.enter_context(flotta(folder / name, shards=1, checkout=checkout, **options))
            cluster.name = name
            clients.append(WithClient(folder / f"{name}-client", cluster, PROGRAMS, OURS, python=python_of(checkout)))
        members = stack.enter_context(etcd(folder / "members"))
        clients.append(WithClient(folder / "etcd-client", members, PROGRAMS))
        replica_set = stack.enter_context(mongodb(folder / "replica-set"))
        if not given.smoke:
            replica_set.require_release_build()
        clients.append(WithClient(folder / "mongodb-client", replica_set, PROGRAMS))
        cells: dict[str, tuple[Target, Sequence[Cell]]] = {}
        for client in clients:
            cells[client.name] = (stack.enter_context(running(client)), [row.cell for row in ROWS])
        measures = Bench(folder, Plan(rounds, given.seconds, calls), {"program": by_program}).run(cells)
    tables = [
        ratio_table(measures),
        program_table("A program in Python, one shard", measures),
        rate_ratio_table({f"{row.label}, {row.cell.concurrency}": row.cell for row in ROWS}, measures),
    ]
    return Result("everyday", tables, {}, measures, failures(measures))


def ratio_table(measures: Sequence[Measure]) -> Table:
    cells, rows = by_cell(measures), []
    for row in ROWS:
        ours, theirs = (cells[row.cell.name][system] for system in ("flotta", "etcd"))
        rate, cpu = ratios(ours, theirs, "rate"), ratios(ours, theirs, "servers_cpu_us")
        verdict = "not measured"
        if rate is not None and cpu is not None:
            verdict = "met" if rate.middle >= row.rate_min and cpu.middle <= row.cpu_max else "NOT MET"
        texts = ["–" if ratio is None else ratio.text() for ratio in (rate, cpu)]
        rows.append([f"{row.label}, {row.cell.concurrency}", *texts, f"{row.rate_min:g}; {row.cpu_max:g}", verdict])
    header = ["operation, callers", "rate", "servers' CPU", "goal: min rate; max CPU", "result"]
    return Table("The SDK ÷ grpcio for etcd, median of the rounds (min–max)", header, rows, quietness(measures))
