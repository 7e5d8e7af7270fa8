"""A node's event loop hangs in the kernel, as in a read from a dead disk, while its Raft log still works."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import httpx
from flotta.command_line.overview import gather

from tests.harness.cluster.load import Load, acks_grow, key_of_each_shard, under_load
from tests.harness.cluster.process_cluster import running, until

SHARDS = 3
HTTP_PORT_OFFSET = 10_000
# posix_spawn waits in state D, like disk I/O, until the child has opened the FIFO. That needs no root.
HANG_ON_SIGNAL = """
import os, signal
opening = (os.POSIX_SPAWN_OPEN, 0, {fifo!r}, os.O_RDONLY, 0)
signal.signal(signal.SIGUSR1, lambda *_: os.posix_spawnp("true", ["true"], os.environ, file_actions=[opening]))
"""


async def test_hanging_node_loses_its_leaders_and_is_reported(tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    (tmp_path / "sitecustomize.py").write_text(HANG_ON_SIGNAL.format(fifo=str(fifo)))
    variables = {"node-1": {"PYTHONPATH": str(tmp_path)}}
    settings = {"FLOTTA_COORDINATOR_SETTLE_MS": "1000", "FLOTTA_TEST_COORDINATOR_DEAD_AFTER_MS": "4000"}
    async with running(
        tmp_path, coordinators=1, shards=SHARDS, gateways=1, variables=variables, settings=settings
    ) as cluster:
        port = cluster.port("coordinator-1")

        async def leads() -> bool:
            return any(shard["leader"] == "node-1" for shard in (await cluster.shards()).values())

        async def leads_nothing() -> bool:
            return not await leads()

        async def is_dead() -> bool:
            _, node = await cluster.admin("GET", "/admin/nodes/node-1")
            return node["status"] == "DEAD"

        async def alert_can_fire() -> bool:
            async with httpx.AsyncClient(trust_env=False) as web:
                metrics = await web.get(f"http://127.0.0.1:{port + HTTP_PORT_OFFSET}/metrics")
            return 'flotta_coordinator_problems{kind="disk-hangs"} 1' in metrics.text

        async def has_recovered() -> bool:
            return "the event loop was blocked" in cluster.log("node-1") and not await alert_can_fire()

        await until(leads, "node-1 leads a shard")
        load = Load([cluster.gateway_address()], key_of_each_shard("key", SHARDS))
        os.kill(cluster.pid("node-1"), signal.SIGUSR1)
        try:
            await until(alert_can_fire, "the coordinator reports the disk")
            async with under_load(load):
                await acks_grow(load, load.keys)
            await load.verify(cluster.gateway_address())
            await until(leads_nothing, "the map has the new leaders")
            await until(is_dead, "node-1 is DEAD, so that the command line probes it, too")
            problems = "\n".join((await gather([], [f"127.0.0.1:{port}"], 30_000)).problems)
        finally:
            os.close(os.open(fifo, os.O_RDWR))
        assert problems.count("node node-1 is blocked because its disk hangs") == 1
        assert "network" not in problems and "restart" not in problems
        await until(has_recovered, "node-1 runs again")
