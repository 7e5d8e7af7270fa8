"""A cluster that mirrors another one on the same machine: how far it is behind under load, how long its first copy
takes compared with a backup and restore, and the latency of a write through the mirror.

Each cluster has one storage node, one coordinator and one gateway, since two cores are too few for three of each.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from pathlib import Path

from flotta import AsyncClient

from bench import ROOT
from bench.harness.stats import Spread, percentile, spread
from bench.harness.systems import Flotta, flotta, operation
from bench.reporting.records import Result, Table, once

LAG, COPIED = "lag", "copied"  # tables
VALUE = b"v" * 256
SHARDS = 8
PUTS_PER_S, TICK_S = 2_000, 0.005
WARM_S = 1.0  # the first puts do not count
LAG_S = 10.0  # of each round
ROWS, ROWS_AT_ONCE = 1_000_000, 2_000
WRITES, WRITES_IN_TURN = 300, 30  # at each cluster, of each round
REST_S = 0.3  # in which the mirror gets the writes at the source, so that the next ones through it do not wait for them
TIMEOUT_S = 900.0


@contextlib.contextmanager
def two_clusters(folder: Path, transport: str) -> Iterator[tuple[Flotta, Flotta]]:
    """The source, and a cluster that does not mirror it yet."""
    backups = {"FLOTTA_ADMIN_BACKUP_DIR": str(folder / "backups")}
    with (
        flotta(folder / "source", nodes=1, coordinators=1, shards=1, transport=transport, variables=backups) as source,
        flotta(folder / "mirror", nodes=1, coordinators=1, shards=1, transport=transport, variables=backups) as mirror,
    ):
        yield source, mirror


def follow(mirror: Flotta, source: Flotta, *tables: str) -> None:
    """Restart the mirror's gateway, with these tables to mirror."""
    mirror.script("stop", "gateway")
    settings = {"FLOTTA_GATEWAY_MIRROR_SOURCE": source.address, "FLOTTA_GATEWAY_MIRROR_TABLES": ",".join(tables)}
    mirror.environment.update(settings)
    mirror.script("start", "gateway")


async def shown(mirror: Flotta, table: str) -> None:
    """Return once clients see all rows of a table."""
    async with asyncio.timeout(TIMEOUT_S), AsyncClient(mirror.address, timeout_ms=30_000) as client:
        while True:
            if table in {one.name for one in await client.tables()}:
                return
            await asyncio.sleep(0.02)


async def fill(source: Flotta, rows: int) -> None:
    await create(source, COPIED)
    async with AsyncClient(source.address, timeout_ms=60_000) as client:
        table = client.table(COPIED)
        for first in range(0, rows, ROWS_AT_ONCE):
            numbers = range(first, min(first + ROWS_AT_ONCE, rows))
            await table.put_many({f"key-{number:09}": VALUE for number in numbers})


async def create(source: Flotta, table: str) -> None:
    async with AsyncClient(source.address) as client:
        await client.create_table(table, shards=SHARDS)


async def drop(target: Flotta, table: str) -> None:
    async with AsyncClient(target.address) as client:
        await client.drop_table(table)


async def rows_of(target: Flotta) -> int:
    async with AsyncClient(target.address, timeout_ms=60_000) as client:
        return await client.table(COPIED).count()


async def listen(address: str, count: int) -> None:
    """Print a line once the watch has begun, and then when each of `count` keys arrived, by the machine's clock."""
    delivered_s = dict[bytes, float]()
    async with asyncio.timeout(TIMEOUT_S), AsyncClient(address) as client, client.table(LAG).watch() as changes:
        print(flush=True)
        async for change in changes:
            delivered_s.update(dict.fromkeys(dict(change.rows), time.monotonic()))
            if len(delivered_s) == count:
                break
    print(json.dumps([delivered_s[key] for key in sorted(delivered_s)]))


async def put_all(source: Flotta, count: int) -> list[float]:
    """Puts `count` keys at a fixed rate. Returns when each was answered."""
    answered_s = [0.0] * count
    async with AsyncClient(source.address, timeout_ms=60_000) as client, asyncio.TaskGroup() as puts:
        table = client.table(LAG)

        async def put(number: int) -> None:
            await table.put(b"%09d" % number, VALUE)
            answered_s[number] = time.monotonic()

        began_s, sent = time.monotonic(), 0
        while sent < count:
            due = min(count, int((time.monotonic() - began_s) * PUTS_PER_S))
            for number in range(sent, due):
                puts.create_task(put(number))
            sent = due
            await asyncio.sleep(TICK_S)
    return answered_s


def lags_ms(source: Flotta, mirror: Flotta, seconds: float) -> list[float]:
    """For each put, the time from its answer at the source until the mirror's watcher gets it, sorted. The watcher
    is a process of its own, so that it does not wait for the program that puts."""
    count = int((seconds + WARM_S) * PUTS_PER_S)
    command = [sys.executable, "-m", __name__, mirror.address, str(count)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as listener:
        assert listener.stdout is not None
        try:
            listener.stdout.readline()
            answered_s = asyncio.run(put_all(source, count))
            delivered_s = json.loads(listener.stdout.read())
        finally:
            listener.kill()
    lags = [max(0.0, delivered - answered) * 1e3 for delivered, answered in zip(delivered_s, answered_s, strict=True)]
    return sorted(lags[int(WARM_S * PUTS_PER_S) :])


async def writes_ms(source: Flotta, mirror: Flotta, count: int) -> tuple[list[float], list[float]]:
    """The times of `count` writes at the source and of as many through the mirror, one after the other, sorted."""
    times: tuple[list[float], list[float]] = [], []
    async with AsyncClient(source.address) as here, AsyncClient(mirror.address) as there:
        for first in range(-WRITES_IN_TURN, count, WRITES_IN_TURN):
            for client, found in zip((here, there), times, strict=True):
                table = client.table(LAG)
                for number in range(first, min(first + WRITES_IN_TURN, count)):
                    began_s = time.perf_counter()
                    await table.put(b"write %d" % number, VALUE)
                    if number >= 0:  # the first ones also open connections
                        found.append((time.perf_counter() - began_s) * 1e3)
                await asyncio.sleep(REST_S)
    return sorted(times[0]), sorted(times[1])


def timed(what: str, work: Callable[[], object]) -> float:
    """Seconds that the work took."""
    began_s = time.perf_counter()
    work()
    took_s = time.perf_counter() - began_s
    print(f"  {what}: {took_s:.1f} s", file=sys.stderr, flush=True)
    return took_s


def copies_s(source: Flotta, mirror: Flotta, rows: int) -> tuple[float, float, float]:
    """Seconds for a backup, for its restoration in the mirror's cluster, and for the first copy of a mirror there."""
    timed("rows written", lambda: asyncio.run(fill(source, rows)))
    saved = {"directory": "all", "tables": [COPIED]}
    backup_s = timed("backup", lambda: operation(source, "/admin/backups", **saved))
    restore_s = timed("restore", lambda: operation(mirror, "/admin/restores", **saved))
    asyncio.run(drop(mirror, COPIED))
    follow(mirror, source, COPIED)
    copy_s = timed("first copy", lambda: asyncio.run(shown(mirror, COPIED)))
    if (found := asyncio.run(rows_of(mirror))) != rows:
        raise SystemExit(f"error: the mirror has {found} of {rows} rows")
    return backup_s, restore_s, copy_s


def run(given: Namespace, folder: Path) -> Result:
    rounds, seconds, rows, count = (1, 0.5, 5_000, 10) if given.smoke else (given.rounds, LAG_S, ROWS, WRITES)
    with two_clusters(folder, given.transport) as (source, mirror):
        backup_s, restore_s, copy_s = copies_s(source, mirror, rows)
        asyncio.run(create(source, LAG))
        follow(mirror, source, LAG, COPIED)
        asyncio.run(shown(mirror, LAG))
        lags = [lags_ms(source, mirror, seconds) for _ in range(rounds)]
        writes = [asyncio.run(writes_ms(source, mirror, count)) for _ in range(rounds)]
    p50, p99 = (spread([percentile(each, percent) for each in lags]) for percent in (50, 99))
    at_source, through = (spread([percentile(each[place], 50) for each in writes]) for place in (0, 1))
    ratio = spread([percentile(there, 50) / percentile(here, 50) for here, there in writes])
    copying = once(copy_s / (backup_s + restore_s))
    cells = {
        f"{PUTS_PER_S} puts/s: p50 ms behind": p50.text(1),
        f"{PUTS_PER_S} puts/s: p99 ms behind": p99.text(1),
        f"backup of {rows} rows, s": f"{backup_s:.1f}",
        "restore, s": f"{restore_s:.1f}",
        "first copy of the same rows, s": f"{copy_s:.1f}",
        "first copy ÷ backup and restoration": f"{copying.middle:.2f}",
        "put at the source: p50 ms": at_source.text(),
        "put through the mirror: p50 ms": through.text(),
        "put through the mirror ÷ at the source": ratio.text(),
    }
    title = f"A mirror of {SHARDS} shards; both clusters have one storage node, one coordinator and one gateway"
    table = Table(title, ["", "measured"], [[name, cell] for name, cell in cells.items()])
    facts: dict[str, Spread] = {
        "mirror: p50 ms behind": p50,
        "mirror: p99 ms behind": p99,
        "first copy ÷ backup and restoration": copying,
        "put through the mirror ÷ at the source": ratio,
    }
    return Result("mirrors", [table], facts)


if __name__ == "__main__":  # the watcher that `lags_ms` starts
    asyncio.run(listen(sys.argv[1], int(sys.argv[2])))
