"""/admin/backups and /admin/restores: copies the rows of tables to a local directory and back, and lists the backups
there.
"""

from __future__ import annotations

from typing import Annotated, Final

from fastapi import APIRouter, Query
from flotta_backup.pitr.restore_points import parse_restore_point
from flotta_backup.restore_plan import RestoreSpec
from flotta_cluster.errors import InvalidArgument

from flotta_admin.api.routes import BAD_REQUEST, CONFLICT, COORDINATOR, UNKNOWN
from flotta_admin.backups.inventory import backup_json
from flotta_admin.backups.inventory.overview import backup_overview
from flotta_admin.backups.inventory.saved_backups import page_of
from flotta_admin.cluster import convert
from flotta_admin.context import Context
from flotta_admin.models.backups import PATH_CHARS_MAX, BackupRequest, FoundBackups, RestoreRequest
from flotta_admin.models.operations import Order

LIMIT_MAX: Final = 1_000
Search = Annotated[
    str,
    Query(
        max_length=PATH_CHARS_MAX,
        description="Only backups whose directory contains this text, or that contain a table with this name.",
    ),
]
After = Annotated[str, Query(max_length=PATH_CHARS_MAX, description="The `next` value of the previous page.")]
Limit = Annotated[int, Query(ge=1, le=LIMIT_MAX, description="Maximum number of backups to return.")]


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin", tags=["backups"], responses=COORDINATOR)

    @routes.get("/backups", responses=BAD_REQUEST)
    async def list_backups(q: Search = "", after: After = "", limit: Limit = LIMIT_MAX) -> FoundBackups:
        """List the backups in `backup_dir` and its subdirectories, and report what can be restored now. Only manifests
        are read."""
        overview = await backup_overview(context.backups, context.archiver, context.known_map, context.clock.wall_ms())
        shown, following = page_of(overview.backups, q, after, limit)
        return FoundBackups(
            directory=None if overview.root is None else str(overview.root),
            state=overview.judged.state,
            message=overview.judged.message,
            advice=overview.judged.advice or None,
            problem=overview.problem or None,
            backups=[backup_json.backup(backup) for backup in shown],
            next=following or None,
        )

    @routes.post("/backups", responses={**BAD_REQUEST, **UNKNOWN, **CONFLICT})
    async def backup(body: BackupRequest) -> Order:
        """Start a backup of all or selected tables. Each shard is saved as a consistent snapshot. `GET /admin/ops/{id}`
        reports progress."""
        return convert.order(
            await context.copier.begin_backup(
                body.directory,
                body.tables,
                armada=body.format == "armada",
                keep_ms=body.keep_ms,
                confirm_keep=body.confirm_keep,
            )
        )

    @routes.post("/restores", responses={**BAD_REQUEST, **UNKNOWN, **CONFLICT})
    async def restore(body: RestoreRequest) -> Order:
        """Start restoring all or selected tables from a backup. The files are verified first, and tables are created
        only if none is corrupt. The tables reject writes until fully restored. You can restore into a live cluster
        under unused names. The `default` table can be restored only if it has never been written to. Repeating the
        request resumes an interrupted restore. An archive supports point-in-time restore."""
        if body.abandon:
            if body.model_fields_set - {"directory", "abandon"}:
                raise InvalidArgument("abandon: applies to the whole restore; send only directory with it")
            return convert.order(await context.copier.abandon(body.directory))
        table_fields = (body.tables, body.names, body.num_shards, body.replication_factor, body.extend_ttls_ms)
        if body.credentials_only and any(table_fields):
            raise InvalidArgument("credentials_only: restores no tables; send only directory and until with it")
        spec = RestoreSpec(
            *(body.tables, body.names or {}, body.num_shards or 0, body.replication_factor or 0),
            credentials=body.credentials,
            credentials_only=body.credentials_only,
            partial=body.partial,
            extend_ttls_ms=body.extend_ttls_ms or 0,
        )
        until = None if body.until is None else parse_restore_point(body.until)
        return convert.order(await context.copier.begin_restore(body.directory, spec, until))

    return routes
