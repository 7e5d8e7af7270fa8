"""The part `groups`: jobs with groups ÷ without, and takes beside blocked groups.

Each workload has a table with one shard, and each ratio compares rounds that ran one after the other.
"""

from __future__ import annotations

import asyncio
import random
from argparse import Namespace
from functools import partial
from pathlib import Path
from statistics import median

from flotta import AsyncClient, AsyncQueue

from bench.harness.stats import spread
from bench.harness.systems import Flotta, flotta
from bench.queues import workloads
from bench.queues.run import Rounds, alternate
from bench.queues.workloads import BATCH_JOBS
from bench.reporting.records import Result, Table
from bench.throughput.cross_shard import CALLERS

GROUPS = 10_000
DAY_MS = 86_400_000
RATE = f"jobs a second in {GROUPS:,} groups ÷ without groups, {CALLERS} callers"
BATCHED = f"the same with groups ÷ without, taken and acknowledged up to {BATCH_JOBS} at a time"
LONG = "time of a take beside a long blocked group ÷ without"
MANY = "time of a take beside many blocked groups ÷ without"
RATIOS = {
    RATE: ("singly, with groups", "singly", "rate"),
    BATCHED: ("in batches, with groups", "in batches", "rate"),
    LONG: ("take, a long group", "take", "p50_ms"),
    MANY: ("take, many groups", "take", "p50_ms"),
}


def run(given: Namespace, folder: Path) -> Result:
    blocked_groups = GROUPS
    if given.smoke:
        given = Namespace(**{**vars(given), "seconds": 0.3, "backlog": 2_000})
        blocked_groups = 100
    with flotta(folder / "groups", shards=1, coordinators=given.coordinators, transport=given.transport) as target:
        rounds = asyncio.run(_measure(target, given, blocked_groups))
    return result_of(rounds, given.backlog, blocked_groups)


def result_of(rounds: Rounds, blocked_jobs: int, blocked_groups: int) -> Result:
    facts = {}
    rows = []
    for label, (ours, base, metric) in RATIOS.items():
        measured = [getattr(each, metric) for each in rounds[ours]]
        compared = [getattr(each, metric) for each in rounds[base]]
        facts[label] = spread([our / their for our, their in zip(measured, compared, strict=True)])
        unit = "{:,.0f}/s" if metric == "rate" else "{:.2f} ms"
        rows.append([label, facts[label].text(), unit.format(median(measured)), unit.format(median(compared))])
    costs = []
    for name, results in rounds.items():
        server_us = median(each.server_us for each in results)
        client_us = median(each.client_us for each in results)
        costs.append([name, f"{server_us:,.0f}", f"{client_us:,.0f}"])
    note = f"The long group has {blocked_jobs:,} blocked jobs. The many groups are {blocked_groups:,}, with one each."
    tables = [
        Table("Groups", ["", "median (min–max)", "measured", "compared with"], rows, note),
        Table("CPU time for each job", ["workload", "server CPU, µs", "clients' CPU, µs"], costs),
    ]
    return Result("groups", tables, facts)


async def _measure(target: Flotta, given: Namespace, blocked_groups: int) -> Rounds:
    async with AsyncClient(target.address, timeout_ms=60_000) as client:
        names = ("plain", "grouped", "short", "long", "many")
        await asyncio.gather(*(client.create_table(name, shards=1, tags=True) for name in names))
        plain, grouped, short, long, many = (client.queue("bench", table=name) for name in names)
        rates = {
            "singly": partial(workloads.single_jobs, target, plain),
            "singly, with groups": partial(workloads.single_jobs, target, grouped, group=_any_group),
            "in batches": partial(workloads.batched_jobs, target, plain),
            "in batches, with groups": partial(workloads.batched_jobs, target, grouped, group=_any_group),
        }
        rounds = await alternate(rates, given.rounds, given.seconds)
        await _block_long_group(long, given.backlog)
        await _block_many_groups(many, blocked_groups)
        takes = {
            "take": partial(workloads.lone_takes, target, short),
            "take, a long group": partial(workloads.lone_takes, target, long),
            "take, many groups": partial(workloads.lone_takes, target, many),
        }
        return rounds | await alternate(takes, given.rounds, given.seconds / 2)


def _any_group() -> str:
    return f"customer-{random.randrange(GROUPS)}"


async def _block_long_group(queue: AsyncQueue[bytes], jobs: int) -> None:
    async def fill(count: int) -> None:
        await queue.put_many([b"job"] * count, group="long")

    await queue.put(b"job", group="long", delay_ms=DAY_MS)
    await workloads.in_bulk(fill, jobs, float("inf"))
    await _promote_owners(queue)


async def _block_many_groups(queue: AsyncQueue[bytes], groups: int) -> None:
    async def block(first: int) -> None:
        for number in range(first, groups, CALLERS):
            await queue.put_many([b"job"] * 2, group=f"customer-{number}", delay_ms=DAY_MS)

    await asyncio.gather(*map(block, range(CALLERS)))
    await _promote_owners(queue)


async def _promote_owners(queue: AsyncQueue[bytes]) -> None:
    """A poll returns once the leader has given every group its owner."""
    async with queue.consume() as consumer:
        if await consumer.take(timeout_ms=0):
            raise RuntimeError("a job of a blocked group was delivered")
