"""Requests with many keys: keys per second, and the CPU time of each key.

Flotta's batches have 100 keys over all shards, and a result for each key. The baselines are etcd's single puts of 200
clients and its transactions of 100 puts, by the same tool in the same rounds. A transaction promises more, all puts or
none. But etcd has a single Raft group, and allows 128 operations in a transaction.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import Measure, Spread, ratios
from bench.harness.systems import Target, etcd, flotta
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures, process_table, quietness, rate_table

KEYS_PER_BATCH = 100
SINGLE = {tool: Cell("put", 200, 8, tool) for tool in ("ghz", "h2load")}
PUTS = [
    Cell("put", 1, 1, "h2load", batch=KEYS_PER_BATCH),
    Cell("put", 16, 8, "h2load", batch=KEYS_PER_BATCH),
    Cell("put", 64, 8, "h2load", batch=KEYS_PER_BATCH),
    Cell("put", 64, 8, "ghz", batch=KEYS_PER_BATCH),
]
GETS = [Cell("get", 64, 8, "h2load", batch=KEYS_PER_BATCH)]
JUDGED = PUTS[2]
FACT = "batch keys ÷ etcd put c=200"


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, 64) if given.smoke else (given.rounds, given.calls)
    with flotta(folder / "batches", transport=given.transport) as ours, etcd(folder / "batches-etcd") as theirs:
        ours.pause()
        theirs.pause()
        cells: dict[str, tuple[Target, Sequence[Cell]]] = {
            "flotta": (ours, [*PUTS, *GETS]),
            "etcd": (theirs, [*SINGLE.values(), JUDGED]),
        }
        measures = Bench(folder, Plan(rounds, given.seconds, calls)).run(cells)
    found = {cell.name: _ratios(measures, cell) for cell in PUTS}
    header = ["workload", "keys/s ÷ etcd's puts/s with 200 clients", "CPU per key ÷ etcd's per put"]
    tables = [
        rate_table(f"Batches of {KEYS_PER_BATCH} keys (for etcd: transactions)", measures, quietness(measures)),
        Table(
            "Flotta's batches ÷ etcd's single puts, by the same tool",
            header,
            [[name, *(ratio.text() if ratio is not None else "–" for ratio in each)] for name, each in found.items()],
        ),
        process_table("CPU of each process", measures, ("flotta", "etcd")),
    ]
    rate = found[JUDGED.name][0]
    return Result("batches", tables, {FACT: rate} if rate is not None else {}, measures, failures(measures))


def _ratios(measures: list[Measure], cell: Cell) -> list[Spread | None]:
    cells = by_cell(measures)
    ours, theirs = cells[cell.name]["flotta"], cells[SINGLE[cell.tool].name]["etcd"]
    return [ratios(ours, theirs, figure) for figure in ("rate", "cpu_us_total")]
