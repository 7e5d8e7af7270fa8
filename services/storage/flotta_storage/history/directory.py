"""The directory with a node's history files. All methods block, and may raise OSError."""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from flotta_consensus.durable_files import make_directory
from flotta_runtime.system import sync_directory, sync_file

DESCRIPTORS_MAX: Final = 256  # a node may have thousands of replicas, and exits if RocksDB cannot open a file
_APPEND: Final = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
_READ_BUFFER_BYTES: Final = 256 << 10
_ANY_FORMAT: Final = re.compile(r"[0-9-]+\.v[0-9]+")


class Files(Protocol):
    """What a history needs of its directory. The simulator has its own implementation."""

    def sizes(self) -> dict[str, int]: ...
    def append(self, name: str, head: bytes, data: bytes) -> None: ...
    def open(self, name: str) -> BinaryIO: ...


class HistoryDirectory:
    """`append` and `close_descriptors` belong to the event loop. Any thread may call the other methods."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._descriptors: dict[str, int] = {}

    def create(self) -> None:
        make_directory(self.path)

    def sizes(self) -> dict[str, int]:
        """The size of each history file of any release, by name. Other files are not Flotta's to delete."""
        if not self.path.is_dir():
            return {}
        with os.scandir(self.path) as entries:
            return {entry.name: entry.stat().st_size for entry in entries if _ANY_FORMAT.fullmatch(entry.name)}

    def append(self, name: str, head: bytes, data: bytes) -> None:
        descriptor = self._descriptors.get(name)
        if descriptor is None:
            if len(self._descriptors) >= DESCRIPTORS_MAX:
                os.close(self._descriptors.popitem()[1])
            descriptor = self._descriptors[name] = os.open(f"{self.path}/{name}", _APPEND, 0o600)
        if os.writev(descriptor, (head, data)) < len(head) + len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def close_descriptors(self) -> None:
        """The space of a deleted file is free only once it is closed."""
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])

    def open(self, name: str) -> BinaryIO:
        return (self.path / name).open("rb", buffering=_READ_BUFFER_BYTES)

    def sync(self, names: Iterable[str]) -> None:
        for name in names:
            # Retention may have deleted the file.
            with contextlib.suppress(FileNotFoundError), (self.path / name).open("rb", buffering=0) as file:
                sync_file(file.fileno())
        sync_directory(self.path)

    def delete(self, names: Iterable[str]) -> None:
        for name in names:
            (self.path / name).unlink(missing_ok=True)
