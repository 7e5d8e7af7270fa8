"""Warns of a new backup inside another backup or an archive. Everything here blocks.

The outer one then fails `flotta check`. But both can be restored, and a refusal would leave a schedule without backups.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from flotta_backup.format import files
from flotta_backup.format.manifest import PARTIAL
from flotta_backup.format.names import parse
from flotta_cluster.errors import ServiceError


def nesting_warning(path: Path, root: Path) -> str | None:
    """A warning about a new backup in `path`, if there is one."""
    warning = None
    for folder in (parent for parent in path.parents if root in parent.parents):
        kind = _kind_of(folder)
        if kind is not None:
            warning = f"it is inside the {kind} {folder}, which fails `flotta check`; move the backups out of it"
        elif folder.name.endswith(PARTIAL):
            warning = f"it is inside {folder}, which counts as an incomplete backup and may be deleted"
    return warning


def _kind_of(folder: Path) -> str | None:
    with suppress(ServiceError):  # it has no manifest, or one of another program
        files.read_manifest(folder)
        return "backup"
    with suppress(FileNotFoundError, PermissionError):  # writing the backup creates the folder, or reports the error
        if any(parse(path.name) is not None for path in folder.iterdir()):
            return "archive"
    return None
