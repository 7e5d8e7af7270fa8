"""The Backups page: what could be restored now."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from fastapi import APIRouter
from flotta_backup.stores.places import in_s3
from flotta_cluster.errors import InvalidArgument, ServiceError
from flotta_cluster.text_format import count, name_some
from flotta_proto.flotta import operator_pb2 as pb
from starlette.responses import Response

from flotta_admin.backups.inventory.overview import backup_overview
from flotta_admin.backups.inventory.saved_backups import page_of
from flotta_admin.cluster import convert
from flotta_admin.console.visits import ConsoleContext, MayAdminister, MayRead, Visit, form_of
from flotta_admin.context import check_disk
from flotta_admin.models.archive import Archive

SHOWN_MAX: Final = 100
GAPS_MAX: Final = 20
COPIES_MAX: Final = 5
KINDS: Final = ("backup", "restore")
FIELDS: Final = ("name", "tables", "keep")
KEEP_DAYS: Final = (7, 30, 90, 365)
DAY_MS: Final = 86_400_000


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    context = parts.context

    @routes.get("/backups")
    async def backups(visit: MayRead, q: str = "", after: str = "") -> Response:
        overview, copies, unfinished = await asyncio.gather(
            backup_overview(context.backups, context.archiver, context.known_map, context.clock.wall_ms()),
            context.coordinators.operations(pb.ListJobsRequest()),
            context.coordinators.unfinished(),
            return_exceptions=True,
        )
        shown: dict[str, Any] = {"judged": None, "found": [], "following": "", "root": None, "problems": []}
        for answer in (overview, copies, unfinished):
            if isinstance(answer, ServiceError):
                shown["problems"].append(answer.message)
            elif isinstance(answer, BaseException):
                raise answer
        if not isinstance(overview, BaseException):
            shown["found"], shown["following"] = page_of(overview.backups, q, after, SHOWN_MAX)
            shown |= {"judged": overview.judged, "root": overview.root}
            shown["problems"] += [overview.problem] if overview.problem else []
        jobs = [] if isinstance(copies, BaseException) else [job for job in copies.jobs if job.kind in KINDS]
        busy = {job.subject for job in jobs if job.status == "RUNNING"}
        left: dict[str, list[str]] = {}
        if isinstance(unfinished, pb.ListUnfinishedResponse):
            for table in unfinished.tables:
                if not table.running and f"{shown['root']}/{table.directory}" not in busy:
                    left.setdefault(table.directory, []).append(table.name)
        operations = [convert.operation(job) for job in jobs[:COPIES_MAX]]
        shown["running"] = [operation for operation in operations if operation.status == "RUNNING"]
        shown["ended"] = [operation for operation in operations if operation.status != "RUNNING"]
        shown |= {"unfinished": left, "q": q}
        archive = None if isinstance(overview, BaseException) else overview.archive
        shown |= {
            "archive": archive,
            "archives": context.archiver is not None,
            "archive_name": _name_of(archive, shown["root"]),
            "gaps_max": GAPS_MAX,
        }
        return visit.show("backups.html", **shown)

    @routes.get("/back-up")
    async def choose(visit: MayAdminister) -> Response:
        name = f"{datetime.fromtimestamp(context.clock.wall_ms() / 1000, UTC):%Y-%m-%d-%H%M%S}"
        return _form(visit, {"name": name})

    @routes.get("/back-up-now")
    async def ask(visit: MayAdminister) -> Response:
        given = dict(visit.request.query_params)
        try:
            return await _confirmed(visit, given)
        except ServiceError as error:
            return _form(visit, given, error.message)

    @routes.post("/back-up-now")
    async def back_up(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        try:
            name, tables, keep_ms = _parse_form(given)
            await check_disk(context)
            replaces = keep_ms is not None and (await context.copier.plan_backup(name, tables, keep_ms)).replaced
            if replaces and given.get("typed", "").strip() != name:
                return await _confirmed(visit, given, f"Type {name} to confirm. Nothing was changed.")
            done = await context.copier.begin_backup(name, tables, keep_ms=keep_ms)
        except ServiceError as error:
            return _form(visit, given, error.message)
        return visit.redirect("backups", f"Backup {name} started as operation {done.job.number}.")

    async def _confirmed(visit: Visit, given: dict[str, str], problem: str = "") -> Response:
        name, tables, keep_ms = _parse_form(given)
        await check_disk(context)
        planned = await context.copier.plan_backup(name, tables, keep_ms)
        what = f"{count(len(planned.tables), 'table')}: {name_some(planned.tables)}"
        effects = [
            f"This backs up all keys in {what}.",
            f"Files are written to {planned.path} on the admin service's host. The cluster stays available.",
        ]
        if planned.replaced:
            old = name_some(planned.replaced)
            effects.append(
                f"Once it is complete, {count(len(planned.replaced), 'older backup')} will be deleted: {old}."
            )
        elif keep_ms is not None:
            effects.append("No backup with a similar name is old enough to be deleted.")
        return visit.confirm(
            title=f"Back up to {name}",
            effects=effects,
            button="Back up now",
            back="backups",
            fields={field: given.get(field, "") for field in FIELDS},
            name=name if planned.replaced else "",
            problem=problem,
        )

    def _form(visit: Visit, given: dict[str, str], problem: str = "") -> Response:
        filled = {field: given.get(field, "") for field in FIELDS}
        return visit.show_form("back_up.html", problem, given=filled, keep_days=KEEP_DAYS)


def _name_of(archive: Archive | None, root: Path | None) -> str:
    """The archive as requests name it; empty if there is none."""
    if archive is None or root is None or in_s3(archive.archive):
        return "" if archive is None else archive.archive
    return str(Path(archive.archive).relative_to(root))


def _parse_form(given: dict[str, str]) -> tuple[str, list[str] | None, int | None]:
    """The directory, the tables and how old others may get."""
    name = given.get("name", "").strip()
    tables = given.get("tables", "").splitlines()
    if not name:
        raise InvalidArgument("Give the backup a name, such as daily/2026-12-24.")
    chosen = [name.strip() for name in tables if name.strip()]
    days = given.get("keep", "")
    if days not in ("", *map(str, KEEP_DAYS)):
        raise InvalidArgument(f"keep: {days!r:.50} is not one of {', '.join(map(str, KEEP_DAYS))} days")
    return name, chosen or None, int(days) * DAY_MS if days else None
