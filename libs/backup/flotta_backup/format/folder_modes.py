"""Creates the folders and files of backups, with the permissions of their parent, but none for other users.

That holds whatever the umask of the process. They have the group of the parent only if that has the setgid bit, and
otherwise that of the process. Everything here blocks.
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Final, Protocol, Self

from flotta_runtime import path_checks
from flotta_runtime.system import sync_directory, sync_file

from flotta_backup.format.manifest import PARTIAL

FOLDER_BITS: Final = 0o770
FILE_BITS: Final = 0o660
_umask_lock = threading.Lock()


class NewFile(Protocol):
    """A file that is being written. Leaving its context without `finish` discards it."""

    def write(self, piece: bytes) -> None: ...

    def finish(self) -> None:
        """Let the file appear. It is durable on return."""

    def __enter__(self) -> Self: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None: ...


class FolderFile:
    """A `NewFile` in an existing folder."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._growing = path.with_name(path.name + PARTIAL)
        if path_checks.exists(path):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
        self._file = make_file(self._growing)  # fails while another writer has this file

    def write(self, piece: bytes) -> None:
        self._file.write(piece)

    def finish(self) -> None:
        self._file.flush()
        sync_file(self._file.fileno())
        self._file.close()
        self._growing.rename(self._path)
        try:
            sync_directory(self._path.parent)
        except OSError:
            self._path.unlink(missing_ok=True)  # it may not be durable
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        try:
            self._file.close()
        finally:
            self._growing.unlink(missing_ok=True)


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
