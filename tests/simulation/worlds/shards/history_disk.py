"""A simulated directory of history files, with a page cache that a power loss empties."""

from __future__ import annotations

import errno
import io
import os
import random
from collections.abc import Iterable
from typing import BinaryIO


class SimDirectory:
    """Implements `flotta_storage.history.directory.Files`."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.files: dict[str, bytearray] = {}
        self._synced: dict[str, int] = {}  # the durable length of each file whose name is durable
        self._deleted: dict[str, bytearray] = {}  # since the directory was synced
        self.is_full = False

    def sizes(self) -> dict[str, int]:
        return {name: len(data) for name, data in self.files.items()}

    def append(self, name: str, head: bytes, data: bytes) -> None:
        record = head + data
        if name not in self.files:  # a deleted file may have had the name
            self._synced.pop(name, None)
            self._deleted.pop(name, None)
        file = self.files.setdefault(name, bytearray())
        if self.is_full:
            file += record[: self._rng.randrange(len(record))]
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        file += record

    def open(self, name: str) -> BinaryIO:
        if name not in self.files:
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
        if self._rng.random() < 0.03:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return io.BytesIO(self.files[name])

    def sync(self, names: Iterable[str]) -> None:
        self._synced |= {name: len(self.files[name]) for name in names if name in self.files}
        self._deleted.clear()

    def delete(self, names: Iterable[str]) -> None:
        self._deleted |= {name: self.files.pop(name) for name in names if name in self.files}

    def lose_power(self) -> None:
        """What was not synced may be kept, lost, torn or zeroed, and deleted files may be back."""
        rng = self._rng
        self.files |= {name: data for name, data in self._deleted.items() if rng.random() < 0.5}
        for name, data in list(self.files.items()):
            if name not in self._synced and rng.random() < 0.3:
                del self.files[name]
                continue
            start = rng.randint(self._synced.get(name, 0), len(data))
            end = min(start + rng.choice([0, 1, 8, 200]), len(data))
            data[start:end] = bytes(end - start)
            del data[rng.choice([self._synced.get(name, 0), start, len(data), len(data)]) :]
        self._synced.clear()
        self.sync(self.files)

    def corrupt(self) -> None:
        """Flip a bit of a file, or lose the file."""
        if names := [name for name, data in self.files.items() if data]:
            name = self._rng.choice(names)
            if self._rng.random() < 0.2:
                del self.files[name]
            else:
                self.files[name][self._rng.randrange(len(self.files[name]))] ^= 1 << self._rng.randrange(8)
