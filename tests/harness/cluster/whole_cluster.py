"""A whole cluster in this process: one coordinator, storage nodes, a gateway, an admin service with a backup_dir."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import httpx
import uvloop
from flotta import AsyncClient
from flotta_admin.service import AdminService
from flotta_admin.settings import AdminSettings
from flotta_coordinator.app import CoordinatorApp
from flotta_coordinator.app import start as start_coordinator
from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.app import Gateway
from flotta_gateway.app import start as start_gateway
from flotta_gateway.settings import GatewaySettings
from flotta_storage.app import StorageNode
from flotta_storage.app import start as start_storage
from flotta_storage.settings import StorageSettings
from flotta_storage.upkeep.leader_duties import LeaderDuties
from pydantic import SecretStr

from scripts.free_ports import free_address
from tests.harness.cluster.cheap_admin import http_client, start_admin
from tests.harness.loop_thread import LoopThread
from tests.harness.waiting import until

ANY = "127.0.0.1:0"
KEY = "api-key"
SHARED: dict[str, Any] = {"internal_token": "token", "stop_timeout_ms": 1_000}


class WholeCluster:
    def __init__(self, folder: Path, backup_dir: Path | None) -> None:
        self.coordinator = free_address()
        self.folder = folder
        self.backup_dir = backup_dir
        self.shared = dict(SHARED)  # settings of every service that is started from now on
        self.of_nodes: dict[str, Any] = {}  # and those of storage nodes alone
        self.of_gateway: dict[str, Any] = {}
        self.of_coordinator: dict[str, Any] = {}
        self.of_admin: dict[str, Any] = {}
        self.dead_after_ms = 1_200_000  # no verdicts on a slow machine; the planner ends no operation before that
        self.nodes: dict[str, StorageNode] = {}
        self.leader: CoordinatorApp | None = None
        self.gateway: Gateway | None = None
        self.admin: AdminService
        self.web: httpx.AsyncClient
        self.client: AsyncClient

    async def start(self, nodes: int) -> None:
        await self.start_coordinator()
        await asyncio.gather(*(self.start_node(f"node-{n}") for n in range(1, nodes + 1)))
        await self.start_gateway()
        await self.start_admin()

    async def start_coordinator(self) -> None:
        settings = {
            "suspect_after_ms": self.dead_after_ms // 2,
            "dead_after_ms": self.dead_after_ms,
            "plan_every_ms": 200,
            **self.shared,
            **self.of_coordinator,
        }
        self.leader = await start_coordinator(
            CoordinatorSettings(
                node_id="c",
                peers=(("c", self.coordinator),),
                listen=self.coordinator,
                http_listen=ANY,
                data_dir=self.folder / "c",
                **settings,
            )
        )

    async def start_gateway(self, address: str = "") -> None:
        """And a client of it."""
        settings = {**self.shared, **self.of_gateway}
        self.gateway = await start_gateway(
            GatewaySettings(
                listen=address or free_address(), http_listen=ANY, coordinators=(self.coordinator,), **settings
            )
        )
        self.client = AsyncClient(f"127.0.0.1:{self.gateway.port}", timeout_ms=20_000)

    async def stop_gateway(self) -> None:
        if self.gateway is not None:
            await self.client.close()
            await self.gateway.stop()

    async def start_node(self, node_id: str) -> None:
        self.nodes[node_id] = await start_storage(
            StorageSettings(
                node_id=node_id,
                listen=free_address(),
                http_listen=ANY,
                coordinators=(self.coordinator,),
                data_dir=self.folder / node_id,
                **{"heartbeat_ms": min(1_000, self.dead_after_ms // 16), **self.of_nodes},
                **self.shared,
            )
        )

    async def start_admin(self) -> None:
        shared = {name: value for name, value in self.shared.items() if name in AdminSettings.model_fields}
        self.admin = await start_admin(
            AdminSettings(
                listen=ANY,
                coordinators=(self.coordinator,),
                api_key=SecretStr(KEY),
                backup_dir=self.backup_dir,
                request_timeout_ms=20_000,
                **self.of_admin,
                **shared,
            )
        )
        self.web = http_client(self.admin.port, {"X-Admin-Api-Key": KEY})

    async def stop_admin(self) -> None:
        await self.web.aclose()
        await self.admin.stop()

    async def close(self) -> None:
        await self.stop_admin()
        await self.stop_gateway()
        with mock.patch.object(LeaderDuties, "hand_over", return_value=0):  # no node stays to take over
            await asyncio.gather(*(node.stop() for node in self.nodes.values()))
        if self.leader is not None:
            await self.leader.stop()

    async def create(self, shards: int, replication_factor: int) -> None:
        sizes = {"num_shards": shards, "replication_factor": replication_factor}

        async def created() -> bool:
            return (await self.web.post("/admin/config/shard-init", json=sizes)).status_code == 200

        async def led() -> bool:
            return all(shard["leader"] for shard in (await self.web.get("/admin/shards")).json())

        await until(created)
        await until(led)

    async def order(self, path: str, **body: Any) -> dict[str, Any]:
        """Sends a request that must be accepted, and returns the new operation."""
        answer = await self.web.post(path, json=body)
        assert answer.status_code == 200, answer.text
        begun: dict[str, Any] = answer.json()["operation"]
        assert begun["status"] == "RUNNING"
        return begun

    async def ended(self, begun: dict[str, Any]) -> dict[str, Any]:
        """The same operation once it is over."""
        response: dict[str, Any] = {}

        async def over() -> bool:
            response.update((await self.web.get(f"/admin/ops/{begun['id']}")).json())
            return bool(response["status"] != "RUNNING")

        await until(over)
        return response

    async def takes_a_restore(self) -> bool:
        """Do its nodes take replicas yet? A restore of something that is not there says so only then."""
        nodes = (await self.web.get("/admin/nodes")).json()
        answer = await self.web.post("/admin/restores", json={"directory": "nothing"})
        alive = [node for node in nodes if node["last_heartbeat_ms"]]
        return len(alive) == len(self.nodes) and answer.status_code == 404

    async def map(self) -> dict[str, Any]:
        return dict((await self.web.get("/admin/cluster/shard-map")).json())


@asynccontextmanager
async def running(
    folder: Path,
    *,
    nodes: int,
    backup_dir: Path | None,
    of_nodes: dict[str, Any] | None = None,
    of_gateway: dict[str, Any] | None = None,
    of_admin: dict[str, Any] | None = None,
    dead_after_ms: int = 0,
) -> AsyncIterator[WholeCluster]:
    cluster = WholeCluster(folder, backup_dir)
    cluster.of_nodes = of_nodes or {}
    cluster.of_gateway = of_gateway or {}
    cluster.of_admin = of_admin or {}
    cluster.dead_after_ms = dead_after_ms or cluster.dead_after_ms
    try:
        await cluster.start(nodes)
        yield cluster
    finally:
        await cluster.close()


@contextmanager
def running_in_thread(folder: Path, **options: Any) -> Iterator[tuple[LoopThread, WholeCluster]]:
    """`running`, for tests with blocking clients."""
    with LoopThread(uvloop.new_event_loop) as loop:
        context = running(folder, **options)
        cluster = loop.run(context.__aenter__())
        try:
            yield loop, cluster
        finally:
            loop.run(context.__aexit__(None, None, None))
