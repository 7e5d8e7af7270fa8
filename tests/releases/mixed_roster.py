"""A cluster with one coordinator is upgraded with a hold, rolled back, upgraded again, and grown to three under load.

    .venv/bin/python tests/releases/mixed_roster.py /path/to/a/checkout/of/the/other/release

It gets two more nodes, and `flotta table replicas --all` raises the factors, also of the other release's queues and
locks. Then the first node is lost, with the first coordinator, the only one in the settings of the other services.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
import tempfile
from functools import partial
from pathlib import Path

from flotta import AsyncClient

from tests.harness.cluster.process_cluster import ProcessCluster, until

FIRST = "coordinator-1"
NEW = ("coordinator-2", "coordinator-3")
CHANGE = "/admin/coordinators/change"
HOLD = {"FLOTTA_HOLD_UPGRADE": "true"}


async def start_other(cluster: ProcessCluster, other: Path, *names: str) -> None:
    words = (other / ".venv/bin/python", other / "scripts/local_cluster.py", "start", *names)
    script = await asyncio.create_subprocess_exec(*words, env=cluster.environment, cwd=other)
    assert await script.wait() == 0, cluster.tails()


async def stop(cluster: ProcessCluster, name: str) -> None:
    cluster.kill(name, by=signal.SIGTERM)
    await until(lambda: not cluster.alive(name), f"{name} exits")


async def restart(cluster: ProcessCluster, *names: str, variables: dict[str, str] | None = None) -> None:
    for name in names:
        await stop(cluster, name)
        await cluster.command("start", name, variables=variables)


async def is_node_alive(cluster: ProcessCluster, name: str = "node-1") -> bool:
    _, node = await cluster.admin("GET", f"/admin/nodes/{name}")
    return node.get("status") == "ALIVE"


async def is_node_dead(cluster: ProcessCluster) -> bool:
    _, node = await cluster.admin("GET", "/admin/nodes/node-1")
    return node.get("status") == "DEAD"


async def write(client: AsyncClient, grown: asyncio.Event, done: asyncio.Event) -> int:
    """Any failed call ends the test. New tables need the coordinators while they change."""
    written = 0
    while not done.is_set():
        written += 1
        await client.put(f"key-{written}", "value")
        if written % 100 == 0 and not grown.is_set():
            await client.create_table(f"table-{written}", shards=1, replicas=1)
        await asyncio.sleep(0.01)
    return written


async def upgrade(cluster: ProcessCluster, other: Path, add: dict[str, str]) -> None:
    await start_other(cluster, other)
    await cluster.bootstrap()
    async with AsyncClient(cluster.gateway_address()) as client, client.lock("lock"):
        await client.queue("jobs", str).put("before the upgrade")
    has_roster = (await cluster.admin("GET", "/admin/coordinators"))[0] == 200
    await restart(cluster, FIRST, "admin", variables=HOLD)

    async def is_refused() -> bool:
        status, answer = await cluster.admin("POST", CHANGE, {"add": add})
        return status == 412 and "upgrade node-1, gateway" in answer["message"]

    if not has_roster:
        await until(is_refused, "older services prevent the change")
    await restart(cluster, "node-1", "gateway")
    await until(lambda: is_node_alive(cluster), "the node is back")
    async with AsyncClient(cluster.gateway_address()) as client:
        await client.create_table("while-held", shards=1, replicas=1)
    await stop(cluster, FIRST)
    await start_other(cluster, other, FIRST)
    assert await cluster.map_version()
    print("the coordinator was rolled back")
    await restart(cluster, FIRST)
    await until(lambda: is_node_alive(cluster), "the node is back")


async def grow(cluster: ProcessCluster, add: dict[str, str]) -> None:
    async def has_begun() -> bool:
        return (await cluster.admin("POST", CHANGE, {"add": add}))[0] == 200

    async def has_finished() -> bool:
        _, roster = await cluster.admin("GET", "/admin/coordinators")
        return not roster["changing"] and [member["votes"] for member in roster["coordinators"]] == [True] * 3

    starting = cluster.command("start", *NEW, variables={"N_COORDINATORS": "3"})
    await asyncio.gather(starting, until(has_begun, "the change begins"))
    await until(has_finished, "three coordinators vote")


async def replicate(cluster: ProcessCluster) -> None:
    for _ in NEW:
        node = await cluster.add_node()
        await until(partial(is_node_alive, cluster, node), f"{node} has registered")
    assert {len(shard["replicas"]) for shard in (await cluster.shards()).values()} == {1}
    command = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "flotta", "table", "replicas", "--all", "3", "--wait"),
        *(
            "--admin",
            f"http://127.0.0.1:{cluster.admin_port}",
            "--admin-key-file",
            cluster.folder / "data/admin-api-key",
        ),
    )
    assert await asyncio.wait_for(command.wait(), 300) == 0
    assert {len(shard["replicas"]) for shard in (await cluster.shards()).values()} == {3}


async def has_finished_upgrade(cluster: ProcessCluster) -> bool:
    status, finished = await cluster.admin("POST", "/admin/upgrade/finish")
    return status == 200 and finished["level"] > finished["previous_level"]


async def main(other: Path, folder: Path) -> None:
    cluster = ProcessCluster(folder, coordinators=1, nodes=1, gateways=1, shards=2)
    add = {name: f"127.0.0.1:{cluster.port(name)}" for name in NEW}
    try:
        await upgrade(cluster, other, add)
        async with AsyncClient(cluster.gateway_address()) as client:
            grown = asyncio.Event()
            done = asyncio.Event()
            async with asyncio.TaskGroup() as tasks:
                writer = tasks.create_task(write(client, grown, done))
                await grow(cluster, add)
                grown.set()
                await replicate(cluster)
                await until(partial(has_finished_upgrade, cluster), "the hold has lasted until it is ended")
                cluster.kill(FIRST, "node-1")
                async with client.lock("lock"):
                    assert [job.value for job in await client.queue("jobs", str).peek()] == ["before the upgrade"]
                await until(lambda: is_node_dead(cluster), "the loss is noticed")
                await client.create_table("after-the-loss", shards=1, replicas=1)
                done.set()
            await cluster.command("start", "node-1")
            await until(lambda: is_node_alive(cluster), "the node has found the coordinators")
            await client.create_table("after-the-restart", shards=1, replicas=1)
            await client.table("after-the-restart").put("key", b"value")
            assert len([entry async for entry in client.scan("key-")]) == writer.result()
            assert await cluster.map_version()
        print(f"ok: {writer.result()} writes, none failed or lost")
    except Exception:
        print(cluster.tails())
        raise
    finally:
        await cluster.end()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other", type=Path, help="a built checkout of the other release")
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(parser.parse_args().other.resolve(), Path(temporary)))
