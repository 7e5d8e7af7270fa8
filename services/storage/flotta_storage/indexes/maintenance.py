"""Keeps index entries in step with rows, for the runs of the applier and the handlers of all other commands. Pure.

On a shard with indexes, a handler writes to a layer of its own. Its rows are compared with the previous ones, and the
changed entries join the same engine write. If a unique or strict index objects, or an open part has locked one of the
entries, the layer is dropped instead.

Invariant: the result does not depend on how log entries are batched.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from flotta_proto.flotta.cross_shard_pb2 import Part
from flotta_replica.api import Command, Overlay, VectorHandler
from flotta_replica.overlay import Layer

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import IndexCatalog, IndexPhase, Rows, ShardIndex, decode_catalog, read_catalog
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.entry_ranges import EntryRanges
from flotta_storage.core.locking.query_locks import blocking_query, changed_entries, read_query_locks
from flotta_storage.core.log_commands import Effect, LogCommand
from flotta_storage.core.rows import READ_AT_ONCE, UncachedView
from flotta_storage.deletion.clear_command import has_rows_outside
from flotta_storage.indexes.refusals import REFUSALS
from flotta_storage.indexes.write_checks import WriteObstacle, find_obstacle
from flotta_storage.merge.merge_target import MERGE

Writes = Mapping[bytes, bytes | None]
ReadRows = Callable[[Sequence[bytes]], list[bytes | None]]


class IndexedWrites(NamedTuple):
    """The writes that can change entries. Entries are the costly part, so checks and upkeep share them."""

    rows: Rows
    parts: Rows
    entries: list[bytes]  # of the rows, and the pending ones of the parts

    @classmethod
    def of(cls, catalog: IndexCatalog, writes: Writes) -> IndexedWrites:
        rows = rows_under(writes, keys.DATA_PREFIX)
        parts = rows_under(writes, keys.PART_PREFIX)
        return cls(rows, parts, catalog.entries(rows) + pending_entries(catalog, (part for _, part in parts)))


def with_indexes(declared: LogCommand, handler: VectorHandler) -> VectorHandler:
    return partial(_apply, declared, handler)


def pending_entries(catalog: IndexCatalog, parts: Iterable[bytes | None]) -> list[bytes]:
    """The keys of the pending index entries of these prepared parts, which are given as they are stored."""
    return [keys.PENDING_ENTRY_PREFIX + entry for part in parts for entry in catalog.entries(rows_of_part(part))]


def first_obstacle(overlay: Overlay, writes: Writes, now_ms: int) -> WriteObstacle | None:
    """What stops the writes of one entry: a unique or strict index, or the lock of a query. The order of the rows
    decides between several obstacles.

    It is only for the commands in `REFUSALS`. Clears and sweeps check the locks on their own, a finish was checked as a
    prepare, and takes change only rows that no query returns."""
    catalog = read_catalog(overlay)
    parts = rows_under(writes, keys.PART_PREFIX)
    rows = rows_of_part(parts[0][1]) if parts else rows_under(writes, keys.DATA_PREFIX)
    if not rows:
        return None
    if catalog.checking and (obstacle := find_obstacle(overlay, catalog.checking, dict(rows), now_ms)):
        return obstacle
    if locks := read_query_locks(overlay, read_ledger(overlay)):
        entries = EntryRanges(changed_entries(UncachedView(overlay), catalog, rows))
        if vote := blocking_query(locks, catalog, entries):
            return WriteObstacle(vote=vote)
    return None


def _apply(declared: LogCommand, handler: VectorHandler, overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    row = overlay.get(keys.INDEXES_KEY)
    if row is not None and declared.name in REFUSALS and read_query_locks(overlay, read_ledger(overlay)):
        return [_apply_run(declared, handler, overlay, [command])[0] for command in commands]
    if row is None or not (catalog := decode_catalog(row)).indexes:
        return handler(overlay, commands)
    if catalog.checking or Effect.CLEARS_RANGES in declared.effects:
        return [_apply_run(declared, handler, overlay, [command])[0] for command in commands]
    return _apply_run(declared, handler, overlay, commands)


def _apply_run(
    declared: LogCommand, handler: VectorHandler, overlay: Overlay, commands: Sequence[Command]
) -> list[Any]:
    name = declared.name
    catalog = read_catalog(overlay)
    layer = Layer(overlay)
    last = commands[-1]
    results = handler(layer, commands)
    if name in REFUSALS and (obstacle := first_obstacle(overlay, layer.written(), last.now_ms)):
        return [REFUSALS[name](overlay, last, obstacle)]
    written = IndexedWrites.of(catalog, layer.written())
    changed = []
    if Effect.ADDS_UNCHECKED_ROWS in declared.effects and (written.rows or name == MERGE):
        complete = (index for index in catalog.indexes if index.phase is not IndexPhase.FILLING)
        changed = [index.filled(index.checked_since) for index in complete]
    if cleared := [bounds for bounds in layer.cleared if bounds[0].startswith(keys.DATA_PREFIX)]:
        layer.clear(keys.ENTRY_PREFIX, keys.ENTRY_END)
        if has_rows_outside(overlay, *cleared[0]):
            changed = [ShardIndex(spec) for spec in catalog.specs]
    if any(index not in catalog.indexes for index in changed):
        layer.put(keys.INDEXES_KEY, catalog.encode(changed))
    layer.write(entry_writes(catalog, overlay.peek_many, written, is_cleared=bool(cleared)))
    layer.merge_into(overlay)
    return results


def entry_writes(catalog: IndexCatalog, read: ReadRows, written: IndexedWrites, *, is_cleared: bool = False) -> Writes:
    """The entries that change with these rows and parts. `read` returns the previous ones."""
    rows, parts, new = written
    old = list[bytes]()
    for start in range(0, len(rows), READ_AT_ONCE):
        row_keys = [row_key for row_key, _ in rows[start : start + READ_AT_ONCE]]
        old += catalog.entries(list(zip(row_keys, read(row_keys), strict=True)))
    for part_key, _ in parts:
        old += pending_entries(catalog, read([part_key]))
    writes: dict[bytes, bytes | None] = dict.fromkeys(old)
    has_old_entries = not is_cleared and all(index.phase is not IndexPhase.FILLING for index in catalog.indexes)
    for entry in new:
        if has_old_entries and entry in writes:
            del writes[entry]
        else:
            writes[entry] = b""
    return writes


def rows_under(writes: Writes, prefix: bytes) -> Rows:
    return [write for write in writes.items() if write[0].startswith(prefix)]


def rows_of_part(stored: bytes | None) -> Rows:
    part = Part.FromString(stored or b"")
    return [(keys.data_key(key), row or None) for key, row in zip(part.keys, part.rows, strict=True)]
