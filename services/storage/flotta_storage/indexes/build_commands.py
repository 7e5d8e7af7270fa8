"""The commands `kv.index`, which sets a shard's indexes, and `kv.build_index@1`, one bounded step of a build. Pure.

`kv.index@2` differs from version 1 only in that its indexes may have the second extraction. With version 3, an index
that becomes strict keeps its entries.

A step reads its rows when it is applied, from a replicated cursor, so it cannot race with writes or failovers.

Invariants: definitions never go back to those of an older map, and stay while a split holds the shard, because its
children inherit them. No two live rows of the shard share a value of a READY unique index, and none is invalid in a
READY strict one.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from flotta_replica.api import Command, Overlay, View
from flotta_replica.codec import command_encoder

from flotta_storage.core import keys
from flotta_storage.core.index_catalog import (
    FIRST_VALID,
    IndexCatalog,
    IndexPhase,
    IndexSpec,
    Rows,
    ShardIndex,
    decode_catalog,
    has_second_extraction,
    read_catalog,
)
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import writers_of
from flotta_storage.core.resharding.open_splits import holds_shard, read_page
from flotta_storage.core.rows import READ_AT_ONCE, UncachedView
from flotta_storage.core.shard_state import ShardState, encode_state, read_state
from flotta_storage.indexes.maintenance import pending_entries
from flotta_storage.indexes.write_checks import is_exempt, is_held, value_end

DEFINE: Final = "kv.index"
BUILD: Final = "kv.build_index"
STEP_ROWS: Final = 1024
STEP_ENTRIES: Final = 4096  # of a list index: the row that reaches this number is the step's last
VIOLATIONS_MAX: Final = 5  # the verification stops at this many, until one is repaired

_BUILD_ARGS: Final = struct.Struct(">QI")
_encode_define: Final = command_encoder(DEFINE, 1)
_encode_define_second: Final = command_encoder(DEFINE, 2)
_encode_tighten: Final = command_encoder(DEFINE, 3)
_encode_build: Final = command_encoder(BUILD, 1)


def define_payload(map_version: int, specs: Iterable[IndexSpec]) -> bytes:
    catalog = IndexCatalog(map_version, map(ShardIndex, specs))
    encode = _encode_define_second if has_second_extraction(catalog.specs) else _encode_define
    return encode(0, catalog.encode())


def tighten_payload(map_version: int, specs: Iterable[IndexSpec]) -> bytes:
    return _encode_tighten(0, IndexCatalog(map_version, map(ShardIndex, specs)).encode())


def build_payload(stamp_ms: int, index_id: int, rows_max: int = STEP_ROWS) -> bytes:
    return _encode_build(stamp_ms, _BUILD_ARGS.pack(index_id, rows_max))


def define_indexes(overlay: Overlay, command: Command) -> bool:
    """Set the shard's indexes (`kv.index`). Returns whether it took effect."""
    return _define(overlay, read_catalog(overlay), decode_catalog(command.args))


def tighten_indexes(overlay: Overlay, command: Command) -> bool:
    """Like `define_indexes`, but an index that becomes strict is only verified, not built again (`kv.index@3`)."""
    wanted = decode_catalog(command.args)
    current = read_catalog(overlay)
    indexes = (_tightened(index, wanted, command.revision) for index in current.indexes)
    return _define(overlay, IndexCatalog(current.map_version, indexes), wanted)


def _tightened(index: ShardIndex, wanted: IndexCatalog, revision: int) -> ShardIndex:
    declared = wanted.by_id.get(index.spec.id)
    if declared is None or not declared.spec.tightens(index.spec):
        return index
    index = index._replace(spec=declared.spec)
    return index if index.phase is IndexPhase.FILLING else index.filled(revision)


def _define(overlay: Overlay, current: IndexCatalog, wanted: IndexCatalog) -> bool:
    state = read_state(overlay)
    if state is None or wanted.map_version <= current.map_version or holds_shard(overlay.get(keys.SPLIT_KEY)):
        return False
    for spec in current.specs:
        if spec not in wanted.specs:
            overlay.clear(*spec.bounds)
    parts = overlay.peek_many([keys.part_key(part.vote) for part in read_ledger(overlay).parts])
    overlay.write((), pending_entries(current, parts))
    overlay.write(dict.fromkeys(pending_entries(wanted, parts), b""))
    overlay.put(keys.INDEXES_KEY, wanted.encode(index for index in current.indexes if index.spec in wanted.specs))
    overlay.put(keys.SHARD_KEY, encode_state(replace(state, has_indexes=True)))
    return True


def build_index(overlay: Overlay, command: Command) -> bool:
    """Take one step of filling or verifying an index (`kv.build_index@1`). Returns whether it made progress."""
    index_id, rows_max = _BUILD_ARGS.unpack(command.args)
    catalog = read_catalog(overlay)
    state = read_state(overlay)
    index = after = catalog.by_id.get(index_id)
    if state is None or index is None:
        return False
    if index.phase is IndexPhase.FILLING:
        after = _fill(overlay, index, rows_max, command.revision)
    elif is_repaired(overlay, index, command.now_ms):
        after = index.filled(0)._replace(cursor=index.spec.value_of(index.violations[0][0]))
    elif index.phase is IndexPhase.VERIFYING and not read_ledger(overlay).oldest_until(index.checked_since):
        after = _verify(UncachedView(overlay), state, index, rows_max, command.now_ms)
    if after is None or after == index:
        return False
    overlay.put(keys.INDEXES_KEY, catalog.encode([after]))
    return True


def is_repaired(view: View, index: ShardIndex, now_ms: int) -> bool:
    """Whether one of the listed violations is gone."""
    return not all(is_held(view, index.spec, entry, now_ms) for entries in index.violations for entry in entries)


def _fill(overlay: Overlay, index: ShardIndex, rows_max: int, revision: int) -> ShardIndex:
    rows, ended = read_page(overlay, index.cursor or keys.DATA_PREFIX, keys.DATA_END, rows_max)
    if index.spec.has_list and (count := _rows_of_one_step(index.spec, rows)) < len(rows):
        rows = rows[:count]
        ended = False
    overlay.write(dict.fromkeys(index.spec.entries(rows), b""))
    index = index._replace(rows=index.rows + len(rows))
    return index.filled(revision) if ended else index._replace(cursor=rows[-1][0] + b"\x00")


def _rows_of_one_step(spec: IndexSpec, rows: Rows) -> int:
    entries = 0
    for count, row in enumerate(rows, 1):
        entries += len(spec.entries([row]))
        if entries >= STEP_ENTRIES:
            return count
    return len(rows)


def _verify(view: View, state: ShardState, index: ShardIndex, rows_max: int, now_ms: int) -> ShardIndex:
    """The entries of invalid rows sort first, so a strict index passes them before it looks for duplicates."""
    spec = index.spec
    first_valid = spec.bounds[0] + FIRST_VALID
    if spec.is_strict and index.cursor < first_valid:
        return _find_invalid_row(view, state, index, now_ms)
    if spec.unique:
        return _find_duplicate(view, state, index, rows_max, now_ms)
    return _verified(index)


def _find_invalid_row(view: View, state: ShardState, index: ShardIndex, now_ms: int) -> ShardIndex:
    spec = index.spec
    low = spec.bounds[0]
    entries, ended = read_page(view, index.cursor or low, low + FIRST_VALID, READ_AT_ONCE)
    for entry, _ in entries:
        key = spec.key_of(entry)
        if any(writers_of(view, [key], now_ms)):
            return index._replace(cursor=entry)
        if state.owns(key) and is_held(view, spec, entry, now_ms):
            return _with_violation(index, (entry,), entry + b"\x00")
    return index._replace(cursor=low + FIRST_VALID if ended else entries[-1][0] + b"\x00")


def _find_duplicate(view: View, state: ShardState, index: ShardIndex, rows_max: int, now_ms: int) -> ShardIndex:
    """Look for neighbouring entries with one value, and read only their rows."""
    spec = index.spec
    holder = index.holder
    compared = 0
    low, high = spec.bounds
    rows, ended = read_page(view, index.cursor or low + FIRST_VALID, high, rows_max)
    entries = [entry for entry, _ in rows]
    for entry, value in zip(entries, spec.values_of(entries), strict=True):
        if not holder.startswith(value) or is_exempt(value):
            holder = entry
            continue
        pair = (holder, entry)
        compared += 1
        if compared > READ_AT_ONCE or any(writers_of(view, [spec.key_of(neighbour) for neighbour in pair], now_ms)):
            return index._replace(cursor=entry, holder=holder)
        first, second = (
            state.owns(spec.key_of(neighbour)) and is_held(view, spec, neighbour, now_ms) for neighbour in pair
        )
        if first and second:
            return _with_violation(index, pair, value_end(value))
        holder = holder if first else entry
    if not ended:
        return index._replace(cursor=entries[-1] + b"\x00", holder=holder)
    return _verified(index)


def _with_violation(index: ShardIndex, entries: tuple[bytes, ...], cursor: bytes) -> ShardIndex:
    violations = (*index.violations, entries)
    phase = IndexPhase.VERIFYING if len(violations) < VIOLATIONS_MAX else IndexPhase.DUPLICATES
    return index._replace(phase=phase, cursor=cursor, violations=violations)


def _verified(index: ShardIndex) -> ShardIndex:
    return index._replace(phase=IndexPhase.DUPLICATES if index.violations else IndexPhase.READY, cursor=b"", holder=b"")
