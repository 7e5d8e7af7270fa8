"""Full disks in a cluster of two releases: a leader must refuse puts while no quorum of its shard has space.

    .venv/bin/python tests/releases/mixed_full_disk.py /path/to/a/checkout/of/the/other/release

It needs root, to mount small disks. The shard has one follower of each release, and its leader refuses puts only if it
understands the reports of both. The leader and the coordinator, which forwards the reports, run each release in turn.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import grpc.aio
from flotta.command_line.admin_api import AdminApi
from flotta_proto.kvdb.gateway_pb2 import DeleteRequest, PutRequest, Status
from flotta_proto.kvdb.gateway_pb2_grpc import KvGatewayStub
from flotta_runtime.tls.process_tls import TlsFiles

from tests.harness.cluster.faults import fill_except, small_disk
from tests.harness.cluster.other_release import start_other_release
from tests.harness.cluster.process_cluster import ProcessCluster, until

LEADER = "node-1"
OLD_FOLLOWER = "node-2"
NEW_FOLLOWER = "node-3"
FOLLOWERS = (OLD_FOLLOWER, NEW_FOLLOWER)
DISK_MEGABYTES = 192
LEFT_BYTES = 64 << 20  # less than the reserve, which is half of so small a disk
CALL_TIMEOUT_S = 10


async def upgrade_leader(cluster: ProcessCluster) -> None:
    cluster.kill(LEADER, by=signal.SIGTERM)
    await cluster.command("start", LEADER)


async def choose_leader(cluster: ProcessCluster) -> None:
    key = (cluster.folder / "data" / "admin-api-key").read_text().strip()
    admin = AdminApi(f"http://127.0.0.1:{cluster.admin_port}", key, 10_000, TlsFiles())
    await asyncio.to_thread(admin.post, "admin", "shards", "shard-0", "leader", text=LEADER)

    async def is_leading() -> bool:
        shards = await cluster.shards()
        return bool(shards["shard-0"]["leader"] == LEADER)

    await until(is_leading, f"{LEADER} leads the shard")


async def check_guard(cluster: ProcessCluster, gateway: KvGatewayStub) -> None:
    async def put() -> Status:
        response = await gateway.Put(PutRequest(key=b"key", value=b"value"), timeout=CALL_TIMEOUT_S)
        return response.status

    async def accepts_puts() -> bool:
        return (await put()).code == Status.OK

    async def refuses_puts() -> bool:
        status = await put()
        return status.code == Status.RATE_LIMITED and f"nearly full on {', '.join(FOLLOWERS)}" in status.message

    await choose_leader(cluster)
    for freed in FOLLOWERS:
        await until(accepts_puts, "puts are accepted")
        fillers = {name: fill_except(cluster.folder / "data" / name, LEFT_BYTES) for name in FOLLOWERS}
        await until(refuses_puts, "the leader refuses puts, and names both followers")
        deleted = await gateway.Delete(DeleteRequest(key=b"key"), timeout=CALL_TIMEOUT_S)
        if deleted.status.code != Status.OK:
            raise RuntimeError(f"a delete was refused: {deleted.status.message}")
        fillers.pop(freed).unlink()
        await until(accepts_puts, f"puts are accepted once {freed} has space")
        for filler in fillers.values():
            filler.unlink()


async def run(folder: Path, other: Path, coordinator_release: str) -> None:
    cluster = ProcessCluster(folder, coordinators=1, shards=1, gateways=1)
    with ExitStack() as disks:
        for name in FOLLOWERS:
            disks.enter_context(small_disk(folder / "data" / name, DISK_MEGABYTES))
        try:
            if coordinator_release == "other":
                await start_other_release(cluster, other, "coordinator-1")
            else:
                await cluster.command("start", "coordinator-1")
            await start_other_release(cluster, other, LEADER, OLD_FOLLOWER)
            await cluster.command("start")
            await cluster.command("bootstrap")
            async with grpc.aio.insecure_channel(cluster.gateway_address(1)) as channel:
                gateway = KvGatewayStub(channel)
                await check_guard(cluster, gateway)
                print(f"coordinator of {coordinator_release} release, leader of other release: passed", flush=True)
                await upgrade_leader(cluster)
                await check_guard(cluster, gateway)
                print(f"coordinator of {coordinator_release} release, leader of this release: passed", flush=True)
        except BaseException:
            print(cluster.tails())
            raise
        finally:
            await cluster.end()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    other = parser.parse_args().other.resolve()
    for coordinator_release in ("other", "this"):
        with tempfile.TemporaryDirectory() as folder:
            asyncio.run(run(Path(folder), other, coordinator_release))
    return 0


if __name__ == "__main__":
    sys.exit(main())
