"""/admin/nodes: registers and reads storage nodes, and sets their status."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter, Request
from flotta_cluster.errors import NotFound
from flotta_proto.kvdb import coordinator_pb2

from flotta_admin.api.routes import BAD_REQUEST, CONFLICT, COORDINATOR, REFUSALS, UNKNOWN, NodeIdPath
from flotta_admin.api.routes.text_body import read_text, text_body
from flotta_admin.cluster import convert
from flotta_admin.context import Context
from flotta_admin.models.nodes import Node, NodeHealth, RegisterNodeRequest

STATUS_BODY: dict[str, Any] = text_body("status", "ALIVE, SUSPECT or DEAD, as raw text", "DEAD")


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin/nodes", tags=["nodes"], responses=COORDINATOR)

    async def find(node_id: str) -> Node:
        state = await context.coordinators.state_with_notices()
        if node_id not in state.nodes:
            raise NotFound(f"Node not found: {node_id}")
        return convert.node(state.nodes[node_id])

    @routes.get("")
    async def list_nodes() -> list[Node]:
        """List all registered nodes by ID."""
        return convert.nodes(await context.coordinators.state_with_notices())

    @routes.get("/{node_id}", responses=UNKNOWN)
    async def read_node(node_id: NodeIdPath) -> Node:
        """Get a node."""
        return await find(node_id)

    @routes.get("/{node_id}/health", responses=UNKNOWN)
    async def node_health(node_id: NodeIdPath) -> NodeHealth:
        """Ping a node. Returns 200 with status DOWN if the node does not respond."""
        node = await find(node_id)
        asked_ms = context.clock.wall_ms()
        alive, message = await context.probe.ping(node.address, node_id)
        return NodeHealth(status="UP" if alive else "DOWN", message=message, timestamp_ms=asked_ms)

    @routes.post("", responses={**BAD_REQUEST, **CONFLICT})
    async def register_node(body: RegisterNodeRequest) -> Node:
        """Register a node, or report that a known one is back: it becomes ALIVE, even if its status was set manually. A
        node that has joined keeps the address that it reported itself, and its zone while it is ALIVE."""
        message = coordinator_pb2.RegisterNodeRequest(node_id=body.node_id, address=body.address, zone=body.zone or "")
        await context.coordinators.write("RegisterNode", message)
        return await find(body.node_id)

    @routes.post("/{node_id}/status", responses=REFUSALS, openapi_extra=STATUS_BODY)
    async def set_status(node_id: NodeIdPath, request: Request) -> Node:
        """Set a node's status manually. SUSPECT and DEAD persist until you set ALIVE or register the node again;
        heartbeats then determine the status. The body is plain text, or `{"status": …}`."""
        await context.coordinators.set_node_status(node_id, await read_text(request, "status"))
        return await find(node_id)

    return routes
