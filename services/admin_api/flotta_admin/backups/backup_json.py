"""Makes the admin API's JSON of backups and of the archive. Pure."""

from __future__ import annotations

from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.report import ArchiveReport
from flotta_admin.backups.saved_backups import SavedBackup
from flotta_admin.models.archive import Archive, ArchiveGap
from flotta_admin.models.backups import FoundBackup, TriedRestore

TABLES_SHOWN = 20


def archive(report: ArchiveReport, chains: Chains, now_ms: int, size: int) -> Archive:
    return Archive(
        archive=report.place,
        from_ms=report.from_ms or None,
        until_ms=report.until_ms or None,
        lag_ms=report.lag_ms(now_ms),
        gaps=[
            ArchiveGap(table=gap.table, from_ms=gap.from_ms, until_ms=gap.upto_ms or None, why=gap.why)
            for gap in chains.gaps
        ],
        waiting=chains.waiting(report.until_ms),
        bytes=size,
        problem=report.problem(now_ms) or None,
    )


def backup(found: SavedBackup) -> FoundBackup:
    tried = found.trial
    return FoundBackup(
        directory=found.directory,
        archive=found.is_archive,
        complete=found.is_complete,
        damaged=found.damage or None,
        begun_ms=found.begun_ms or None,
        ended_ms=found.ended_ms or None,
        num_tables=len(found.tables),
        tables=list(found.tables[:TABLES_SHOWN]),
        keys=found.rows,
        bytes=found.file_bytes,
        cluster_id=found.cluster_id or None,
        tried=None if tried is None else TriedRestore(tried_ms=tried.tried_ms, problem=tried.problem or None),
    )
