"""Programs with an embedded database, or with a client of one. `bench.harness.program_base` has their protocol.

A put that fails ends the program, so all puts of an answered request were acknowledged. Only PySyncObj may fail some:
it forgets open requests when its leader changes.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import grpc.aio
from flotta_embedded import AsyncDatabase, CommandTxn, Registry, Snapshot

from bench.harness.generators import dialect_of
from bench.harness.program_base import KEY, Program, keys_of, main, put_all
from bench.harness.stats import Load, load_from, percentile

READ_TOGETHER = 100
PUT_TIMEOUT_S = 60.0
PUT_TIMEOUT_MS = 60_000
LOAD_TIMEOUT_S = 60.0
PYSYNCOBJ_KEYS = 10_000
LEADS_S = 2.0

registry = Registry()


@registry.command("store")
def store(txn: CommandTxn, key: bytes, value: bytes) -> None:
    """A command of the benchmark's own."""
    txn.put(key, value)


registry.command("store_quickly", quick=True)(store)


class Embedded(Program):
    """A node of Flotta's embedded database; without `peers`, the only one."""

    def __init__(self, folder: str, node: str = "node-1", peers: Mapping[str, str] | None = None) -> None:
        self._db = AsyncDatabase(folder, node=node, peers=peers, registry=registry)

    async def start(self) -> None:
        await self._db.start()

    async def leads(self) -> bool:
        return self._db.is_leader

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        put = partial(self._db.command, "store")
        return await put_all(put, keys_of(load, calls), bytes.fromhex(value), in_flight)

    async def quick_put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """As `put`, by a command that is registered as quick."""
        put = partial(self._db.command, "store_quickly")
        return await put_all(put, keys_of(load, calls), bytes.fromhex(value), in_flight)

    async def put_together(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """As `put`, by `command_many`: two callers share the commands that are in flight."""
        keys, data, size, times_ms = keys_of(load, calls), bytes.fromhex(value), in_flight // 2, list[float]()
        parts = iter([keys[start : start + size] for start in range(0, calls, size)])

        async def caller() -> None:
            for part in parts:
                before_s = time.perf_counter()
                answers = await self._db.command_many([("store", key, data) for key in part], timeout_ms=PUT_TIMEOUT_MS)
                times_ms.extend([(time.perf_counter() - before_s) * 1e3] * answers.count(None))

        began_s = time.perf_counter()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(2):
                tasks.create_task(caller())
        if len(times_ms) < calls:
            raise RuntimeError(f"{calls - len(times_ms)} of {calls} puts failed")
        return load_from(times_ms, calls, time.perf_counter() - began_s)

    async def put_until_killed(self, load: int, calls: int, in_flight: int, value: str, journal: str) -> None:
        """As `put`, and write each acknowledged key to a file, which survives this process."""
        put, file = partial(self._db.command, "store"), os.open(journal, os.O_WRONLY | os.O_CREAT)
        keys = keys_of(load, calls)
        await put_all(put, keys, bytes.fromhex(value), in_flight, lambda key: os.write(file, key + b"\n"))

    async def get(self, load: int, keys: int, calls: int, batch: int) -> Load:
        """Read keys of a load in random order from one snapshot, `batch` keys with each call."""
        names = keys_of(load, keys)
        random.Random(load).shuffle(names)
        async with self._db.read() as now:  # in a thread, so that the node keeps running
            return await asyncio.to_thread(get_all, now, names, calls, batch)

    async def found(self, value: str, load: int = 0, calls: int = 0, journal: str = "") -> list[int]:
        """The number of keys in a load or a journal, and how many of them have this value."""
        async with self._db.read("linearizable", timeout_ms=60_000) as now:
            return await asyncio.to_thread(look_for, now, bytes.fromhex(value), load, calls, journal)


def get_all(now: Snapshot, names: Sequence[bytes], calls: int, batch: int) -> Load:
    """Single gets are timed in groups of a hundred, since reading the clock takes about as long as a get."""
    groups = [names[start : start + READ_TOGETHER] for start in range(0, len(names), READ_TOGETHER)]
    get, count, missing, times_ms = now.get, math.ceil(calls * batch / READ_TOGETHER), 0, []
    began_s = time.perf_counter()
    for number in range(count):
        group = groups[number % len(groups)]
        before_s = time.perf_counter()
        found = now.multi_get(group) if batch > 1 else [get(name) for name in group]
        times_ms.append((time.perf_counter() - before_s) * 1e3 * batch / READ_TOGETHER)
        missing += found.count(None)
    seconds = (time.perf_counter() - began_s) * calls * batch / (count * READ_TOGETHER)
    if missing:
        raise RuntimeError(f"{missing} of {count * READ_TOGETHER} keys were not found")
    times_ms.sort()
    return Load(calls, calls, seconds, *(percentile(times_ms, percent) for percent in (50, 99, 99.9)))


def look_for(now: Snapshot, value: bytes, load: int, calls: int, journal: str) -> list[int]:
    keys = Path(journal).read_bytes().split() if journal else keys_of(load, calls)
    return [len(keys), now.multi_get(keys).count(value)]


class PySyncObj(Program):
    """A replicated dictionary with PySyncObj's defaults. It empties its journal from time to time, so it also needs a
    dump to keep everything."""

    def __init__(self, folder: str, address: str, others: Sequence[str]) -> None:
        from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
        from pysyncobj.batteries import ReplDict

        Path(folder).mkdir()
        self._succeeded = FAIL_REASON.SUCCESS
        self._entries = ReplDict()
        settings = SyncObjConf(journalFile=f"{folder}/journal", fullDumpFile=f"{folder}/dump")
        self._node = SyncObj(address, others, settings, consumers=[self._entries])
        while not self._node.isReady():
            time.sleep(0.05)

    async def leads(self) -> bool:
        """A node that was paused may wrongly think that it leads, so a command is tried."""
        done = threading.Event()

        def answered(result: object, reason: int) -> None:
            if reason == self._succeeded:
                done.set()

        if not self._node._isLeader():
            return False
        self._entries.set(b"leads", b"", callback=answered)
        return await asyncio.to_thread(done.wait, LEADS_S)

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """Use few keys, since PySyncObj dumps its whole state after every 5,000 commands. Each acknowledgement sends
        the next put from PySyncObj's own thread, which is its fastest way."""
        left, data, times_ms, over = iter(range(calls)), bytes.fromhex(value), list[float](), threading.Event()
        failed, ended_s = 0, 0.0

        def send() -> None:
            number = next(left, None)
            if number is not None:
                on_answer = partial(answered, time.perf_counter())
                self._entries.set(KEY % (0, number % PYSYNCOBJ_KEYS), data, callback=on_answer)

        def answered(before_s: float, result: object, reason: int) -> None:
            nonlocal failed, ended_s
            ended_s = time.perf_counter()
            if reason == self._succeeded:
                times_ms.append((ended_s - before_s) * 1e3)
            else:
                failed += 1
            if len(times_ms) + failed == calls:
                over.set()
            send()

        began_s = time.perf_counter()
        for _ in range(in_flight):
            send()
        await asyncio.to_thread(over.wait, LOAD_TIMEOUT_S)  # puts that get no answer count as failed
        return load_from(times_ms, calls, ended_s - began_s)


class EtcdClient(Program):
    """A client of etcd with one connection."""

    def __init__(self) -> None:
        self._dialect = dialect_of("etcd", "put", 1)
        self._channel: grpc.aio.Channel | None = None
        self._call: Any = None

    async def connect(self, address: str) -> None:
        """`address` is the leader's; other members would only forward the puts."""
        self._channel = grpc.aio.insecure_channel(address)
        await self._channel.channel_ready()
        self._call = self._channel.unary_unary(self._dialect.path)

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        def put(key: bytes, data: bytes) -> Any:
            return self._call(self._dialect.request([key], data), timeout=PUT_TIMEOUT_S)

        return await put_all(put, keys_of(load, calls), bytes.fromhex(value), in_flight)


class Sqlite(Program):
    """Each writer has its own thread and connection, and each put is a transaction."""

    def __init__(self, folder: str) -> None:
        Path(folder).mkdir()
        self._file = f"{folder}/entries.db"
        with self._connect() as connection:
            connection.execute("PRAGMA journal_mode = WAL")
            connection.execute("CREATE TABLE entries (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")

    def _connect(self) -> sqlite3.Connection:
        connection = sqlite3.connect(self._file, timeout=PUT_TIMEOUT_S, isolation_level=None, check_same_thread=False)
        connection.execute("PRAGMA synchronous = FULL")
        return connection

    async def put(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await asyncio.to_thread(self._put, keys_of(load, calls), bytes.fromhex(value), in_flight)

    def _put(self, keys: Sequence[bytes], value: bytes, writers: int) -> Load:
        left, times_ms = iter(keys), list[float]()

        def write(connection: sqlite3.Connection) -> None:
            for key in left:
                before_s = time.perf_counter()
                connection.execute("INSERT OR REPLACE INTO entries VALUES (?, ?)", (key, value))
                times_ms.append((time.perf_counter() - before_s) * 1e3)

        connections = [self._connect() for _ in range(writers)]
        with ThreadPoolExecutor(writers) as threads:
            began_s = time.perf_counter()
            for written in [threads.submit(write, connection) for connection in connections]:
                written.result()
            seconds = time.perf_counter() - began_s
        for connection in connections:
            connection.close()
        return load_from(times_ms, len(keys), seconds)


SYSTEMS: Mapping[str, Callable[..., Program]] = {
    "embedded": Embedded,
    "pysyncobj": PySyncObj,
    "etcd-client": EtcdClient,
    "sqlite": Sqlite,
}


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], SYSTEMS))
