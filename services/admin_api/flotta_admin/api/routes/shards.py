"""/admin/shards: reads shards, and chooses their nodes and leaders."""

from __future__ import annotations

from typing import Annotated, Any

from fastapi import APIRouter, Body, Query, Request, Response
from flotta_cluster.errors import NotFound
from flotta_proto.kvdb import coordinator_pb2
from pydantic import Field, StrictStr

from flotta_admin.api.routes import COORDINATOR, OPERATION_HEADER, REFUSALS, UNKNOWN, ShardIdPath
from flotta_admin.api.routes.text_body import read_text, text_body
from flotta_admin.cluster import convert
from flotta_admin.context import Context
from flotta_admin.models.base import ID_CHARS_MAX
from flotta_admin.models.shards import Explanation, ResolveKeyRequest, Shard

LEADER_BODY: dict[str, Any] = text_body("leader_node_id", "ID of the node that should lead", "node-2")
NodeIds = Annotated[
    list[Annotated[StrictStr, Field(min_length=1, max_length=ID_CHARS_MAX)]],
    Body(min_length=1, max_length=64, description="IDs of the nodes that should hold a replica."),
]


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin/shards", tags=["shards"], responses=COORDINATOR)

    async def found_in(shard_id: str) -> coordinator_pb2.ClusterState:
        state = await context.coordinators.state(all_tables=True)
        if shard_id not in state.shards:
            raise NotFound(f"Shard not found: {shard_id}", shard_id=shard_id)
        return state

    async def find(shard_id: str) -> Shard:
        return convert.known_shard(await found_in(shard_id), shard_id)

    async def begun(shard_id: str, reply: Any, answer: Response) -> Shard:
        if reply.job:
            answer.headers[OPERATION_HEADER] = str(reply.job)
        # KvDB answers with the new nodes, before they have the data.
        return convert.shard((await found_in(shard_id)).shards[shard_id])

    @routes.get("")
    async def list_shards(
        all_tables: Annotated[bool, Query(description="Include the shards of all other tables.")] = False,
    ) -> list[Shard]:
        """List the shards of the default table by index; empty before shard-init."""
        return convert.shards(await context.coordinators.state(all_tables=all_tables))

    @routes.post("/resolve-key", responses=UNKNOWN)
    async def resolve_key(body: ResolveKeyRequest) -> Shard:
        """Get the shard of a key in the default table, whether or not the key exists."""
        resolved = await context.coordinators.resolve_shard(body.key())
        if not resolved.shard_id:
            raise NotFound("there are no shards yet")
        return convert.shard(resolved.shard)

    @routes.get("/{shard_id}", responses=UNKNOWN)
    async def read_shard(shard_id: ShardIdPath) -> Shard:
        """Get a shard of any table."""
        return await find(shard_id)

    @routes.get("/{shard_id}/explain", responses=UNKNOWN)
    async def explain(shard_id: ShardIdPath) -> Explanation:
        """Explain a shard's state and what the coordinators will do with it next."""
        return Explanation.model_validate(await context.coordinators.explain(shard_id))

    @routes.post("/{shard_id}/replicas", responses=REFUSALS)
    async def set_replicas(shard_id: ShardIdPath, replicas: NodeIds, answer: Response) -> Shard:
        """Move the shard to these nodes. It is MOVING until they have its data, and keeps serving requests. Balancing
        leaves it there until an operator requests a rebalance. The X-Operation-Id header holds the operation's number,
        if there is one."""
        request = coordinator_pb2.SetShardReplicasRequest(shard_id=shard_id, replicas=replicas)
        return await begun(shard_id, await context.coordinators.write("SetShardReplicas", request), answer)

    @routes.post("/{shard_id}/leader", responses=REFUSALS, openapi_extra=LEADER_BODY)
    async def set_leader(shard_id: ShardIdPath, request: Request, answer: Response) -> Shard:
        """Transfer the shard's leadership to another replica. The body is the node ID as plain text, or
        `{"leader_node_id": …}`. Balancing leaves the leadership there until an operator requests a rebalance. The
        X-Operation-Id header holds the operation's number, if there is one."""
        leader = await read_text(request, "leader_node_id")
        epoch = (await find(shard_id)).epoch
        message = coordinator_pb2.SetShardLeaderRequest(shard_id=shard_id, epoch=epoch, leader_node_id=leader)
        return await begun(shard_id, await context.coordinators.write("SetShardLeader", message), answer)

    return routes
