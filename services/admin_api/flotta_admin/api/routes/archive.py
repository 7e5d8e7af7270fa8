"""/admin/archive: the archive of all changes."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from flotta_backup.pitr.restore_points import parse_moment
from flotta_cluster.errors import PreconditionFailed

from flotta_admin.api.routes import BAD_REQUEST, CONFLICT, COORDINATOR
from flotta_admin.backups.archiver.archiver import Archiver
from flotta_admin.backups.overview import look_at_archive
from flotta_admin.context import Context, check_disk
from flotta_admin.models.archive import Archive, ArchivedTables, FullBackupRequested
from flotta_admin.models.backups import PATH_CHARS_MAX


def router(context: Context) -> APIRouter:
    routes = APIRouter(prefix="/admin", tags=["backups"], responses={**COORDINATOR, 412: CONFLICT[412]})

    def archiver() -> Archiver:
        if context.archiver is None:
            raise PreconditionFailed("this admin service archives nothing; set its archive")
        return context.archiver

    @routes.get("/archive")
    async def archive() -> Archive:
        """Where the archive is, to which moments its files can restore tables, and how far it is behind."""
        return await look_at_archive(archiver(), context.clock.wall_ms())

    @routes.post("/archive/full-backups")
    async def full_backup() -> FullBackupRequested:
        """Begin a full backup of all tables for the archive now."""
        return FullBackupRequested(requested_ms=archiver().request_full_backup())

    @routes.get("/archive/tables", responses=BAD_REQUEST)
    async def archived_tables(
        at: Annotated[
            str, Query(max_length=PATH_CHARS_MAX, description="Such as 2026-12-24T09:30:00Z; empty: the newest state.")
        ] = "",
        directory: Annotated[
            str, Query(max_length=PATH_CHARS_MAX, description="As for a restore; empty: this service's archive.")
        ] = "",
    ) -> ArchivedTables:
        """The tables in an archive at a time, and whether each can be restored."""
        time = parse_moment(at) if at else None
        await check_disk(context)
        return await context.copier.archived_tables(directory or archiver().report.place, time)

    return routes
