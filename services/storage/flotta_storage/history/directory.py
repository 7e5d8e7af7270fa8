"""The directory with a node's history files. A native thread does the appends, so that a frozen disk
cannot block the event loop. Methods that use a file first wait for the earlier appends.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from flotta_consensus.durable_files import make_directory
from flotta_native import FileAppender
from flotta_runtime import path_checks
from flotta_runtime.system import sync_directory, sync_file

DESCRIPTORS_MAX: Final = 256  # a node may have thousands of replicas, and exits if RocksDB cannot open a file
QUEUED_BYTES_MAX: Final = 64 << 20
_READ_BUFFER_BYTES: Final = 256 << 10
_ANY_FORMAT: Final = re.compile(r"[0-9-]+\.v[0-9]+")


class Files(Protocol):
    """What a history needs of its directory. The simulator has its own implementation."""

    def sizes(self) -> dict[str, int]: ...
    def append(self, name: str, head: bytes, data: bytes) -> None: ...
    def open(self, name: str) -> BinaryIO: ...


class HistoryDirectory:
    """The directory that holds a node's history files.

    `append` and `take_failures` are for the event loop. The other methods block, and may raise OSError.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._appender = FileAppender(path, queued_bytes_max=QUEUED_BYTES_MAX, files_max=DESCRIPTORS_MAX)

    def create(self) -> None:
        make_directory(self.path)

    def sizes(self) -> dict[str, int]:
        """The size of each history file of any release, by name. Other files are not Flotta's to delete."""
        self.flush()
        if not path_checks.is_dir(self.path):
            return {}
        with os.scandir(self.path) as entries:
            return {entry.name: entry.stat().st_size for entry in entries if _ANY_FORMAT.fullmatch(entry.name)}

    def append(self, name: str, head: bytes, data: bytes) -> None:
        """Raises OSError if the disk is too far behind. `take_failures` reports the errors of the write itself."""
        if not self._appender.append(name, head, data):
            raise OSError(errno.ENOBUFS, f"{QUEUED_BYTES_MAX >> 20} MiB are waiting for the disk")

    def take_failures(self) -> dict[str, str]:
        """The files with a failed append since the last call, and the reason for each."""
        return {name: os.strerror(number) for name, number in self._appender.take_failures().items()}

    def flush(self) -> None:
        """Wait for all appends, and close their files. The space of a deleted file is free only once it is closed."""
        self._appender.flush()

    def open(self, name: str) -> BinaryIO:
        self.flush()
        return (self.path / name).open("rb", buffering=_READ_BUFFER_BYTES)

    def sync(self, names: Iterable[str]) -> None:
        self.flush()
        for name in names:
            # Retention may have deleted the file.
            with contextlib.suppress(FileNotFoundError), (self.path / name).open("rb", buffering=0) as file:
                sync_file(file.fileno())
        sync_directory(self.path)

    def delete(self, names: Iterable[str]) -> None:
        self.flush()
        for name in names:
            (self.path / name).unlink(missing_ok=True)
