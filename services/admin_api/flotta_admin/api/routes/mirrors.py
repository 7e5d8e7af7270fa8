"""/admin/mirrors, and the orders under /admin/ops/mirrors to promote a mirror or to copy it anew. A mirror follows a
table of another cluster. Gateways have mirrors created."""

from __future__ import annotations

from fastapi import APIRouter
from flotta_cluster.health.mirror_reports import reports_of_list

from flotta_admin.api.routes import BAD_REQUEST, CONFLICT, COORDINATOR, UNKNOWN
from flotta_admin.context import Context
from flotta_admin.models import mirrors as models
from flotta_admin.operations import mirror_commands


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin", tags=["mirrors"], responses=COORDINATOR)
    refusals = {**BAD_REQUEST, **UNKNOWN, **CONFLICT}
    coordinators = context.coordinators

    @routes.get("/mirrors")
    async def list_mirrors() -> list[models.Mirror]:
        """All mirrors, and tables of their sources that are not mirrored, by name, with what gateways report."""
        answer, state = await coordinators.mirrors(), await coordinators.state(all_tables=True)
        return [models.Mirror.model_validate(one) for one in reports_of_list(answer, state)]

    @routes.post("/ops/mirrors/promote", responses=refusals)
    async def promote(body: models.PromoteRequest) -> models.MirrorChanged:
        """Begin to make an ordinary table of a mirror. First the source takes no more writes, and all of its changes
        are copied. With `unsafe` the source is not asked, and what is not here yet is lost. A repeated order changes
        nothing, but with `unsafe` it ends the wait of an earlier one for the source."""
        return await mirror_commands.promote(coordinators, body.name, unsafe=body.unsafe)

    @routes.post("/ops/mirrors/cancel", responses=refusals)
    async def cancel(body: models.CancelRequest) -> models.MirrorChanged:
        """End a planned promotion, so that the mirror follows its source again. That stays read-only until its own
        cluster makes it writable. Refused once the mirror has all changes, because it takes writes then."""
        return await mirror_commands.cancel(coordinators, body.name)

    @routes.post("/ops/mirrors/copy", responses=refusals)
    async def copy(body: models.CopyRequest) -> models.MirrorChanged:
        """Copy all rows of a mirror anew from its source as that is now. Reads go on meanwhile."""
        return await mirror_commands.copy(coordinators, body.name)

    @routes.post("/ops/mirrors/rejoin", responses=refusals)
    async def rejoin(body: models.RejoinRequest) -> models.MirrorChanged:
        """Make a mirror of a table that has rows, or let a mirror follow another cluster. The source's rows replace the
        table's, and those that only this cluster has are lost. The table keeps its permissions and options."""
        return await mirror_commands.rejoin(coordinators, body.name, body.cluster_id)

    return routes
