"""A frozen view of a shard, which is closed only after its last reader."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice

from flotta_replica.api import FrozenView, View

from flotta_storage.core.keys import DATA_PREFIX, LOCK_PREFIX
from flotta_storage.replicas.read_gate import ShardView
from flotta_storage.replicas.replica_table import Replica


@dataclass(slots=True, eq=False)
class ClientView:
    """A frozen view of a shard for clients, which is closed only after its last reader."""

    frozen: FrozenView
    shard: ShardView  # of `frozen`
    is_strict: bool  # locked rows cannot be read
    readers: int = 0
    is_closing: bool = False

    @property
    def replica(self) -> Replica:
        return self.shard.replica

    def take(self) -> None:
        assert self.readers or not self.is_closing, "a closed view was taken"
        self.readers += 1

    def give_back(self) -> None:
        assert self.readers > 0, "a view was given back more often than it was taken"
        self.readers -= 1
        self._close_if_unread()

    def close(self) -> None:
        """Close the view now, or after its last reader."""
        self.is_closing = True
        self._close_if_unread()

    def _close_if_unread(self) -> None:
        if self.is_closing and not self.readers:
            self.frozen.close()


class KeyFilter:
    """A view whose scans find only the rows and locks of some keys, with one lookup for each."""

    def __init__(self, view: View, keys: Iterable[bytes]) -> None:
        self.get = view.get
        self.multi_get = view.multi_get
        self._keys = sorted({prefix + key for key in keys for prefix in (DATA_PREFIX, LOCK_PREFIX)})

    def scan(
        self, low: bytes, high: bytes | None, *, reverse: bool = False, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        keys = self._keys[bisect_left(self._keys, low) : None if high is None else bisect_left(self._keys, high)]
        return islice(((key, row) for key in keys[:: -1 if reverse else 1] if (row := self.get(key))), limit)
