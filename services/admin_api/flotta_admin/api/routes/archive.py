"""/admin/archive: the archive of all changes."""

from __future__ import annotations

from fastapi import APIRouter
from flotta_backup.stores.errors import reason
from flotta_cluster.errors import PreconditionFailed, Unavailable

from flotta_admin.api.routes import CONFLICT, COORDINATOR
from flotta_admin.backups import backup_json
from flotta_admin.context import Context
from flotta_admin.models.archive import Archive


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin", tags=["backups"], responses=COORDINATOR)

    @routes.get("/archive", responses={412: CONFLICT[412]})
    async def archive() -> Archive:
        """Where the archive is, to which moments tables can be restored, and how far it is behind."""
        if context.archiver is None:
            raise PreconditionFailed("this admin service archives nothing; set its archive")
        now_ms, report, chains = context.clock.wall_ms(), context.archiver.report, context.archiver.chains
        try:
            size = await context.archiver.size()
        except TimeoutError as error:
            why = report.problem(now_ms) or f"the archive in {report.place} does not answer"
            raise Unavailable(why) from error
        except OSError as error:
            raise Unavailable(f"the archive in {report.place} cannot be read: {reason(error)}") from error
        return backup_json.archive(report, chains, now_ms, size)

    return routes
