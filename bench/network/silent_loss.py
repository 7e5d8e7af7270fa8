"""The time without writes after all packets from and to a leader's host start to vanish."""

from __future__ import annotations

import asyncio
import random
import statistics
import time
from argparse import Namespace
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

import grpc.aio
from flotta import AsyncClient, FlottaError

from bench.harness.host_cluster import (
    GATEWAYS,
    client_of,
    flotta_on_hosts,
    key_per_shard,
    leading_host,
    wait_until_healthy,
)
from bench.harness.hosts import CLIENT, HOSTS, between, dropping, peers_of
from bench.network.etcd_hosts import etcd_leader, etcd_on_hosts
from bench.reporting.records import Table

PROBE_S = 0.025
FAILOVER_S_MAX = 60
VALUE = b"v" * 100


async def measure(options: Namespace, folder: Path) -> Table:
    async with flotta_on_hosts(folder, folder):
        flotta, waits, failures = zip(*[await _lose_flotta_host() for _ in range(options.losses)], strict=True)
    etcd = []
    async with etcd_on_hosts(folder) as members:
        for _ in range(options.losses):
            await etcd_leader()
            await _settle()
            host = await etcd_leader()
            put = partial(members[peers_of(host)[0]].put, "key", VALUE)
            await put()
            with dropping(between(host, *peers_of(host), CLIENT)):
                etcd.append(await _first_success_s(put))
    results = {"Flotta accepts writes": flotta, "etcd accepts writes": etcd, "slowest put of Flotta's SDK": waits}
    rows = [[name, f"{statistics.median(times):.2f}", f"{max(times):.2f}"] for name, times in results.items()]
    title = f"Silent loss of a leader's host, {options.losses} times"
    return Table(title, ["", "median, s", "max, s"], rows, f"Puts of the SDK that failed: {sum(failures)}.")


async def _settle() -> None:
    """The time is random, so that losses do not keep step with heartbeats."""
    await asyncio.sleep(random.uniform(1, 1.5))


async def _lose_flotta_host() -> tuple[float, float, int]:
    """The failover of the slowest shard; and the longest wait and the failures of clients with default settings."""
    await wait_until_healthy()
    await _settle()
    host = leading_host(await wait_until_healthy())
    async with AsyncExitStack() as stack:
        survivor = await stack.enter_async_context(AsyncClient(GATEWAYS[peers_of(host)[0] - 1]))
        clients = [await stack.enter_async_context(client_of(first)) for first in HOSTS]
        keys = await key_per_shard(survivor)
        await asyncio.gather(*(client.put(key, VALUE, timeout_ms=30_000) for client in clients for key in keys))
        with dropping(between(host, *peers_of(host), CLIENT)):
            failovers, puts = await asyncio.gather(
                asyncio.gather(*(_first_success_s(partial(survivor.put, key, VALUE)) for key in keys)),
                asyncio.gather(*(_timed_put(client, key) for client in clients for key in keys)),
            )
    return max(failovers), max(wait_s for wait_s, _ in puts), sum(failed for _, failed in puts)


async def _timed_put(client: AsyncClient, key: str) -> tuple[float, bool]:
    began_s, failed = time.monotonic(), False
    try:
        await client.put(key, VALUE)
    except FlottaError:
        failed = True
    return time.monotonic() - began_s, failed


async def _first_success_s(put: Callable[[], Awaitable[object]]) -> float:
    """Starts puts without waiting for earlier ones, so that the result does not depend on a client's timeout."""
    began_s, successes, probes = time.monotonic(), list[float](), []

    async def probe() -> None:
        with suppress(FlottaError, grpc.aio.AioRpcError):  # expected until there is a new leader
            await put()
            successes.append(time.monotonic())

    async with asyncio.timeout(FAILOVER_S_MAX), asyncio.TaskGroup() as tasks:
        while not successes:
            probes.append(tasks.create_task(probe()))
            await asyncio.sleep(PROBE_S)
        for task in probes:
            task.cancel()
    return successes[0] - began_s
