"""Transactions that query an index, on a cluster with a release that lacks them: they are refused, and others commit.

    .venv/bin/python tests/releases/mixed_queries.py /path/to/a/checkout/of/the/other/release

One node and one gateway are of the other release. Nodes of each release lead in turn. Once that node is upgraded, the
same clients can book a room, but not through the old gateway.

If the other release has such transactions, but without `AnyOf` and queries after writes, those are tested instead. So
are `AnyOf`, offsets and limits of counts outside transactions. If it has these too, each must give the right result.

Cursors must work with nodes of either release. A gateway without them must refuse them.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Collection
from itertools import count, product
from pathlib import Path
from typing import Any

from flotta import AnyOf, AsyncClient, AsyncTransaction, IndexField, InvalidArgumentError, PreconditionFailedError
from flotta.command_line.admin_api import AdminApi
from flotta_runtime.tls.process_tls import TlsFiles

from tests.harness.cluster.process_cluster import ProcessCluster, check_agrees, until

OLD_NODE = "node-1"
EARLIER = (OLD_NODE, "gateway")  # are of the other release
SHARDS = {"small": 1, "wide": 2}
TIMEOUT_MS = 30_000
REFUSALS = (InvalidArgumentError, PreconditionFailedError)
# A read of the rooms 0, 1 and 2, and the number of rows that it finds.
OPTIONS = {
    "any of": (lambda t: t.index("by_room").scan(AnyOf([0, 2])), 2),
    "after a put": (lambda t: t.put("9", {"room": 9}) or t.index("by_room").count(9), 1),
    "after a delete": (lambda t: t.delete("0") or t.index("by_room").scan(), 2),
    "count with a limit": (lambda t: t.index("by_room").count(limit=2), 2),
    "query with an offset": (lambda t: t.index("by_room").scan(offset=2, limit=2), 1),
    "scan with an offset": (lambda t: t.scan(offset=2), 1),
}
# The same outside a transaction, of a table or of its snapshot.
PLAIN_OPTIONS = {
    "any of": (lambda rows: count_entries(rows.index("by_room").scan(AnyOf([0, 2]))), 2),
    "count of any of": (lambda rows: rows.index("by_room").count(AnyOf([0, 2])), 2),
    "count of an index with a limit": (lambda rows: rows.index("by_room").count(limit=2), 2),
    "count of keys with a limit": (lambda rows: rows.count(limit=2), 2),
    "query with a large offset": (lambda rows: count_entries(rows.index("by_room").scan(offset=1_000)), 0),
    "scan with a large offset": (lambda rows: count_entries(rows.scan(offset=1_000)), 0),
}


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


async def check_without_queries(cluster: ProcessCluster, via_old: AsyncClient, via_new: AsyncClient) -> None:
    bookings = Bookings()
    for leader, situation in ((OLD_NODE, "an old leader"), ("node-2", "an old follower")):
        await move_leaders(cluster, leader)
        await bookings.expect_refusals(via_new, situation)
    await upgrade_node(cluster, bookings, via_new)
    await bookings.expect_refusals(via_old, "an old gateway")
    await bookings.check_rows(via_new)
    print("queries in transactions were refused until the upgrade, and other transactions committed")


async def check_without_options(cluster: ProcessCluster, via_old: AsyncClient, via_new: AsyncClient) -> None:
    await move_leaders(cluster, OLD_NODE)
    await check_plain_options(via_new, "an old leader", are_refused=True)
    await check_options(via_new, "an old leader", refused={"any of"})
    await move_leaders(cluster, "node-2")
    await check_plain_options(via_new, "an old follower", are_refused=False)
    await check_options(via_new, "an old follower", refused=())
    await check_plain_options(via_old, "an old gateway", are_refused=True)
    await check_options(via_old, "an old gateway", refused={"any of", "after a put", "after a delete"})
    print("each option of a query was refused, or gave the right result")


async def check_with_options(cluster: ProcessCluster, via_old: AsyncClient, via_new: AsyncClient) -> None:
    for leader, node in ((OLD_NODE, "an old leader"), ("node-2", "a new leader")):
        await move_leaders(cluster, leader)
        for client, gateway in ((via_old, "an old gateway"), (via_new, "a new gateway")):
            await check_plain_options(client, f"{node}, {gateway}", are_refused=False)
            await check_options(client, f"{node}, {gateway}", refused=())
    print("each option of a query gave the right result")


async def check_options(client: AsyncClient, situation: str, refused: Collection[str]) -> None:
    table = client.table("wide", dict)
    for option, (read, expected) in OPTIONS.items():
        await table.delete_range(everything=True)
        await table.put_many({str(room): {"room": room} for room in range(3)})

        async def store_count(t: AsyncTransaction[Any], read: Any = read) -> None:
            result = await read(t)
            t.put("result", {"rows": result if isinstance(result, int) else len(result)})

        try:
            await table.transact(store_count)
        except REFUSALS as refusal:
            print(f"{situation}, {option}: {refusal}", flush=True)
            if "upgrade" not in str(refusal) or await table.count() != 3:
                raise
        stored = await table.get("result")
        if (stored and stored.value) != (None if option in refused else {"rows": expected}):
            raise RuntimeError(f"{situation}, {option}: the result is {stored}")


async def count_entries(scan: Any) -> int:
    return len([entry async for entry in scan])


async def check_plain_options(client: AsyncClient, situation: str, *, are_refused: bool) -> None:
    messages = set()
    for name in SHARDS:
        table = client.table(name, dict)
        await table.delete_range(everything=True)
        await table.put_many({str(room): {"room": room} for room in range(3)})
        if (total := await table.index("by_room").count()) != 3:
            raise RuntimeError(f"{situation}: a count of {name} without options is {total}")
        async with table.snapshot() as view:
            for rows, (option, (read, expected)) in product((table, view), PLAIN_OPTIONS.items()):
                try:
                    result = await read(rows)
                except REFUSALS as refusal:
                    if not are_refused or "AnyOf, offsets" not in str(refusal):
                        raise
                    messages.add(f"{type(refusal).__name__}: {refusal}")
                    continue
                if are_refused or result != expected:
                    raise RuntimeError(f"{situation}, {option} of {name}: the result is {result}")
    for message in sorted(messages):
        print(f"{situation}: {message}", flush=True)


async def check_cursors(client: AsyncClient, situation: str, *, are_refused: bool) -> None:
    messages = set()
    for name in SHARDS:
        table = client.table(name, dict)
        await table.put_many({str(room): {"room": room} for room in range(3)})
        async with table.snapshot() as view:
            for scan in (table.scan(), view.scan(), table.index("by_room").scan(), view.index("by_room").scan()):
                try:
                    first = await scan.page(2)
                except InvalidArgumentError as refusal:
                    if not are_refused or "does not support cursors; upgrade it" not in str(refusal):
                        raise
                    messages.add(str(refusal))
                    continue
                last = await scan.page(2, after=first.next)
                middle = await scan.page(1, before=last.previous)
                rooms = [[int(entry.key) for entry in page.entries] for page in (first, last, middle)]
                if are_refused or rooms != [[0, 1], [2], [1]]:
                    raise RuntimeError(f"{situation}: the pages of {scan} are {rooms}")
        await table.delete_range(everything=True)
    print(f"{situation}: {', '.join(messages) or 'cursors gave the right pages'}", flush=True)


async def run(folder: Path, other: Path, check: Callable[..., Awaitable[None]]) -> None:
    has_cursors = has_attribute(other, "flotta", "CursorPage")
    cluster = ProcessCluster(folder, coordinators=1, shards=1)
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
            await move_leaders(cluster, OLD_NODE)
            await check_cursors(via_new, "an old leader", are_refused=False)
            await check_cursors(via_old, "an old gateway", are_refused=not has_cursors)
            await check(cluster, via_old, via_new)
        await check_agrees(cluster)
    finally:
        await cluster.end()


def has_attribute(other: Path, owner: str, name: str) -> bool:
    program = f"import flotta; print(hasattr({owner}, {name!r}))"
    return subprocess.check_output([other / ".venv/bin/python", "-c", program], text=True).strip() == "True"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the other release")
    other = parser.parse_args().other.resolve()
    if not (other / "proto/flotta/indexes.proto").exists():
        print("the other release has no indexes")
        return
    if has_attribute(other, "flotta", "AnyOf"):
        check = check_with_options
    elif has_attribute(other, "flotta.Transaction", "index"):
        check = check_without_options
    else:
        check = check_without_queries
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(run(Path(folder), other, check))


if __name__ == "__main__":
    main()
