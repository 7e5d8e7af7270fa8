"""Finds the backup that an order restores: one that is there, or one that is first made from an archive. Blocks."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from flotta_cluster.errors import AlreadyExists, InvalidArgument, NotFound, PreconditionFailed, Unavailable
from flotta_proto.kvdb.coordinator_pb2 import ClusterState

from flotta_backup.format import files
from flotta_backup.format.manifest import MANIFEST_FILE, PARTIAL, Manifest
from flotta_backup.pitr import reading
from flotta_backup.pitr.archived_shard import NEVER
from flotta_backup.pitr.moments import Moment
from flotta_backup.pitr.planning import Wanted
from flotta_backup.pitr.restore_order import archive_name, check_moment, check_tables, folder_name
from flotta_backup.restore_plan import RestoreOrder
from flotta_backup.stores.places import is_stand_in
from flotta_backup.stores.store import FolderStore, Store


@dataclass(frozen=True, slots=True)
class ChosenBackup:
    """`wanted` None: the backup is there. Otherwise it is made first, from `store`, and `manifest` lacks all facts
    about its rows. `is_made`: it is deleted once no restore needs it. `full_rows`: the number of rows in the last full
    backup of each table before the moment, by table id."""

    path: Path
    manifest: Manifest
    is_made: bool = False
    store: Store | None = None
    wanted: Wanted | None = None
    full_rows: Mapping[str, int] = field(default_factory=dict)


def choose_backup(
    path: Path,
    ordered: RestoreOrder,
    until: Moment | None,
    state: ClusterState,
    unfinished: Mapping[str, Collection[str]],
    now_ms: int,
    remote: Store | None = None,
) -> ChosenBackup:
    """`path`: a backup or an archive; with `remote`, the stand-in of the archive there. `state`: the tables of this
    cluster. `unfinished`: the names of partly restored tables, by the name of their backup's folder. A ServiceError if
    there is no such backup or moment. The tables of the order are checked only for an archive."""
    store = remote or FolderStore(path)
    try:
        if remote is not None and not reading.is_archive(remote):
            raise NotFound(f"directory: there is no archive in {remote.place}")
        if remote is None and not is_archive(path):
            manifest = files.read_manifest(path)
            if until is not None:
                raise InvalidArgument(f"until: {path.name} is the backup of one moment, and no archive; leave it out")
            return ChosenBackup(path, manifest, is_made=archive_of(path) is not None)
        if until is None and (begun := _begun(path, ordered, unfinished)) is not None:
            return ChosenBackup(begun, files.read_manifest(begun), is_made=True)
        return _from_archive(path, store, ordered, until, state, now_ms)
    except OSError as error:
        raise Unavailable(f"directory: {store.place} cannot be read: {error.strerror}") from error


def is_archive(path: Path) -> bool:
    return not (path / MANIFEST_FILE).exists() and reading.is_archive(FolderStore(path))


def archive_of(path: Path) -> Path | None:
    """The archive beside this folder, or its stand-in, if a restore has made the folder from it."""
    name = archive_name(path.name.removesuffix(PARTIAL)) if (path / files.MADE_FILE).exists() else None
    if name is None:
        return None
    archive = path.with_name(name)
    return archive if is_stand_in(name) or is_archive(archive) else None


def made_backups(path: Path, directories: Collection[Path]) -> list[Path]:
    """Those of the directories that were made for restores, and are `path` or come from the archive there."""
    return [one for one in directories if (archive := archive_of(one)) is not None and path in (one, archive)]


def _begun(path: Path, ordered: RestoreOrder, unfinished: Mapping[str, Collection[str]]) -> Path | None:
    """The backup of an interrupted restore that this order continues."""
    wanted = {ordered.names.get(name, name) for name in ordered.tables or ()}
    for folder, names in unfinished.items():
        is_same = wanted <= set(names) if wanted else not ordered.names
        begun = path.with_name(folder)
        if is_same and (begun / MANIFEST_FILE).exists() and archive_of(begun) == path:
            return begun
    return None


def _from_archive(
    path: Path, store: Store, ordered: RestoreOrder, until: Moment | None, state: ClusterState, now_ms: int
) -> ChosenBackup:
    found = reading.contents(store)
    if until is not None:
        check_moment(until, found.first_ms, found.last_ms, now_ms)
    named = until or Moment(found.last_ms)
    tables, map_version = reading.tables_at(store, found, until.ms if until is not None else NEVER)
    if not tables:
        raise PreconditionFailed(f"until: there were no tables at {named}")
    check_tables(ordered.tables or (), tables, named, state)
    chosen = [table.table_id for table in tables if ordered.tables is None or table.name in ordered.tables]
    made = path.with_name(folder_name(path.name, named, None if ordered.tables is None else chosen))
    if (made / MANIFEST_FILE).exists():
        if archive_of(made) is None:
            raise AlreadyExists(f"directory: {made} is in the way: the restore makes a backup of that name; rename it")
        return ChosenBackup(made, files.read_manifest(made), is_made=True)
    outline = Manifest(
        cluster_id=next(iter(found.fulls.values())).cluster_id,
        map_version=map_version,
        begun_ms=named.ms,
        ended_ms=named.ms,
        tables=tables,
        has_rights=True,
    )
    fulls = sorted(found.fulls.values(), key=lambda one: one.ended_ms)
    rows = {table.table_id: table.rows for one in fulls if one.begun_ms < named.ms for table in one.tables}
    wanted = Wanted(until, named, chosen)
    return ChosenBackup(made, outline, is_made=True, store=store, wanted=wanted, full_rows=rows)
