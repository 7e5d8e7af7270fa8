"""A real cluster of 3 nodes and 2 shards is backed up under load, wiped, and restored into 4 nodes and 4 shards.

There are enough rows for several chunks of each file, and several batches for each new shard.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from flotta import AsyncClient, Entry, Put
from flotta.models import Get

from tests.harness.cluster.load import PATIENT_S, Load, acks_grow, key_of_each_shard, under_load
from tests.harness.cluster.process_cluster import ProcessCluster, operation_ends, replicas_equal, running, until

KEYS = [f"user/{n}" for n in range(5_000)]
EXPIRING = set(KEYS[::50])
BATCH = 1_000


def value(key: str, number: int) -> str:
    return f"{key} has " + "x" * (number % 397)


async def fill(client: AsyncClient) -> None:
    for start in range(0, len(KEYS), BATCH):
        puts = [
            Put(key, value(key, number), ttl_ms=86_400_000 if key in EXPIRING else None)
            for number, key in enumerate(KEYS[start : start + BATCH])
        ]
        results = await client.batch(puts, timeout_ms=30_000)
        assert all(isinstance(result, int) for result in results), results[:3]


async def entries(client: AsyncClient, keys: Iterable[str]) -> dict[str, Entry]:
    all_keys = list(keys)
    entries: dict[str, Entry] = {}
    for start in range(0, len(all_keys), BATCH):
        batch = all_keys[start : start + BATCH]
        for key, entry in zip(batch, await client.batch([Get(key) for key in batch], timeout_ms=30_000), strict=True):
            assert isinstance(entry, Entry), (key, entry)
            entries[key] = entry
    return entries


async def test_restore_into_a_different_cluster_size_keeps_all_keys(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    settings = {"FLOTTA_ADMIN_BACKUP_DIR": str(backups)}
    async with running(tmp_path / "old", coordinators=1, shards=2, gateways=1, settings=settings) as old:
        async with AsyncClient(old.gateway_address(1), timeout_ms=30_000) as client:
            await fill(client)
            saved = await entries(client, KEYS)
        load = Load([old.gateway_address()], key_of_each_shard("hot", 4), timeout_s=PATIENT_S)
        async with under_load(load):
            await acks_grow(load, load.keys)
            before = {key: record.acknowledged for key, record in load.records.items()}
            over = await operation_ends(old, await old.admin("POST", "/admin/backups", {"directory": "whole"}))
            assert (over["status"], over["steps_done"], over["steps_total"]) == ("DONE", 2, 2), over
            await acks_grow(load, load.keys)
        assert load.failures == []
        print(f"{load.total()} writes were acknowledged meanwhile")
    await asyncio.to_thread(shutil.rmtree, tmp_path / "old")
    new = ProcessCluster(tmp_path / "new", coordinators=1, nodes=4, shards=4, gateways=1, settings=settings)
    try:
        await new.start()

        async def restoring() -> tuple[int, Any] | None:
            sizes = {"num_shards": 4, "replication_factor": 3}
            answer = await new.admin("POST", "/admin/restores", {"directory": "whole", **sizes})
            return answer if answer[0] == 200 else None  # not before all nodes have been heard

        async def all_heard() -> bool:
            status, nodes = await new.admin("GET", "/admin/nodes")
            return status == 200 and len(nodes) == 4 and all(node["status"] == "ALIVE" for node in nodes)

        await until(all_heard, "four nodes are ALIVE")
        over = await operation_ends(new, await until(restoring, "a restore has begun"))
        assert (over["status"], over["steps_done"], over["steps_total"]) == ("DONE", 4, 4), over
        shards = await new.shards()
        assert len(shards) == 4
        assert {len(shard["replicas"]) for shard in shards.values()} == {3}
        assert {node for shard in shards.values() for node in shard["replicas"]} == {f"node-{n}" for n in range(1, 5)}
        async with AsyncClient(new.gateway_address(1), timeout_ms=30_000) as client:
            assert await entries(client, KEYS) == saved
            hot = await entries(client, [key.decode() for key in before])
            for key, least in before.items():
                record = load.records[key]
                assert least <= int(hot[key.decode()].value) <= max(record.acknowledged, *record.maybe, 0), key
            newest = max(entry.version for entry in (*saved.values(), *hot.values()))
            assert await client.put(KEYS[0], "new", if_version=saved[KEYS[0]].version) > newest
        await replicas_equal(new)
    except BaseException:
        print(new.tails())
        raise
    finally:
        await new.end()
