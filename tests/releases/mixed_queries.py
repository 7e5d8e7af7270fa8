"""Transactions that query an index, on a cluster with a release that lacks them: they are refused, and others commit.

    .venv/bin/python tests/releases/mixed_queries.py /path/to/a/checkout/of/the/other/release

One node and one gateway are of the other release. Nodes of each release lead in turn. Once that node is upgraded, the
same clients can book a room, but not through the old gateway.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import tempfile
from itertools import count
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[1] / "harness"))
sys.path.append(str(Path(__file__).parents[2]))

from flotta import AsyncClient, AsyncTransaction, IndexField, InvalidArgumentError, PreconditionFailedError
from flotta.command_line.admin_api import AdminApi
from flotta_runtime.tls.process_tls import TlsFiles
from process_cluster import ProcessCluster, check_agrees, until

OLD_NODE = "node-1"
EARLIER = (OLD_NODE, "gateway")  # are of the other release
SHARDS = {"small": 1, "wide": 2}
TIMEOUT_MS = 30_000
REFUSALS = (InvalidArgumentError, PreconditionFailedError)


class Bookings:
    """Each call is for another room."""

    def __init__(self) -> None:
        self._rooms = count()
        self.booked: dict[str, set[int]] = {table: set() for table in SHARDS}

    async def book(self, client: AsyncClient, queried: str, written: str) -> None:
        room = next(self._rooms)

        async def book(t: AsyncTransaction[Any]) -> None:
            if await t.index("by_room").count(room) == 0:
                t.table(written, dict).put(str(room), {"room": room})

        await client.table(queried).transact(book)
        self.booked[written].add(room)

    async def book_by_key(self, client: AsyncClient) -> None:
        room = next(self._rooms)

        async def book(t: AsyncTransaction[Any]) -> None:
            for table in SHARDS:
                if await t.table(table).get(str(room)) is None:
                    t.table(table, dict).put(str(room), {"room": room})

        await client.transact(book)
        for rooms in self.booked.values():
            rooms.add(room)

    async def expect_refusals(self, client: AsyncClient, situation: str) -> None:
        """After each refusal, a transaction without a query must commit, so no lock was left behind."""
        messages = set()
        for queried in SHARDS:
            for written in SHARDS:
                try:
                    await self.book(client, queried, written)
                except REFUSALS as refusal:
                    messages.add(f"{type(refusal).__name__}: {refusal}")
                else:
                    raise RuntimeError(f"{situation}: a query of {queried} was committed")
                await self.book_by_key(client)
        for message in sorted(messages):
            if "queries in transactions" not in message or "upgrade" not in message:
                raise RuntimeError(f"{situation}: the refusal does not name its cause: {message}")
            print(f"{situation}: {message}", flush=True)

    async def check_rows(self, client: AsyncClient) -> None:
        for table, rooms in self.booked.items():
            stored = {int(entry.key) async for entry in client.table(table).index("by_room").scan()}
            if stored != rooms:
                raise RuntimeError(f"{table} has the rooms {stored}, but {rooms} were booked")


async def move_leaders(cluster: ProcessCluster, node: str) -> None:
    key = (cluster.folder / "data" / "admin-api-key").read_text().strip()
    admin = AdminApi(f"http://127.0.0.1:{cluster.admin_port}", key, 10_000, TlsFiles())

    async def leads_all() -> bool:
        tables = [(await cluster.admin("GET", f"/admin/tables/{table}"))[1] for table in SHARDS]
        others = [shard["id"] for table in tables for shard in table["shards"] if shard["leader"] != node]
        for shard in others:
            await asyncio.to_thread(admin.post, "admin", "shards", shard, "leader", text=node)
        return not others

    await until(leads_all, f"{node} leads all shards")


async def upgrade_node(cluster: ProcessCluster, bookings: Bookings, client: AsyncClient) -> None:
    cluster.kill(OLD_NODE)
    await cluster.command("start", OLD_NODE)

    async def all_commit() -> bool:
        try:
            for queried in SHARDS:
                for written in SHARDS:
                    await bookings.book(client, queried, written)
        except REFUSALS:  # until the leaders learn the node's new level
            return False
        return True

    await until(all_commit, "queries are committed")


async def run(folder: Path, other: Path) -> None:
    cluster = ProcessCluster(folder, coordinators=1, shards=1)
    bookings = Bookings()
    try:
        words = (other / ".venv/bin/python", other / "scripts/local_cluster.py", "start", *EARLIER)
        starting = await asyncio.create_subprocess_exec(*words, env=cluster.environment)
        if await starting.wait():
            raise RuntimeError("the other release does not start")
        await cluster.command("start")
        await cluster.command("bootstrap")
        async with (
            AsyncClient(cluster.gateway_address(1), timeout_ms=TIMEOUT_MS) as via_old,
            AsyncClient(cluster.gateway_address(2), timeout_ms=TIMEOUT_MS) as via_new,
        ):
            for table, shards in SHARDS.items():
                await via_new.create_table(table, shards=shards)
                await via_new.table(table).create_index("by_room", [IndexField("room", int)])
            for leader, situation in ((OLD_NODE, "an old leader"), ("node-2", "an old follower")):
                await move_leaders(cluster, leader)
                await bookings.expect_refusals(via_new, situation)
            await upgrade_node(cluster, bookings, via_new)
            await bookings.expect_refusals(via_old, "an old gateway")
            await bookings.check_rows(via_new)
        await check_agrees(cluster)
        print("queries in transactions were refused until the upgrade, and other transactions committed")
    finally:
        await cluster.end()


def has_queries(other: Path) -> bool:
    program = "import flotta; print(hasattr(flotta.Transaction, 'index'))"
    return subprocess.check_output([other / ".venv/bin/python", "-c", program], text=True).strip() == "True"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    other = parser.parse_args().other.resolve()
    if has_queries(other) or not (other / "proto/flotta/indexes.proto").exists():
        print("the other release has queries in transactions, or no indexes")
        return
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(run(Path(folder), other))


if __name__ == "__main__":
    main()
