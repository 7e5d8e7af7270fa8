"""The extra attempts on a saturated but healthy cluster, where a slow peer must not be taken for a dead one."""

from __future__ import annotations

import asyncio
import multiprocessing
import time
from argparse import Namespace
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from flotta import FlottaError

from bench.harness.host_cluster import GATEWAY_PORT, client_of, flotta_on_hosts
from bench.harness.hosts import HOSTS, ip_of
from bench.harness.stats import percentile
from bench.harness.systems import counter
from bench.reporting.records import Table
from scripts.free_ports import HTTP_OFFSET

PROGRAMS = HOSTS * 2  # the first gateway of each
CALLERS = 500  # in each program
VALUE = b"v" * 1000
HOPS = {
    "SDK to gateway": r'grpc_server_started_total\{.*grpc_method="(Put|Get)"',
    "gateway to node": "flotta_gateway_link_operations_total ",
}


async def measure(options: Namespace, folder: Path) -> Table:
    async with flotta_on_hosts(folder, folder):
        before = {hop: _attempts(hop) for hop in HOPS}
        with ProcessPoolExecutor(len(PROGRAMS), multiprocessing.get_context("spawn")) as pool:
            programs = [pool.submit(_program, number, options.seconds) for number in range(len(PROGRAMS))]
            ticks_before = _cpu_ticks()
            results = await asyncio.gather(*map(asyncio.wrap_future, programs))
            idle, total = (now - then for now, then in zip(_cpu_ticks(), ticks_before, strict=True))
        attempts = {hop: _attempts(hop) - before[hop] for hop in HOPS}
    times_ms = sorted(time_ms for times, _ in results for time_ms in times)
    calls, errors = len(times_ms), sum((errors for _, errors in results), Counter[str]())
    rows = [[hop, f"{calls:,}", f"{number:,}", f"{number / calls - 1:.2%}"] for hop, number in attempts.items()]
    note = (
        f"The CPUs were {1 - idle / total:.0%} busy. Calls took {percentile(times_ms, 50):.0f} ms at the median and "
        f"{times_ms[-1]:.0f} ms at most. Failed calls: {dict(errors) or 0}."
    )
    return Table(f"Attempts of {len(PROGRAMS) * CALLERS:,} callers", ["", "calls", "attempts", "extra"], rows, note)


def _attempts(hop: str) -> int:
    return sum(counter(f"http://{ip_of(host)}:{GATEWAY_PORT + HTTP_OFFSET}/metrics", HOPS[hop]) for host in HOSTS)


def _cpu_ticks() -> tuple[int, int]:
    """Idle, including waits for the disk, and total. See proc_stat(5)."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def _program(number: int, seconds: int) -> tuple[list[float], Counter[str]]:
    return asyncio.run(_saturate(number, seconds))


async def _saturate(number: int, seconds: int) -> tuple[list[float], Counter[str]]:
    times_ms, errors, end_s = list[float](), Counter[str](), time.monotonic() + seconds

    async def caller(key: str) -> None:
        writes = True
        while (began_s := time.monotonic()) < end_s:
            try:
                await (client.put(key, VALUE) if writes else client.get(key))
            except FlottaError as error:
                errors[type(error).__name__] += 1
            times_ms.append(1000 * (time.monotonic() - began_s))
            writes = not writes

    async with client_of(PROGRAMS[number]) as client:
        await asyncio.gather(*(caller(f"{number}:{index}") for index in range(CALLERS)))
    return times_ms, errors
