"""Records whether a sample of a backup could be restored, in a file beside its folder: `monday.tried` for `monday`.

A file in the folder would not belong to the backup. Everything here blocks.
"""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from flotta_backup.format.files import fingerprint
from flotta_backup.format.manifest import MANIFEST_FILE, PARTIAL

TRIED: Final = ".tried"  # ends the names of these files
BYTES_MAX: Final = 64 << 10


@dataclass(frozen=True, slots=True)
class Trial:
    """`backup` is what `identity` returns. `ended_ms`: the point in time that was tested; 0 if none could be read.
    `problem` is empty after a success."""

    backup: str
    ended_ms: int
    tried_ms: int
    problem: str = ""


def path_of(directory: Path) -> Path:
    return directory.with_name(directory.name + TRIED)


def identity(directory: Path) -> str:
    """The fingerprint of a backup; empty for an archive, which changes all the time."""
    return fingerprint(directory) if (directory / MANIFEST_FILE).exists() else ""


def remember(directory: Path, trial: Trial) -> None:
    """Replaces what an earlier trial has found. The file is as readable as the folder around it."""
    path = path_of(directory)
    growing = path.with_name(path.name + PARTIAL)
    growing.write_text(json.dumps(asdict(trial), indent=1) + "\n", encoding="utf-8")
    growing.chmod(path.parent.stat().st_mode & 0o664 | 0o600)
    os.replace(growing, path)


def last_trial(directory: Path) -> Trial | None:
    """None if no trial is known. A trial of another backup of this name does not count, one of another archive does."""
    trial = read(directory)
    try:
        return trial if trial is not None and trial.backup == identity(directory) and directory.is_dir() else None
    except OSError:
        return None


def read(directory: Path) -> Trial | None:
    """The last trial of a backup of this name, which may have been another one."""
    try:
        with path_of(directory).open("rb") as file:
            document = json.loads(file.read(BYTES_MAX))
        return Trial(
            str(document["backup"]), int(document["ended_ms"]), int(document["tried_ms"]), str(document["problem"])
        )
    except (OSError, ValueError, TypeError, KeyError):
        return None


def is_good(directory: Path) -> bool:
    """Whether the last trial succeeded."""
    trial = last_trial(directory)
    return trial is not None and not trial.problem
