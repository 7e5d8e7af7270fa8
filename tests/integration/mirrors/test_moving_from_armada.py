"""Tables migrate from a running fake Armada to a complete cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from flotta import PreconditionFailedError
from flotta_gateway.mirrors.mirrors import Mirrors
from flotta_gateway.mirrors.replication.table_sources import ARMADA_CLUSTER_ID
from flotta_proto.flotta.mirror_pb2 import MirrorStatus, PromoteMirrorRequest
from flotta_proto.flotta.mirror_pb2_grpc import MirrorsStub
from flotta_runtime.security.method_access import token_metadata

from tests.harness.armada.fake_armada import FakeArmada, armada, put, there
from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.network.certificates import Authority
from tests.harness.waiting import until


def mirrors_of(cluster: WholeCluster) -> Mirrors:
    assert cluster.gateway is not None and cluster.gateway.core.mirrors is not None
    return cluster.gateway.core.mirrors


def status(cluster: WholeCluster, table: str) -> MirrorStatus:
    found = {one.name: one for one in mirrors_of(cluster).statuses()}
    return found.get(table, MirrorStatus())


def same(leader: FakeArmada, cluster: WholeCluster, table: str) -> Callable[[], Awaitable[bool]]:
    async def is_same() -> bool:
        assert cluster.gateway is not None
        if cluster.gateway.core.maps.current.table(table) is None:
            return False
        rows = {row.key: row.value async for row in cluster.client.table(table).scan()}
        return rows == {key: value for key, value in leader.tables[table].rows.items() if key}

    return is_same


async def follow(cluster: WholeCluster, leader: FakeArmada, **settings: Any) -> None:
    await cluster.stop_gateway()
    cluster.of_gateway = {"mirror_source": (leader.address,), "mirror_source_kind": "armada", **settings}
    await cluster.start_gateway()


async def promote(cluster: WholeCluster, table: str) -> None:
    async with grpc.aio.insecure_channel(cluster.coordinator) as channel:
        request = PromoteMirrorRequest(name=table)
        await MirrorsStub(channel).Promote(request, metadata=token_metadata("token"), timeout=30)


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[WholeCluster]:
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)
        yield cluster


async def test_tables_migrate_from_armada(site: WholeCluster) -> None:
    async with armada() as leader:
        orders = leader.table("orders")
        for number in range(3_000):
            orders.put(b"%04d" % number, b"%d" % number)
        orders.put(b"\0\0\1", bytes(2 << 20))
        leader.table("empty")
        await follow(site, leader)
        await until(same(leader, site, "orders"))
        await until(same(leader, site, "empty"))
        orders.delete(b"1", b"2")
        orders.txn([there(b"0001")], [put(b"0001", b"by a transaction")])
        await until(same(leader, site, "orders"))

        with pytest.raises(PreconditionFailedError, match="write to Armada until `flotta mirror promote` has finished"):
            await site.client.table("orders").put("mine", b"v")
        with pytest.raises(PreconditionFailedError, match="write to Armada"):
            await site.client.table("empty").put("mine", b"v")
        entry = await site.client.table("orders").transact(lambda t: t.get("0001"))
        assert entry is not None and entry.value == b"by a transaction", "Armada cannot compare the versions here"

        leader.shows_tables = False  # proves nothing
        orders.put(b"last", b"v")
        await until(same(leader, site, "orders"))
        leader.shows_tables = True

        async def keep_writing() -> None:
            while True:
                orders.put(b"very last", b"v")
                await asyncio.sleep(0.05)

        async def waits() -> bool:
            return "clients are still writing to orders in Armada" in status(site, "orders").problem

        writer = asyncio.create_task(keep_writing())
        assert status(site, "empty").cluster_id == ARMADA_CLUSTER_ID
        await promote(site, "empty")
        await promote(site, "orders")
        await until(waits)
        writer.cancel()

        async def takes_writes() -> bool:
            assert site.gateway is not None
            tables = map(site.gateway.core.maps.current.table, ("orders", "empty"))
            return all(table.options is None or not table.options.HasField("mirror") for table in tables)

        await until(takes_writes)
        assert await same(leader, site, "orders")()
        before = await site.client.table("orders").get("very last")
        after = await site.client.table("orders").put("very last", b"mine")
        assert before is not None and after > before.version
        await site.client.table("empty").put("mine", b"v")


async def test_reserved_table_name_is_reported_and_not_mirrored(site: WholeCluster) -> None:
    async with armada() as leader:
        leader.table("default").put(b"a", b"1")
        await follow(site, leader)

        async def is_reported() -> bool:
            return bool(status(site, "default").problem)

        await until(is_reported)
        assert "Flotta uses this name itself" in status(site, "default").problem
        assert await site.client.get("a") is None


async def test_migration_works_with_certificates(site: WholeCluster, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    pair, own = authority.sign("leader"), authority.sign("follower")
    credentials = grpc.ssl_server_credentials(
        [(pair.key.read_bytes(), pair.cert.read_bytes())], authority.cert.read_bytes(), require_client_auth=True
    )
    async with armada(credentials) as leader:
        leader.table("orders").put(b"a", b"1")
        files = {"mirror_tls_cert_file": own.cert, "mirror_tls_key_file": own.key}
        await follow(site, leader, mirror_tls_ca_file=authority.cert, **files)
        await until(same(leader, site, "orders"))
