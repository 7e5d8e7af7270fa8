"""Keeps index entries in step with rows, by wrapping the handlers of all commands. Pure.

On a shard with indexes, a handler writes to a layer of its own. Its rows are compared with the previous ones, and the
changed entries join the same engine write. If a unique or strict index objects, or an open part has locked one of the
entries, the layer is dropped instead.

Invariant: the result does not depend on how log entries are batched.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from flotta_proto.flotta.cross_shard_pb2 import Part
from flotta_replica.api import BulkHandler, BulkResult, Command, LiveView, Overlay, VectorHandler
from flotta_replica.overlay import Layer

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import IndexCatalog, IndexPhase, Rows, ShardIndex, decode_catalog, read_catalog
from flotta_storage.core.ledger import decode_ledger, read_ledger
from flotta_storage.core.locking.entry_ranges import EntryRanges
from flotta_storage.core.locking.query_locks import QueryLocks, blocking_query, changed_entries, read_query_locks
from flotta_storage.core.log_commands import Effect, LogCommand
from flotta_storage.core.rows import READ_AT_ONCE
from flotta_storage.deletion.clear_command import has_rows_outside
from flotta_storage.indexes.refusals import REFUSALS
from flotta_storage.indexes.run_checks import all_fit, passes_unique, row_versions
from flotta_storage.indexes.write_checks import WriteObstacle, find_obstacle
from flotta_storage.merge.merge_target import MERGE
from flotta_storage.txns.txn_steps import UncachedView

Writes = Mapping[bytes, bytes | None]
ReadRows = Callable[[Sequence[bytes]], list[bytes | None]]
_NEEDS_OWN_LAYER: Final = Effect.CLEARS_RANGES | Effect.READS_INDEXES


def with_indexes(declared: LogCommand) -> VectorHandler:
    return partial(_apply, declared)


def bulk_with_indexes(handler: BulkHandler) -> BulkHandler:
    return partial(_apply_bulk, handler)


def pending_entries(catalog: IndexCatalog, parts: Iterable[bytes | None]) -> list[bytes]:
    """The keys of the pending index entries of these prepared parts, which are given as they are stored."""
    return [keys.PENDING_ENTRY_PREFIX + entry for part in parts for entry in catalog.entries(_rows_of_part(part))]


def _apply(declared: LogCommand, overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    row = overlay.get(keys.INDEXES_KEY)
    if row is not None and _query_locks_for(declared, overlay):
        return [_apply_run(declared, overlay, [command])[0] for command in commands]
    if row is None or not (catalog := decode_catalog(row)).indexes:
        return declared.handler(overlay, commands)
    if catalog.checking or declared.effects & _NEEDS_OWN_LAYER:
        return [_apply_run(declared, overlay, [command])[0] for command in commands]
    return _apply_run(declared, overlay, commands)


def _query_locks_for(declared: LogCommand, overlay: Overlay) -> QueryLocks:
    """Only commands in `REFUSALS` need the locks. Clears and sweeps check them on their own, a finish was checked as a
    prepare, and takes change only rows that no query returns."""
    return read_query_locks(overlay, read_ledger(overlay)) if declared.name in REFUSALS else {}


def _apply_run(declared: LogCommand, overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    name = declared.name
    catalog = read_catalog(overlay)
    layer = Layer(overlay)
    last = commands[-1]
    results = declared.handler(layer, commands)
    rows = _written(layer.written(), keys.DATA_PREFIX)
    parts = _written(layer.written(), keys.PART_PREFIX)
    if catalog.checking and name in REFUSALS:
        proposed = dict(_rows_of_part(parts[0][1]) if parts else rows)
        if obstacle := find_obstacle(overlay, catalog.checking, proposed, last.now_ms):
            return [REFUSALS[name](overlay, last, obstacle)]
    written = _rows_of_part(parts[0][1]) if parts else rows
    if written and (locks := _query_locks_for(declared, overlay)):
        entries = EntryRanges(changed_entries(UncachedView(overlay), catalog, written))
        if vote := blocking_query(locks, catalog, entries):
            return [REFUSALS[name](overlay, last, WriteObstacle(vote=vote))]
    changed = []
    if Effect.ADDS_UNCHECKED_ROWS in declared.effects and (rows or name == MERGE):
        complete = (index for index in catalog.indexes if index.phase is not IndexPhase.FILLING)
        changed = [index.filled(index.checked_since) for index in complete]
    if cleared := [bounds for bounds in layer.cleared if bounds[0].startswith(keys.DATA_PREFIX)]:
        layer.clear(keys.ENTRY_PREFIX, keys.ENTRY_END)
        if has_rows_outside(overlay, *cleared[0]):
            changed = [ShardIndex(spec) for spec in catalog.specs]
    if any(index not in catalog.indexes for index in changed):
        layer.put(keys.INDEXES_KEY, catalog.encode(changed))
    layer.write(_entry_writes(catalog, overlay.peek_many, rows, parts, is_cleared=bool(cleared)))
    layer.merge_into(overlay)
    return results


def _apply_bulk(
    handler: BulkHandler, view: LiveView, kept: Writes, payloads: Sequence[bytes], revision: int, now_ms: int
) -> BulkResult | None:
    row = kept[keys.INDEXES_KEY]
    if row is not None and any(part.has_ranges for part in decode_ledger(kept[keys.LEDGER_KEY]).parts):
        return None  # the ranges may be those of queries
    made = handler(view, kept, payloads, revision, now_ms)
    if row is None or made is None or not (catalog := decode_catalog(row)).indexes:
        return made
    writes = dict.fromkeys(made.deletes) | dict(made.puts)
    rows = _written(writes, keys.DATA_PREFIX)
    parts = _written(writes, keys.PART_PREFIX)
    if catalog.unique:
        if not passes_unique(view, catalog, kept[keys.LEDGER_KEY], made, rows):
            return None
    elif catalog.checking:
        prepared = [row for _, part in parts for row in _rows_of_part(part)]
        if not all_fit(catalog, [*row_versions(made, payloads, rows), *prepared]):
            return None
    for entry, value in _entry_writes(catalog, view.multi_get, rows, parts).items():
        if value is None:
            made.deletes.append(entry)
        else:
            made.puts.append((entry, value))
    return made


def _entry_writes(
    catalog: IndexCatalog, read: ReadRows, rows: Rows, parts: Rows, *, is_cleared: bool = False
) -> Writes:
    """The entries that change with these rows and parts. `read` returns the previous ones."""
    old = list[bytes]()
    new = catalog.entries(rows)
    for start in range(0, len(rows), READ_AT_ONCE):
        row_keys = [row_key for row_key, _ in rows[start : start + READ_AT_ONCE]]
        old += catalog.entries(list(zip(row_keys, read(row_keys), strict=True)))
    for part_key, part in parts:
        old += pending_entries(catalog, read([part_key]))
        new += pending_entries(catalog, [part])
    writes: dict[bytes, bytes | None] = dict.fromkeys(old)
    has_old_entries = not is_cleared and all(index.phase is not IndexPhase.FILLING for index in catalog.indexes)
    for entry in new:
        if has_old_entries and entry in writes:
            del writes[entry]
        else:
            writes[entry] = b""
    return writes


def _written(writes: Writes, prefix: bytes) -> Rows:
    return [write for write in writes.items() if write[0].startswith(prefix)]


def _rows_of_part(stored: bytes | None) -> Rows:
    part = Part.FromString(stored or b"")
    return [(keys.data_key(key), row or None) for key, row in zip(part.keys, part.rows, strict=True)]
