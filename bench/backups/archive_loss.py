"""Measures what is lost when a cluster that archives its changes loses all its disks under load.

Programs put numbered values for some time, at a fixed rate, a hundred in a request. Then all processes are killed, and
their directories are deleted. A new cluster restores the archive. The first acknowledged put that is missing there
shows how many seconds are lost.

    python -m bench archive-loss [--minutes 60] [--rate 5000]
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import tempfile
import time
from array import array
from collections.abc import Sequence
from multiprocessing import get_context
from multiprocessing.connection import Connection
from pathlib import Path

from flotta import AsyncClient, Client, FlottaError, Put

from bench.commands import command_parser
from bench.harness.machine import alive
from bench.harness.systems import Flotta, flotta, operation

TABLE = "orders"
SHARDS = 8
KEYS = 200_000  # of each program; each key is written again and again
PADDING = b"v" * 92
PROGRAMS = 2
TICK_S = 0.005
AT_ONCE = 100  # puts of one request
OPEN_MAX = 40  # requests without an answer, of each program


async def put_all(address: str, program: int, rate: int) -> tuple[float, array[float]]:
    """Put the values 0, 1, 2, … until a put fails permanently. Returns when each was acknowledged; 0: never."""
    acknowledged_s = array("d")
    ended = asyncio.Event()
    slots = asyncio.Semaphore(OPEN_MAX)

    async with AsyncClient(address, timeout_ms=10_000) as client:
        table = client.table(TABLE)

        async def put(numbers: range) -> None:
            rows = [Put(b"%d/%06d" % (program, number % KEYS), b"%012d" % number + PADDING) for number in numbers]
            try:
                for number, answer in zip(numbers, await table.batch(rows), strict=True):
                    if isinstance(answer, FlottaError):
                        raise answer
                    acknowledged_s[number] = time.monotonic()
            except FlottaError:
                ended.set()
            finally:
                slots.release()

        began_s = time.monotonic()
        async with asyncio.TaskGroup() as puts:
            while not ended.is_set():
                due = int((time.monotonic() - began_s) * rate)
                while len(acknowledged_s) + AT_ONCE <= due and not ended.is_set():
                    await slots.acquire()
                    acknowledged_s.extend([0.0] * AT_ONCE)
                    puts.create_task(put(range(len(acknowledged_s) - AT_ONCE, len(acknowledged_s))))
                await asyncio.sleep(TICK_S)
    return began_s, acknowledged_s


def program(address: str, number: int, rate: int, answer: Connection) -> None:
    answer.send(asyncio.run(put_all(address, number, rate)))


def lose_all(target: Flotta) -> None:
    for pid in target.pids.values():
        os.kill(pid, signal.SIGKILL)
    while any(map(alive, target.pids.values())):
        time.sleep(0.02)
    shutil.rmtree(target.folder / "data")


def first_missing(target: Flotta, program: int, acknowledged_s: Sequence[float]) -> int:
    """The number of the first acknowledged put whose value, or a later one of its key, is not there."""
    found: dict[int, int] = {}
    with Client(target.address, timeout_ms=60_000) as client:
        for entry in client.table(TABLE).scan(prefix=b"%d/" % program):
            found[int(entry.key.partition(b"/")[2])] = int(entry.value[:12])
    missing = len(acknowledged_s)
    for key in range(min(KEYS, len(acknowledged_s))):
        newest = found.get(key, key - KEYS)
        later = range(newest + KEYS, len(acknowledged_s), KEYS)
        missing = min([missing, *(number for number in later if acknowledged_s[number])])
    return missing


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--rate", type=int, default=5_000)
    given = parser.parse_args(words)
    with tempfile.TemporaryDirectory(prefix="flotta-losses-") as name, contextlib.ExitStack() as running:
        folder = Path(name)
        backups = {"FLOTTA_ADMIN_BACKUP_DIR": str(folder / "backups")}
        old = running.enter_context(
            flotta(folder / "old", shards=1, variables={**backups, "FLOTTA_ADMIN_ARCHIVE": "archive"})
        )
        with Client(old.address) as client:
            client.create_table(TABLE, shards=SHARDS)
        processes, answers = get_context("spawn"), []
        for number in range(PROGRAMS):
            here, there = processes.Pipe()
            one = processes.Process(target=program, args=(old.address, number, given.rate // PROGRAMS, there))
            one.start()
            answers.append(here)
        time.sleep(given.minutes * 60)
        ended_s = time.monotonic()
        lose_all(old)
        results = [answer.recv() for answer in answers]
        done = sum(sum(1 for at in acknowledged_s if at) for _, acknowledged_s in results)
        took_s = ended_s - min(began_s for began_s, _ in results)
        print(f"{done:,} puts in {took_s / 60:.1f} minutes, {done / took_s:,.0f} a second", flush=True)
        new = running.enter_context(flotta(folder / "new", shards=1, variables=backups))
        began_s = time.monotonic()
        print(operation(new, "/admin/restores", directory="archive", tables=[TABLE]))
        print(f"restored in {time.monotonic() - began_s:.0f} s")
        for number, (_, acknowledged_s) in enumerate(results):
            missing = first_missing(new, number, acknowledged_s)
            if missing < len(acknowledged_s):
                lost = sum(1 for at in acknowledged_s[missing:] if at)
                ago_s = ended_s - acknowledged_s[missing]
                print(f"program {number} lost {lost} puts; the first was acknowledged {ago_s:.1f} s before the end")
            else:
                print(f"program {number}: nothing is lost")
        if done < 0.95 * given.rate * took_s:
            raise SystemExit(f"error: only {done / took_s:,.0f} puts a second")
