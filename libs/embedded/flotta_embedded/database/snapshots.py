"""Snapshots: the local copy as it was at one moment, readable from any thread."""

from __future__ import annotations

import weakref
from collections.abc import Iterator, Sequence
from typing import Final, Literal, NoReturn, Self

from flotta_cluster.requests.omitted import OMITTED
from flotta_replica.api import FrozenView, Row
from flotta_replica.keys import prefix_end
from flotta_replica.range_arguments import check_scanned_types, checked_scan

from flotta_embedded.database.commands.command_txn import bounds, checked_table, stripped
from flotta_embedded.database.epochs import decode_epochs
from flotta_embedded.database.layout import EPOCHS, HEAD, prefix_of, serial_in
from flotta_embedded.errors import ReadOnlyError

Consistency = Literal["session", "linearizable", "stale"]
LOOK_AT: Final = 1_000  # views that are gone are removed after so many new ones


class ReadTable:
    """The rows of one table in a snapshot."""

    __slots__ = ("_end", "_get", "_multi_get", "_prefix", "_view")

    def __init__(self, view: FrozenView, prefix: bytes) -> None:
        self._view = view
        self._get = view.get
        self._multi_get = view.multi_get
        self._prefix = prefix
        self._end = prefix_end(prefix)

    def get(self, key: bytes) -> bytes | None:
        """Return a key's value, or None if the key does not exist."""
        return self._get(self._prefix + key)

    def multi_get(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The value of each key. Faster than single reads."""
        prefix = self._prefix
        return self._multi_get([prefix + key for key in keys])

    def scan(
        self,
        low: bytes = OMITTED,
        high: bytes = OMITTED,
        *,
        prefix: bytes = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Row]:
        """Rows with low <= key < high that begin with `prefix`, in key order. To read in pages, start `low` at the
        prefix or `bytes(1)`. Then set `low` to `last_key + bytes(1)`, or with `reverse`, `high` to `last_key`.
        ValueError is raised for an empty prefix or bound, a bound outside the prefix, a lone bound with a tag, and a
        bound of another type than the rows'."""
        keys = checked_scan(low, high, prefix, reverse=reverse, limit=limit)
        if keys.low or keys.high:
            check_scanned_types(self._scan, *keys, reverse=reverse)
        return self._scan(*keys, reverse, limit)

    def _scan(self, low: bytes, high: bytes | None, prefix: bytes, reverse: bool, limit: int | None) -> Iterator[Row]:
        first, last = bounds(self._prefix, self._end, low, high, prefix)
        return stripped(self._view.scan(first, last, reverse=reverse, limit=limit), len(self._prefix))

    def put(self, *_: object, **__: object) -> NoReturn:
        """Raises ReadOnlyError."""
        raise ReadOnlyError("a snapshot cannot be written to; call a command instead")

    delete = clear = put


class Snapshot(ReadTable):
    """A point-in-time view of the database. Its methods read the default table; call `table` for the others. Close it
    or use it as a context manager: while it is open, the disk space of the rows it contains cannot be reclaimed."""

    __slots__ = ("_epochs", "_head")

    def __init__(self, view: FrozenView) -> None:
        super().__init__(view, prefix_of(""))
        self._head = view.get(HEAD)
        self._epochs = view.get(EPOCHS)

    @property
    def revision(self) -> int:
        """The revision of the last change that the snapshot contains."""
        return decode_epochs(self._epochs).revision_of(serial_in(self._head))

    def table(self, name: str) -> ReadTable:
        """Another table of the same snapshot."""
        return ReadTable(self._view, prefix_of(checked_table(name)))

    def row(self, key: bytes) -> bytes | None:
        """One of the database's own rows, by its full key."""
        return self._view.get(key)

    def close(self) -> None:
        """Release the snapshot. Later reads of it raise ValueError."""
        self._view.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class OpenSnapshots:
    """The views that programs may still hold. They keep the directory locked. The database calls `close` only when
    top-level code, such as a notebook's cell, runs again and opens the directory again. All other code must close its
    snapshots before it opens the directory again.

    Adding a view to a `WeakSet` would take half as long as a whole read. If several threads add views at the same
    moment, one may get lost. Then `close` does not close that view.
    """

    def __init__(self) -> None:
        self._views: list[weakref.ref[FrozenView]] = []
        self._look_at = LOOK_AT

    def add(self, view: FrozenView) -> None:
        self._views.append(weakref.ref(view))
        if len(self._views) >= self._look_at:
            self._views = [reference for reference in self._views if reference() is not None]
            self._look_at = 2 * len(self._views) + LOOK_AT

    def close(self) -> None:
        for reference in self._views:
            if (view := reference()) is not None:
                view.close()
