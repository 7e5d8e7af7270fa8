"""How long writes to a shard fail after the process that leads it is killed with SIGKILL, many times.

Writers keep every shard busy through a gateway. The result of a kill is the longest time without an acknowledged write,
of the slowest shard that the killed node led. It includes detection, election, and the gateway's switch to the new
leader.
"""

from __future__ import annotations

import asyncio
import os
import random
import signal
import time
from argparse import Namespace
from pathlib import Path

from bench.harness.shard_writers import ShardWriters, longest_silence_s
from bench.harness.stats import Spread, percentile
from bench.harness.systems import Flotta, flotta
from bench.reporting.records import Result, Table

SHARDS = 8
WRITERS_PER_SHARD = 4
WATCH_S = 2.0
READY_S = 60.0
HEADER = ["", "count", "p50 s", "p90 s", "p99 s", "max s"]


def run(given: Namespace, folder: Path) -> Result:
    kills = 1 if given.smoke else given.kills
    with flotta(folder / "failover", shards=SHARDS) as target:
        gaps = asyncio.run(_kill_and_watch(target, kills))
    worst = sorted(max(gap) for gap in gaps)
    single = sorted(value for gap in gaps for value in gap)
    rows = [_row("slowest shard of each killed node", worst), _row("every shard of the killed nodes", single)]
    note = "All kills, sorted, in s: " + ", ".join(f"{value:.2f}" for value in worst)
    title = f"Time without writes after kill -9 of a shard's leader; {SHARDS} shards, {kills} kills, under load"
    facts = {"fail-over p99 s": Spread(percentile(worst, 99), worst[0], worst[-1])}
    return Result("failover", [Table(title, HEADER, rows, note)], facts)


def _row(name: str, ordered: list[float]) -> list[str]:
    return [name, str(len(ordered)), *(f"{percentile(ordered, percent):.2f}" for percent in (50, 90, 99, 100))]


async def _kill_and_watch(target: Flotta, kills: int) -> list[list[float]]:
    """For each kill, the time without writes of each shard that the node led."""
    gaps, chance = [], random.Random(11)
    async with ShardWriters(target.address, SHARDS, WRITERS_PER_SHARD).running() as writers:
        for _ in range(kills):
            led = await _led(target, chance)
            victim, shards = led
            await asyncio.sleep(chance.uniform(0.2, 0.7))
            killed = time.monotonic()
            os.kill(target.pids[victim], signal.SIGKILL)
            await asyncio.sleep(WATCH_S)
            await writers.all_acknowledge(killed + WATCH_S, shards)
            until = time.monotonic()
            gaps.append([longest_silence_s(writers.acks[shard], killed, until) for shard in shards])
            print(f"  killed {victim}, {len(shards)} shards: {max(gaps[-1]):.2f} s", flush=True)
            await asyncio.to_thread(target.script, "start", victim)
            await asyncio.to_thread(target.wait_ready, victim, READY_S)
            await writers.all_acknowledge(time.monotonic(), list(writers.acks))
    return gaps


async def _led(target: Flotta, chance: random.Random) -> tuple[str, list[str]]:
    """A random node that leads shards, and these shards."""
    shards = await asyncio.to_thread(target.admin, "/admin/shards")
    leads: dict[str, list[str]] = {}
    for shard in shards:
        if shard["leader"]:
            leads.setdefault(shard["leader"], []).append(shard["shard_id"])
    return chance.choice(sorted(leads.items()))
