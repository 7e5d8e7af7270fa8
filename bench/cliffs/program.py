"""The program that makes the calls, one at a time with the blocking client.

It reads the CPU clocks itself, because a few calls cost less than a request to the program does. It may run in the
environment of another checkout, so it uses only the SDK's public interface. `bench.harness.program_base` has its
protocol.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from flotta import Client

from bench.cliffs.cases import CASES, WRITES_PER_S, Case
from bench.cliffs.tables import SHARDS, Tables
from bench.harness.machine import exact_cpu_s
from bench.harness.program_base import Program, main
from bench.harness.stats import Load, load_from

TIMEOUT_MS = 60_000
WARM_UP_CALLS = 5
IDLE_S = 1.0  # includes the timers that fire once a second
APPLIED_S = 0.4  # until followers have applied a write


class Caller(Program):
    """`pids`: the servers whose CPU time counts, by name."""

    def __init__(self, address: str, token: str, limited_token: str, pids: dict[str, int]) -> None:
        self._pids = pids | {"program": os.getpid()}
        self._idle_cores: dict[str, float] = {}
        self._plain = _tables(address, token)
        self._limited = _tables(address, limited_token)
        self._of_writer = _tables(address, token)

    async def fill_for_reads(self, cold_groups: int) -> None:
        for tables in self._plain.values():
            tables.fill_for_reads(cold_groups)

    async def fill_for_writes(self) -> None:
        for tables in self._plain.values():
            tables.fill_for_writes()

    async def measure_idle(self) -> None:
        await asyncio.sleep(APPLIED_S)
        self._idle_cores = self._background_cores(IDLE_S)

    async def measure(self, name: str, shards: int, seconds: float) -> dict[str, object]:
        """The calls' durations, and the CPU time of each process for one call."""
        case = CASES[name]
        tables = self._limited[shards] if case.has_rate_limit else self._plain[shards]
        if not case.beside_writes:
            return self._measure(case, tables, seconds, self._idle_cores)
        seconds *= 2  # the writer's CPU time varies more than that of an idle cluster
        with _steadily(self._of_writer[shards].move_member):
            return self._measure(case, tables, seconds, self._background_cores(seconds))

    def _measure(self, case: Case, tables: Tables, seconds: float, background: dict[str, float]) -> dict[str, object]:
        for _ in range(WARM_UP_CALLS):
            (case.prepare or case.call)(tables)
        if case.writes:
            time.sleep(APPLIED_S)
        with self._metered() as usage:
            load = _repeat(partial(case.call, tables), seconds, case.calls_max)
            if case.writes:
                time.sleep(APPLIED_S)
        own_s = {name: cpu_s - background[name] * usage.seconds for name, cpu_s in usage.cpu_s.items()}
        return {"load": load, "cpu_us": {name: cpu_s * 1e6 / load.calls for name, cpu_s in own_s.items()}}

    def _background_cores(self, seconds: float) -> dict[str, float]:
        with self._metered() as usage:
            time.sleep(seconds)
        return {name: cpu_s / usage.seconds for name, cpu_s in usage.cpu_s.items()}

    @contextmanager
    def _metered(self) -> Iterator[_Usage]:
        usage = _Usage()
        began_s = time.monotonic()
        before = {name: exact_cpu_s(pid) for name, pid in self._pids.items()}
        yield usage
        usage.cpu_s = {name: exact_cpu_s(pid) - before[name] for name, pid in self._pids.items()}
        usage.seconds = time.monotonic() - began_s


class _Usage:
    seconds: float
    cpu_s: dict[str, float]


def _tables(address: str, token: str) -> dict[int, Tables]:
    client = Client(address, token=token, timeout_ms=TIMEOUT_MS)
    return {shards: Tables(client, shards) for shards in SHARDS}


def _repeat(call: Callable[[], None], seconds: float, calls_max: int) -> Load:
    times_ms: list[float] = []
    began_s = time.perf_counter()
    now_s = began_s
    while len(times_ms) < calls_max and now_s < began_s + seconds:
        before_s = now_s
        call()
        now_s = time.perf_counter()
        times_ms.append((now_s - before_s) * 1e3)
    return load_from(times_ms, len(times_ms), now_s - began_s)


@contextmanager
def _steadily(write: Callable[[], None]) -> Iterator[None]:
    """A thread writes at a fixed rate. The followers apply at that rate throughout, and are done afterwards."""
    stopped = threading.Event()

    def write_until_stopped() -> None:
        due_s = time.monotonic()
        while not stopped.wait(due_s - time.monotonic()):
            write()
            due_s += 1 / WRITES_PER_S

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write_until_stopped)
        try:
            time.sleep(APPLIED_S)
            yield
        finally:
            stopped.set()
        writer.result()
    time.sleep(APPLIED_S)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], {"flotta": Caller}))
