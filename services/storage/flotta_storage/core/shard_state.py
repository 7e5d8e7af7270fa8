"""The replicated record of a shard: its id, its table, its epoch, and which keys it owns.

The record changes only through the shard's log. Invariants:
- `epoch` starts at 1. It grows by one when a change of voters is complete (when a joint configuration ends, not when it
  begins), and when the shard splits, takes the keys of its sources, or is sealed. An entry of `unsafe_recovery.py` may
  raise it further.
- `conf_index` is the log index of the newest applied configuration.
- A shard owns the keys whose hash modulo `shard_count` is `shard_index`. In a table with tags, only a part of the key
  is hashed; the id in `table` shows whether it has tags. A sealed shard owns no keys, and is never reopened.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

from flotta_cluster.hashing import has_tags
from flotta_consensus.api import Members
from flotta_native import Applier
from flotta_replica.api import View
from flotta_replica.dedup import TABLE_BYTES_MAX

from flotta_storage.core.keys import SHARD_KEY

FORMAT = 1
FORMAT_STAGED = 2  # for all stages but SERVES; the stage comes before the table's name
FORMAT_LEDGER = 3  # like FORMAT_STAGED; a node of an earlier release stops at it, instead of ignoring locks
FORMAT_TIMED_IDS = 4  # like FORMAT_STAGED; an earlier release stops at it, instead of overlooking request ids
FORMAT_TIMED_IDS_LEDGER = 5
INDEXED_OFFSET = 4  # added to formats 2 to 5; an earlier release stops, instead of leaving index entries stale
FORMAT_MAX = FORMAT_TIMED_IDS_LEDGER + INDEXED_OFFSET
_HEADER = struct.Struct(">BQIIQB")


class Stage(enum.IntEnum):
    """A shard's role in a merge, if it has one."""

    SERVES = 0
    SOURCE = 1  # it keeps a history for the target
    SEALED = 2  # it owns no keys any more
    TARGET = 3  # it has foreign keys, which it does not own yet


@dataclass(frozen=True, slots=True)
class ShardState:
    """The replicated record of a shard: its id, its table, its epoch, and which keys it owns."""

    shard_id: str
    table: str
    epoch: int
    shard_index: int
    shard_count: int
    conf_index: int
    stage: Stage = Stage.SERVES
    has_ledger: bool = False  # it has taken part in a transaction across shards
    has_timed_ids: bool = False  # it stores request ids by their time (`timed_ids.py`)
    has_indexes: bool = False  # it has, or once had, a secondary index

    @property
    def sealed(self) -> bool:
        return self.stage is Stage.SEALED

    @property
    def is_source(self) -> bool:
        return self.stage is Stage.SOURCE

    @property
    def has_tags(self) -> bool:
        return has_tags(self.table)

    def owns(self, key: bytes) -> bool:
        return self.own((key,))[0]

    def own(self, keys: Sequence[bytes]) -> list[bool]:
        """Whether the shard owns each of the keys."""
        return applier_of(self).own(keys)

    def admits(self, epoch: int, key: bytes) -> bool:
        """Whether a request may touch `key` here; never in a sealed shard. `epoch`: the one by which it was routed. It
        decides alone, because a router with the shard's epoch knows its keys. 0: the sender knows none, so the key
        decides."""
        return applier_of(self).admits(epoch, key)


@lru_cache(maxsize=1024)
def applier_of(state: ShardState) -> Applier:
    return Applier(state)


def new_shard_state(shard_id: str, table: str, shard_index: int, shard_count: int) -> ShardState:
    """The record of a shard that has just been created; its first configuration is at log index 1."""
    if not shard_id or not 0 < len(table.encode()) <= TABLE_BYTES_MAX:
        raise ValueError(
            f"shard {shard_id!r} of table {table!r} needs an id, and a table of 1 to {TABLE_BYTES_MAX} bytes"
        )
    if not 0 <= shard_index < shard_count:
        raise ValueError(f"shard_index {shard_index} must be at least 0 and below shard_count {shard_count}")
    return ShardState(shard_id, table, 1, shard_index, shard_count, conf_index=1)


def encode_state(state: ShardState) -> bytes:
    table = state.table.encode()
    staged = state.stage is not Stage.SERVES or state.has_ledger or state.has_timed_ids or state.has_indexes
    if state.has_timed_ids:
        row_format = FORMAT_TIMED_IDS_LEDGER if state.has_ledger else FORMAT_TIMED_IDS
    elif state.has_ledger:
        row_format = FORMAT_LEDGER
    else:
        row_format = FORMAT_STAGED if staged else FORMAT
    row_format += INDEXED_OFFSET * state.has_indexes
    header = _HEADER.pack(row_format, state.epoch, state.shard_index, state.shard_count, state.conf_index, len(table))
    return b"".join((header, bytes((state.stage,)) if staged else b"", table, state.shard_id.encode()))


@lru_cache(maxsize=1024)  # every batch looks at its shard's record, and it hardly ever changes
def decode_state(row: bytes) -> ShardState:
    if len(row) <= _HEADER.size or not FORMAT <= row[0] <= FORMAT_MAX:
        formats = f"{FORMAT} to {FORMAT_MAX}"
        raise ValueError(f"a shard record of {len(row)} bytes does not begin with format {formats}")
    row_format, epoch, shard_index, shard_count, conf_index, table_bytes = _HEADER.unpack_from(row)
    has_indexes = row_format > FORMAT_TIMED_IDS_LEDGER
    row_format -= INDEXED_OFFSET * has_indexes
    table_at = _HEADER.size + (row_format != FORMAT)
    stage = Stage.SERVES if row_format == FORMAT else Stage(row[_HEADER.size])
    id_at = table_at + table_bytes
    table = row[table_at:id_at].decode()
    shard_id = row[id_at:].decode()
    has_ledger = row_format in (FORMAT_LEDGER, FORMAT_TIMED_IDS_LEDGER)
    has_timed_ids = row_format >= FORMAT_TIMED_IDS
    return ShardState(
        shard_id, table, epoch, shard_index, shard_count, conf_index, stage, has_ledger, has_timed_ids, has_indexes
    )


def read_state(rows: View) -> ShardState | None:
    """The shard's record; None for a replica that has not been given any state yet."""
    raw = rows.get(SHARD_KEY)
    return None if raw is None else decode_state(raw)


def after_conf(state: ShardState, index: int, before: Members, after: Members) -> ShardState:
    """The record once the configuration at `index` is applied."""
    settled_before = set(before.outgoing or before.voters)
    finished = not after.outgoing and set(after.voters) != settled_before
    return replace(state, conf_index=index, epoch=state.epoch + 1 if finished else state.epoch)
