"""Transactions across two shards ÷ within one, what they cost other writes, and how long a killed gateway blocks keys.

One program with the SDK's defaults exchanges the values of two keys of a table with two shards. Nothing conflicts.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from argparse import Namespace
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from flotta import AsyncClient, FlottaError
from flotta_cluster.hashing import shard_index

from bench.clients.everyday_programs import exchange_values
from bench.harness.stats import spread
from bench.harness.systems import Flotta, flotta
from bench.reporting.records import Result, Table

CALLERS = 32
PAIRS = 256
BESIDE_PER_S = 100
VALUE = b"v" * 256
RATE = "transfers between two shards ÷ within one, 32 callers"
LATENCY = "latency of one transfer between two shards ÷ within one"
PUTS = f"puts to other keys beside {BESIDE_PER_S} transfers between shards a second ÷ without"
PUTS_WITHIN = f"the same beside {BESIDE_PER_S} transfers within one shard"
BLOCKED = "keys blocked after kill -9 of a gateway, s"

Pair = tuple[bytes, bytes]
Work = Callable[[], Awaitable[object]]


class RoundResult(NamedTuple):
    rate: float
    p50_ms: float
    cpu_us: float  # of all servers, for each operation


def run(given: Namespace, folder: Path) -> Result:
    rounds, seconds = (1, 0.2) if given.smoke else (given.rounds, given.seconds)
    cluster = flotta(folder / "cross", shards=2, gateways=2, coordinators=given.coordinators)
    with cluster as target:
        found, blocked_s = asyncio.run(_measure(target, rounds, seconds))

    def ratio(ours: str, base: str, figure: str) -> list[float]:
        return [getattr(a, figure) / getattr(b, figure) for a, b in zip(found[ours], found[base], strict=True)]

    facts = {
        RATE: spread(ratio("across, 32", "within, 32", "rate")),
        LATENCY: spread(ratio("across, 1", "within, 1", "p50_ms")),
        PUTS: spread(ratio("puts beside across, 32", "puts, 32", "rate")),
        PUTS_WITHIN: spread(ratio("puts beside within, 32", "puts, 32", "rate")),
        BLOCKED: spread(blocked_s),
    }
    rows = [[name, fact.text()] for name, fact in facts.items()]
    ratios = Table("Transactions across shards", ["", "median (min–max)"], rows)
    medians = {name: RoundResult(*map(median, zip(*each, strict=True))) for name, each in found.items()}
    rows = [
        [name, f"{rate:,.0f}", f"{p50_ms:.1f}", f"{cpu_us:,.0f}"] for name, (rate, p50_ms, cpu_us) in medians.items()
    ]
    workloads = Table("Their workloads", ["operation, callers", "per second", "p50 ms", "server CPU, µs"], rows)
    return Result("cross-shard", [ratios, workloads], facts)


async def _measure(target: Flotta, rounds: int, seconds: float) -> tuple[dict[str, list[RoundResult]], list[float]]:
    within, across, others = key_sets()
    found: dict[str, list[RoundResult]] = defaultdict(list)
    async with AsyncClient(target.address) as client:
        await client.put_many({key: VALUE for pair in (*within, *across) for key in pair})
        transfers = {"within": transfers_of(client, within), "across": transfers_of(client, across)}

        def put() -> Awaitable[object]:
            others.rotate()
            return client.put(others[0], VALUE)

        for number in range(rounds + 1):  # the first round warms up
            round_results = {}
            for callers in (1, CALLERS):
                for name, transfer in transfers.items():
                    round_results[f"{name}, {callers}"] = await load(target, transfer, callers, seconds)
            round_results["puts, 32"] = await load(target, put, CALLERS, seconds)
            for name, transfer in transfers.items():
                beside, _ = await asyncio.gather(
                    load(target, put, CALLERS, seconds), paced(transfer, seconds, BESIDE_PER_S)
                )
                round_results[f"puts beside {name}, 32"] = beside
            for name in round_results if number else ():
                found[name].append(round_results[name])
        return found, [await _blocked_s(target, client, across) for _ in range(rounds)]


def key_sets() -> tuple[list[Pair], list[Pair], deque[bytes]]:
    """Pairs within one shard, pairs across both, and keys for puts. Both shards get an equal share of each."""
    names = [b"key-%06d" % number for number in range(16 * PAIRS)]
    shards = [[name for name in names if shard_index(name, 2) == index] for index in (0, 1)]
    within = [(shards[n % 2].pop(), shards[n % 2].pop()) for n in range(PAIRS)]
    across = [(shards[n % 2].pop(), shards[1 - n % 2].pop()) for n in range(PAIRS)]
    return within, across, deque(shards[n % 2].pop() for n in range(4 * PAIRS))


def transfers_of(client: AsyncClient, pairs: Iterable[Pair]) -> Work:
    free = deque(pairs)

    async def transfer() -> None:
        pair = free.popleft()
        await client.transact(partial(exchange_values, *pair))
        free.append(pair)

    return transfer


async def load(target: Flotta, work: Work, callers: int, seconds: float) -> RoundResult:
    times_s: list[float] = []
    cpu_s, began_s = sum(target.cpu_s().values()), time.perf_counter()

    async def caller() -> None:
        while (before_s := time.perf_counter()) < began_s + seconds:
            await work()
            times_s.append(time.perf_counter() - before_s)

    await asyncio.gather(*(caller() for _ in range(callers)))
    took_s, cpu_s = time.perf_counter() - began_s, sum(target.cpu_s().values()) - cpu_s
    return RoundResult(len(times_s) / took_s, median(times_s) * 1e3, cpu_s / len(times_s) * 1e6)


async def paced(work: Work, seconds: float, per_s: int) -> None:
    """Start the work at a fixed rate, however long it takes."""
    began_s = time.perf_counter()
    async with asyncio.TaskGroup() as tasks:
        for number in range(round(seconds * per_s)):
            await asyncio.sleep(began_s + number / per_s - time.perf_counter())
            tasks.create_task(_awaited(work))


async def _awaited(work: Work) -> None:
    await work()


async def _blocked_s(target: Flotta, survivor: AsyncClient, pairs: list[Pair]) -> float:
    """Kill the second gateway amid transfers. Returns the time until all their keys have been written again."""
    async with AsyncClient(f"127.0.0.1:{target.gateway_port + 1}") as client:
        transfer = transfers_of(client, pairs)

        async def caller() -> None:
            while True:
                await transfer()

        callers = [asyncio.create_task(caller()) for _ in range(CALLERS)]
        await asyncio.sleep(0.5)
        os.kill(target.pids["gateway-2"], signal.SIGKILL)
        killed_s = time.perf_counter()
        for task in callers:
            task.cancel()
        await asyncio.gather(*(survivor.put(key, VALUE) for pair in pairs for key in pair))
        blocked_s = time.perf_counter() - killed_s
        for ended in await asyncio.gather(*callers, return_exceptions=True):
            if not isinstance(ended, asyncio.CancelledError | FlottaError):
                raise RuntimeError("a transfer failed") from ended
    await asyncio.to_thread(target.script, "start")
    return blocked_s
