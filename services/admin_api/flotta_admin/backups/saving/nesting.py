"""Keeps a new backup out of other backups and archives. Everything here blocks.

A backup inside another one makes the outer one fail `flotta check`, and is missing from the list of backups. The first
such request is refused. If the outer one already holds backups, a schedule probably depends on that place, and another
backup does no further harm, so the request only gets a warning. So does one inside an archive, where the new
backup is listed and no retention removes it.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from flotta_backup.format import files
from flotta_backup.format.manifest import MANIFEST_FILE, PARTIAL
from flotta_backup.format.names import parse
from flotta_cluster.errors import InvalidArgument, ServiceError


def check_nesting(path: Path, root: Path) -> str | None:
    """A warning about a new backup in `path`, if there is one. Raises InvalidArgument if it would spoil another."""
    warning = None
    for folder in (parent for parent in path.parents if root in parent.parents):
        kind = _kind_of(folder)
        if kind == "backup" and not holds_backups(folder):
            raise InvalidArgument(
                f"directory: {path} is inside the backup {folder}, which would then fail `flotta check`; choose "
                "another directory, or move that backup"
            )
        if kind is not None:
            warning = f"it is inside the {kind} {folder}, which fails `flotta check`; move the backups out of it"
        elif folder.name.endswith(PARTIAL):
            warning = f"it is inside {folder}, which counts as an incomplete backup and may be deleted"
    return warning


def holds_backups(folder: Path) -> bool:
    """Whether there is a backup below this folder."""
    return any(folder.glob(f"*/**/{MANIFEST_FILE}"))


def _kind_of(folder: Path) -> str | None:
    with suppress(ServiceError):  # it has no manifest, or one of another program
        files.read_manifest(folder)
        return "backup"
    with suppress(FileNotFoundError, PermissionError):  # writing the backup creates the folder, or reports the error
        if any(parse(path.name) is not None for path in folder.iterdir()):
            return "archive"
    return None
