"""Finds the backup for a restore request: an existing one, or one that is first made from an archive. Does blocking
I/O.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import AlreadyExists, InvalidArgument, NotFound, PreconditionFailed, Unavailable
from flotta_cluster.hashing import shard_name
from flotta_cluster.tables.table_records import tables_of
from flotta_cluster.text_format import name_some
from flotta_proto.kvdb.coordinator_pb2 import ClusterState
from flotta_runtime import path_checks

from flotta_backup.format import files
from flotta_backup.format.catalog import ListedTable
from flotta_backup.format.manifest import MANIFEST_FILE, PARTIAL, Manifest, ShardFile
from flotta_backup.pitr import reading
from flotta_backup.pitr.as_of import manifest_of
from flotta_backup.pitr.coverage import LATE_MS, ROLLED_BACK, Coverage
from flotta_backup.pitr.plan import NotYet, Plan, Wanted, catalog_fault, make_plan, newest_ms, tables_at
from flotta_backup.pitr.reading import ArchiveReader, OnCorruption
from flotta_backup.pitr.restore_points import RestorePoint
from flotta_backup.pitr.timeline import NEVER
from flotta_backup.restore_plan import RestoreSpec
from flotta_backup.stores.places import is_stand_in
from flotta_backup.stores.store import FolderStore, Store

IDS_CHARS_MAX: Final = 64
_MADE: Final = re.compile(r"(.+)-\d{8}T\d{6}(?:\d{3})?Z(?:-[0-9a-z-]+)?")


@dataclass(frozen=True, slots=True)
class ChosenBackup:
    """The backup that a restore reads: an existing one, or one to be built from an archive.

    `wanted` None: the backup is there. Otherwise it is made first, by `reader`, and `manifest` lacks all facts
    about its rows. `is_made`: it is deleted once no restore needs it. `full_rows`: the number of rows in the last full
    backup of each table before the moment, by table id.
    """

    path: Path
    manifest: Manifest
    is_made: bool = False
    reader: ArchiveReader | None = None
    wanted: Wanted | None = None
    full_rows: Mapping[str, int] = field(default_factory=dict)


def choose_backup(
    path: Path,
    spec: RestoreSpec,
    until: RestorePoint | None,
    state: ClusterState,
    unfinished: Mapping[str, Collection[str]],
    now_ms: int,
    remote: Store | None = None,
    *,
    waits: bool = False,
    on_corruption: OnCorruption | None = None,
) -> ChosenBackup:
    """Find the backup for a restore request, or plan to build one from an archive.

    `path`: a backup or an archive; with `remote`, the stand-in of the archive there. `state`: the tables of this
    cluster. `unfinished`: the names of partly restored tables, by the name of their backup's folder. A ServiceError if
    there is no such backup or moment. The tables in the request are checked only for an archive. `waits`: see
    `survey_for`.
    """
    store = remote or FolderStore(path)
    try:
        if remote is not None and not reading.is_archive(remote):
            raise NotFound(f"directory: there is no archive in {remote.place}", ErrorInfo(field="directory"))
        if remote is None and not is_archive(path):
            manifest = files.read_manifest(path)
            if until is not None:
                raise InvalidArgument(f"until: {path.name} is a single backup, not an archive; omit this option")
            if spec.partial:
                raise InvalidArgument(f"partial: {path.name} is not an archive; name the intact tables instead")
            return ChosenBackup(path, manifest, is_made=archive_of(path) is not None)
        if until is None and (begun := _begun(path, spec, unfinished)) is not None:
            return ChosenBackup(begun, files.read_manifest(begun), is_made=True)
        if until is not None and until.ms > now_ms:
            raise InvalidArgument(f"until: {until} is in the future")
        return _from_archive(path, ArchiveReader(store, on_corruption), spec, until, state, waits)
    except OSError as error:
        raise Unavailable(
            f"directory: {store.place} cannot be read: {error.strerror}", ErrorInfo(field="directory")
        ) from error


def is_archive(path: Path) -> bool:
    return (
        path_checks.is_dir(path)
        and not path_checks.exists(path / MANIFEST_FILE)
        and reading.is_archive(FolderStore(path))
    )


def archive_of(path: Path) -> Path | None:
    """The archive beside this folder, or its stand-in, if a restore has made the folder from it."""
    name = archive_name(path.name.removesuffix(PARTIAL)) if path_checks.exists(path / files.MADE_FILE) else None
    if name is None:
        return None
    archive = path.with_name(name)
    return archive if is_stand_in(name) or is_archive(archive) else None


def made_backups(path: Path, directories: Collection[Path]) -> list[Path]:
    """The backup directories built for restores that are `path` itself or come from the archive at `path`."""
    return [
        directory
        for directory in directories
        if (archive := archive_of(directory)) is not None and path in (directory, archive)
    ]


def _begun(path: Path, spec: RestoreSpec, unfinished: Mapping[str, Collection[str]]) -> Path | None:
    """The backup of an interrupted restore that this request resumes."""
    wanted = {spec.names.get(name, name) for name in spec.tables or ()}
    for folder, names in unfinished.items():
        is_same = wanted <= set(names) if wanted else not spec.names
        begun = path.with_name(folder)
        if is_same and path_checks.exists(begun / MANIFEST_FILE) and archive_of(begun) == path:
            return begun
    return None


def _from_archive(
    path: Path,
    reader: ArchiveReader,
    spec: RestoreSpec,
    until: RestorePoint | None,
    state: ClusterState,
    waits: bool,
) -> ChosenBackup:
    coverage, wanted = survey_for(reader, until, waits=waits)
    wanted = replace(wanted, tables=spec.tables, partial=spec.partial)
    tables, then = tables_at(coverage, wanted.until_ms)
    check_tables(spec.tables or (), tables, wanted, coverage, state)
    tables = [table for table in tables if spec.tables is None or table.name in spec.tables]
    ids = None if spec.tables is None else [table.table_id for table in tables]
    made = path.with_name(folder_name(path.name, wanted.named, ids))
    if path_checks.exists(made / MANIFEST_FILE):
        if archive_of(made) is None:
            raise AlreadyExists(
                f"directory: {made} is in the way: the restore makes a backup of that name; rename it",
                ErrorInfo(field="directory"),
            )
        return ChosenBackup(made, files.read_manifest(made), is_made=True)
    plan = Plan(coverage.cluster_id, then.map_version, then.credentials)
    if plan.credentials is None and (spec.credentials or spec.credentials_only):
        why = "they changed several times around then" if then.is_dated else "an earlier release wrote that part"
        raise PreconditionFailed(
            f"credentials: the archive lacks those of {wanted.named}: {why}; choose another time",
            ErrorInfo(ErrorReason.ARCHIVE_INCOMPLETE),
        )
    if not reader.has_skipped:  # otherwise the proof takes long, and the restore makes it
        with suppress(NotYet):  # the restore waits
            plan = make_plan(coverage, replace(wanted, waits=True))
            tables = [table.listed for table in plan.tables]
    if not tables:
        raise PreconditionFailed(f"until: there were no tables at {wanted.named}")
    outline = manifest_of(plan, wanted, [table.with_shards(_unread_shards(table)) for table in tables])
    starts = {table.table_id: coverage.newest(table.table_id, wanted.until_ms) for table in tables}
    rows = {table_id: sum(start.shard.rows for start in some) for table_id, some in starts.items()}
    return ChosenBackup(made, outline, is_made=True, reader=reader, wanted=wanted, full_rows=rows)


def survey_for(reader: ArchiveReader, until: RestorePoint | None, *, waits: bool = False) -> tuple[Coverage, Wanted]:
    """For all tables at a time; None: the newest state. NotYet if it `waits`, and their list is about to be stored."""
    until_ms = NEVER if until is None else until.ms
    coverage = reader.histories(near_ms=until_ms).at(until_ms)
    check_has_backups(reader.store.place, coverage)
    if until is not None and until.ms < coverage.begun_ms:
        first = until.beside(coverage.from_ms or max(full.ended_ms for full in coverage.full_backups.values()), up=True)
        raise PreconditionFailed(
            f"until: the archive has nothing from before {first}; choose that time or a later one",
            ErrorInfo(ErrorReason.ARCHIVE_INCOMPLETE),
        )
    end_ms = max(newest_ms(coverage), coverage.timeline.last_ms - LATE_MS if reader.has_skipped else 0)
    wanted = Wanted(until, until or RestorePoint(end_ms), waits=waits)
    if isinstance(fault := catalog_fault(coverage, wanted), NotYet):
        raise fault
    return coverage, wanted


def _unread_shards(table: ListedTable) -> list[ShardFile]:
    unknown = dict.fromkeys(("epoch", "applied_index", "revision", "group_time_ms", "rows", "file_bytes"), 0)
    return [
        ShardFile(
            shard_id=shard_name(table.table_id, index),
            shard_index=index,
            shard_count=table.num_shards,
            sha256="0" * 64,
            **unknown,
        )
        for index in range(table.num_shards)
    ]


def folder_name(archive: str, moment: RestorePoint, chosen: Collection[str] | None) -> str:
    """Such as `archive-20261224T093000Z`. `chosen`: the ids of the tables that are wanted; None: all."""
    if chosen is None:
        return f"{archive}-{moment.stamp}"
    ids = "-".join(sorted(chosen))
    if len(ids) > IDS_CHARS_MAX:
        ids = hashlib.sha256(ids.encode()).hexdigest()[:16]
    return f"{archive}-{moment.stamp}-{ids}"


def archive_name(folder: str) -> str | None:
    """The archive for which a folder with this name may have been made; None: it was made for none."""
    match = _MADE.fullmatch(folder)
    return match[1] if match else None


def check_has_backups(place: str, coverage: Coverage) -> None:
    if not coverage.full_backups:
        why = "".join(f"; {name} is corrupt: {wrong}" for name, wrong in list(coverage.corrupt_files.items())[-1:])
        since = f" since {ROLLED_BACK}" if coverage.history else ""
        raise PreconditionFailed(
            f"directory: the archive in {place} has no complete full backup{since}{why}",
            ErrorInfo(ErrorReason.ARCHIVE_INCOMPLETE, field="directory"),
        )


def check_tables(
    names: Sequence[str], then: Sequence[ListedTable], wanted: Wanted, coverage: Coverage, now: ClusterState
) -> None:
    """NotFound for a name that no table had at that time. `now`: the tables of this cluster, for a hint."""
    there = {table.name: table.table_id for table in then}
    for name in names:
        if name in there:
            continue
        text = f"tables: there was no table {name!r:.100} at {wanted.named}"
        table_id = next((table.table_id for table in tables_of(now) if table.name == name), None)
        if earlier := [other for other, its_id in there.items() if its_id == table_id]:
            raise NotFound(f"{text}: it was called {earlier[0]} then")
        periods = [
            (max(low + 1, life.born_ms + 1, coverage.from_ms), min(high, life.gone_ms - 1))
            for table_id, life in coverage.timeline.lives.items()
            if life.table.name == name
            for low, high in coverage.periods(table_id)
        ]
        if periods := [(first, last) for first, last in periods if first <= last]:
            first, last = (RestorePoint(time_ms, wanted.named.zone) for time_ms in max(periods))
            raise NotFound(f"{text}; it can be restored with --until from {first} to {last}")
        raise NotFound(f"{text}; there were {name_some(list(there))}" if there else text)
