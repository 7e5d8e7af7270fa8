"""The command `kv.expire`: it advances group time, and deletes expired rows. Pure.

Version 1 trusts the expiry index, and deletes each row that an index row names. But a `kv.clear` leaves index rows
behind, and their keys may have new rows by now. So in a shard that was cleared, version 2 reads each row first. Leaders
sweep with version 1 only while the release of a replica does not know version 2.

Version 3 also makes the shard store request ids by their time from then on (`core/timed_ids.py`).

While a split holds the shard, these versions only move group time, because the children are made from the rows as they
were at the split (`open_splits.py`). Version 4 sweeps the shard's own rows even then. Of a child's expired row it
deletes only the index row, which the child derives from the data row.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from flotta_replica.api import Command, Overlay
from flotta_replica.codec import command_encoder

from flotta_storage.core import dedup, keys
from flotta_storage.core.ledger import read_ledger
from flotta_storage.core.locking.key_locks import writers_of
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.resharding.open_splits import held_since_ms, holds_shard
from flotta_storage.core.rows import headers_of
from flotta_storage.core.shard_state import encode_state, read_state

EXPIRE: Final = "kv.expire"
EXPIRE_ROWS_MAX: Final = 4096

_ARGS = struct.Struct(">I")
_encode = command_encoder(EXPIRE, 1)
_encode_careful = command_encoder(EXPIRE, 2)
_encode_timed_ids = command_encoder(EXPIRE, 3)
_encode_held = command_encoder(EXPIRE, 4)


class ExpireResult(NamedTuple):
    """The result of one sweep of expired rows.

    `swept`: number of removed entries of the expiry index, and of removed indexed request ids. `more`: another sweep
    may remove more now. `now_ms`: the group time.
    """

    swept: int
    more: bool
    now_ms: int


def expire_payload(
    stamp_ms: int, rows_max: int = EXPIRE_ROWS_MAX, *, careful: bool = False, timed_ids: bool = False
) -> bytes:
    """A log entry that moves group time to its stamp, and sweeps at most `rows_max` due rows; 0: only the time
    moves."""
    if not 0 <= rows_max <= EXPIRE_ROWS_MAX:
        raise ValueError(f"rows_max {rows_max} must be between 0 and {EXPIRE_ROWS_MAX}")
    encode = _encode_careful if careful else _encode
    if timed_ids:
        encode = _encode_timed_ids
    return encode(stamp_ms, _ARGS.pack(rows_max))


def held_sweep_payload(stamp_ms: int, rows_max: int = EXPIRE_ROWS_MAX) -> bytes:
    """The entry that sweeps a shard which a split may hold."""
    return _encode_held(stamp_ms, _ARGS.pack(rows_max))


def apply_expiries(overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    """A run of `kv.expire@1`."""
    return [_sweep(overlay, command) for command in commands]


def apply_careful_expiries(overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    """A run of `kv.expire@2`."""
    return [_sweep(overlay, command, is_cleared=overlay.get(keys.CLEARED_KEY) is not None) for command in commands]


def apply_expiries_with_timed_ids(overlay: Overlay, commands: Sequence[Command]) -> list[Any]:
    """A run of `kv.expire@3`. The shard's record stays while a split holds it, because each child inherits it."""
    state = read_state(overlay)
    if state is not None and not state.has_timed_ids and not holds_shard(overlay.get(keys.SPLIT_KEY)):
        overlay.put(keys.SHARD_KEY, encode_state(replace(state, has_timed_ids=True)))
    return apply_careful_expiries(overlay, commands)


def sweep_held_shard(overlay: Overlay, command: Command) -> ExpireResult:
    """Sweep expired rows, even in a shard that is held (`kv.expire@4`)."""
    return _sweep(overlay, command, is_cleared=overlay.get(keys.CLEARED_KEY) is not None, even_held=True)


def _sweep(overlay: Overlay, command: Command, *, is_cleared: bool = False, even_held: bool = False) -> ExpireResult:
    """Delete due rows, and then outdated request ids, up to the same limit. `is_cleared`: a clear may have left index
    rows behind."""
    (rows_max,) = _ARGS.unpack(command.args)
    split_ms = held_since_ms(overlay)
    if split_ms is not None and not even_held:
        return ExpireResult(0, False, command.now_ms)
    low, high = keys.expiry_bounds(command.now_ms)
    due = [index_row for index_row, _ in overlay.scan(low, high, limit=rows_max + 1)]  # one more shows if some are left
    named = [(index_row, *keys.split_expiry_key(index_row)) for index_row in due[:rows_max]]
    if named and read_ledger(overlay).parts:
        # A locked row stays: watchers must not hear that a lease has expired while it is being renewed.
        writers = writers_of(overlay, [key for _, _, key in named], command.now_ms)
        named = [item for item, writer in zip(named, writers, strict=True) if not writer]
    headers = headers_of(overlay, [keys.data_key(key) for _, _, key in named]) if is_cleared else None
    state = None if split_ms is None else read_state(overlay)
    gone: list[bytes] = []
    for index_row, expire_ms, key in named:
        overlay.delete(index_row)
        if state is not None and not state.own([key])[0]:
            continue
        row = keys.data_key(key)
        header = None if headers is None else headers[row]
        if headers is None or (header is not None and header.expire_ms == expire_ms):
            overlay.delete(row)
            gone.append(key)
    if gone:
        _note(overlay, command, gone)
    swept = len(named)
    has_more = len(due) > rows_max and (swept > 0 or not rows_max)
    swept += dedup.sweep(overlay, command.now_ms, rows_max - swept, split_ms) if swept < rows_max else 0
    return ExpireResult(swept, has_more or 0 < swept == rows_max, command.now_ms)


def _note(overlay: Overlay, command: Command, gone: Sequence[bytes]) -> None:
    """Note the deleted rows of the shard's own keys. The target of a merge also sweeps foreign keys, which may have new
    rows in their own shards."""
    state = read_state(overlay)
    owned = [False] * len(gone) if state is None else state.own(gone)
    rows = [(keys.data_key(key), None) for key, is_own in zip(gone, owned, strict=True) if is_own]
    if rows:
        overlay.note(NotedChange(command.revision, command.now_ms, rows))
