"""The lifecycle of many tables: created, written, saved and dropped, then restored into another cluster and dropped
there.

Prints the time of each step, and the disk space and memory of a storage node before, with the tables, and after the
drop. All restored rows are compared.

    python -m bench table-lifecycle [--tables 1000] [--rows 20] [--patience-s 900]
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections.abc import Awaitable, Sequence
from pathlib import Path
from typing import Any

from flotta import AsyncClient, Put

from bench.commands import command_parser
from bench.harness.machine import sample
from bench.harness.systems import Flotta, flotta, operation

AT_ONCE = 16
VALUE = b"x" * 1_000
BACK_MB = 32  # a storage node may keep this much more disk space and memory than before, since allocators keep some
SEGMENT_MB = 64  # the Raft log always keeps the segment that it writes to
LOOK_EVERY_S = 5


def on_disk(path: Path) -> int:
    """Bytes that a file takes on disk; 0 if it was deleted meanwhile."""
    try:
        return path.stat().st_blocks * 512 if path.is_file() else 0
    except FileNotFoundError:
        return 0


def storage_bytes(target: Flotta) -> tuple[int, int]:
    """The average disk space and memory of a storage node."""
    folders = list((target.folder / "data").glob("node-*"))
    disk = sum(on_disk(path) for folder in folders for path in folder.rglob("*"))
    memory = sum(sample(pid).rss_bytes for name, pid in target.pids.items() if name.startswith("node-"))
    return disk // len(folders), memory // len(folders)


def report_usage(target: Flotta, when: str) -> tuple[int, int]:
    disk, memory = storage_bytes(target)
    print(f"  {when}: {disk >> 20} MB on disk, {memory >> 20} MB of memory", flush=True)
    return disk, memory


async def timed(what: str, work: Awaitable[Any]) -> Any:
    began = time.perf_counter()
    found = await work
    print(f"{what}: {time.perf_counter() - began:.1f} s", flush=True)
    return found


async def each(names: list[str], one: Any) -> None:
    slots = asyncio.Semaphore(AT_ONCE)

    async def held(name: str) -> None:
        async with slots:
            await one(name)

    async with asyncio.TaskGroup() as tasks:
        for name in names:
            tasks.create_task(held(name))


async def back(target: Flotta, before: tuple[int, int], patience_s: float) -> None:
    """Wait until disk space and memory are as before. Dropped rows leave the files only at the next upkeep."""
    began = time.monotonic()
    while True:
        disk, memory = storage_bytes(target)
        if disk <= before[0] + (BACK_MB + SEGMENT_MB << 20) and memory <= before[1] + (BACK_MB << 20):
            break
        if time.monotonic() - began > patience_s:
            report_usage(target, f"{patience_s:.0f} s after the drop")
            raise SystemExit("error: disk space or memory did not return to what it was before")
        await asyncio.sleep(LOOK_EVERY_S)
    report_usage(target, f"{time.monotonic() - began:.0f} s after the drop")


async def first_life(target: Flotta, names: list[str], rows: int, patience_s: float) -> None:
    async with AsyncClient(target.address, timeout_ms=30_000) as client:
        before = report_usage(target, "before")

        async def write(name: str) -> None:
            done = await client.table(name).batch([Put(f"{name}/{row}", VALUE) for row in range(rows)])
            if not all(isinstance(one, int) for one in done):
                raise SystemExit(f"error: {name}: {done}")

        await timed(f"{len(names)} tables made", each(names, client.create_table))
        await timed(f"{rows} rows written to each", each(names, write))
        report_usage(target, "with them")
        saved = await timed("saved", asyncio.to_thread(operation, target, "/admin/backups", directory="all"))
        print(f"  {saved}")
        await timed("dropped", each(names, client.drop_table))
        await back(target, before, patience_s)


async def second_life(target: Flotta, names: list[str], rows: int, patience_s: float) -> None:
    async with AsyncClient(target.address, timeout_ms=30_000) as client:
        before = report_usage(target, "before")
        order = asyncio.to_thread(operation, target, "/admin/restores", directory="all", tables=names)
        print(f"  {await timed('restored', order)}")

        async def check(name: str) -> None:
            found = {entry.key: entry.value async for entry in client.table(name).scan()}
            if found != {f"{name}/{row}".encode(): VALUE for row in range(rows)}:
                raise SystemExit(f"error: {name} came back with {len(found)} rows, or with others")

        await timed("all rows compared", each(names, check))
        report_usage(target, "with them")
        await timed("dropped", each(names, client.drop_table))
        await back(target, before, patience_s)


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--tables", type=int, default=1_000)
    parser.add_argument("--rows", type=int, default=20, help="rows in each table")
    parser.add_argument(
        "--patience-s", type=float, default=900, help="longest time until disk space and memory are as before"
    )
    given = parser.parse_args(words)
    names = [f"table-{number}" for number in range(given.tables)]
    with tempfile.TemporaryDirectory(prefix="flotta-tables-") as name:
        folder = Path(name)
        variables = {"FLOTTA_ADMIN_BACKUP_DIR": str(folder / "backups")}
        for life in (first_life, second_life):
            with flotta(folder / life.__name__, variables=variables) as target:
                asyncio.run(life(target, names, given.rows, given.patience_s))
