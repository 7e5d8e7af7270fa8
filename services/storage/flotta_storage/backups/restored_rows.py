"""The command `kv.load@1`: puts rows of a backup into a shard as they were, with their versions and times. Pure.

All rows of an entry are loaded, or none. A row that is there already, unchanged, is left alone, so an entry may be
retried. But a retry brings back rows that clients have deleted meanwhile. Invariants: a load never replaces a row. All
loaded versions are lower than the command's own revision, so every later write has a greater version than any row
before it.
"""

from __future__ import annotations

import enum
from itertools import compress
from typing import Final, NamedTuple

from flotta_replica.api import Command, Overlay
from flotta_replica.codec import command_encoder
from flotta_runtime.saved_rows import read_rows

from flotta_storage.core import keys
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.rows import encode_row
from flotta_storage.core.shard_state import Stage, read_state

LOAD: Final = "kv.load"
LOAD_VERSION: Final = 1

load_payload = command_encoder(LOAD, LOAD_VERSION)
"""`load_payload(stamp_ms, rows)`: the log entry; the rows as `saved_rows` encodes them."""


class LoadKind(enum.IntEnum):
    """How a load of backup rows ended. Everything but LOADED changed nothing."""

    LOADED = 1
    MOVED = 2  # the shard does not own a key, or takes part in a merge
    CONFLICT = 3  # one of the keys has another row
    TOO_NEW = 4  # a row's version is not below the shard's revision


class LoadResult(NamedTuple):
    """The result of loading rows of a backup into a shard.

    `rows`: the number of new rows. `key`: the key because of which nothing was loaded; empty if the reason is the
    shard.
    """

    kind: LoadKind
    rows: int = 0
    key: bytes = b""


def load_rows(overlay: Overlay, command: Command) -> LoadResult:
    """Store rows of a backup, all or none (`kv.load@1`)."""
    state = read_state(overlay)
    if state is None or state.stage is not Stage.SERVES:
        return LoadResult(LoadKind.MOVED)
    rows = read_rows(command.args)
    versions = rows.column("version")
    for key, owned, version in zip(rows.keys, state.own(rows.keys), versions, strict=True):
        if not owned:
            return LoadResult(LoadKind.MOVED, key=key)
        if version >= command.revision:
            return LoadResult(LoadKind.TOO_NEW, key=key)
    row_keys = list(map(keys.data_key, rows.keys))
    expiry_times_ms = rows.column("expire_ms")
    times_ms = (rows.column("create_ms"), rows.column("update_ms"), expiry_times_ms)
    stored = list(map(encode_row, versions, *times_ms, rows.values()))
    present = overlay.multi_get(row_keys)
    for key, before, after in zip(rows.keys, present, stored, strict=True):
        if before is not None and before != after:
            return LoadResult(LoadKind.CONFLICT, key=key)
    is_new = [before is None for before in present]
    new_rows = list(compress(zip(row_keys, stored, strict=True), is_new))
    overlay.write(new_rows)
    for key, expire_ms in compress(zip(rows.keys, expiry_times_ms, strict=True), is_new):
        if expire_ms:
            overlay.put(keys.expiry_key(expire_ms, key), b"")
    if new_rows:
        overlay.note(NotedChange(command.revision, command.now_ms, new_rows))
    return LoadResult(LoadKind.LOADED, len(new_rows))
