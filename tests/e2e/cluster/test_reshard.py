"""A real cluster goes from 2 shards to 3 under load, while the coordinator that leads is killed: the shards split
into 6, and these merge.

Chains of conditional writes show that nothing is lost and nothing is done twice: each put names the version before it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from flotta import AsyncClient, Entry, FlottaError, Put
from flotta.models import Get

from tests.harness.cluster.load import PATIENT_S, Load, acks_grow, key_of_each_shard, under_load
from tests.harness.cluster.process_cluster import (
    QUICK_PLANS,
    ProcessCluster,
    operation_ends,
    replicas_equal,
    running,
    until,
)

ROWS = {f"row/{n}": f"value {n} " + "x" * (n % 200) for n in range(300)}
EXPIRING = set(list(ROWS)[::7])
BATCH = 150
PAGE = 60  # rows, so that a scan reads each shard in several steps
REST_S = 0.2  # of a writer after each answer, and of a scan after each page
HASTE = {**QUICK_PLANS, "FLOTTA_TEST_COORDINATOR_SUSPECT_AFTER_MS": "2000"}


class Chains:
    """Writers that each count up under one key, and stop at the first call that fails."""

    def __init__(self) -> None:
        self.last: dict[str, tuple[int, int]] = {}
        self.failures: list[str] = []
        self.longest_s = 0.0

    async def grow(self) -> None:
        """Every chain gets another link, and none has failed."""
        before = dict(self.last)

        async def grown() -> bool:
            assert self.failures == []
            return all(self.last[key] > link for key, link in before.items())

        await until(grown, "every chain grows")

    async def run(self, client: AsyncClient, key: str, stopping: asyncio.Event) -> None:
        number, version = self.last[key] = 0, 0
        while not stopping.is_set():
            began = time.monotonic()
            try:
                version = await client.put(key, str(number + 1), if_version=version, if_absent=not version)
            except FlottaError as error:
                self.failures.append(f"{key} at {number + 1}: {type(error).__name__}: {error}")
                return
            number += 1
            self.longest_s = max(self.longest_s, time.monotonic() - began)
            self.last[key] = (number, version)
            await asyncio.sleep(REST_S)


@asynccontextmanager
async def chains(cluster: ProcessCluster) -> AsyncIterator[Chains]:
    chains_written, stopping = Chains(), asyncio.Event()
    client = AsyncClient(cluster.gateway_address(1), timeout_ms=20_000)
    async with client, asyncio.TaskGroup() as tasks:
        for number in range(4):
            tasks.create_task(chains_written.run(client, f"chain/{number}", stopping))
        try:
            yield chains_written
        finally:
            stopping.set()


def batched() -> Iterable[list[str]]:
    names = list(ROWS)
    return (names[start : start + BATCH] for start in range(0, len(names), BATCH))


async def scans(client: AsyncClient, stopping: asyncio.Event) -> int:
    """One whole scan after the other, each of which must have every row once; how many there were."""
    done = 0
    while not stopping.is_set():
        keys = []
        async for entry in client.scan("row/", keys_only=True, page_size=PAGE):
            keys.append(entry.key)
            if len(keys) % PAGE == 0:
                await asyncio.sleep(REST_S)
        assert sorted(key.decode() for key in keys) == sorted(ROWS)
        done += 1
    return done


async def check_rows(client: AsyncClient, versions: dict[str, int]) -> None:
    for keys in batched():
        for key, entry in zip(keys, await client.batch([Get(key) for key in keys], timeout_ms=60_000), strict=True):
            assert isinstance(entry, Entry), (key, entry)
            assert (entry.value.decode(), entry.version) == (ROWS[key], versions[key])
            assert bool(entry.expire_time_ms) is (key in EXPIRING)


async def fill(client: AsyncClient) -> dict[str, int]:
    versions: dict[str, int] = {}
    for keys in batched():
        puts = [Put(key, ROWS[key], ttl_ms=86_400_000 if key in EXPIRING else None) for key in keys]
        for key, version in zip(keys, await client.batch(puts, timeout_ms=60_000), strict=True):
            assert isinstance(version, int), (key, version)
            versions[key] = version
    return versions


async def ended(cluster: ProcessCluster, order: tuple[int, Any]) -> dict[str, Any]:
    operation = await operation_ends(cluster, order)
    assert (operation["status"], operation["steps_done"]) == ("DONE", operation["steps_total"]), operation
    return operation


async def decision_reasons(cluster: ProcessCluster) -> list[str]:
    status, body = await cluster.admin("GET", "/admin/decisions?limit=1000")
    assert status == 200, body
    return [
        decision["reason"]
        for decision in body["decisions"]
        if decision["kind"].startswith("shards-") or decision["kind"] == "shard-count"
    ]


async def change(cluster: ProcessCluster, number: int) -> tuple[int, Any]:
    return await cluster.admin("POST", "/admin/tables/default/shards", {"num_shards": number})


async def test_resharding_under_load_survives_a_coordinator_kill(tmp_path: Path) -> None:
    async with running(tmp_path, nodes=3, shards=2, gateways=2, settings=HASTE) as cluster:
        addresses = [cluster.gateway_address(1), cluster.gateway_address(2)]
        load = Load(addresses, key_of_each_shard("key", 6), timeout_s=PATIENT_S)
        async with AsyncClient(addresses[0], timeout_ms=30_000) as client, chains(cluster) as written:
            versions = await fill(client)
            await written.grow()
            stopping = asyncio.Event()
            scanning = asyncio.create_task(scans(client, stopping))
            async with under_load(load):
                await acks_grow(load, load.keys)
                status, refused = await change(cluster, 4095)
                assert status == 412 and "needs 8190 shards for a while; the limit is 4096" in refused["message"]
                leader = await until(cluster.coordinator_leader, "a coordinator leads")
                order = await change(cluster, 3)
                cluster.kill(leader)
                over = await ended(cluster, order)
                assert over["outcome"] == "default has 3 shards, it had 2"
                await acks_grow(load, load.keys)
            stopping.set()
            assert await scanning > 0
            await written.grow()
            assert load.failures == []
            print(
                f"the longest write of a chain took {written.longest_s:.2f} s; {load.total()} acknowledged beside them"
            )
            assert sorted(await cluster.shards()) == [f"shard-{index}" for index in range(3)]
            await check_rows(client, versions)
            cluster.shard_count = 3
            for key, (_, version) in list(written.last.items()):
                entry = await client.get(key)
                assert entry is not None and entry.version >= version
        await load.verify(addresses[1])
        for sentence in await decision_reasons(cluster):
            print(sentence)
        held = await replicas_equal(cluster)
        _, checked = await cluster.admin("GET", "/admin/check")
        assert [shard["state"] for shard in checked["shards"]] == ["AGREE"] * 3, checked
        keys = {name: {digest[1] for digest in digests.values()} for name, digests in held.items()}
        assert all(len(digests) == 1 for digests in keys.values()), keys
        total = sum(digests.pop() for digests in keys.values())
        assert total == len(ROWS) + len(load.keys) + len(written.last)
