"""Orders about storage nodes. Each page says first what will happen."""

from __future__ import annotations

import asyncio
from typing import Any

from fastapi import APIRouter
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.wording import sentence
from flotta_proto.flotta import operator_pb2 as pb
from starlette.requests import Request
from starlette.responses import Response

from flotta_admin.console.cancelling import returns
from flotta_admin.console.drain_forecast import forecast_drain
from flotta_admin.console.node_effects import removed_at_once, status_effects
from flotta_admin.console.parts import Acts, Parts, form_of
from flotta_admin.console.sessions import Viewer
from flotta_admin.console.views.nodes import Seen, look, page_of
from flotta_admin.operations.node_status import set_node_status


def router(parts: Parts) -> APIRouter:
    routes = APIRouter()
    context = parts.context

    async def order(request: Request, node_id: str, method: str, message: Any) -> Response:
        reply = await context.coordinators.order(method, message)
        return parts.pages.turn_to(request, page_of(node_id), sentence(reply.message))

    @routes.get("/drain")
    async def ask_drain(request: Request, viewer: Acts, id: str) -> Response:
        seen = await look(context)
        seen.summary(id)
        return parts.pages.confirm(
            request,
            viewer,
            title=f"Drain {id}?",
            effects=[
                *await _forecast(seen, id),
                f"{id} serves until its last replica has left. It gets no new ones until you end the drain.",
            ],
            button="Drain",
            action="drain",
            back=page_of(id),
            fields={"id": id},
        )

    @routes.post("/drain")
    async def drain(request: Request, viewer: Acts) -> Response:
        node_id = (await form_of(request)).get("id", "")
        return await order(request, node_id, "DrainNode", pb.DrainNodeRequest(node_id=node_id))

    @routes.get("/end-drain")
    async def ask_end(request: Request, viewer: Acts, id: str) -> Response:
        summary = (await look(context)).summary(id)
        left = (
            f"{id} keeps the replicas that have not left yet." if summary.replicas else f"{id} holds no replicas now."
        )
        return parts.pages.confirm(
            request,
            viewer,
            title=f"End the drain of {id}?",
            effects=[left, returns(id)],
            button="End the drain",
            action="end-drain",
            back=page_of(id),
            fields={"id": id},
        )

    @routes.post("/end-drain")
    async def end_drain(request: Request, viewer: Acts) -> Response:
        node_id = (await form_of(request)).get("id", "")
        return await order(request, node_id, "DrainNode", pb.DrainNodeRequest(node_id=node_id, cancel=True))

    async def confirm_removal(
        request: Request, viewer: Viewer, seen: Seen, node_id: str, problem: str = ""
    ) -> Response:
        seen.summary(node_id)
        at_once = removed_at_once(seen.state, node_id, seen.drains.get(node_id, ""))
        if at_once:
            first = [f"{node_id} holds no replicas, and leaves the cluster at once."]
        else:
            first = [*await _forecast(seen, node_id), "Once it is empty, it leaves the cluster."]
        return parts.pages.confirm(
            request,
            viewer,
            title=f"Remove {node_id} for good?",
            effects=[*first, "Its id and its data directory are never accepted again."],
            button="Remove",
            action="remove-node",
            back=page_of(node_id),
            fields={"id": node_id},
            name=node_id,
            problem=problem,
        )

    @routes.get("/remove-node")
    async def ask_remove(request: Request, viewer: Acts, id: str) -> Response:
        return await confirm_removal(request, viewer, await look(context), id)

    @routes.post("/remove-node")
    async def remove(request: Request, viewer: Acts) -> Response:
        given = await form_of(request)
        node_id, seen = given.get("id", ""), await look(context)
        if given.get("typed", "").strip() != node_id:
            return await confirm_removal(request, viewer, seen, node_id, f"Type {node_id}. Nothing was changed.")
        if not removed_at_once(seen.state, node_id, seen.drains.get(node_id, "")):
            message = pb.DrainNodeRequest(node_id=node_id, remove=True)
            return await order(request, node_id, "DrainNode", message)
        reply = await context.coordinators.order("RemoveNode", pb.RemoveNodeRequest(node_id=node_id))
        return parts.pages.turn_to(request, "nodes", sentence(reply.message))

    async def status_form(request: Request, viewer: Viewer, node_id: str, problem: str = "") -> Response:
        seen = await look(context)
        summary = seen.summary(node_id)
        return parts.pages.show(
            request,
            viewer,
            "node_status.html",
            400 if problem else 200,
            id=node_id,
            now=summary.status,
            is_pinned=summary.record.detail.status_pinned,
            effects=status_effects(seen.state, node_id),
            back=page_of(node_id),
            problem=problem,
        )

    @routes.get("/node-status")
    async def ask_status(request: Request, viewer: Acts, id: str) -> Response:
        return await status_form(request, viewer, id)

    @routes.post("/node-status")
    async def set_status(request: Request, viewer: Acts) -> Response:
        given = await form_of(request)
        node_id, word = given.get("id", ""), given.get("status", "")
        try:
            await set_node_status(context.coordinators, node_id, word)
        except InvalidArgument:
            return await status_form(request, viewer, node_id, "Choose one of the three.")
        return parts.pages.turn_to(request, page_of(node_id), f"{node_id} is set to {word}.")

    return routes


async def _forecast(seen: Seen, node_id: str) -> list[str]:
    """In a thread, because it looks at every shard."""
    found = await asyncio.to_thread(forecast_drain, seen.state, seen.nodes, node_id, seen.drains)
    return found.sentences()
