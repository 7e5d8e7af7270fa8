"""Pages for viewing a backup and restoring one of its tables. Restoring a whole cluster requires the command line."""

from __future__ import annotations

import asyncio
import shlex
from typing import Any, Final
from urllib.parse import quote

from fastapi import APIRouter
from flotta_backup.format.files import read_manifest
from flotta_backup.pitr.restore_points import MissingTimeZone, RestorePoint, parse_restore_point
from flotta_backup.restore_plan import RestoreSpec
from flotta_backup.stores.places import in_s3
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, NotFound, PreconditionFailed, ServiceError
from flotta_cluster.text_format import count, name_some
from flotta_proto.kvdb.coordinator_pb2 import DEAD
from starlette.responses import Response

from flotta_admin.backups.copier import PlannedRestore
from flotta_admin.backups.inventory.restorable import trial_command
from flotta_admin.backups.inventory.saved_backups import SavedBackup
from flotta_admin.console.visits import ConsoleContext, MayAdminister, MayRead, Visit, form_of
from flotta_admin.context import check_disk

SHOWN_MAX: Final = 100
FIELDS: Final = ("from", "table", "as", "until", "shards", "replicas")


def add_routes(routes: APIRouter, parts: ConsoleContext) -> None:
    context = parts.context

    @routes.get("/backup")
    async def backup(visit: MayRead, name: str = "", q: str = "", after: str = "") -> Response:
        saved, root = await _find(parts, name)
        sizes = {}
        if not saved.is_archive and saved.is_complete and not saved.corruption:
            await check_disk(context)
            manifest = await asyncio.to_thread(lambda: read_manifest(context.copier.path(name)))
            sizes = {table.name: table for table in manifest.tables}
        names = [table for table in sorted(saved.tables) if q in table and table > after]
        return visit.show(
            "backup.html",
            found=saved,
            sizes=sizes,
            tables=names[:SHOWN_MAX],
            following=names[SHOWN_MAX - 1] if len(names) > SHOWN_MAX else "",
            q=q,
            path=root if in_s3(name) else f"{root}/{name}",
            restore_all=f"flotta restore {shlex.quote(name)} --wait",
            trial=trial_command(name if in_s3(name) else f"{root}/{name}"),
        )

    @routes.get("/restore")
    async def choose(visit: MayAdminister) -> Response:
        given = dict(visit.request.query_params)
        table = given.get("table", "")
        return await _form(visit, {"as": f"{table}-restored" if table else ""} | given)

    @routes.get("/restore-table")
    async def ask(visit: MayAdminister) -> Response:
        given = dict(visit.request.query_params)
        try:
            directory, spec, until = _parse_form(given)
            await check_disk(context)
            planned = await context.copier.plan_restore(directory, spec, until)
            nodes = sum(node.status != DEAD for node in (await context.coordinators.state()).nodes.values())
            effects = effects_of(planned, given, until, nodes)
        except ServiceError as error:
            return await _form(visit, given, error.message)
        return visit.confirm(
            title=f"Restore {planned.wanted[0].saved.name} as {planned.wanted[0].name}",
            effects=effects,
            button="Restore",
            back=f"backup?name={quote(given.get('from', ''), safe='')}",
            fields={field: given.get(field, "") for field in FIELDS},
        )

    @routes.post("/restore-table")
    async def restore(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        try:
            directory, spec, until = _parse_form(given)
            await check_disk(context)
            done = await context.copier.begin_restore(directory, spec, until)
        except ServiceError as error:
            return await _form(visit, given, error.message)
        ((table, name),) = spec.names.items()
        text = f"{table} is being restored as {name} (operation {done.job.number})."
        return visit.redirect("backups", text)

    @routes.get("/continue-restore")
    async def ask_to_continue(visit: MayAdminister) -> Response:
        directory = visit.request.query_params.get("from", "")
        await _unfinished(directory)
        await check_disk(context)
        planned = await context.copier.plan_restore(directory, RestoreSpec())
        names = name_some([target.name for target in planned.wanted])
        return visit.confirm(
            title=f"Resume the restore from {directory}",
            effects=[f"All keys of {names} will be loaded, including those already restored.", AFTERWARDS],
            button="Resume restore",
            back="backups",
            fields={"from": directory},
        )

    @routes.post("/continue-restore")
    async def resume(visit: MayAdminister) -> Response:
        directory = (await form_of(visit.request)).get("from", "")
        await _unfinished(directory)
        await check_disk(context)
        done = await context.copier.begin_restore(directory, RestoreSpec())
        return visit.redirect("backups", f"Restore resumed as operation {done.job.number}.")

    @routes.get("/abandon-restore")
    async def ask_to_abandon(visit: MayAdminister) -> Response:
        return await _abandoning(visit, visit.request.query_params.get("from", ""))

    @routes.post("/abandon-restore")
    async def abandon(visit: MayAdminister) -> Response:
        given = await form_of(visit.request)
        directory = given.get("from", "")
        if given.get("typed", "").strip() != directory:
            return await _abandoning(visit, directory, f"Type {directory} to confirm. Nothing was changed.")
        await check_disk(context)
        done = await context.copier.abandon(directory)
        return visit.redirect("backups", f"{done.message[:1].upper()}{done.message[1:]}.")

    async def _abandoning(visit: Visit, directory: str, problem: str = "") -> Response:
        names = await _unfinished(directory)
        others = [name for name in names if name != "default"]
        effects = [f"{name_some(others)} will be dropped, with all keys that were restored."] if others else []
        if "default" in names:
            effects.append("All keys in the default table will be deleted, and it will accept writes again.")
        return visit.confirm(
            title=f"Abandon the restore from {directory}",
            effects=[*effects, "The backup is not changed."],
            button="Abandon restore",
            back="backups",
            fields={"from": directory},
            name=directory,
            problem=problem,
        )

    async def _unfinished(directory: str) -> list[str]:
        """The tables that lack keys of this backup. Without any, the same request would restore all of it."""
        unfinished = await context.coordinators.unfinished()
        names = [table.name for table in unfinished.tables if table.directory == directory]
        if not names:
            raise NotFound(f"There is no unfinished restore from {directory!r:.150}.")
        return names

    async def _form(visit: Visit, given: dict[str, str], problem: str = "") -> Response:
        directory = given.get("from", "")
        saved, _ = await _find(parts, directory)
        filled = {field: given.get(field, "") for field in FIELDS}
        return visit.show_form("restore.html", problem, found=saved, given=filled)


AFTERWARDS: Final = "Clients cannot write to it until the restore finishes. An interrupted restore can be resumed."


def effects_of(planned: PlannedRestore, given: dict[str, str], until: RestorePoint | None, nodes: int) -> list[str]:
    """What the restore of one table does."""
    (target,) = planned.wanted
    source = f"{target.saved.name} in {given['from']}"
    if planned.chosen.wanted is None:
        keys = f"{_keys(target.saved.rows)} copied from {source}."
    else:
        changes = "all changes since then" if until is None else f"all changes before {until}"
        rows = planned.chosen.full_rows.get(target.saved.table_id, 0)
        keys = f"{_keys(rows, ' of the last full backup')} copied from {source}, with {changes}."
    replicas = target.num_shards * target.replication_factor
    return [
        keys,
        f"They are written to a new table, {target.name}. Existing tables are not changed.",
        f"The new table gets {count(target.num_shards, 'shard')} with "
        f"{count(target.replication_factor, 'replica')} each: {count(replicas, 'replica')} on {count(nodes, 'node')}.",
        f"No client gets more access to {target.name} than it has to {target.saved.name}. {AFTERWARDS}",
        "The files are verified first: if any is corrupt, nothing is changed.",
    ]


def _keys(rows: int, of: str = "") -> str:
    return f"1 key{of} is" if rows == 1 else f"{rows:,} keys{of} are"


async def _find(parts: ConsoleContext, name: str) -> tuple[SavedBackup, str]:
    """The backup with this name, and where all are. The archive of this service may be in S3."""
    archiver = parts.context.archiver
    if in_s3(name) and archiver is not None and archiver.report.place == name:
        names = tuple(archiver.chains.names.values())
        histories = await archiver.histories()
        return SavedBackup(name, histories.from_ms, histories.newest.until_ms, names, is_archive=True), name
    backups = parts.context.backups
    if backups is None:
        raise PreconditionFailed(
            "This admin service has no backup directory: set backup_dir.", ErrorInfo(ErrorReason.NOT_CONFIGURED)
        )
    saved = await backups.find(name)
    if saved is None:
        raise NotFound(f"Backup {name!r:.150} not found in {backups.root}. It may have been removed.")
    return saved, str(backups.root)


def _parse_form(given: dict[str, str]) -> tuple[str, RestoreSpec, RestorePoint | None]:
    table, name, until = (given.get(field, "").strip() for field in ("table", "as", "until"))
    if not table:
        raise InvalidArgument("Enter the name of the table to restore.")
    numbers: dict[str, Any] = {}
    for field, text in (("num_shards", given.get("shards", "")), ("replication_factor", given.get("replicas", ""))):
        if text.strip() and not (text.strip().isdecimal() and len(text.strip()) < 5 and int(text)):
            raise InvalidArgument(f"{field}: {text!r:.50} is not a whole number from 1 to 9999")
        numbers[field] = int(text) if text.strip() else 0
    return given.get("from", ""), RestoreSpec([table], {table: name or table}, **numbers), _parse_time(until)


def _parse_time(text: str) -> RestorePoint | None:
    """A time without a zone is in UTC."""
    if not text:
        return None
    with_zone = f"{text}Z" if ":" in text else f"{text} 00:00Z"
    try:
        return parse_restore_point(text)
    except MissingTimeZone:
        return parse_restore_point(with_zone)
