"""Real coordinators in this process, over gRPC on free ports, with directories under a test's tmp_path."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from flotta_cluster.features import FLOOR
from flotta_coordinator.app import CoordinatorApp, launch
from flotta_coordinator.group import GROUP
from flotta_coordinator.member import WaitLimits
from flotta_coordinator.settings import CoordinatorSettings
from flotta_proto.flotta import cluster_pb2, cluster_pb2_grpc
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb import coordinator_pb2_grpc
from flotta_runtime.rpc.server import Channel, channel

from scripts.free_ports import free_address
from tests.harness.waiting import until

TOKEN = "test-token"
CALL_S = 20.0
WAIT_S = 60.0
LAST_HAND_OVER_MS = 50


class Client:
    """Stubs to one coordinator, with the token on every call."""

    def __init__(self, address: str) -> None:
        self._channel: Channel = channel(address, TOKEN)
        self.coordinator = coordinator_pb2_grpc.CoordinatorStub(self._channel.grpc)
        self.cluster = cluster_pb2_grpc.ClusterStub(self._channel.grpc)
        self.grpc = self._channel.grpc
        self.metadata = self._channel.metadata

    async def close(self) -> None:
        await self._channel.close()

    async def register(self, node_id: str, address: str, zone: str = "") -> pb.RegisterNodeResponse:
        request = pb.RegisterNodeRequest(node_id=node_id, address=address, zone=zone)
        return await self.coordinator.RegisterNode(request, metadata=self.metadata, timeout=CALL_S)

    async def hello(
        self, node_id: str, store_id: str, cluster_id: str = "", node_num: int = 0, **start: Any
    ) -> cluster_pb2.NodeHelloResponse:
        about = {"address": f"{node_id}:8001", "cluster_id": cluster_id, "node_num": node_num, **start}
        request = cluster_pb2.NodeHelloRequest(node_id=node_id, store_id=store_id, **about)
        return await self.cluster.NodeHello(request, metadata=self.metadata, timeout=CALL_S)

    async def heartbeat(
        self, node_id: str, store_id: str, reports: list[cluster_pb2.ShardReport] | None = None, **notices: str
    ) -> cluster_pb2.NodeHeartbeatResponse:
        request = cluster_pb2.NodeHeartbeatRequest(
            node_id=node_id,
            store_id=store_id,
            level=FLOOR,
            reports=reports or [],
            notices=[pb.NodeNotice(kind=kind, text=text) for kind, text in notices.items()],
        )
        return await self.cluster.NodeHeartbeat(request, metadata=self.metadata, timeout=CALL_S)

    async def init(self, num_shards: int, replication_factor: int) -> pb.InitShardsResponse:
        request = pb.InitShardsRequest(num_shards=num_shards, replication_factor=replication_factor)
        return await self.coordinator.InitShards(request, metadata=self.metadata, timeout=CALL_S)

    async def map(self) -> pb.ClusterState:
        """The whole map; an empty one at version 0."""
        reply = await self.coordinator.GetShardMap(pb.GetShardMapRequest(), timeout=CALL_S, wait_for_ready=True)
        return reply.state

    def watch(self, from_version: int = 0, *, records: bool = False) -> AsyncIterator[pb.ShardMapDelta]:
        metadata = (("x-flotta-map", "records"),) if records else ()
        request = pb.WatchShardMapRequest(from_version=from_version)
        stream: Any = self.coordinator.WatchShardMap(request, metadata=metadata)
        return aiter(stream)


async def join_nodes(client: Client, count: int, zones: Sequence[str] = ()) -> None:
    """Storage nodes as the coordinator sees them: hello, then one heartbeat each."""
    for number in range(1, count + 1):
        zone = zones[number - 1] if zones else ""
        assert (await client.hello(f"node-{number}", f"store-{number}", zone=zone)).accepted
        assert (await client.heartbeat(f"node-{number}", f"store-{number}")).accepted


async def report_leaders(client: Client) -> None:
    """Every shard's first member says that it leads."""
    state = await client.map()
    for shard in state.shards.values():
        members = [item.replica_id for item in shard.detail.members]
        report = cluster_pb2.ShardReport(
            shard_id=shard.shard_id,
            group_id=shard.detail.group_id,
            epoch=shard.epoch,
            term=shard.detail.leader_term + 1,
            leader_replica=members[0],
            voters=members,
            conf_index=1,
        )
        node_id = shard.replicas[0]
        store_id = state.nodes[node_id].detail.store_id
        assert (await client.heartbeat(node_id, store_id, [report])).accepted


class Coordinators:
    """`count` members; each can be stopped and started again on its directory."""

    def __init__(self, root: Path, count: int, **overrides: Any) -> None:
        self.root = root
        self.wait_limits = WaitLimits(election_ms=10_000, nodes_ms=200)
        self.peers = tuple((f"c{number}", free_address()) for number in range(1, count + 1))
        self.apps: dict[str, CoordinatorApp] = {}
        self._clients: dict[str, Client] = {}
        self._overrides = overrides

    def settings(self, name: str, **overrides: Any) -> CoordinatorSettings:
        chosen: dict[str, Any] = {
            "node_id": name,
            "peers": self.peers,
            "listen": dict(self.peers)[name],
            "http_listen": "127.0.0.1:0",
            "data_dir": self.root / name,
            "internal_token": TOKEN,
            "election_timeout_ms": 500,
            "raft_heartbeat_ms": 100,
            "stop_timeout_ms": 500,
            # Tests that want due_changes ask for them; the others must not get any on a slow machine.
            "suspect_after_ms": 600_000,
            "dead_after_ms": 1_200_000,
        }
        return CoordinatorSettings(**{**chosen, **self._overrides, **overrides})

    async def start(self, *names: str) -> None:
        for name in names or [name for name, _ in self.peers]:
            self.apps[name] = await launch(self.settings(name), wait_limits=self.wait_limits)
        for name in names or list(self.apps):
            async with asyncio.timeout(WAIT_S):
                await self.apps[name].formed()
        if not names and len(self.peers) > 1:  # one alone sees to it itself
            self._elect()

    def _elect(self) -> None:
        """Elect any member, without waiting for an election timeout when all start together."""
        if not any(app._role.leader_num for app in self.apps.values()):
            host = random.choice(list(self.apps.values())).node.host
            assert host is not None
            host.campaign(GROUP)

    async def stop(self, *names: str) -> None:
        """Stop these in turn, or all at once: the leader would wait for another member to take over, and none
        stays that could."""
        for name in names:
            await self.apps.pop(name).stop()
        if not names:
            apps, self.apps = list(self.apps.values()), {}
            with mock.patch("flotta_replica.node.group_node.HAND_OVER_MS", LAST_HAND_OVER_MS):
                await asyncio.gather(*(app.stop() for app in apps))

    async def close(self) -> None:
        for client in self._clients.values():
            await client.close()
        await self.stop()

    def client(self, name: str) -> Client:
        if name not in self._clients:
            self._clients[name] = Client(dict(self.peers)[name])
        return self._clients[name]

    async def leader(self) -> str:
        """The member that leads and is ready to serve."""
        leading = lambda: next((name for name, app in self.apps.items() if app.is_leader), "")  # noqa: E731
        leader_id: str = await until(leading, "no coordinator leads")
        return leader_id

    async def followers(self) -> list[str]:
        leader = await self.leader()
        return [name for name in self.apps if name != leader]
