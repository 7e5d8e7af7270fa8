"""One space of a RocksDB engine: a column family of its own, or a part of a shared one.

A flush covers a whole column family. So a space whose family was flushed after its last write has nothing to flush. A
thousand small spaces that are flushed one after the other write one file for each family, not one for each space.

Invariant: one thread writes a space. Another may move it meanwhile, and any thread may flush it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial

from rocksdict import WriteBatch

from flotta_replica.api import Row
from flotta_replica.engine.read_errors import CorruptSpaces, ReadErrors
from flotta_replica.engine.rocks_views import Family, RocksFrozenView, RocksView
from flotta_replica.engine.sliced_views import RocksSlicedView
from flotta_replica.engine.small_views import SmallFrozenView, SmallView, SpaceLocation

WriteBatchFunction = Callable[[WriteBatch], None]
PreparedBatch = Callable[[WriteBatchFunction], None]
Bounds = tuple[bytes, bytes]
"""All keys with low <= key < high."""


class Space:
    """A space with a column family of its own."""

    __slots__ = ("dropped", "errors", "family", "flushed_bytes", "last_write", "name", "written_bytes")

    def __init__(self, name: str, family: Family, corrupt_spaces: CorruptSpaces) -> None:
        self.name = name
        self.family = family
        self.errors = ReadErrors(name, corrupt_spaces, family.tally)
        self.last_write = 0  # the number of the last write; see `Family`
        self.written_bytes = 0
        self.flushed_bytes = 0  # for a moment it may be too low, never too high
        self.dropped = False

    def view(self) -> RocksView | SmallView:
        return RocksView(self.family, self.errors)

    def freeze(self, high: bytes | None) -> RocksFrozenView:
        return RocksFrozenView(self.family.live(), self.errors, high)

    def freeze_sliced(self) -> RocksSlicedView:
        return RocksSlicedView(self.family.live(), self.errors)

    def prepared(self, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[Bounds]) -> PreparedBatch:
        return partial(self._write, batch_of(self.family, puts, deletes, cleared))

    def _write(self, batch: WriteBatch, write: WriteBatchFunction) -> None:
        size = batch.size_in_bytes()
        write(batch)
        self._wrote(size)

    def _wrote(self, size: int) -> None:
        if self._is_flushed(self.family):
            self.flushed_bytes = self.written_bytes
        self.written_bytes += size
        self.last_write = self.family.draw()

    def _is_flushed(self, family: Family) -> bool:
        return self.last_write <= family.flushed

    def last(self) -> int:
        return self.last_write

    def flushed(self) -> int:
        return self.family.flushed

    def bytes_unflushed(self) -> int:
        return 0 if self._is_flushed(self.family) else self.written_bytes - self.flushed_bytes

    def flush(self) -> None:
        family = self.family
        written = self.written_bytes
        with family.flushing:
            if not self._is_flushed(family):
                family.flush()
        self.flushed_bytes = max(self.flushed_bytes, written)


class SmallSpace(Space):
    """A space in a shared column family, until it has grown."""

    __slots__ = ("location", "lock", "move")

    def __init__(self, name: str, location: SpaceLocation, corrupt_spaces: CorruptSpaces) -> None:
        super().__init__(name, location.family, corrupt_spaces)
        self.location = location
        self.lock = threading.Lock()  # held for each write, and for each step of a move
        self.move: SpaceMove | None = None

    def view(self) -> RocksView | SmallView:
        return SmallView(self) if self.location.is_shared else super().view()

    def freeze(self, high: bytes | None) -> RocksFrozenView:
        if self.location.is_shared:
            return SmallFrozenView(self.location, self.errors, high)
        return super().freeze(high)

    def freeze_sliced(self) -> RocksSlicedView:
        location = self.location
        return RocksSlicedView(location.family.live(), self.errors, location)

    def prepared(self, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[Bounds]) -> PreparedBatch:
        return partial(self._write_rows, puts, deletes, cleared)  # the batch is made late: the space may move before

    def _write_rows(
        self, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[Bounds], write: WriteBatchFunction
    ) -> None:
        with self.lock:
            batch = batch_of(self.family, puts, deletes, cleared, self.location.prefix)
            size = batch.size_in_bytes()
            write(batch)
            if self.move is not None:
                self.move.follow(puts, deletes, cleared, write)
            self._wrote(size)

    def flushed(self) -> int:
        """During a move a write counts as flushed once it is on disk in both locations."""
        move = self.move
        return super().flushed() if move is None else min(super().flushed(), move.location.family.flushed)

    def flush(self) -> None:
        move = self.move  # read first: this flush must also cover the new location, if the space switches meanwhile
        super().flush()
        if move is not None:
            move.location.family.flush()


class SpaceMove:
    """A move to another location, in key order. Rows below `until` are copied, and writes to them go to both locations.
    With `until=None` all rows are copied."""

    __slots__ = ("location", "unflushed_bytes", "until")

    def __init__(self, location: SpaceLocation) -> None:
        self.location = location
        self.until: bytes | None = b""
        self.unflushed_bytes = 0  # bytes copied since the new location was last flushed

    def follow(
        self, puts: Sequence[Row], deletes: Sequence[bytes], cleared: Sequence[Bounds], write: WriteBatchFunction
    ) -> None:
        until = self.until
        if until is not None:
            puts = [row for row in puts if row[0] < until]
            deletes = [key for key in deletes if key < until]
            cleared = [(low, min(high, until)) for low, high in cleared if low < until]
        if puts or deletes or cleared:
            write(batch_of(self.location.family, puts, deletes, cleared, self.location.prefix))


def batch_of(
    family: Family,
    puts: Sequence[Row],
    deletes: Sequence[bytes],
    cleared: Sequence[Bounds] = (),
    prefix: bytes = b"",
) -> WriteBatch:
    """A batch for RocksDB. `prefix` is added to all keys."""
    if prefix:  # a space with a column family of its own has none
        puts = [(prefix + key, value) for key, value in puts]
        deletes = [prefix + key for key in deletes]
        cleared = [(prefix + low, prefix + high) for low, high in cleared]
    batch = WriteBatch(raw_mode=True)
    batch.set_default_column_family(family.column)
    for low, high in cleared:
        batch.delete_range(low, high, family.column)  # it ignores the batch's default family
    for key, value in puts:
        batch[key] = value
    for key in deletes:
        del batch[key]
    return batch
