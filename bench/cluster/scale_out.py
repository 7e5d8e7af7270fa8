"""Measures whether more storage nodes carry more puts.

All processes run on this machine. A cgroup limits each node to a fixed share of a core, which stands in for a machine
of its own. The nodes still share one disk, and there is no network between them. The gateway, the coordinators and the
callers have no quota. The callers are tasks of one SDK client, and their number grows with the nodes. Needs root.

    python -m bench scale-out

`make bench` runs it with the defaults, as the part `scale-out`.
"""

from __future__ import annotations

import asyncio
import os
import random
import statistics
import sys
import tempfile
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from flotta import AsyncClient

from bench.commands import command_parser
from bench.harness.cpu_quotas import cpu_quotas, find_quotas
from bench.harness.machine import cpu_s, machine_busy_s
from bench.harness.stats import spread
from bench.harness.systems import Flotta, counter, flotta
from bench.reporting.records import Result, Table

KEYS = 100_000
VALUE_BYTES = 256
TIMEOUT_MS = 60_000
NINE_BY_THREE = "puts with nine nodes ÷ with three"
SMOKE = "--nodes 3 9 --percent 50 --callers 5 --warm-up 1 --rounds 1 --seconds 1"
BRIEF = "--nodes 3 9 --seconds 3"
HEADER = ["nodes", "puts/s", "min to max", "ratio", "entries per sync", "node CPU, µs", "quota used", "machine busy"]
NOTE = (
    "All nodes ran on one machine: a CPU quota for each stands in for several machines. They shared one disk, and had "
    "no network between them. A rate is limited by the nodes only if they used their quota and the machine was not "
    "fully busy."
)


@dataclass(frozen=True)
class Counts:
    """Totals so far. Those of nodes are summed over all nodes."""

    time_s: float
    puts: int
    entries: int
    syncs: int
    nodes_cpu_s: float
    machine_cpu_s: float


def counts(target: Flotta, nodes: Sequence[str], puts: int) -> Counts:
    time_s, nodes_cpu_s, machine_cpu_s = time.monotonic(), sum(cpu_s(target.pids[n]) for n in nodes), machine_busy_s()
    entries, syncs = (
        sum(counter(target.metrics_url(node), metric) for node in nodes)
        for metric in ("flotta_storage_table_applied_entries_total", "flotta_log_sync_seconds_count")
    )
    return Counts(time_s, puts, entries, syncs, nodes_cpu_s, sum(machine_cpu_s))


async def load(target: Flotta, nodes: Sequence[str], options: Namespace) -> tuple[list[float], Counts, Counts]:
    """The rate of each round, and the counts before and after all rounds. A failed put fails the run."""
    puts, stop, value, rates = 0, False, os.urandom(VALUE_BYTES), []

    async def call(client: AsyncClient) -> None:
        nonlocal puts
        while not stop:
            await client.put(b"key:%d" % random.randrange(KEYS), value)
            puts += 1

    async with AsyncClient(target.address, timeout_ms=TIMEOUT_MS) as client, asyncio.TaskGroup() as tasks:
        for _ in range(options.callers * len(nodes)):
            tasks.create_task(call(client))
        await asyncio.sleep(options.warm_up)
        before = await asyncio.to_thread(counts, target, nodes, puts)
        for _ in range(options.rounds):
            puts_before, began_s = puts, time.monotonic()
            await asyncio.sleep(options.seconds)
            rates.append((puts - puts_before) / (time.monotonic() - began_s))
        after = await asyncio.to_thread(counts, target, nodes, puts)
        stop = True
    return rates, before, after


def measure(size: int, options: Namespace) -> tuple[list[float], Counts, Counts]:
    nodes = [f"node-{number}" for number in range(1, size + 1)]
    with (
        cpu_quotas() as quotas,
        tempfile.TemporaryDirectory(prefix="flotta-scale-out-") as folder,
        flotta(Path(folder), nodes=size, coordinators=1, shards=options.shards) as target,
    ):
        try:
            for node in nodes:
                quotas.limit(target.pids[node], options.percent / 100, options.period_ms * 1000)
            return asyncio.run(load(target, nodes, options))
        finally:
            quotas.lift()  # so that the nodes stop in time


def compare(options: Namespace) -> Result:
    rows, rates = [], dict[int, list[float]]()
    for size in options.nodes:
        rates[size], before, after = measure(size, options)
        rate = statistics.median(rates[size])
        if not rate:
            raise SystemExit(f"error: {size} nodes acknowledged no put in most rounds; raise --percent or --seconds")
        print(f"  {size} nodes: {rate:.0f} puts/s", file=sys.stderr, flush=True)
        seconds, nodes_cpu_s = after.time_s - before.time_s, after.nodes_cpu_s - before.nodes_cpu_s
        rows.append(
            [
                str(size),
                f"{rate:,.0f}",
                f"{min(rates[size]):,.0f} to {max(rates[size]):,.0f}",
                f"{rate / statistics.median(rates[options.nodes[0]]):.2f}",
                f"{(after.entries - before.entries) / (after.syncs - before.syncs):.1f}",
                f"{1e6 * nodes_cpu_s / (after.puts - before.puts):.0f}",
                f"{nodes_cpu_s / seconds / size / (options.percent / 100):.0%}",
                f"{(after.machine_cpu_s - before.machine_cpu_s) / seconds / len(os.sched_getaffinity(0)):.0%}",
            ]
        )
    facts = {}
    if 3 in rates and 9 in rates:
        facts[NINE_BY_THREE] = spread([rate / statistics.median(rates[3]) for rate in rates[9]])
    title = f"{options.shards} shards, with {options.percent}% of a core and {options.callers} callers for each node"
    return Result("scale-out", [Table(title, HEADER, rows, NOTE)], facts)


def run(given: Namespace, folder: Path) -> Result:
    try:
        find_quotas()
    except SystemExit as refusal:
        reason = str(refusal).removeprefix("error: ")
        return Result("scale-out", [Table("Scale-out", HEADER, [], f"Not measured: {reason}.")], {})
    return compare(make_parser().parse_args((SMOKE if given.smoke else BRIEF if given.brief else "").split()))


def make_parser() -> ArgumentParser:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 6, 9], choices=range(3, 10), metavar="3..9")
    for flag, default, text in (
        ("--percent", 10, "of a core, for each node"),
        ("--period-ms", 100, "the period in which the kernel enforces the quota"),
        ("--callers", 200, "for each node"),
        ("--shards", 18, "with three replicas each"),
        ("--warm-up", 65, "seconds; new leaders handle the SDK's puts more slowly for a minute"),
        ("--rounds", 5, "the rate is their median"),
        ("--seconds", 6, "of a round"),
    ):
        parser.add_argument(flag, type=int, default=default, help=f"{text} (default: {default})")
    return parser


def main(words: Sequence[str]) -> None:
    parser = make_parser()
    options = parser.parse_args(words)
    if min(options.percent, options.callers, options.shards, options.rounds, options.seconds, options.warm_up) < 1:
        parser.error("all numbers must be at least 1")
    if options.period_ms > 1_000 or options.percent * options.period_ms < 100:
        parser.error("the kernel needs a --period-ms of at most 1000, and at least 1 ms of quota in it")
    print(compare(options).text())
