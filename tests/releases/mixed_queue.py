"""Producers and consumers of two releases share a queue on a cluster of both: each job must take effect once.

    .venv/bin/python tests/releases/mixed_queue.py /path/to/a/checkout/of/the/other/release

Nodes of each release lead the queue in turn. A consumer of each release is killed while it holds jobs. The producers'
transactions share a deduplication key, whose last job must see all their rows.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from collections import Counter
from itertools import cycle
from pathlib import Path

from flotta import AsyncClient
from flotta.command_line.admin_api import AdminApi
from flotta_runtime.tls.process_tls import TlsFiles

from tests.harness.cluster.other_release import python_of, start_other_release
from tests.harness.cluster.process_cluster import ProcessCluster, until
from tests.releases import mixed_queue_client

EARLIER = ("node-1", "gateway")  # are of the other release
LEADERS = ("node-1", "node-2")
LEAD_S = 2
DRAIN_S = 120


class QueueClients:
    """Processes of both releases."""

    def __init__(self, cluster: ProcessCluster, other: Path) -> None:
        self.pythons = {"other": python_of(other), "this": Path(sys.executable)}
        self._addresses = [cluster.gateway_address(1), cluster.gateway_address(2)]
        self._started: list[asyncio.subprocess.Process] = []

    async def start(self, role: str, release: str, name: str = "") -> asyncio.subprocess.Process:
        self._addresses.reverse()
        arguments = (mixed_queue_client.__file__, role, name or release, ",".join(self._addresses))
        output = asyncio.subprocess.PIPE if role == "abandon" else None
        process = await asyncio.create_subprocess_exec(
            self.pythons[release], *arguments, stdin=asyncio.subprocess.PIPE, stdout=output
        )
        self._started.append(process)
        return process

    async def abandon_jobs(self, release: str) -> int:
        process = await self.start("abandon", release)
        count = int(await asyncio.wait_for(process.stdout.readline(), DRAIN_S))
        process.kill()
        return count

    async def close(self) -> None:
        for process in self._started:
            if process.returncode is None:
                process.kill()
            await process.wait()


async def rotate_leader(cluster: ProcessCluster, led: set[str]) -> None:
    key = (cluster.folder / "data" / "admin-api-key").read_text().strip()
    admin = AdminApi(f"http://127.0.0.1:{cluster.admin_port}", key, 10_000, TlsFiles())
    for node in cycle(LEADERS):
        _, table = await cluster.admin("GET", "/admin/tables/queues")
        (shard,) = table["shards"]
        led.add(shard["leader"])
        await asyncio.to_thread(admin.post, "admin", "shards", shard["id"], "leader", text=node)
        await asyncio.sleep(LEAD_S)


async def run_jobs(client: AsyncClient, clients: QueueClients, led: set[str]) -> list[str]:
    """Returns the values that were enqueued."""
    names = {f"{release}{number}": release for release in clients.pythons for number in range(2)}
    producers = [await clients.start("produce", release, name) for name, release in names.items()]
    abandoned = [await clients.abandon_jobs(release) for release in clients.pythons]
    consumers = [await clients.start("consume", release) for release in clients.pythons]

    async def is_done() -> bool:
        if any(process.returncode for process in (*producers, *consumers)):
            raise RuntimeError("a producer or consumer has failed")
        if any(process.returncode is None for process in producers):
            return False
        return led >= set(LEADERS) and not await client.table("queues").count("!q{shared}b/")

    await until(is_done, "all jobs are acknowledged", DRAIN_S)
    print(f"killed consumers held {abandoned} jobs; the queue was led by {sorted(led)}", flush=True)
    return [f"{name}-{number}" for name in names for number in range(mixed_queue_client.JOBS)]


async def check_effects(client: AsyncClient, values: list[str]) -> None:
    effects = Counter[str]()
    pairs = Counter[str]()
    async for row in client.scan("effect/"):
        _, consumer, value = row.key.decode().split("/")
        effects[value] += int(row.value)
        pairs[f"{value.partition('-')[0][:-1]} to {consumer}"] += 1
    if effects != Counter(values):
        raise RuntimeError(f"lost: {list(Counter(values) - effects)}; repeated: {list(effects - Counter(values))}")
    if len(pairs) < 4:
        raise RuntimeError(f"jobs passed only from {dict(pairs)}")
    orders = await client.count("order/")
    if await client.get(f"refreshed/{orders:06}") is None:
        raise RuntimeError(f"no job with the shared deduplication key saw all {orders} orders")
    left = [row.key async for row in client.table("queues").scan("!q{") if b"}c/" not in row.key]
    if left:
        raise RuntimeError(f"the empty queue has the rows {left}")
    print(f"{len(values)} jobs took effect once, by release: {dict(pairs)}", flush=True)


async def run(folder: Path, other: Path) -> None:
    cluster = ProcessCluster(folder, coordinators=1, shards=1)
    clients = QueueClients(cluster, other)
    led: set[str] = set()
    try:
        await start_other_release(cluster, other, *EARLIER)
        await cluster.command("start")
        await cluster.command("bootstrap")
        async with AsyncClient(cluster.gateway_address(2), timeout_ms=60_000) as client:
            await client.create_table("queues", tags=True)
            async with asyncio.TaskGroup() as group:
                rotating = group.create_task(rotate_leader(cluster, led))
                values = await run_jobs(client, clients, led)
                rotating.cancel()
            await check_effects(client, values)
    finally:
        await clients.close()
        await cluster.end()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    other = parser.parse_args().other.resolve()
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(run(Path(folder), other))


if __name__ == "__main__":
    main()
