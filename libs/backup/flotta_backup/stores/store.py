"""Where an archive is stored: named files that are created atomically and durably.

A name may have one folder, such as `full-1/manifest.json`. Every method blocks, and raises an OSError if the store
fails: FileNotFoundError for a missing file, FileExistsError for a name that is taken.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Hashable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Lock
from typing import Protocol

from flotta_cluster.errors import ServiceError
from flotta_runtime import path_checks
from flotta_runtime.system import sync_directory

from flotta_backup.format.files import READ_BYTES
from flotta_backup.format.folder_modes import FolderFile, NewFile, make_directory
from flotta_backup.format.manifest import PARTIAL


@dataclass(frozen=True, slots=True, order=True)
class StoredFile:
    """The name and size of a file in a store."""

    name: str
    size: int


class StoreFailed(OSError):
    """A store cannot be used now, or refuses. `strerror` is a sentence that names it. `summary` is for everybody, so it
    quotes nothing that the store said, except a code."""

    def __init__(self, number: int, text: str, summary: str = "its store is unreachable or refuses access") -> None:
        super().__init__(number, text)
        self.summary = summary


class Store(Protocol):
    """Where an archive is stored: named files that are created atomically and durably."""

    @property
    def place(self) -> str:
        """The store in messages for people."""

    def identity(self) -> Hashable:
        """Changes when something else appears at the same place, such as a volume that is mounted there."""

    def files(self) -> list[StoredFile]:
        """All complete files, ordered by name. A store without any files may not exist yet."""

    def read(self, name: str) -> Iterator[bytes]:
        """The content in pieces. It fails at the first piece if the file is missing."""

    def new(self, name: str) -> NewFile: ...

    def remove(self, names: Iterable[str]) -> None:
        """Delete files in this order. Missing ones are skipped."""

    def remove_unfinished(self, before_ms: int) -> None:
        """Delete unfinished files to which nothing was written since `before_ms`."""


class FolderStore:
    """An archive's `Store` in a folder of this machine. It is made with its first file, unless it `must_exist`."""

    def __init__(self, folder: Path, *, must_exist: bool = False) -> None:
        self._folder = folder
        self._must_exist = must_exist
        self._folders = Lock()  # no folder is deleted while a file is being created in it

    @property
    def place(self) -> str:
        return str(self._folder)

    def identity(self) -> Hashable:
        try:
            status = self._folder.stat()
        except FileNotFoundError:
            return None
        return status.st_dev, status.st_ino

    def files(self) -> list[StoredFile]:
        known = set[str]()
        while True:
            gone = set[str]()
            listed = [StoredFile(name, stat.st_size) for name, stat in self._listed(gone)]
            if gone <= known:  # a link without a target is missing each time
                self._check_folder()
                return sorted(file for file in listed if not file.name.endswith(PARTIAL))
            known = gone  # a joined file may have appeared after the folder was read

    def read(self, name: str) -> Iterator[bytes]:
        with (self._folder / name).open("rb") as file:
            while piece := file.read(READ_BYTES):
                yield piece

    def new(self, name: str) -> NewFile:
        self._check_folder()
        path = self._folder / name
        with self._folders:
            missing = [parent for parent in (path.parent, *path.parent.parents) if not path_checks.is_dir(parent)]
            if missing:
                with suppress(FileExistsError):  # another process has made it
                    make_directory(path.parent)
            for created in missing:
                sync_directory(created.parent)
            return FolderFile(path)

    def remove(self, names: Iterable[str]) -> None:
        for name in names:
            path = self._folder / name
            path.unlink(missing_ok=True)
            if path.parent != self._folder:
                with self._folders, suppress(OSError):  # it has other files, or is gone
                    path.parent.rmdir()

    def remove_unfinished(self, before_ms: int) -> None:
        self.remove(
            [name for name, stat in self._listed(set()) if name.endswith(PARTIAL) and stat.st_mtime * 1000 < before_ms]
        )

    def _check_folder(self) -> None:
        if self._must_exist and self.identity() is None:
            advice = "mount its file system or, if the archive is lost, create the folder again"
            text = f"its folder is missing: {advice}"
            raise StoreFailed(errno.EIO, text, summary=text)

    def _listed(self, gone: set[str]) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the name and status of each file. `gone` gets the names of complete files that disappear meanwhile."""
        for path in _inside(self._folder):
            files = _inside(path) if path_checks.is_dir(path) else (path,)
            for file in files:
                name = str(file.relative_to(self._folder))
                try:
                    stat = file.stat()
                except FileNotFoundError:
                    if not name.endswith(PARTIAL):
                        gone.add(name)
                else:
                    yield name, stat


def _inside(folder: Path) -> list[Path]:
    try:
        return list(folder.iterdir())
    except FileNotFoundError:
        return []


def first_error(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def reason(error: BaseException) -> str:
    """An error in words; of a group, the first."""
    error = first_error(error)
    if isinstance(error, ServiceError):
        return error.message
    if isinstance(error, OSError) and error.strerror:
        return f"{error.strerror}: {error.filename}" if error.filename else error.strerror
    return f"{type(error).__name__}: {error}".removesuffix(": ")
