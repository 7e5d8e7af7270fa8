"""Transactions with concurrent writers, on a hot key, with a dead table, after cancellations, and without contention.

Three nodes, and the SDK's defaults. To measure another built checkout, run this command here with its Python.
"""

from __future__ import annotations

import asyncio
import itertools
import multiprocessing
import os
import random
import signal
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median
from threading import Barrier

from flotta import AsyncClient, AsyncTransaction, Client, FlottaError, Transaction

from bench.clients.everyday_programs import exchange_values
from bench.commands import command_parser
from bench.harness.stats import spread
from bench.harness.systems import Flotta, flotta
from bench.throughput.cross_shard import CALLERS, VALUE, Work, key_sets, load, paced, transfers_of
from bench.throughput.races import contended_bookings, hot_key

ACCOUNTS = [b"account-%04d" % number for number in range(1_000)]
SHARDS = 4
TRANSFERS_PER_S = 50
PURCHASES_PER_S = 100
PROCESSES = 4
ROUNDS = 3


async def _uncontended(target: Flotta, client: AsyncClient, seconds: float) -> str:
    _, pairs, _ = key_sets()
    await client.put_many({key: VALUE for pair in pairs for key in pair})
    transfer, results = transfers_of(client, pairs), []
    for callers in (1, CALLERS):
        _warm_up, *rates = [(await load(target, transfer, callers, seconds / 4)).rate for _ in range(ROUNDS + 1)]
        results.append(f"{spread(rates).text()} with {callers}")
    return f"transfers across shards a second: {', '.join(results)} callers"


async def _read_only(target: Flotta, client: AsyncClient, seconds: float) -> str:
    await _create_accounts(client, "audited")
    table, audits, transfers = client.table("audited"), Timings(), Timings()

    async def audit() -> None:
        entries = await table.transact(lambda t: t.get_many(ACCOUNTS))
        if sorted(int(entry.value) for entry in entries if entry) != list(range(len(ACCOUNTS))):
            raise SystemExit("error: an audit saw half a transfer")

    async def transfer() -> None:
        first, second = random.sample(ACCOUNTS, 2)
        await table.transact(partial(exchange_values, first, second))

    async with asyncio.TaskGroup() as tasks:
        writers = tasks.create_task(paced(partial(transfers.run, transfer), seconds + 60, TRANSFERS_PER_S))
        await audits.repeat(audit, seconds)
        writers.cancel()  # only now, or the last audit would finish without writers
    return f"audits of {len(ACCOUNTS):,} keys: {audits}; {TRANSFERS_PER_S} transfers a second: {transfers}"


async def _hot_account(target: Flotta, client: AsyncClient, seconds: float) -> str:
    await _create_accounts(client, "hot")
    alone, _ = await asyncio.to_thread(_hot_processes, target.address, 1, 1, seconds / 2)
    rate, failed = await asyncio.to_thread(_hot_processes, target.address, PROCESSES, CALLERS // PROCESSES, seconds)
    entries = await client.table("hot").get_many(ACCOUNTS)
    if sum(int(entry.value) for entry in entries if entry) != sum(range(len(ACCOUNTS))):
        raise SystemExit("error: the transfers have changed the total")
    return f"{CALLERS} clients: {failed:.1%} fail; {rate:.0f} a second ÷ one client's {alone:.0f} = {rate / alone:.2f}"


def _hot_processes(address: str, processes: int, clients: int, seconds: float) -> tuple[float, float]:
    """Commits a second, and the share of transfers that fail."""
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, ProcessPoolExecutor(processes, context) as pool:
        start = manager.Barrier(processes * clients, timeout=60)
        futures = [pool.submit(_hot_threads, address, start, clients, seconds) for _ in range(processes)]
        outcomes = [outcome for future in futures for outcome in future.result()]
    return outcomes.count("committed") / seconds, outcomes.count("failed") / len(outcomes)


def _hot_threads(address: str, start: Barrier, clients: int, seconds: float) -> list[str]:
    def transfer(pair: list[bytes], t: Transaction[bytes]) -> None:
        for key, entry, amount in zip(pair, t.get_many(pair), (-1, 1), strict=True):
            assert entry is not None
            t.put(key, b"%d" % (int(entry.value) + amount))

    def run(_: int) -> list[str]:
        outcomes = []
        with Client(address) as client:
            table = client.table("hot")
            table.get(ACCOUNTS[0])
            start.wait()
            end_s = time.perf_counter() + seconds
            while time.perf_counter() < end_s:
                try:
                    table.transact(partial(transfer, random.sample([ACCOUNTS[0], random.choice(ACCOUNTS[1:])], 2)))
                    outcomes.append("committed" if time.perf_counter() < end_s else "late")
                except FlottaError:
                    outcomes.append("failed")
        return outcomes

    with ThreadPoolExecutor(clients) as pool:
        return [outcome for outcomes in pool.map(run, range(clients)) for outcome in outcomes]


async def _cancellation(target: Flotta, client: AsyncClient, seconds: float) -> str:
    await client.create_table("carts")
    commits, gets, cancelled = Timings(), Timings(), 0

    async def commit(timeout_ms: int | None = None) -> None:
        await client.table("carts").transact(partial(_put_both, "default", "item"), timeout_ms=timeout_ms)

    await commits.repeat(commit, seconds / 10)
    async with AsyncClient(target.address) as other, asyncio.TaskGroup() as tasks:
        await other.get("item")
        reader = tasks.create_task(gets.repeat(lambda: other.get("item"), seconds))
        while not reader.done():
            limit_ms = max(2, round(median(commits.times_s) * random.uniform(400, 1_500)))
            try:
                await (commit(limit_ms) if random.random() < 0.5 else asyncio.wait_for(commit(), limit_ms / 1000))
            except (TimeoutError, FlottaError):
                cancelled += 1
            await asyncio.sleep(0.03)
    return f"another client's gets during {cancelled} timeouts and cancellations: {gets}"


async def _dead_table(target: Flotta, client: AsyncClient, seconds: float) -> str:
    """Purchases write to `orders`, which dies, and to `stock`. The measured transactions use other keys of `stock`."""
    for name, replicas in (("orders", 1), ("stock", 3), ("deliveries", 3)):
        await client.create_table(name, replicas=replicas)
    numbers, purchases = itertools.count(), Timings()

    async def write(caller: AsyncClient, table: str) -> None:
        await caller.table(table).transact(partial(_put_both, "stock", f"item-{next(numbers)}"))

    async def healthy_rate() -> float:
        commits, began_s = Timings(), time.perf_counter()
        await asyncio.gather(*(commits.repeat(partial(write, client, "deliveries"), seconds / 2) for _ in range(8)))
        return len(commits.times_s) / (time.perf_counter() - began_s)

    async with AsyncClient(target.address) as buyer, asyncio.TaskGroup() as tasks:
        purchase = partial(purchases.run, partial(write, buyer, "orders"))
        buyers = tasks.create_task(paced(purchase, 3 * seconds + 120, PURCHASES_PER_S))
        before = await healthy_rate()
        (node,) = target.admin("/admin/tables/orders")["shards"][0]["replicas"]
        os.kill(target.pids[node], signal.SIGKILL)
        await asyncio.to_thread(_wait_until_dead, target, node)
        await asyncio.sleep(seconds / 2)
        during = await healthy_rate()
        buyers.cancel()
    return (
        f"transactions on healthy tables: {during:.0f} a second ÷ {before:.0f} before = {during / before:.2f}; "
        f"{purchases.failed} purchases failed"
    )


def _wait_until_dead(target: Flotta, node: str) -> None:
    end_s = time.monotonic() + 60
    while target.admin(f"/admin/nodes/{node}")["status"] != "DEAD":
        if time.monotonic() > end_s:
            raise RuntimeError(f"{node} was killed, but is not reported DEAD")
        time.sleep(0.5)


async def _put_both(table: str, key: str, t: AsyncTransaction[bytes]) -> None:
    t.put(key, VALUE)
    t.table(table).put(key, VALUE)


async def _create_accounts(client: AsyncClient, name: str) -> None:
    await client.create_table(name, shards=SHARDS)
    await client.table(name).put_many({key: b"%d" % number for number, key in enumerate(ACCOUNTS)})


class Timings:
    """The durations of the calls that succeed, and the number of those that fail."""

    def __init__(self) -> None:
        self.times_s: list[float] = []
        self.failed = 0

    async def run(self, work: Work) -> None:
        began_s = time.perf_counter()
        try:
            await work()
            self.times_s.append(time.perf_counter() - began_s)
        except FlottaError:
            self.failed += 1

    async def repeat(self, work: Work, seconds: float) -> None:
        end_s = time.perf_counter() + seconds
        while time.perf_counter() < end_s:
            await self.run(work)

    def __str__(self) -> str:
        finished = f"{len(self.times_s)} of {len(self.times_s) + self.failed} finish"
        return (
            f"{finished}, median {median(self.times_s):.3f} s, max {max(self.times_s):.3f} s"
            if self.times_s
            else finished
        )


ROWS = {
    "uncontended": _uncontended,
    "read-only": _read_only,
    "hot-account": _hot_account,
    "hot-key": hot_key,
    "bookings": contended_bookings,
    "cancellation": _cancellation,
    "dead-table": _dead_table,  # last, because it kills a node
}


async def _measure(target: Flotta, rows: Sequence[str], seconds: float) -> None:
    for name, measure in ROWS.items():
        if name in rows:
            async with AsyncClient(target.address) as client:
                print(f"{name:<14}{await measure(target, client, seconds)}", flush=True)


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS), help="what to measure; default: all")
    parser.add_argument("--seconds", type=float, default=10, help="the length of a row's main phase")
    given = parser.parse_args(words)
    with tempfile.TemporaryDirectory() as folder, flotta(Path(folder), shards=2) as target:
        asyncio.run(_measure(target, given.rows, given.seconds))
