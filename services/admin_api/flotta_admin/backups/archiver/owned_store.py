"""Keeps an archiver from changing the archive of another cluster.

A volume can be mounted over the archive's folder at any time, and may hold the only copy of a lost cluster. So before
each change the store must be the one whose owner was checked.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Final

from flotta_backup.format.folder_modes import NewFile
from flotta_backup.pitr.histories import Histories
from flotta_backup.pitr.reading import ArchiveReader
from flotta_backup.pitr.timeline import NEVER
from flotta_backup.stores.store import Store, StoredFile

_UNCHECKED: Final = object()


class OwnedStore:
    """A `Store` whose changes raise ForeignArchive if it has files of another cluster. Any thread may use it."""

    def __init__(self, store: Store, cluster_id: str) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._checked_identity: Hashable = _UNCHECKED

    @property
    def place(self) -> str:
        return self._store.place

    def check_owner(self, reader: ArchiveReader) -> Histories:
        identity = self._store.identity()  # first, so that a mount during the survey causes another one
        histories = reader.histories(self._cluster_id, near_ms=NEVER)
        self._checked_identity = identity
        return histories

    def identity(self) -> Hashable:
        return self._store.identity()

    def files(self) -> list[StoredFile]:
        return self._store.files()

    def read(self, name: str) -> Iterator[bytes]:
        return self._store.read(name)

    def new(self, name: str) -> NewFile:
        self._check_if_replaced()
        return self._store.new(name)

    def remove(self, names: Iterable[str]) -> None:
        self._check_if_replaced()
        self._store.remove(names)

    def remove_unfinished(self, before_ms: int) -> None:
        self._check_if_replaced()
        self._store.remove_unfinished(before_ms)

    def _check_if_replaced(self) -> None:
        while self._store.identity() != self._checked_identity:
            self.check_owner(ArchiveReader(self._store))
