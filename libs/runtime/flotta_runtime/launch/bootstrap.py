"""Sets up a cluster: prepares it, creates the default table's shards, and waits until each has a leader.

Every step can be repeated. Once there are shards, a start only waits for their leaders, even if another number of
shards is configured.

`bootstrap` takes the steps at the coordinator of a cluster of one node, because it runs before an admin service exists.
`flotta_admin.bootstrap` takes them over the admin API.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Final, TypeVar

import grpc.aio
from flotta_cluster.errors import Unavailable
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.tables.first_shards import awaited_leaders
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from tenacity import AsyncRetrying, retry_if_exception, stop_after_delay, wait_incrementing

from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import Channel

CALL_TIMEOUT_S: Final = 2.0
_PAUSES: Final = wait_incrementing(start=0.02, increment=0.002, max=0.1)

T = TypeVar("T")
Step = Callable[[], Awaitable[Any]]
"""Makes one attempt, and raises if the cluster is not ready for it."""


def retrying(may_succeed_later: Callable[[BaseException], bool], timeout_s: float) -> AsyncRetrying:
    """Repeats a step, and raises its last error when the time is up."""
    stop = stop_after_delay(timeout_s)
    return AsyncRetrying(retry=retry_if_exception(may_succeed_later), stop=stop, wait=_PAUSES, reraise=True)


async def set_up(
    retry: Callable[[Step], Awaitable[Any]],
    has_shards: Step,
    first_steps: Iterable[Step],
    led: Callable[[], Awaitable[T]],
) -> T:
    """Returns the result of `led`. The last of the `first_steps` creates the shards."""
    if not await retry(has_shards):
        for step in first_steps:
            await retry(step)
    result: T = await retry(led)
    return result


async def wait_until_reached(channel: Channel, timeout_ms: int) -> None:
    """Return when the coordinator answers. Raises StartupError with the last reason when the time is up."""
    await _until(asyncio.get_running_loop().time() + timeout_ms / 1000, partial(channel.reach, CALL_TIMEOUT_S))


async def bootstrap(
    channel: Channel, node_id: str, address: str, zone: str, shards: int, timeout_ms: int, replicas: int = 1
) -> pb.ClusterState:
    """Returns the default table's shard map once every shard in it has a leader. Raises StartupError with the last
    reason when the time is up, and at once if the coordinator refuses the request as invalid or unauthenticated."""
    stub = CoordinatorStub(channel.grpc)
    deadline_s = asyncio.get_running_loop().time() + timeout_ms / 1000

    async def call(method: Callable[..., Awaitable[Any]], request: object) -> Any:
        try:
            return await method(request, metadata=channel.metadata, timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            meant = from_rpc_error(error)
            if meant.grpc_code in ("INVALID_ARGUMENT", "UNAUTHENTICATED"):
                raise StartupError(f"the coordinator refused to set up the cluster: {meant.message}") from error
            raise Unavailable(meant.message) from error

    async def has_shards() -> bool:
        answer = await call(stub.GetShardMap, pb.GetShardMapRequest())
        return bool(answer.state.shards)

    async def register() -> None:
        answer = await call(stub.RegisterNode, pb.RegisterNodeRequest(node_id=node_id, address=address, zone=zone))
        if not answer.success:
            raise Unavailable(f"the coordinator did not register {node_id}: {answer.message}")

    async def create() -> None:
        answer = await call(stub.InitShards, pb.InitShardsRequest(num_shards=shards, replication_factor=replicas))
        if not answer.success:
            raise Unavailable(f"the coordinator did not create shards: {answer.message}")

    async def led() -> pb.ClusterState:
        state: pb.ClusterState = (await call(stub.GetShardMap, pb.GetShardMapRequest())).state
        if state.nodes[node_id].address != address:
            raise Unavailable(f"the map still has the previous address of {node_id}")
        leaders = {shard.shard_id: shard.leader for shard in state.shards.values()}
        live = {node.node_id for node in state.nodes.values() if node.status == pb.ALIVE}
        if awaited := awaited_leaders(leaders, {node_id, *live}):  # the caller runs that node, whatever the map says
            raise Unavailable(awaited)
        return state

    return await set_up(partial(_until, deadline_s), has_shards, [register, create], led)


async def _until(deadline_s: float, step: Step) -> Any:
    """Repeat `step` until it succeeds. A coordinator may refuse a request until it leads or has heard from the node."""
    retry = retrying(lambda error: isinstance(error, Unavailable), deadline_s - asyncio.get_running_loop().time())
    try:
        return await retry(step)
    except Unavailable as error:
        raise StartupError(f"the cluster did not come up in time: {error.message}") from error
