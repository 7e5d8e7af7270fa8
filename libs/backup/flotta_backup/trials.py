"""Records whether a sample of a backup could be restored, in a file beside its folder: `monday.tried` for `monday`.

A file in the folder would not belong to the backup. Everything here blocks.
"""

from __future__ import annotations

import json
import os
import stat
import sys
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from flotta_runtime import path_checks

from flotta_backup.format.files import fingerprint
from flotta_backup.format.folder_modes import FILE_BITS
from flotta_backup.format.manifest import MANIFEST_FILE, PARTIAL

TRIED: Final = ".tried"  # ends the names of these files
BYTES_MAX: Final = 64 << 10


class UnreadableTrial(Exception):
    """There was a trial, but whether it succeeded is unknown."""


@dataclass(frozen=True, slots=True)
class Trial:
    """The result of a test restore of a backup.

    `backup` is what `identity` returns. `ended_ms`: the point in time that was tested; 0 if none could be read.
    `problem` is empty after a success.
    """

    backup: str
    ended_ms: int
    tried_ms: int
    problem: str = ""


def path_of(directory: Path) -> Path:
    return directory.with_name(directory.name + TRIED)


def identity(directory: Path) -> str:
    """The fingerprint of a backup; empty for an archive, which changes all the time."""
    return fingerprint(directory) if path_checks.exists(directory / MANIFEST_FILE) else ""


def remember(directory: Path, trial: Trial) -> bool:
    """Replaces what an earlier trial has found. Returns whether the owner or group of its folder can read the file.
    That is the admin service's, while trials are often run by root."""
    path = path_of(directory)
    growing = path.with_name(path.name + PARTIAL)
    growing.unlink(missing_ok=True)
    with growing.open("x", encoding="utf-8") as file:  # never through a link, which another user may have put there
        file.write(json.dumps(asdict(trial), indent=1) + "\n")
        is_shared = _share(file.fileno(), path.parent.stat())
    os.replace(growing, path)
    return is_shared


def _share(descriptor: int, folder: os.stat_result) -> bool:
    """Give a file the owner and group of its folder, and their permissions, as far as this process may."""
    if sys.platform == "win32":
        return True  # files inherit the permissions of their folder
    os.fchmod(descriptor, folder.st_mode & FILE_BITS | 0o600)
    for owner in (-1, folder.st_uid):
        with suppress(OSError):  # the result is checked below
            os.fchown(descriptor, owner, folder.st_gid)
    file = os.fstat(descriptor)
    is_for_group = file.st_gid == folder.st_gid and bool(file.st_mode & stat.S_IRGRP)
    return file.st_uid == folder.st_uid or is_for_group


def last_trial(directory: Path) -> Trial | None:
    """None if there was no trial. A trial of another backup of this name does not count, one of another archive does.
    Raises UnreadableTrial."""
    trial = read(directory)
    try:
        is_current = trial is not None and trial.backup == identity(directory) and path_checks.is_dir(directory)
    except OSError:
        return None
    return trial if is_current else None


def read(directory: Path) -> Trial | None:
    """The last trial of a backup of this name, which may have been another one. Raises UnreadableTrial."""
    path = path_of(directory)
    try:
        with path.open("rb") as file:
            document = json.loads(file.read(BYTES_MAX))
        return Trial(
            str(document["backup"]), int(document["ended_ms"]), int(document["tried_ms"]), str(document["problem"])
        )
    except FileNotFoundError:
        return None
    except OSError as error:
        raise UnreadableTrial(f"{path} cannot be read: {error.strerror}") from error
    except (ValueError, TypeError, KeyError, OverflowError) as error:
        raise UnreadableTrial(f"{path} is corrupt") from error
