"""Groups are refused while a node runs a release without them. After an upgrade, older consumers keep the order.

    .venv/bin/python tests/releases/mixed_groups.py /path/to/a/checkout/of/the/other/release

Those consumers are killed, retry, bury and redrive jobs, without knowing of groups. If the other release has groups,
its SDK, worker and nodes also meet jobs that wait for their turn, and its SDK a schedule without overlap.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import tempfile
from pathlib import Path

from flotta import AsyncClient, FlottaError, InvalidArgumentError, Schedule, UpgradeRequiredError

from tests.harness.cluster.process_cluster import ProcessCluster, until
from tests.releases import mixed_groups_client
from tests.releases.mixed_groups_client import BURIED_TURN, QUEUE

EARLIER = ("coordinator-1", "node-1", "gateway")  # are of the other release
HOLD = {"FLOTTA_HOLD_UPGRADE": "true"}  # at every start of this release: the nodes return to the other one at the end
NODES = ("node-1", "node-2", "node-3")
EVERY_SECOND = "* * * * * *"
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
        if await client.table("queues").count("!q{"):
            raise RuntimeError("a refused job has left rows")


async def upgrade(cluster: ProcessCluster, client: AsyncClient) -> None:
    for name in EARLIER:
        cluster.kill(name)
    await cluster.command("start", variables=HOLD)

    async def is_upgraded() -> bool:
        try:
            await client.queue("probe").schedule("probe", "@yearly", "", overlap=False)
        except UpgradeRequiredError:
            return False
        return True

    await until(is_upgraded, "all nodes report this release")


async def run_jobs(client: AsyncClient, address: str, python: Path) -> None:
    queue = client.queue(QUEUE, list, attempts_max=100)
    for group in range(GROUPS):
        await queue.put_many([[group, turn] for turn in range(TURNS)], group=f"group-{group}")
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


async def check_schedules_before_upgrade(client: AsyncClient, other: Path) -> None:
    ticks = client.queue("ticks", str)
    await ticks.set_schedules([Schedule("pulse", EVERY_SECOND, ""), Schedule("old", "@yearly", "")])
    await until(ticks.peek, "a declared set ticks")
    if "no_overlap" in (other / "proto/flotta/schedules.proto").read_text():
        return
    try:
        await ticks.schedule("pulse", EVERY_SECOND, "", overlap=False)
    except UpgradeRequiredError as refusal:
        print(f"refused: {refusal}", flush=True)
    else:
        raise RuntimeError("a schedule without overlap was accepted beside an older node")


async def leave_turns(client: AsyncClient) -> None:
    """Afterwards the jobs a1 and b1 wait for their turns, and a2 and b2 are blocked."""
    queue = client.queue("turns", str)
    for group in "ab":
        await queue.put_many([f"{group}{number}" for number in range(3)], group=group)
    await queue.put("plain")
    async with queue.consume() as consumer:
        for _ in range(3):
            await consumer.ack(await consumer.take())
    if await client.table("queues").count("!q{turns}w/") != 2:
        raise RuntimeError("the groups do not wait for their turns")


async def check_turns(cluster: ProcessCluster, client: AsyncClient, other: Path) -> None:
    environment = os.environ | {"MIXED_GATEWAY": cluster.gateway_address(2)}
    ticks = client.queue("ticks", str)

    async def has_skipped() -> bool:
        return (await ticks.schedules())[0].skipped_ms > 0

    async def drain(expected: bytes, leader: str) -> None:
        await run_program(environment, other / ".venv/bin/flotta", "worker", "mixed_ranks_client", "--burst")
        order = (await client.get("order")).value.split()
        await client.delete("order")
        if sorted(order, key=lambda name: name[:1]) != expected.split():
            raise RuntimeError(f"the worker has run {order}")
        print(f"a worker of the other release ran {order} under a leader of {leader}", flush=True)

    await ticks.set_schedules([Schedule("pulse", EVERY_SECOND, "", overlap=False)])
    await until(has_skipped, "a tick is skipped")
    await leave_turns(client)
    await run_program(environment, other / ".venv/bin/python", "mixed_ranks_client.py")
    await drain(b"a2 b1 b2", "this release")
    await leave_turns(client)
    for name in NODES:
        cluster.kill(name)
    await start_other(cluster, other, NODES)
    await drain(b"a1 a2 b1 b2", "its own")


async def run_program(environment: dict[str, str], *words: str | Path) -> None:
    process = await asyncio.create_subprocess_exec(*words, env=environment, cwd=Path(__file__).parent)
    try:
        if await asyncio.wait_for(process.wait(), DRAIN_S):
            raise RuntimeError(f"{words} has failed")
    finally:
        if process.returncode is None:
            process.kill()


async def start_other(cluster: ProcessCluster, other: Path, names: tuple[str, ...]) -> None:
    script = other / "scripts/local_cluster.py"
    await run_program(cluster.environment, other / ".venv/bin/python", script, "start", *names)


async def run(folder: Path, other: Path) -> None:
    cluster = ProcessCluster(folder, coordinators=1, shards=1)
    python = other / ".venv/bin/python"
    try:
        await start_other(cluster, other, EARLIER)
        await cluster.command("start", variables=HOLD)
        await cluster.command("bootstrap")
        address = cluster.gateway_address(2)
        async with AsyncClient(address, timeout_ms=60_000) as client:
            await client.create_table("queues", tags=True)
            has_groups = (other / "proto/flotta/job_groups.proto").exists()
            if has_groups:
                await check_schedules_before_upgrade(client, other)
            else:
                await require_refusal(cluster.gateway_address(1), InvalidArgumentError)
                await require_refusal(address, UpgradeRequiredError)
            await upgrade(cluster, client)
            await run_jobs(client, address, python)
            await check_order(client)
            if has_groups:
                await check_turns(cluster, client, other)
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
