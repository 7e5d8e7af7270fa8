"""Groups are refused while a node runs another release. After the upgrade, its consumers keep their order.

    .venv/bin/python tests/releases/mixed_groups.py /path/to/a/checkout/of/the/other/release

Those consumers are killed, retry, bury and redrive jobs, without knowing of groups.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "harness"))
sys.path.append(str(Path(__file__).parents[2]))

import mixed_groups_client
from flotta import AsyncClient, FlottaError, InvalidArgumentError, UpgradeRequiredError
from mixed_groups_client import BURIED_TURN, QUEUE
from process_cluster import ProcessCluster, until

EARLIER = ("node-1", "gateway")  # are of the other release
GROUPS = 20
TURNS = 10
CONSUMERS = 3
DRAIN_S = 120


async def require_refusal(address: str, error: type[FlottaError]) -> None:
    async with AsyncClient(address, timeout_ms=60_000) as client:
        try:
            await client.queue(QUEUE).put("refused", group="a")
        except error as refusal:
            print(f"refused: {refusal}", flush=True)
        else:
            raise RuntimeError(f"{address} has accepted a job with a group")
        if await client.table("queues").count():
            raise RuntimeError("a refused job has left rows")


async def upgrade(cluster: ProcessCluster, client: AsyncClient) -> None:
    for name in EARLIER:
        cluster.kill(name)
    await cluster.command("start")

    async def accepts_groups() -> bool:
        try:
            await client.queue("probe").put("", group="a")
        except UpgradeRequiredError:
            return False
        return True

    await until(accepts_groups, "all nodes know groups")


async def run_jobs(client: AsyncClient, address: str, python: Path) -> None:
    queue = client.queue(QUEUE, list, attempts_max=100)
    for turn in range(TURNS):
        await asyncio.gather(*(queue.put([group, turn], group=f"group-{group}") for group in range(GROUPS)))
    roles = ["abandon", *["consume"] * CONSUMERS]
    processes: list[asyncio.subprocess.Process] = []

    async def is_done() -> bool:
        if any(process.returncode for process in processes):
            raise RuntimeError("a consumer has failed")
        return not [row async for row in client.table("queues").scan(f"!q{{{QUEUE}}}") if b"}c/" not in row.key]

    try:
        for role in roles:
            processes.append(await asyncio.create_subprocess_exec(python, mixed_groups_client.__file__, role, address))
            if role == "abandon":
                await processes[-1].wait()
        await until(is_done, "no row of a job or group is left", DRAIN_S)
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
            await process.wait()


async def check_order(client: AsyncClient) -> None:
    """A job that was dead may run later."""
    effects = {row.key: list(map(int, row.value.split())) async for row in client.scan("turns/")}
    for key, turns in effects.items():
        never_dead = [turn for turn in turns if turn != BURIED_TURN]
        if sorted(turns) != list(range(TURNS)) or never_dead != sorted(never_dead):
            raise RuntimeError(f"{key!r} has the order {turns}")
    if len(effects) != GROUPS:
        raise RuntimeError(f"only {len(effects)} groups have run")
    print(f"consumers of the other release ran {GROUPS} groups of {TURNS} jobs in order", flush=True)


async def run(folder: Path, other: Path) -> None:
    cluster = ProcessCluster(folder, coordinators=1, shards=1)
    python = other / ".venv/bin/python"
    try:
        words = (python, other / "scripts/local_cluster.py", "start", *EARLIER)
        starting = await asyncio.create_subprocess_exec(*words, env=cluster.environment)
        if await starting.wait():
            raise RuntimeError("the other release does not start")
        await cluster.command("start")
        await cluster.command("bootstrap")
        address = cluster.gateway_address(2)
        async with AsyncClient(address, timeout_ms=60_000) as client:
            await client.create_table("queues", tags=True)
            if not (other / "proto/flotta/job_groups.proto").exists():
                await require_refusal(cluster.gateway_address(1), InvalidArgumentError)
                await require_refusal(address, UpgradeRequiredError)
            await upgrade(cluster, client)
            await run_jobs(client, address, python)
            await check_order(client)
    finally:
        await cluster.end()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    other = parser.parse_args().other.resolve()
    if not (other / "proto/flotta/queues.proto").exists():
        print("the other release has no queues")
        return
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(run(Path(folder), other))


if __name__ == "__main__":
    main()
