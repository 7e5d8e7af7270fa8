"""Sets up a cluster of one node: registers it, creates the default table's shards, and waits until each has a leader.

Every step can be repeated. Once there are shards, a start only waits for their leaders, even if another number of
shards is configured.

This runs before an admin service exists, so it asks the coordinator itself. `flotta.command_line.new_cluster` has the
steps over the admin API.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

import grpc.aio
from flotta_cluster.errors import ServiceError, Unavailable
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.tables.first_shards import awaited_leaders
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from tenacity import retry, retry_if_exception_type, stop_after_delay, wait_fixed

from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import Channel

PAUSE_MS = 20
CALL_TIMEOUT_S = 2.0

T = TypeVar("T")


class _NotYetError(Exception):
    """The cluster is not ready yet; the text says what it waits for."""


async def wait_until_reached(channel: Channel, timeout_ms: int) -> None:
    """Return when the coordinator answers. Raises StartupError with the last reason when the time is up."""
    deadline_s = asyncio.get_running_loop().time() + timeout_ms / 1000

    async def ask() -> None:
        try:
            await channel.reach(CALL_TIMEOUT_S)
        except Unavailable as error:
            raise _NotYetError(error.message) from error

    await _until(ask, deadline_s)


async def bootstrap(
    channel: Channel, node_id: str, address: str, zone: str, shards: int, timeout_ms: int, replicas: int = 1
) -> pb.ClusterState:
    """Returns the default table's shard map once every shard in it has a leader. Raises StartupError with the last
    reason when the time is up, and at once if the coordinator refuses the request as invalid or unauthenticated."""
    stub = CoordinatorStub(channel.grpc)
    deadline_s = asyncio.get_running_loop().time() + timeout_ms / 1000

    async def register() -> None:
        request = pb.RegisterNodeRequest(node_id=node_id, address=address, zone=zone)
        answer = await stub.RegisterNode(request, metadata=channel.metadata, timeout=CALL_TIMEOUT_S)
        if not answer.success:
            raise _NotYetError(f"the coordinator did not register {node_id}: {answer.message}")

    async def create() -> None:
        request = pb.InitShardsRequest(num_shards=shards, replication_factor=replicas)
        answer = await stub.InitShards(request, metadata=channel.metadata, timeout=CALL_TIMEOUT_S)
        if not answer.success:
            raise _NotYetError(f"the coordinator did not create shards: {answer.message}")

    async def shard_map() -> pb.ClusterState:
        answer = await stub.GetShardMap(pb.GetShardMapRequest(), metadata=channel.metadata, timeout=CALL_TIMEOUT_S)
        state: pb.ClusterState = answer.state
        return state

    async def led() -> pb.ClusterState:
        state = await shard_map()
        if state.nodes[node_id].address != address:
            raise _NotYetError(f"the map still has the previous address of {node_id}")
        leaders = {shard.shard_id: shard.leader for shard in state.shards.values()}
        live = {node.node_id for node in state.nodes.values() if node.status == pb.ALIVE}
        if awaited := awaited_leaders(leaders, {node_id, *live}):  # the caller runs that node, whatever the map says
            raise _NotYetError(awaited)
        return state

    async def exists() -> bool:
        return bool((await shard_map()).shards)

    if not await _until(exists, deadline_s):
        await _until(register, deadline_s)
        await _until(create, deadline_s)
    return await _until(led, deadline_s)


async def _until(step: Callable[[], Awaitable[T]], deadline_s: float) -> T:
    """Repeat `step` until it succeeds. A coordinator may refuse a request until it leads or has heard from the node."""

    @retry(
        retry=retry_if_exception_type(_NotYetError),
        stop=stop_after_delay(deadline_s - asyncio.get_running_loop().time()),
        wait=wait_fixed(PAUSE_MS / 1000),
        reraise=True,
    )
    async def attempt() -> T:
        try:
            return await step()
        except grpc.aio.AioRpcError as error:
            meant: ServiceError = from_rpc_error(error)
            if meant.grpc_code in ("INVALID_ARGUMENT", "UNAUTHENTICATED"):
                raise StartupError(f"the coordinator refused to set up the cluster: {meant.message}") from error
            raise _NotYetError(meant.message) from error

    try:
        return await attempt()
    except _NotYetError as error:
        raise StartupError(f"the cluster did not come up in time: {error}") from error
