"""Scenarios in which the disk or the clock of a storage node fails."""

from __future__ import annotations

import asyncio
import os
import shutil
from contextlib import ExitStack, asynccontextmanager

from tests.campaigns.monitoring.monitored_cluster import TABLE
from tests.campaigns.monitoring.process_outages import GET, PUT
from tests.harness.cluster.faults import WallClock, fill_except, overwrite, small_disk

MIB = 1 << 20
DISK_MIB = 512


@asynccontextmanager
async def on_small_disk(cluster, free_megabytes, reserve):
    """Runs node-1 on a disk of its own, most of which another file takes."""
    data, aside = cluster.folder / "data" / "node-1", cluster.folder / "aside"
    with ExitStack() as mounts:
        async with cluster.stopped("node-1", FLOTTA_STORAGE_DISK_RESERVE_BYTES=reserve):
            data.rename(aside)
            mounts.enter_context(small_disk(data, DISK_MIB))
            shutil.copytree(aside, data, dirs_exist_ok=True)
            shutil.rmtree(aside)
        yield fill_except(data, free_megabytes * MIB)
        async with cluster.stopped("node-1"):
            shutil.copytree(data, aside)
            mounts.close()
            aside.replace(data)


@asynccontextmanager
async def delayed_syncs(cluster, delay_ms):
    """strace holds each sync of node-1 back."""
    calls = "fsync,fdatasync"
    strace = await asyncio.create_subprocess_exec(
        *("strace", "-f", "-qq", "-o", os.devnull, "-e", f"trace={calls}"),
        *("-e", f"inject={calls}:delay_enter={delay_ms}ms", "-p", str(cluster.processes.pid("node-1"))),
    )
    try:
        yield
    finally:
        strace.kill()
        await strace.wait()


# One process of each kind


async def disk_nearly_full(cluster):
    """The disk of a storage node has 4% free, which is less than its reserve."""
    async with on_small_disk(cluster, 20, "64MiB") as filler:
        yield "FlottaDiskNearlyFull node-1", "FlottaDiskFills node-1", "FlottaNodeRefusesPuts", "FlottaRequestsLimited"
        filler.unlink()
        yield


async def reserve_reached(cluster):
    """A small disk has 30% free, which is less than its reserve."""
    async with on_small_disk(cluster, 160, "200MiB") as filler:
        yield "FlottaNodeRefusesPuts", "FlottaRequestsLimited"
        filler.unlink()
        yield


async def disk_slow(cluster):
    """Each sync takes 350 ms: requests to a named table are slow."""
    async with delayed_syncs(cluster, 350):  # each get starts 200 ms after a put, and waits for the rest of its sync
        yield "FlottaDiskSlow node-1", GET, PUT


async def disk_hangs(cluster):
    """A sync does not return."""
    async with delayed_syncs(cluster, 1_000_000):
        yield "FlottaDiskHangs node-1", "FlottaProcessNotReady node-1", "FlottaRequestsFail", GET, PUT


async def corruption(cluster):
    """A file of a storage node is corrupt."""
    async with cluster.client() as client:
        for number in range(100):
            await client.table(TABLE).put(f"row-{number}", os.urandom(4_000))
    async with cluster.stopped("node-1"):
        file = max((cluster.folder / "data" / "node-1" / "rocks").glob("*.sst"), key=lambda path: path.stat().st_size)
        overwrite(file, file.stat().st_size // 4, bytes(10_000))
    await cluster.flotta("scan", "--count", "--table", TABLE, code=6)
    yield "FlottaDamageFound node-1", "FlottaProblem rows-unreadable"
    await cluster.flotta("table", "drop", TABLE, "--yes")
    await cluster.flotta("table", "create", TABLE)


# Three storage nodes


async def clock_wrong(cluster):
    """The clock of a storage node is an hour ahead."""
    clock = WallClock(cluster.folder)
    await cluster.reconfigure("node-2", **clock.variables())
    clock.set("+1h")
    yield "FlottaClockWrong node-2", "FlottaProblem clock-out-of-bounds"
    await cluster.reconfigure("node-2")
