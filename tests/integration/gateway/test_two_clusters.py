"""Two clusters with the same internal token: a process that has an address of the other one in its list, or finds the
other one at an address of its own, never reads or writes there."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import flotta
import pytest
from flotta import AsyncClient
from flotta_admin.service import start as start_admin
from flotta_admin.settings import AdminSettings
from flotta_cluster.error_info import ErrorReason
from flotta_coordinator.app import start as start_coordinator
from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.app import start as start_gateway
from flotta_gateway.core.mirror_failures import SourceLost
from flotta_gateway.mirrors.replication.source_client import SourceClient
from flotta_gateway.settings import GatewaySettings
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import dialer
from flotta_storage.app import start as start_storage
from flotta_storage.settings import StorageSettings
from pydantic import SecretStr

from tests.harness.cluster.whole_cluster import ANY, KEY, SHARED, WholeCluster, running
from tests.harness.refusals import has_reason
from tests.harness.waiting import until

Two = tuple[WholeCluster, WholeCluster]


@asynccontextmanager
async def named(folder: Path, name: str) -> AsyncIterator[WholeCluster]:
    """A cluster whose key `whose` has its name."""
    async with running(folder / name, nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)
        await cluster.client.put("whose", name)
        yield cluster


@pytest.fixture
async def own(tmp_path: Path) -> AsyncIterator[WholeCluster]:
    async with named(tmp_path, "ours") as cluster:
        yield cluster


@pytest.fixture
async def two(own: WholeCluster, tmp_path: Path) -> AsyncIterator[Two]:
    async with named(tmp_path, "other") as other:
        yield own, other


async def test_list_that_mixes_clusters_fails_startup(two: Two, tmp_path: Path) -> None:
    own, other = two
    both = (own.coordinator, other.coordinator)
    ids = [cluster.leader.node.directory.identity.cluster_id for cluster in two if cluster.leader is not None]
    sentence = f"^{both[1]} belongs to cluster {ids[1]}, the other coordinators to cluster {ids[0]}: correct the list$"
    common: dict[str, Any] = {**SHARED, "listen": ANY, "http_listen": ANY, "coordinators": both}
    starts: list[Callable[[], Awaitable[object]]] = [
        lambda: start_gateway(GatewaySettings(**common)),
        lambda: start_storage(StorageSettings(node_id="node-9", data_dir=tmp_path / "node-9", **common)),
        lambda: start_admin(
            AdminSettings(listen=ANY, coordinators=both, internal_token=SecretStr("token"), api_key=SecretStr(KEY))
        ),
    ]
    for begin in starts:
        with pytest.raises(StartupError, match=sentence):
            await begin()
    assert len((await other.map())["nodes"]) == 1


async def test_foreign_node_at_a_known_address_refuses_requests(two: Two, tmp_path: Path) -> None:
    own, other = two
    address = own.nodes["node-1"].address
    await own.nodes["node-1"].stop()
    await other.nodes["node-1"].stop()
    other.nodes["node-1"] = await start_storage(
        StorageSettings(
            **{**SHARED, "node_id": "node-1", "listen": address, "http_listen": ANY},
            coordinators=(other.coordinator,),
            data_dir=other.folder / "node-1",
        )
    )

    async def serves_its_own() -> bool:
        try:
            entry = await other.client.get("whose")
        except flotta.FlottaError:
            return False
        return entry is not None and entry.value == b"other"

    await until(serves_its_own)

    async def expect_refusal(client: AsyncClient) -> None:
        """A read is retried until its timeout. No read may succeed, but one may expire before it has the reason."""
        for timeout_ms in (1_000, 2_000, 4_000, 8_000, 16_000):
            with pytest.raises((flotta.UnavailableError, flotta.OutcomeUnknownError)) as caught:
                await client.get("whose", timeout_ms=timeout_ms)
            if "belongs to cluster" in str(caught.value):
                break
        assert caught.type is flotta.UnavailableError
        caught.match("node-1 belongs to cluster .*, and the request is for cluster")

    await expect_refusal(own.client)
    assert "the request is for cluster" in (await own.web.get("/admin/nodes/node-1/health")).text


async def test_gateway_keeps_its_cluster_when_coordinator_address_is_reused(own: WholeCluster, tmp_path: Path) -> None:
    assert own.leader is not None and own.gateway is not None
    version = own.gateway.core.maps.current.version
    await own.leader.stop()
    own.leader = await start_coordinator(
        CoordinatorSettings(
            **{**SHARED, "node_id": "c", "peers": (("c", own.coordinator),), "listen": own.coordinator},
            http_listen=ANY,
            data_dir=tmp_path / "new",
        )
    )
    gateway = own.gateway

    async def noticed() -> bool:
        return own.coordinator in gateway.own.foreign

    await until(noticed)
    entry = await own.client.get("whose")
    assert entry is not None and entry.value == b"ours"
    assert gateway.core.maps.current.version == version


async def test_a_node_waits_for_its_own_coordinators_while_others_answer(two: Two) -> None:
    own, other = two
    assert own.leader is not None
    await own.nodes["node-1"].stop()
    await own.leader.stop()
    node = own.nodes["node-1"] = await start_storage(
        StorageSettings(
            **{**SHARED, "node_id": "node-1", "listen": ANY, "http_listen": ANY},
            coordinators=(other.coordinator, own.coordinator),
            data_dir=own.folder / "node-1",
        )
    )
    assert node.backend is not None
    heartbeats = node.backend.heartbeats
    await asyncio.sleep(1)
    assert (heartbeats.accepted, node.model.version) == (0, 0)
    await own.start_coordinator()

    async def is_welcome() -> bool:
        return heartbeats.accepted > 0 and node.model.version > 0

    await until(is_welcome)
    entry = await own.client.get("whose")
    assert entry is not None and entry.value == b"ours"


async def test_foreign_gateway_changes_no_table_for_a_mirror(two: Two) -> None:
    """An address of the source can belong to another cluster by the time of a planned promotion."""
    own, other = two
    assert own.gateway is not None and other.gateway is not None
    source = SourceClient((f"127.0.0.1:{other.gateway.port}",), dialer(None, None), str, SYSTEM_CLOCK)
    try:
        with pytest.raises(SourceLost, match=r"this gateway belongs to cluster .*, and the request is for cluster"):
            await source.forbid_writes(own.gateway.own.cluster_id, "default", "", SYSTEM_CLOCK.monotonic_ms() + 10_000)
        assert await other.client.put("whose", "other")
        await source.forbid_writes(other.gateway.own.cluster_id, "default", "", SYSTEM_CLOCK.monotonic_ms() + 10_000)
        with pytest.raises(flotta.PreconditionFailedError, check=has_reason(ErrorReason.READ_ONLY)):
            await other.client.put("whose", "other")
    finally:
        await source.close()
