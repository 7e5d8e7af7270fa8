"""What can go wrong between a mirror and its source, on whole clusters: Rome, and Paris, which mirrors it.

No row is lost that only the mirror still has, and the mirror resumes as soon as it can.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import grpc.aio
import pytest
from flotta import AsyncClient, OutcomeUnknownError, PreconditionFailedError, UnavailableError
from flotta_cluster.shard_map import ShardMap
from flotta_gateway.app import Gateway
from flotta_gateway.app import start as start_gateway
from flotta_gateway.mirrors import gone_sources
from flotta_gateway.mirrors.mirror_commands import MirrorCommands
from flotta_gateway.mirrors.replication import idle_waits, shard_copier
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta import access_pb2
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.flotta.mirror_pb2 import SourceTable
from flotta_runtime.process import disk_watch
from flotta_runtime.process.disk_space import DiskSpace
from flotta_runtime.security.credentials import digest_of
from flotta_runtime.security.method_access import token_metadata

from tests.harness.cluster.whole_cluster import ANY, SHARED, WholeCluster, running
from tests.harness.mirrors import two_sites
from tests.harness.waiting import until
from tests.integration.mirrors.mirror_pairs import (
    Sites,
    address_of,
    begin,
    mirrors_of,
    put_in_namespace,
    rows_of,
    same,
    statuses,
)

GIB = 1 << 30


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[Sites]:
    """Both are unwritten. Paris mirrors Rome as soon as `begin` is called."""
    backups = tmp_path / "backups"
    async with (
        running(tmp_path / "rome", nodes=1, backup_dir=backups) as rome,
        running(tmp_path / "paris", nodes=1, backup_dir=None) as paris,
    ):
        for site in (rome, paris):
            await site.create(1, 1)
        yield rome, paris


@asynccontextmanager
async def mirroring(here: WholeCluster, there: WholeCluster) -> AsyncIterator[Gateway]:
    """A further gateway `here`, which mirrors the other cluster."""
    settings = {**SHARED, "listen": ANY, "http_listen": ANY, "mirror_source": (address_of(there),)}
    gateway = await start_gateway(GatewaySettings(coordinators=(here.coordinator,), **settings))
    try:
        yield gateway
    finally:
        await gateway.stop()


async def value_of(cluster: WholeCluster, key: str) -> bytes:
    entry = await cluster.client.table("orders").get(key)
    assert entry is not None
    return entry.value


def copy_of_orders(cluster: WholeCluster) -> int:
    """The number of the copy that the mirror has; 1: it was never recopied."""
    assert cluster.gateway is not None
    options = cluster.gateway.core.maps.current.others["orders"].options
    assert options is not None
    return options.mirror.copy


async def test_dropped_table_stays_dropped_under_mutual_mirroring(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each mirrors all tables of the other one."""
    rome, paris = sites
    monkeypatch.setattr(gone_sources, "DROP_AFTER_MS", 0)

    async def create(site: WholeCluster, table: str) -> None:
        await site.client.create_table(table, replicas=1)
        await site.client.table(table).put("k", table)

    for site, table in ((rome, "orders"), (paris, "invoices")):
        await site.client.put("whose", table)  # so `default` stays an ordinary table
        await create(site, table)
    async with mirroring(paris, rome), mirroring(rome, paris):
        for table in ("orders", "invoices"):
            await until(same(rome, paris, table))
        await rome.client.drop_table("orders")
        await paris.client.drop_table("invoices")

        async def are_gone() -> bool:
            return not await rows_of(paris, "orders") and not await rows_of(rome, "invoices")

        await until(are_gone)
        for site, table in ((rome, "later"), (paris, "newer")):
            await create(site, table)
        for table in ("later", "newer"):  # who finds these has also looked for the others
            await until(same(rome, paris, table))
        for site in sites:
            assert [table.name for table in await site.client.tables()] == ["default", "later", "newer"]


async def _takes_writes(client: AsyncClient) -> bool:
    """A write whose attempts span a promotion has an unknown outcome."""
    with suppress(OutcomeUnknownError, PreconditionFailedError, UnavailableError):
        return await client.put("k", b"v") > 0
    return False


async def test_mutual_mirroring_never_makes_default_a_mirror_on_both(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No client has written there yet, so each could make it a mirror of the other's. Both look at the same time."""
    rome, paris = sites
    both, check_unused = asyncio.Barrier(2), MirrorCommands._check_unused

    async def check_together(orders: MirrorCommands, source: SourceTable, current: ShardMap) -> None:
        with suppress(TimeoutError):  # perhaps only one of them wants a mirror
            async with asyncio.timeout(3):
                await both.wait()
        await check_unused(orders, source, current)

    monkeypatch.setattr(MirrorCommands, "_check_unused", check_together)
    async with mirroring(rome, paris) as in_rome, mirroring(paris, rome) as in_paris:

        async def have_looked() -> bool:
            creating = [mirrors_of(gateway)._creating for gateway in (in_rome, in_paris)]
            return all(task is not None and task.done() for task in creating)

        await until(have_looked)
        for gateway in (in_rome, in_paris):
            async with AsyncClient(f"127.0.0.1:{gateway.port}", timeout_ms=20_000) as client:
                await until(partial(_takes_writes, client))

        async def are_equal() -> bool:
            return await paris.client.get("k") == await rome.client.get("k")

        await until(are_equal)


async def test_existing_local_tables_are_left_alone(sites: Sites) -> None:
    """`default` and namespaces become mirrors although they exist, but not if a client has written to them."""
    rome, paris = sites
    for site, whose in ((rome, "rome"), (paris, "paris")):
        await site.client.create_table("orders", replicas=1)
        await site.client.table("orders").put("whose", whose)
        await site.client.put("whose", whose)
        await put_in_namespace(site, "whose", whose.encode())
    before = [await rows_of(paris, table) for table in ("default", "orders", "ns/app")]
    await begin(rome, paris)
    reasons = {
        "default": "clients wrote to",
        "ns/app": "clients wrote to",
        "orders": "this cluster has an ordinary table with this name, which is left alone",
    }

    async def are_refused() -> bool:
        found = statuses(paris)
        return found.keys() == reasons.keys() and all(text in found[name].problem for name, text in reasons.items())

    await until(are_refused)
    assert [await rows_of(paris, table) for table in ("default", "orders", "ns/app")] == before
    assert not any(table.mirror for table in await paris.client.tables())
    assert await paris.client.put("whose", "still paris") > 0


async def test_revoked_token_deletes_no_mirrored_rows(
    sites: Sites, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source hides a table that a credential may not read, as if it did not exist."""
    rome, paris = sites
    monkeypatch.setattr(shard_copier, "REPORT_AFTER_MS", 0)
    monkeypatch.setattr(gone_sources, "DROP_AFTER_MS", 0)
    monkeypatch.setattr(idle_waits, "WAIT_MS", 700)  # a request that waits for changes is answered until then
    await rome.client.create_table("orders", replicas=1)
    await rome.client.table("orders").put("k", b"v")
    token = tmp_path / "token"
    token.write_text("first")
    async with grpc.aio.insecure_channel(rome.coordinator) as channel:
        access, metadata = AccessStub(channel), token_metadata("token")

        async def allow(name: str, right: access_pb2.Right.ValueType, table: str = "") -> None:
            scope = access_pb2.TABLE if table else access_pb2.ALL_TABLES
            grant = access_pb2.Grant(scope=scope, table=table, right=right)
            await access.Grant(access_pb2.GrantRequest(name=name, grant=grant, by="ann"), metadata=metadata)

        async def expect_stall(reason: str) -> None:
            async def is_reported() -> bool:
                return reason in statuses(paris)["orders"].problem

            await until(is_reported)
            assert await value_of(paris, "k") == b"v"

        created = access_pb2.CreateRequest(name="paris", digest=digest_of("first"), by="ann")
        await access.Create(created, metadata=metadata)
        await allow("paris", access_pb2.READ)
        await allow("anonymous", access_pb2.NONE)
        await paris.stop_gateway()
        paris.of_gateway = {"mirror_source": (address_of(rome),), "mirror_token_file": token}
        await paris.start_gateway()
        await two_sites.Sites(rome, paris).shown("orders")
        opened = await paris.web.post("/admin/credentials/anonymous/grants", json={"table": "orders", "right": "read"})
        assert opened.is_success, opened.text
        await until(same(rome, paris, "orders"))

        await allow("paris", access_pb2.NONE, "orders")
        await expect_stall("credential paris lacks read on table t")
        await allow("paris", access_pb2.READ, "orders")
        await allow("anonymous", access_pb2.WRITE)
        rotated = access_pb2.RotateRequest(name="paris", digest=digest_of("second"), by="ann")
        await access.Rotate(rotated, metadata=metadata)
        await expect_stall("the token is not known")

    token.write_text("second")
    await rome.client.table("orders").put("k", b"newer")
    await until(same(rome, paris, "orders"))
    assert copy_of_orders(paris) == 1


async def test_mirror_on_full_disk_resumes_once_space_is_freed(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    rome, paris = sites
    free, room_of = [50 * GIB], disk_watch.disk_space_of

    def room(folder: Path, reserve: int) -> DiskSpace:
        is_in_paris = folder.is_relative_to(paris.folder)
        return DiskSpace(free[0], 100 * GIB, reserve) if is_in_paris else room_of(folder, reserve)

    monkeypatch.setattr(disk_watch, "LOOK_MS", 250)
    monkeypatch.setattr(shard_copier, "REPORT_AFTER_MS", 0)
    monkeypatch.setattr(disk_watch, "disk_space_of", room)
    await rome.client.create_table("orders", replicas=1)
    await rome.client.table("orders").put("k", b"v")
    await begin(rome, paris)
    await until(same(rome, paris, "orders"))
    free[0] = GIB // 4

    async def is_full() -> bool:
        return bool(paris.nodes["node-1"].handler.no_puts)

    await until(is_full)
    await rome.client.table("orders").put("k", b"newer")

    async def is_reported() -> bool:
        found = (await paris.web.get("/admin/cluster/findings")).json()["findings"]
        return any("mirror orders is stalled: the disk is nearly full" in one["text"] for one in found)

    await until(is_reported)
    assert statuses(paris)["orders"].lag_changes > 0 and statuses(paris)["orders"].lag_ms > 0
    assert await value_of(paris, "k") == b"v"
    free[0] = 50 * GIB
    await until(same(rome, paris, "orders"))
    assert copy_of_orders(paris) == 1


async def test_source_restored_from_backup_deletes_no_mirrored_rows(sites: Sites, tmp_path: Path) -> None:
    """A backup is restored into a new cluster. Only the mirror has what was written since."""
    rome, paris = sites
    await rome.client.create_table("orders", replicas=1)
    await rome.client.table("orders").put("saved", b"v")
    await begin(rome, paris)
    assert (await rome.ended(await rome.order("/admin/backups", directory="all")))["status"] == "DONE"
    await rome.client.table("orders").put("since", b"v")
    await until(same(rome, paris, "orders"))
    before = await rows_of(paris, "orders")
    async with running(tmp_path / "restored", nodes=1, backup_dir=tmp_path / "backups") as restored:
        await until(restored.takes_a_restore)
        order = await restored.order("/admin/restores", directory="all")
        assert (await restored.ended(order))["status"] == "DONE"
        await begin(restored, paris)

        async def is_reported() -> bool:
            found = statuses(paris).get("orders")
            return found is not None and "promote the mirror with --unsafe" in found.problem

        await until(is_reported)
        assert statuses(paris)["orders"].only_unsafe
        assert await rows_of(paris, "orders") == before
        assert await value_of(paris, "since") == b"v"
