"""Creates the folders and files of backups, with the permissions of their parent, but none for other users.

That holds whatever the umask of the process. They have the group of the parent only if that has the setgid bit, and
otherwise that of the process. Everything here blocks.
"""

from __future__ import annotations

import os
import stat
import threading
from pathlib import Path
from typing import BinaryIO, Final

from flotta_runtime import path_checks

FOLDER_BITS: Final = 0o770
FILE_BITS: Final = 0o660
_umask_lock = threading.Lock()


def make_directory(path: Path) -> None:
    """Makes a directory, and its parents if they are missing."""
    if not path_checks.is_dir(path.parent):
        make_directory(path.parent)
    parent_mode = path.parent.stat().st_mode
    if parent_mode & stat.S_ISGID:
        _make_without_chmod(path, parent_mode & FOLDER_BITS)
    else:
        path.mkdir(mode=0o700)
        path.chmod(parent_mode & FOLDER_BITS)


def _make_without_chmod(path: Path, mode: int) -> None:
    """The directory inherits the setgid bit. A chmod would clear it, and systemd's RestrictSUIDSGID forbids one that
    keeps it. The umask belongs to the whole process, so it still excludes other users meanwhile."""
    with _umask_lock:
        umask = os.umask(stat.S_IRWXO)
        try:
            path.mkdir(mode=mode)
        finally:
            os.umask(umask)


def make_file(path: Path) -> BinaryIO:
    mode = path.parent.stat().st_mode & FILE_BITS
    file = open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o600))  # noqa: SIM115 - the caller closes it
    os.fchmod(file.fileno(), mode)
    return file


def exclude_others(folder: Path) -> None:
    """Removes the permissions of other users from a folder of this user, which hides everything inside it."""
    status = folder.stat()
    if status.st_uid == os.geteuid() and status.st_mode & stat.S_IRWXO:
        folder.chmod(stat.S_IMODE(status.st_mode) & ~stat.S_IRWXO)
