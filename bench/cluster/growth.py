"""Measures what a growing table costs its clients, on three storage nodes.

split    Fills one shard, and splits it into four while 32 tasks put and get with the SDK's defaults. Reports the
         longest wait of a request, and the put rate while the split is prepared, compared with the rate before.
         Above 2 million rows, it saves time in two ways: the additional rows are written directly into the stopped
         nodes' databases, and the tasks pause for 100 ms between requests until 2 million rows are left to copy. Such a
         table exceeds the memory, so the tasks pause for 10 ms at other times, which leaves the disk some capacity.
         `--wait` delays the load, so that the fill's request ids expire during the switch, ten minutes after the fill.
prune    The put rate under the same load while the parent is pruned, compared with the rates before the split and after
         the pruning. The split is prepared under a light load, which saves minutes.
history  The put rate with history files, compared with a cluster without, in alternating rounds.
move     The time to move a shard to a fourth node beside 10 MB/s of writes, compared with an idle move.

    python -m bench growth split [--rows 2000000] [--wait SECONDS]
    python -m bench growth prune [--rows 2000000]
    python -m bench growth history
    python -m bench growth move [--mib 2048]
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import re
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from flotta import AsyncClient, AsyncTable, FlottaError, Put
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_storage.core.keys import data_key

from bench.commands import command_parser
from bench.harness.systems import Flotta, flotta, operation

TABLE = "orders"
VALUE_BYTES = 256
LARGE_VALUE_BYTES = 16 << 10
TASKS = 32
BATCH_BYTES = 128 << 10
STEADY_S = 10
PRUNE_TIMEOUT_S = 3600
FULL_LOAD_ROWS = 2_000_000
LIGHT_PAUSE_S, DISK_PAUSE_S = 0.1, 0.01
MEMORY = {"FLOTTA_STORAGE_MEMORY_BYTES": "1GiB"}  # the default of a machine with 8 GiB
ROUNDS, ROUND_S = 9, 3
MOVE_WRITE_BYTES_S = 10_000_000


def key_of(number: int) -> bytes:
    return b"order:%09d" % number


async def put_rows(table: AsyncTable, numbers: range, value_bytes: int) -> None:
    await table.batch([Put(key_of(n), os.urandom(value_bytes)) for n in numbers], timeout_ms=120_000)


async def fill(table: AsyncTable, rows: int, value_bytes: int) -> None:
    step = BATCH_BYTES // value_bytes
    starts = iter(range(0, rows, step))

    async def work() -> None:
        for start in starts:
            await put_rows(table, range(start, min(rows, start + step)), value_bytes)

    await asyncio.gather(*(work() for _ in range(8)))


def fill_offline(target: Flotta, numbers: range) -> None:
    """Give all replicas the same further rows, with the version and times of the table's first row."""
    target.script("stop")
    for folder in sorted((target.folder / "data").glob("node-*/rocks")):
        with contextlib.closing(RocksEngine(folder)) as engine:
            first = data_key(key_of(0))
            ((space, row),) = [(one, row) for one in engine.spaces() if (row := engine.view(one).get(first))]
            engine.move_out(space)  # as a running node would
            header, values = row[:-VALUE_BYTES], random.Random(0)
            for at in range(0, len(numbers), 4096):
                rows = [(data_key(key_of(n)), header + values.randbytes(VALUE_BYTES)) for n in numbers[at : at + 4096]]
                engine.write(space, rows, [])
            engine.flush(space)
    target.script("start")


@dataclass
class Load:
    puts: int = 0
    longest_s: float = 0.0
    pause_s: float = 0.0
    errors: list[str] = field(default_factory=list)

    async def put_rate(self, seconds: float) -> float:
        puts, began_s = self.puts, time.monotonic()
        await asyncio.sleep(seconds)
        return (self.puts - puts) / (time.monotonic() - began_s)


@contextlib.asynccontextmanager
async def loaded(table: AsyncTable, rows: int, readers: int) -> AsyncIterator[Load]:
    """Each task sends one request at a time, for a random key. Requests that are open at the end are completed."""
    load, value, stop = Load(), os.urandom(VALUE_BYTES), asyncio.Event()

    async def work(reads: bool) -> None:
        while not stop.is_set():
            key, began_s = key_of(random.randrange(rows)), time.monotonic()
            try:
                if not reads:
                    await table.put(key, value)
                    load.puts += 1
                elif await table.get(key) is None:
                    load.errors.append(f"{key!r} is missing")
            except FlottaError as error:
                load.errors.append(str(error))
            load.longest_s = max(load.longest_s, time.monotonic() - began_s)
            if load.pause_s:
                await asyncio.sleep(load.pause_s)

    async with asyncio.TaskGroup() as tasks:
        for number in range(TASKS):
            tasks.create_task(work(number < readers))
        yield load
        stop.set()


async def split(target: Flotta, rows: int, wait_s: int) -> int:
    async with AsyncClient(target.address) as client:
        await client.create_table(TABLE)
        table = client.table(TABLE)
        if rows > FULL_LOAD_ROWS:
            await put_rows(table, range(1), VALUE_BYTES)
            await asyncio.sleep(2)  # for the followers
            await asyncio.to_thread(fill_offline, target, range(FULL_LOAD_ROWS, rows))
        await fill(table, min(rows, FULL_LOAD_ROWS), VALUE_BYTES)
        await asyncio.sleep(wait_s)
        async with loaded(table, rows, readers=TASKS // 4) as load:
            pause_s = load.pause_s = DISK_PAUSE_S if rows > FULL_LOAD_ROWS else 0.0
            await asyncio.sleep(STEADY_S)
            rate = await load.put_rate(STEADY_S)
            print(f"{rows:,} rows; before: {rate:,.0f} puts/s, longest wait {load.longest_s:.2f} s", flush=True)
            load.longest_s, began_s = 0.0, time.monotonic()
            splitting = asyncio.create_task(
                asyncio.to_thread(operation, target, f"/admin/tables/{TABLE}/shards", num_shards=4)
            )
            load.pause_s = LIGHT_PAUSE_S
            while not splitting.done() and await asyncio.to_thread(rows_copied, target) < rows - FULL_LOAD_ROWS:
                await asyncio.wait([splitting], timeout=1)
            load.pause_s, puts, full_s = pause_s, load.puts, time.monotonic()
            print(f"full load after {full_s - began_s:.1f} s; longest wait {load.longest_s:.2f} s", flush=True)
            while not splitting.done() and len(await asyncio.to_thread(shards_of, target)) == 1:
                await asyncio.wait([splitting], timeout=0.5)
            share = (load.puts - puts) / (time.monotonic() - full_s) / rate
            print(f"prepared after {time.monotonic() - began_s:.1f} s, at {share:.2f} of that rate", flush=True)
            await splitting
            print(f"done after {time.monotonic() - began_s:.1f} s", flush=True)
            print(f"while pruning: {await load.put_rate(STEADY_S) / rate:.2f} of that rate")
    print(f"longest wait {load.longest_s:.2f} s; {len(load.errors)} failed requests", *load.errors[:3], sep="\n")
    return int(bool(load.errors))


async def prune(target: Flotta, rows: int) -> int:
    def is_pruned() -> bool:
        return any("rows of children pruned" in log.read_text() for log in target.folder.glob("logs/node-*.log"))

    async with AsyncClient(target.address) as client:
        await client.create_table(TABLE)
        table = client.table(TABLE)
        await fill(table, rows, VALUE_BYTES)
        async with loaded(table, rows, readers=TASKS // 4) as load:
            await asyncio.sleep(STEADY_S)
            before = await load.put_rate(STEADY_S)
            load.pause_s = LIGHT_PAUSE_S
            await asyncio.to_thread(operation, target, f"/admin/tables/{TABLE}/shards", num_shards=4)
            load.pause_s, began_s = 0.0, time.monotonic()
            rates = [await load.put_rate(1)]
            while not await asyncio.to_thread(is_pruned):
                if time.monotonic() - began_s > PRUNE_TIMEOUT_S:
                    raise SystemExit(f"error: pruning did not finish within {PRUNE_TIMEOUT_S} s")
                rates.append(await load.put_rate(1))
            took_s, during = time.monotonic() - began_s, statistics.mean(rates)
            after = await load.put_rate(STEADY_S)
    print(f"puts/s: {before:,.0f} before the split, {during:,.0f} in {took_s:.0f} s of pruning, {after:,.0f} after it")
    print(f"while pruning ÷ before: {during / before:.2f}; ÷ after: {during / after:.2f}")
    print(f"{len(load.errors)} failed requests", *load.errors[:3], sep="\n")
    return int(bool(load.errors))


def shards_of(target: Flotta) -> list[dict[str, Any]]:
    return list(target.admin(f"/admin/tables/{TABLE}")["shards"])


def rows_copied(target: Flotta) -> int:
    """The mean of the three replicas."""
    progress = " ".join(one["progress"] or "" for one in target.admin("/admin/ops")["operations"])
    found = re.search(r"([\d,]+) rows read", progress)
    return int(found[1].replace(",", "")) // 3 if found else 0


async def history(plain: Flotta, with_files: Flotta) -> None:
    async def rate(target: Flotta) -> float:
        await asyncio.to_thread(target.resume)
        async with AsyncClient(target.address) as client, loaded(client.table("default"), 100_000, readers=0) as load:
            await asyncio.sleep(1)
            measured = await load.put_rate(ROUND_S)
        target.pause()
        if load.errors:
            raise SystemExit(f"error: {load.errors[0]}")
        return measured

    plain.pause()
    with_files.pause()
    ratios = []
    for number in range(ROUNDS):
        rates = {target: await rate(target) for target in (plain, with_files)[:: 1 if number % 2 else -1]}
        ratios.append(rates[with_files] / rates[plain])
    print(f"puts with history files ÷ without: {statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})")


def move_once(target: Flotta) -> float:
    (shard,) = shards_of(target)
    source = next(node for node in shard["replicas"] if node != shard["leader"])
    (free,) = {f"node-{number}" for number in range(1, 5)} - set(shard["replicas"])
    began_s = time.monotonic()
    operation(target, f"/admin/shards/{shard['id']}/move", from_node_id=source, to_node_id=free)
    return time.monotonic() - began_s


async def move(target: Flotta, mib: int) -> None:
    rows, step = (mib << 20) // LARGE_VALUE_BYTES, BATCH_BYTES // LARGE_VALUE_BYTES
    async with AsyncClient(target.address) as client:
        await client.create_table(TABLE)
        table = client.table(TABLE)
        await fill(table, rows, LARGE_VALUE_BYTES)
        await asyncio.sleep(STEADY_S)
        idle_s = await asyncio.to_thread(move_once, target)
        moving, began_s, written = asyncio.create_task(asyncio.to_thread(move_once, target)), time.monotonic(), 0

        async def write() -> None:
            nonlocal written
            while not moving.done():
                written += BATCH_BYTES
                await asyncio.sleep(began_s + written / MOVE_WRITE_BYTES_S - time.monotonic())
                start = random.randrange(rows - step)
                await put_rows(table, range(start, start + step), LARGE_VALUE_BYTES)

        await asyncio.gather(*(write() for _ in range(8)))
        busy_s, rate = await moving, written / (time.monotonic() - began_s) / 1e6
    print(f"{mib} MiB: idle {idle_s:.1f} s, beside {rate:.1f} MB/s {busy_s:.1f} s, ratio {busy_s / idle_s:.2f}")


def main(words: Sequence[str]) -> int:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("what", choices=("split", "prune", "history", "move"))
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--wait", type=int, default=0, metavar="SECONDS")
    parser.add_argument("--mib", type=int, default=2048)
    given = parser.parse_args(words)
    with tempfile.TemporaryDirectory(prefix="flotta-growth-") as name:
        nodes = 4 if given.what == "move" else 3
        with flotta(Path(name) / "plain", nodes=nodes, coordinators=1, shards=1, variables=MEMORY) as target:
            if given.what == "split":
                return asyncio.run(split(target, given.rows, given.wait))
            if given.what == "prune":
                return asyncio.run(prune(target, given.rows))
            if given.what == "move":
                asyncio.run(move(target, given.mib))
                return 0
            files = {**MEMORY, "FLOTTA_STORAGE_HISTORY_DISK_BYTES": "4GiB"}
            with flotta(Path(name) / "files", coordinators=1, shards=1, variables=files) as with_files:
                asyncio.run(history(target, with_files))
    return 0
