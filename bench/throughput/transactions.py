"""Transactions of two compares and two puts, and calls of a function that does the same, versus etcd's transactions by
the same tool in the same rounds. Then the effect of deleting a million rows on other writes.

All systems have one Raft group, since the keys of a transaction are in one shard.
"""

from __future__ import annotations

import threading
import time
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

from flotta import Client, Put

from bench import ROOT
from bench.harness.rounds import Bench, Cell, Plan
from bench.harness.stats import ratios
from bench.harness.systems import Flotta, Target, etcd, flotta
from bench.reporting.records import Result, Table, once
from bench.reporting.tables import by_cell, failures, process_table, quietness, rate_table

KEYS = 2
TXNS = [Cell("txn", clients, connections, batch=KEYS) for clients, connections in ((1, 1), (50, 8), (200, 8), (512, 8))]
CALLS = Cell("call", 512, 8, batch=KEYS)
MANY_CALLS = Cell("call", 8, 8, batch=64 * KEYS)  # as many at once, 64 in each request
JUDGED = TXNS[1]
FACT, CALLS_FACT, PAUSE_FACT = "transactions ÷ etcd, c=50", "calls ÷ etcd, c=512", "delete_range pause ms"
ROWS, SMOKE_ROWS = 1_000_000, 20_000
BATCH = 1_000
AFTER_S = 1.0  # a deletion may cause work after its answer
VARIABLES = {"FLOTTA_STORAGE_FUNCTIONS": "bench.throughput.two_keys", "PYTHONPATH": str(ROOT)}


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, 64) if given.smoke else (given.rounds, given.calls)
    ours = flotta(folder / "txns", shards=1, transport=given.transport, variables=VARIABLES)
    with ours as target:
        with etcd(folder / "txns-etcd") as theirs:
            target.pause()
            theirs.pause()
            cells: dict[str, tuple[Target, Sequence[Cell]]] = {
                "flotta": (target, [*TXNS, CALLS, MANY_CALLS]),
                "etcd": (theirs, TXNS),
            }
            measures = Bench(folder, Plan(rounds, given.seconds, calls)).run(cells)
        target.resume()
        alone_ms, beside_ms, took_s = _pauses(target, SMOKE_ROWS if given.smoke else ROWS)
    cells_by_name = by_cell(measures)
    pairs = {cell.name: (cells_by_name[cell.name]["flotta"], cells_by_name[cell.name]["etcd"]) for cell in TXNS}
    for cell in (CALLS, MANY_CALLS):
        pairs[cell.name] = (cells_by_name[cell.name]["flotta"], cells_by_name[TXNS[-1].name]["etcd"])
    found = {name: [ratios(*pair, figure) for figure in ("rate", "cpu_us_total")] for name, pair in pairs.items()}
    rows = [[name, *(ratio.text() if ratio is not None else "–" for ratio in each)] for name, each in found.items()]
    tables = [
        rate_table(
            "Transactions of two compares and two puts (rates and CPU are a key's)", measures, quietness(measures)
        ),
        Table("Flotta ÷ etcd's transactions", ["workload", "rate ratio", "CPU ratio"], rows),
        Table(
            "delete_range of a million rows, and one client that writes",
            ["", "longest write, ms"],
            [["before", f"{alone_ms:.1f}"], [f"meanwhile, and a second after it ({took_s:.2f} s)", f"{beside_ms:.1f}"]],
        ),
        process_table("CPU of each process", measures, ("flotta", "etcd")),
    ]
    ratio_of = {FACT: found[JUDGED.name][0], CALLS_FACT: found[MANY_CALLS.name][0]}
    facts = {name: ratio for name, ratio in ratio_of.items() if ratio is not None}
    return Result("transactions", tables, {**facts, PAUSE_FACT: once(beside_ms)}, measures, failures(measures))


def _pauses(target: Flotta, rows: int) -> tuple[float, float, float]:
    """The longest write of a client before and during the deletion, in ms, and the length of the deletion, in s."""
    with Client(target.address, timeout_ms=60_000) as client:
        for start in range(0, rows, BATCH):
            client.batch([Put(f"old:{number:08}", b"x" * 100) for number in range(start, start + BATCH)])
        stop = threading.Event()
        alone_ms = _longest_write(client, stop, seconds=5)
        found: list[float] = []
        writer = threading.Thread(target=lambda: found.append(_longest_write(client, stop)))
        writer.start()
        began_s = time.monotonic()
        try:
            client.delete_range("old:", count=False, timeout_ms=600_000)
        finally:
            took_s = time.monotonic() - began_s
            time.sleep(AFTER_S)
            stop.set()
            writer.join()
        if left := client.count("old:"):
            raise SystemExit(f"error: {left} of {rows} rows were not deleted")
    return alone_ms, found[0], took_s


def _longest_write(client: Client, stop: threading.Event, seconds: float = 600) -> float:
    longest_s, end_s = 0.0, time.monotonic() + seconds
    while not stop.is_set() and time.monotonic() < end_s:
        began_s = time.perf_counter()
        client.put("new", b"x")
        longest_s = max(longest_s, time.perf_counter() - began_s)
    return longest_s * 1e3
