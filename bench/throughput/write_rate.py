"""The steady write rate of this checkout's servers ÷ that of another checkout, which must be built in the same way.

    python -m bench write-rate DIR
    python -m bench write-rate DIR --workloads puts --history off --shards 64

Each row has two new clusters. They take turns, and the other one is paused meanwhile. Both get this checkout's SDK.
Flushes and compactions fall into few rounds, so the result is the ratio of the mean rates, not the rounds' median.
"""

from __future__ import annotations

import asyncio
import tempfile
from argparse import Namespace
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from statistics import mean

from flotta import AsyncClient

from bench.commands import command_parser
from bench.harness.stats import spread
from bench.harness.systems import Flotta, flotta
from bench.reporting.records import Table
from bench.throughput.cross_shard import RoundResult, Work, load
from bench.throughput.write_workloads import CALLERS, WORKLOADS

HISTORY = {"off": {}, "on": {"FLOTTA_STORAGE_HISTORY_DISK_BYTES": "4GiB"}}
HEADER = ["workload", "history files", "per second", "other", "rate ÷ other", "by round", "server CPU ÷ other"]
WARM_UP_S = 2


async def alternate(targets: Sequence[Flotta], workload: str, given: Namespace) -> dict[Flotta, list[RoundResult]]:
    results: dict[Flotta, list[RoundResult]] = {target: [] for target in targets}
    works: dict[Flotta, Work] = {}
    async with AsyncExitStack() as clients:
        for target in targets:
            client = await clients.enter_async_context(AsyncClient(target.address))
            works[target] = await WORKLOADS[workload](client)
            await load(target, works[target], CALLERS, WARM_UP_S)
            target.pause()
        for number in range(given.rounds):
            for target in targets[:: -1 if number % 2 else 1]:
                await asyncio.to_thread(target.resume)
                await asyncio.gather(*(works[target]() for _ in range(CALLERS)))  # waits for leaders and connections
                results[target].append(await load(target, works[target], CALLERS, given.seconds))
                target.pause()
        for target in targets:
            await asyncio.to_thread(target.resume)
    return results


def compare(workload: str, history: str, given: Namespace) -> list[str]:
    cluster = partial(flotta, coordinators=1, shards=given.shards, variables=HISTORY[history])
    with (
        tempfile.TemporaryDirectory(prefix="flotta-bench-") as folder,
        cluster(Path(folder) / "ours") as ours,
        cluster(Path(folder) / "other", checkout=given.other) as other,
    ):
        results = asyncio.run(alternate([ours, other], workload, given))
    rates = {target: mean(result.rate for result in rounds) for target, rounds in results.items()}
    cpu_us = {target: mean(result.cpu_us for result in rounds) for target, rounds in results.items()}
    by_round = [our.rate / their.rate for our, their in zip(results[ours], results[other], strict=True)]
    return [
        workload,
        history,
        f"{rates[ours]:,.0f}",
        f"{rates[other]:,.0f}",
        f"{rates[ours] / rates[other]:.3f}",
        spread(by_round).text(),
        f"{cpu_us[ours] / cpu_us[other]:.3f}",
    ]


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("other", type=Path, metavar="DIR", help="the other checkout")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=["puts", "transactions"])
    parser.add_argument("--history", nargs="+", choices=HISTORY, default=list(HISTORY), help="history files")
    parser.add_argument("--shards", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=4, help="of each round, for each cluster")
    given = parser.parse_args(words)
    rows = []
    for workload in given.workloads:
        for history in given.history:
            rows.append(compare(workload, history, given))
            print(" ", *rows[-1], flush=True)
    print(Table(f"Writes of {CALLERS} callers to {given.shards} shards, ÷ {given.other}", HEADER, rows).text())
