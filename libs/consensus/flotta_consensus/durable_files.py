"""Small files that are replaced atomically and durably. Only the owner of the data directory can read them."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, Protocol

from flotta_runtime import path_checks
from flotta_runtime.config.texts import read_limited
from flotta_runtime.system import sync_directory, sync_file


class SmallFiles(Protocol):
    """Reads and atomically replaces small files. The simulator has its own implementation."""

    def exists(self, path: Path) -> bool: ...
    def read(self, path: Path) -> bytes: ...
    def replace(self, path: Path, data: bytes) -> None: ...
    def delete(self, path: Path) -> None:
        """Not durable: after a power cut the file may be back."""


def make_directory(path: Path) -> None:
    """Create a directory and its missing parents, and make their names durable."""
    missing = [folder for folder in (path, *path.parents) if not path_checks.is_dir(folder)]
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    for created in missing:
        sync_directory(created.parent)


def replace_file(path: Path, data: bytes) -> None:
    """Replace a file atomically: after a crash or an OSError it has either its old content or `data`."""
    beside = path.with_name(path.name + ".new")
    descriptor = os.open(beside, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(data)
        file.flush()
        sync_file(file.fileno())
    os.replace(beside, path)
    sync_directory(path.parent)


class DiskFiles:
    """Small files on the real disk."""

    def exists(self, path: Path) -> bool:
        return path_checks.exists(path)

    def read(self, path: Path) -> bytes:
        return read_limited(path)

    def replace(self, path: Path, data: bytes) -> None:
        replace_file(path, data)

    def delete(self, path: Path) -> None:
        path.unlink(missing_ok=True)


DISK: Final[SmallFiles] = DiskFiles()
