"""The cost of a secondary index: puts, pages of 20 rows, and puts during a build.

Three nodes, and the SDK's defaults. Each ratio compares rounds that ran one after the other. Every put changes the
indexed field of an existing row.
"""

from __future__ import annotations

import asyncio
import json
import random
import tempfile
import time
from argparse import Namespace
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median

from flotta import AsyncClient, AsyncTable, AsyncTransaction, IndexField

from bench.commands import command_parser
from bench.harness.stats import spread
from bench.harness.systems import Flotta, flotta
from bench.throughput.cross_shard import CALLERS, RoundResult, Work, load

INDEX, FIELDS = "customer", [IndexField("customer", int)]
PAGE_ROWS = 20
ROWS_PER_CUSTOMER = 100
CHUNK_ROWS = 2_000
Rounds = dict[str, list[RoundResult]]


def _order(customer: int) -> bytes:
    return b'{"customer": %d, "cents": 1250, "status": "placed", "note": "%s"}' % (customer, b"x" * 32)


def _key(number: int) -> bytes:
    return b"order-%08d" % number


def _manual_entry(customer: int, key: bytes) -> bytes:
    return b"customer-%08d/%s" % (customer, key)


class Orders:
    """A table, and the operations that are measured on it."""

    def __init__(self, table: AsyncTable[bytes], rows: int) -> None:
        self.table, self.rows = table, rows
        self._index = table.index(INDEX)
        self._customers = rows // ROWS_PER_CUSTOMER

    async def fill(self) -> None:
        for first in range(0, self.rows, CHUNK_ROWS):
            numbers = range(first, min(first + CHUNK_ROWS, self.rows))
            rows = {_key(number): _order(number % self._customers) for number in numbers}
            await self.table.put_many(rows, atomic=False, timeout_ms=60_000)

    async def put(self) -> None:
        await self.table.put(_key(random.randrange(self.rows)), _order(random.randrange(self._customers)))

    async def put_with_manual_entry(self) -> None:
        async def write(key: bytes, customer: int, t: AsyncTransaction[bytes]) -> None:
            if old := await t.get(key):
                t.delete(_manual_entry(json.loads(old.value)["customer"], key))
            t.put(_manual_entry(customer, key), b"")
            t.put(key, _order(customer))

        await self.table.transact(partial(write, _key(random.randrange(self.rows)), random.randrange(self._customers)))

    async def page_by_index(self) -> None:
        _check_page([entry async for entry in self._index.scan(random.randrange(self._customers), limit=PAGE_ROWS)])

    async def page_by_key(self) -> None:
        start = _key(random.randrange(self.rows - PAGE_ROWS))
        _check_page([entry async for entry in self.table.scan(start=start, limit=PAGE_ROWS)])


def _check_page(entries: Sequence[object]) -> None:
    if len(entries) != PAGE_ROWS:
        raise SystemExit(f"error: a page has {len(entries)} rows instead of {PAGE_ROWS}")


async def alternate(target: Flotta, workloads: Mapping[str, Work], callers: int, given: Namespace) -> Rounds:
    rounds: Rounds = {name: [] for name in workloads}
    for work in workloads.values():
        await load(target, work, callers, given.seconds / 4)  # warm-up
    for _ in range(given.rounds):
        for name, work in workloads.items():
            rounds[name].append(await load(target, work, callers, given.seconds))
    for name, results in rounds.items():
        rate, p50_ms, cpu_us = map(median, zip(*results, strict=True))
        print(f"  {name}, {callers} at a time: {rate:,.0f} a second, p50 {p50_ms:.2f} ms, server CPU {cpu_us:,.0f} µs")
    return rounds


def print_ratio(rounds: Rounds, name: str, base: str, metric: str) -> None:
    ratios = [getattr(a, metric) / getattr(b, metric) for a, b in zip(rounds[name], rounds[base], strict=True)]
    print(f"{name} ÷ {base}, {metric}: {spread(ratios).text()}", flush=True)


async def _build_under_load(target: Flotta, orders: Orders, given: Namespace) -> None:
    (results,) = (await alternate(target, {"puts before the build": orders.put}, CALLERS, given)).values()
    build = asyncio.create_task(orders.table.create_index(INDEX, FIELDS))
    began_s, puts = time.perf_counter(), 0

    async def caller() -> None:
        nonlocal puts
        while not build.done() and time.perf_counter() < began_s + given.build_seconds:
            await orders.put()
            puts += 1

    await asyncio.gather(*(caller() for _ in range(CALLERS)))
    loaded_s = time.perf_counter() - began_s
    index = await build
    print(f"  build of {orders.rows:,} rows: {time.perf_counter() - began_s:.1f} s, {loaded_s:.1f} s of it under load")
    print(f"puts during the build ÷ before, rate: {puts / loaded_s / median(result.rate for result in results):.2f}")
    if (count := await index.count(timeout_ms=60_000)) != orders.rows:
        raise SystemExit(f"error: the index has {count:,} of {orders.rows:,} rows")


async def _measure(target: Flotta, given: Namespace) -> None:
    async with AsyncClient(target.address) as client:

        async def create(name: str, rows: int) -> Orders:
            await client.create_table(name, shards=given.shards)
            orders = Orders(client.table(name), rows)
            await orders.fill()
            return orders

        plain, manual, small = [await create(name, given.small_rows) for name in ("plain", "manual", "small")]
        await small.table.create_index(INDEX, FIELDS)
        large, _ = await asyncio.gather(create("large", given.rows), asyncio.sleep(given.settle_seconds))
        puts = {"indexed puts": small.put, "plain puts": plain.put, "by hand": manual.put_with_manual_entry}
        rounds = await alternate(target, puts, CALLERS, given)
        print_ratio(rounds, "indexed puts", "plain puts", "rate")
        print_ratio(rounds, "indexed puts", "by hand", "rate")

        await _build_under_load(target, large, given)
        # `small` now has many tombstones for each entry, which would slow its pages and flatter the ratio.
        fresh = await create("fresh", given.small_rows)
        await fresh.table.create_index(INDEX, FIELDS)
        of_large, of_small = (f"index page of {orders.rows:,} rows" for orders in (large, fresh))
        pages = {of_large: large.page_by_index, of_small: fresh.page_by_index, "page by key": large.page_by_key}
        rounds = await alternate(target, pages, 1, given)
        print_ratio(rounds, of_large, of_small, "p50_ms")
        print_ratio(rounds, of_large, "page by key", "cpu_us")


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--rows", type=int, default=1_000_000, help="of the large table")
    parser.add_argument("--small-rows", type=int, default=10_000, help="of the other tables")
    parser.add_argument("--shards", type=int, default=1, help="of each table")
    parser.add_argument("--settle-seconds", type=float, default=65, help="puts cost more in a leader's first minute")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.5, help="the length of a round")
    parser.add_argument(
        "--build-seconds", type=float, default=45, help="after this time, the build continues without load"
    )
    given = parser.parse_args(words)
    if not ROWS_PER_CUSTOMER <= given.small_rows < given.rows:
        parser.error(f"--small-rows must be at least {ROWS_PER_CUSTOMER}, and less than --rows")
    with tempfile.TemporaryDirectory() as folder, flotta(Path(folder), shards=1) as target:
        asyncio.run(_measure(target, given))
