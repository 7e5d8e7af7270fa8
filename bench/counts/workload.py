"""The SDK's process: runs a case, first to warm up and then while callgrind counts."""

from __future__ import annotations

import asyncio
import gc
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any

from flotta import AsyncClient, Client, Transaction

from bench.counts import lockstep
from bench.counts.cases import LARGE, Case

KEYS = [b"key-%08d" % number for number in range(2_000)]
AGED_KEYS = KEYS[:300]
LARGE_KEYS = [b"large-%d" % number for number in range(4)]
SCANNED_ROWS = 100
# A case ends within a second of `lockstep.skip`, so it includes Raft's heartbeats and none of the slower timers.
WARM_UP_US = 40_000
COUNTED_US = 100_000
# A follower learns of a commit within one `apply_delay_ms`, and may postpone the entry for 16 more.
POSTPONED_S_MAX = 0.36


def value_of(size: int) -> bytes:
    return random.Random(size).randbytes(size)


def fill(address: str, keys: list[bytes], value_bytes: int) -> None:
    with Client(address) as client:
        client.put_many(dict.fromkeys(keys, value_of(value_bytes)), atomic=False)


def _keys_of(case: Case) -> list[bytes]:
    if case.is_aged:
        return AGED_KEYS
    return LARGE_KEYS if case.value_bytes == LARGE else KEYS


class Callers:
    """Each caller makes its next call as soon as it has a reply. The first one also moves the clock."""

    def __init__(self, case: Case, client: Any) -> None:
        self._case, self._client = case, client
        self._keys = _keys_of(case)
        self._value = value_of(case.value_bytes)
        self._random = random.Random(0)

    def prepare(self, calls: int) -> list[Callable[[], Any]]:
        """A function for each caller."""
        step = lockstep.pace(COUNTED_US // self._case.calls)
        rows = range(len(self._keys) - (SCANNED_ROWS if self._case.operation == "scan" else 0))
        work = self._task if self._case.tasks else self._thread
        return [
            partial(work, self._random.choices(rows, k=calls), None if caller else step)
            for caller in range(self._case.callers)
        ]

    async def _task(self, rows: list[int], step: Callable[[], object] | None) -> None:
        for row in rows:
            if self._case.operation == "put":
                await self._client.put(self._keys[row], self._value)
            else:
                assert len((await self._client.get(self._keys[row])).value) == len(self._value)
            if step:
                step()

    def _thread(self, rows: list[int], step: Callable[[], object] | None) -> None:
        client, keys = self._client, self._keys
        for row in rows:
            match self._case.operation:
                case "get":
                    assert len(client.get(keys[row]).value) == len(self._value)
                case "put":
                    client.put(keys[row], self._value)
                case "scan":
                    assert len(list(client.scan(start=keys[row], end=keys[row + SCANNED_ROWS]))) == SCANNED_ROWS
                case "transact":
                    client.transact(partial(_exchange, keys[row - 1], keys[row]))
            if step:
                step()


def _exchange(first: bytes, second: bytes, transaction: Transaction[bytes]) -> None:
    one, other = transaction.get_many([first, second])
    assert one is not None
    assert other is not None
    transaction.put(first, other.value)
    transaction.put(second, one.value)


async def _gather(works: list[Callable[[], Any]]) -> None:
    await asyncio.gather(*(work() for work in works))


def run(case: Case, address: str) -> None:
    if case.value_bytes == LARGE:
        fill(address, LARGE_KEYS, LARGE)
    lockstep.skip(2)
    client: Any
    with ExitStack() as stack:
        if case.tasks:
            runner, client = stack.enter_context(asyncio.Runner()), AsyncClient(address)
            stack.callback(lambda: runner.run(client.close()))
        else:
            pool, client = stack.enter_context(ThreadPoolExecutor(case.threads)), stack.enter_context(Client(address))

        def call(works: list[Callable[[], Any]]) -> None:
            if case.tasks:
                runner.run(_gather(works))
                return
            others = [pool.submit(work) for work in works[1:]]
            works[0]()
            for other in others:
                other.result()

        callers = Callers(case, client)
        call(callers.prepare(case.calls * WARM_UP_US // COUNTED_US))
        works = callers.prepare(case.calls)
        count(case, partial(call, works))


def count(case: Case, work: Callable[[], object]) -> None:
    """Count the work with all of its log entries, and with none of the warm-up's."""
    _wait_until_applied(case)
    gc.collect()
    lockstep.order(lockstep.BEGIN)
    began_s = time.monotonic()
    work()
    took_us = (time.monotonic() - began_s) * 1e6
    _wait_until_applied(case)
    lockstep.order(lockstep.END)
    if took_us > 1.5 * COUNTED_US:
        raise RuntimeError(f"{case} waited for timers: it took {took_us:.0f} virtual µs instead of {COUNTED_US}")


def _wait_until_applied(case: Case) -> None:
    if case.writes:
        time.sleep(POSTPONED_S_MAX)
