"""A Python program on tables with several shards: the servers' cost of a scan, and 50 tasks compared with redis-py.

Each table has a cluster of its own, so that none pays for the others' idle shards. The scans come first: they fill the
leaders' first minute, in which the SDK's puts cost more.
"""

from __future__ import annotations

import contextlib
import time
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from bench.clients import everyday, sdk
from bench.clients.client_runs import WithClient, by_program
from bench.harness.programs import Call, Programs, running
from bench.harness.rounds import Bench, Plan
from bench.harness.stats import Measure, Spread, ratios
from bench.harness.systems import Target, flotta, redis
from bench.reporting.goals import SCAN_CPU, VERSUS_REDIS
from bench.reporting.records import Result, Table
from bench.reporting.tables import by_cell, failures

SHARDS = (1, *SCAN_CPU)
SCAN = Call("scan", 1)
TASKS = {"put": sdk.PUTS[50], "get": sdk.GETS[50]}
SETTLE_S = 70  # a minute after the first round has written its rows


def run(given: Namespace, folder: Path) -> Result:
    rounds, calls = (1, everyday.SMOKE_CALLS) if given.smoke else (given.rounds, given.calls)
    bench = Bench(folder, Plan(rounds, given.seconds, calls), {"program": by_program})
    options = {"coordinators": given.coordinators}
    with contextlib.ExitStack() as stack:

        def program(name: str, service: Target, module: str) -> Programs:
            return stack.enter_context(running(WithClient(folder / f"{name}-client", service, module)))

        clusters, scanners = {}, {}
        for shards in SHARDS:
            clusters[shards] = stack.enter_context(flotta(folder / f"cluster-{shards}", shards=shards, **options))
            scanners[str(shards)] = (program(str(shards), clusters[shards], everyday.PROGRAMS), [SCAN])
        settled_s = time.monotonic() + (0 if given.smoke else SETTLE_S)
        bench.run(scanners)
        services = (clusters[sdk.SHARDS], stack.enter_context(redis(folder / "redis")))
        cells = {one.name: (program(one.name, one, sdk.PROGRAMS), [*TASKS.values()]) for one in services}
        time.sleep(max(0, settled_s - time.monotonic()))
        return result_of(bench.run(cells))


def result_of(measures: list[Measure]) -> Result:
    cells, facts, scans, tasks = by_cell(measures), {}, [], []
    for shards in SHARDS:
        rounds = cells[SCAN.name][str(shards)]
        cpu = ratios(rounds, cells[SCAN.name]["1"], "servers_cpu_us")
        scans.append([str(shards), _median(rounds, "rate"), _median(rounds, "servers_cpu_us"), _middle(cpu)])
        if cpu and shards in SCAN_CPU:
            facts[SCAN_CPU[shards].fact] = cpu
    for operation, cell in TASKS.items():
        ours, theirs = (cells[cell.name][system] for system in ("flotta", "redis"))
        rate = ratios(ours, theirs, "rate")
        programs = [_median(rounds, "program_cpu_us") for rounds in (ours, theirs)]
        tasks.append([f"{operation}, {cell.concurrency}", _median(ours, "rate"), _middle(rate), *programs])
        if rate:
            facts[VERSUS_REDIS[operation].fact] = rate
    header = ["operation, callers", "per second", "rate ÷ redis-py", "program's CPU, µs", "with redis-py"]
    tables = [
        Table("Scans of 100 rows, one caller", ["shards", "per second", "server CPU, µs", "CPU ÷ 1 shard"], scans),
        Table(f"The SDK with {sdk.SHARDS} shards, and redis-py", header, tasks),
    ]
    return Result("sharded", tables, facts, measures, failures(measures))


def _median(rounds: Sequence[Measure], figure: str) -> str:
    return f"{median(getattr(one, figure) for one in rounds):,.0f}"


def _middle(ratio: Spread | None) -> str:
    return f"{ratio.middle:.2f}" if ratio else "–"
