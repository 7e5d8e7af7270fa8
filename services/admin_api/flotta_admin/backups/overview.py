"""Finds out what could be restored today, from the backups, the archive, and the tables that there are."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from flotta_cluster.table_records import chosen_tables

from flotta_admin.backups.archiver.archiver import Archiver
from flotta_admin.backups.backup_folder import BackupFolder, BackupList
from flotta_admin.backups.restorable import NO_PLACE, ArchiveReach, Restorable, judge
from flotta_admin.backups.saved_backups import SavedBackup
from flotta_admin.cluster.known_map import MapKeeper


@dataclass(frozen=True, slots=True)
class BackupOverview:
    """`root`: the folder with all backups; None: this service has none. `problem`: why something may be missing, as a
    sentence; empty: nothing is."""

    root: Path | None
    judged: Restorable
    backups: list[SavedBackup]
    problem: str


async def look_at_backups(
    folder: BackupFolder | None, archiver: Archiver | None, known_map: MapKeeper, now_ms: int
) -> BackupOverview:
    """Unavailable if the disk with the backups does not answer, and never did."""
    reach = _reach(archiver, now_ms)
    if folder is None and reach is None:
        return BackupOverview(None, NO_PLACE, [], "")
    found = BackupList([], 0) if folder is None else await folder.found()
    problem, root = found.problem, None if folder is None else folder.root
    tables: tuple[str, ...] | None
    known = await known_map.look()  # an open page asks every two seconds, and the map can be large
    if known.silence:
        problem = problem or f"It is not known whether there are new tables without a backup: {known.silence}"
    if known.told_ms:
        cluster_id, tables = known.state.cluster_id, tuple(table.name for table in chosen_tables(known.state, None))
    else:
        newest = next((one for one in found.backups if one.is_good), None)
        cluster_id, tables = (newest.cluster_id, newest.tables) if newest is not None else ("", None)
    judged = judge(now_ms, cluster_id, tables, found.backups, reach, str(root or ""))
    return BackupOverview(root, judged, found.backups, problem)


def _reach(archiver: Archiver | None, now_ms: int) -> ArchiveReach | None:
    if archiver is None:
        return None
    chains, report = archiver.chains, archiver.report
    names = {table_id: name for table_id, name in chains.names.items() if table_id in chains.wanted}
    covered = frozenset(name for table_id, name in names.items() if table_id in chains.roots)
    problem = report.problem(now_ms)
    coming = frozenset() if problem else frozenset(names.values()) - covered
    return ArchiveReach(report.place, report.until_ms, covered, coming, problem)
