"""Real processes on small file systems, without an operator."""

import asyncio
import os
import shutil
from contextlib import ExitStack
from itertools import count

import flotta
import pytest
from flotta_storage.disk.ballast import BALLAST_FILE

from tests.harness.cluster.faults import fill, fill_except, resize, small_disk
from tests.harness.cluster.process_cluster import replicas_equal, running, until

pytestmark = pytest.mark.system
NODES = ["node-1", "node-2", "node-3"]
VALUE_BYTES = 100_000


async def refusal_of_put(table, key, **options) -> str:
    try:
        await table.put(key, os.urandom(VALUE_BYTES), **options)
    except flotta.RateLimitedError as error:
        return str(error)
    return ""


async def until_puts_resume(table) -> None:
    async def accepted() -> bool:
        return not any(await asyncio.gather(*(refusal_of_put(table, f"probe-{number}") for number in range(8))))

    await until(accepted, "puts are accepted", 150)


async def test_puts_resume_after_expiry_frees_the_disks(tmp_path):
    settings = {
        "FLOTTA_COORDINATOR_SHARD_BYTES": "4MiB",
        "FLOTTA_COORDINATOR_SHARDS_MAX": "2",
        "FLOTTA_COORDINATOR_GROW_AFTER_MS": "1000",
        "FLOTTA_COORDINATOR_SETTLE_MS": "1000",
        "FLOTTA_TEST_STORAGE_REPORT_MS": "1000",
    }
    with ExitStack() as disks:
        for node in NODES:
            disks.enter_context(small_disk(tmp_path / "data" / node, megabytes=320))
        async with (
            running(tmp_path, coordinators=1, shards=1, gateways=1, settings=settings) as cluster,
            flotta.AsyncClient(cluster.gateway_address()) as client,
        ):
            await client.create_table("events", grow=True)
            table = client.table("events")
            kept = {f"kept-{number}": os.urandom(VALUE_BYTES) for number in range(60)}
            for key, value in kept.items():
                await table.put(key, value)

            async def has_grown() -> bool:
                return (await client.tables())[-1].shards > 1

            await until(has_grown, "the table has split")
            for batch in count():
                assert batch < 2_000, "the disks never filled up"
                puts = (refusal_of_put(table, f"{batch}-{number}", ttl_ms=15_000) for number in range(8))
                if refusal := max(await asyncio.gather(*puts)):
                    break
            assert "the disk is nearly full" in refusal and "of 320MiB free" in refusal
            await until_puts_resume(table)

            async def all_recovered() -> bool:
                return "disk-nearly-full" not in str(await cluster.admin("GET", "/admin/nodes"))

            await until(all_recovered, "no disk is full", 150)
            assert {key: (await table.get(key)).value for key in kept} == kept
            assert all(map(cluster.alive, cluster.members()))


async def test_full_follower_keeps_running_while_puts_continue(tmp_path):
    disk = tmp_path / "data" / "node-3"
    with small_disk(disk, megabytes=320):
        async with (
            running(tmp_path, coordinators=1, shards=1, gateways=1) as cluster,
            flotta.AsyncClient(cluster.gateway_address()) as client,
        ):
            filler = fill_except(disk, 50 << 20)  # the reserve is 160 MiB

            async def is_nearly_full_follower() -> bool:
                is_reported = "disk-nearly-full" in str(await cluster.admin("GET", "/admin/nodes"))
                return is_reported and (await cluster.shards())["shard-0"]["leader"] != "node-3"

            await until(is_nearly_full_follower, "node-3 is a nearly full follower")
            await until_puts_resume(client)

            async def is_restart_refused() -> bool:
                return "nearly full on node-3" in str(await cluster.admin("GET", "/admin/may-restart/node-1"))

            await until(is_restart_refused, "node-1 must not restart")
            for number in range(800):  # 80 MB
                await client.put(str(number), os.urandom(VALUE_BYTES), timeout_ms=30_000)
            assert cluster.alive("node-3"), cluster.log("node-3")[-500:]
            assert "replicas here get no writes" in str(await cluster.admin("GET", "/admin/nodes"))
            filler.unlink()
            resize(disk, megabytes=1_200)
            await replicas_equal(cluster)
            assert all(map(cluster.alive, cluster.members()))


async def test_node_restarts_on_a_completely_full_disk(tmp_path):
    disk = tmp_path / "data" / "node-1"

    async def has_ballast() -> bool:
        return (disk / BALLAST_FILE).exists()

    with small_disk(disk, megabytes=320):
        async with (
            running(tmp_path, coordinators=1, nodes=1, shards=1, gateways=1) as cluster,
            flotta.AsyncClient(cluster.gateway_address()) as client,
        ):
            rows = {str(number): os.urandom(VALUE_BYTES) for number in range(300)}
            for key, value in rows.items():
                await client.put(key, value)
            await until(has_ballast, "the ballast file exists")
            cluster.kill("node-1")
            filler = fill(disk)
            assert shutil.disk_usage(disk).free == 0
            await cluster.command("start", "node-1")
            for key, value in rows.items():
                assert (await client.get(key, timeout_ms=30_000)).value == value
                await client.delete(key)
            assert await client.get("0") is None
            assert "the disk is nearly full" in await refusal_of_put(client, "new", timeout_ms=1_000)
            assert not await has_ballast()
            filler.unlink()
            await until_puts_resume(client)
            await until(has_ballast, "the ballast file is back")
