"""Finds a backup directory that all local users can read. Backups inherit its mode, so they are as open as it is."""

from __future__ import annotations

import shlex
import stat
from pathlib import Path
from typing import Final

_LISTABLE: Final = stat.S_IROTH | stat.S_IXOTH


def openness_warning(backup_dir: Path, archive: str | None = None) -> str:
    """Empty if others cannot read the directory, nor its folder `archive`. Blocks."""
    folders = [backup_dir] if archive is None else [backup_dir, backup_dir / archive]
    if not any(map(_is_open, folders)):
        return ""
    return (
        f"every user of this machine can read the backups in {backup_dir}: "
        f"run `chmod o-rwx {shlex.quote(str(backup_dir))}`"
    )


def _is_open(folder: Path) -> bool:
    try:
        resolved = folder.resolve()
        is_listable = resolved.stat().st_mode & _LISTABLE == _LISTABLE
        return is_listable and all(parent.stat().st_mode & stat.S_IXOTH for parent in resolved.parents)
    except OSError:  # whoever needs the folder reports that
        return False
