"""Removes old backups once a new one is complete, if the request asks for it. `retention.py` decides which. Everything
here blocks.

Only complete backups in Flotta's own format in the same folder as the new one are ever removed. An archive, a link, and
a backup that a restore has made from an archive are never removed, nor is a backup that holds one of these.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from flotta_backup import trials
from flotta_backup.format import files
from flotta_backup.format.manifest import MANIFEST_FILE, PARTIAL
from flotta_backup.format.names import parse
from flotta_backup.pitr.choice import archive_of
from flotta_cluster.errors import ServiceError
from flotta_runtime import path_checks

from flotta_admin.backups.saving.retention import OldBackup


def beside(directory: Path) -> list[OldBackup]:
    """The complete backups in the same folder as this one."""
    backups = []
    for path in directory.parent.iterdir():
        if path == directory or (backup := _read_removable(path)) is None:
            continue
        nested = [_read_removable(file.parent) for file in path.glob(f"*/**/{MANIFEST_FILE}")]
        if all(nested):
            backups.append(replace(backup, nested=tuple(filter(None, nested))))
    return backups


def _read_removable(path: Path) -> OldBackup | None:
    """None if the folder must be kept at any age."""
    if path.name.endswith(PARTIAL) or path_checks.is_symlink(path) or not path_checks.is_dir(path):
        return None
    if parse(path.name) is not None:  # a full backup of an archive
        return None
    with suppress(OSError, ServiceError):  # it is no backup, is corrupt, or was removed meanwhile
        manifest = files.read_manifest(path)
        if manifest.cluster_id and archive_of(path) is None:
            backup = OldBackup(
                name=path.name,
                backup=files.fingerprint(path),
                cluster_id=manifest.cluster_id,
                ended_ms=manifest.ended_ms,
                tables=frozenset(table.name for table in manifest.tables),
            )
            return _with_trial(backup, path)
    return None


def _with_trial(backup: OldBackup, directory: Path) -> OldBackup:
    try:
        trial = trials.last_trial(directory)
    except trials.UnreadableTrial:
        return replace(backup, may_be_good=True)
    return replace(backup, is_good=trial is not None and not trial.problem)


def remove(directory: Path) -> None:
    """An interrupted removal leaves a folder that counts as incomplete."""
    growing = files.partial(directory)
    shutil.rmtree(growing, ignore_errors=True)
    directory.rename(growing)
    trials.path_of(directory).unlink(missing_ok=True)
    shutil.rmtree(growing)
