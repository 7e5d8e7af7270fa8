"""The keys of a shard's rows in its space of the engine.

The state machine owns the prefixes `m` (its own state), `d` (data), `i` (index entries), `q` (request ids), `t` (expiry
index) and `n` (named records). A shard has these rows:
- users' rows under `d`, and an empty row under `t` for each key that expires
- the outcomes of writes with request ids under `q`, ordered or indexed by time
- its own record in `SHARD_KEY`
- after a split or a cancelled merge, what remains to be done, in `SPLIT_KEY`
- as the source of a merge, the revision at which its history began in `HISTORY_KEY`, and the notes of the history under
  `CHANGE_PREFIX`, by revision
- as the target of a merge, how far the copy has come, in `MERGE_KEY`
- the name and the revision of the last `kv.calls` entry in `CALLS_KEY`
- as a shard of a mirror, or of a promoted one, how far it has copied its source, in `MIRROR_KEY`
- as the source of a mirror, its latest Raft terms in `NAMED_TERMS_KEY`; releases up to 0.9.0 write `TERMS_KEY` and
  `MERGED_TERMS_KEY` instead
- which writes its table refused at a version of the map, in `RULE_KEY`, if it was ever made read-only or stopped
- for transactions across shards, its ledger in `LEDGER_KEY`, and rows for open parts, their locks, and decisions
- for secondary indexes, its catalog in `INDEXES_KEY`, entries under `i`, and the pending entries of open parts

Invariant: each `d` row that expires has its `t` row. There are no other `t` rows, unless there is the row
`CLEARED_KEY`: then some may be left of rows that were deleted with a whole range.
"""

from __future__ import annotations

from flotta_replica import keys as space_keys

DATA_PREFIX = space_keys.DATA
DATA_END = bytes((DATA_PREFIX[0] + 1,))
EXPIRY_PREFIX = space_keys.TTL
EXPIRY_END = space_keys.prefix_end(space_keys.TTL)
SHARD_KEY = space_keys.table_prefix("flotta.shard")
SPLIT_KEY = space_keys.table_prefix("flotta.division")
HISTORY_KEY = space_keys.table_prefix("flotta.followed")
MERGE_KEY = space_keys.table_prefix("flotta.absorption")
CLEARED_KEY = space_keys.table_prefix("flotta.cleared")
CALLS_KEY = space_keys.table_prefix("flotta.calls")
MIRROR_KEY = space_keys.table_prefix("flotta.mirror")
TERMS_KEY = space_keys.table_prefix("flotta.terms")
MERGED_TERMS_KEY = space_keys.table_prefix("flotta.merged_terms")
NAMED_TERMS_KEY = space_keys.table_prefix("flotta.named_terms")
RULE_KEY = space_keys.table_prefix("flotta.rule")
CHANGE_PREFIX = space_keys.table_prefix("flotta.touched")
CHANGE_END = space_keys.prefix_end(CHANGE_PREFIX)
LEDGER_KEY = space_keys.table_prefix("flotta.ledger")
PART_PREFIX = space_keys.table_prefix("flotta.parts")
LOCK_PREFIX = space_keys.table_prefix("flotta.locks")
LOCK_END = space_keys.prefix_end(LOCK_PREFIX)
RANGE_LOCK_PREFIX = space_keys.table_prefix("flotta.ranges")
DECISION_PREFIX = space_keys.table_prefix("flotta.decisions")
INDEXES_KEY = space_keys.table_prefix("flotta.indexes")
ENTRY_PREFIX = space_keys.INDEX
ENTRY_END = bytes((ENTRY_PREFIX[0] + 1,))
PENDING_ENTRY_PREFIX = space_keys.table_prefix("flotta.pending")
NAMED_END = bytes((space_keys.TABLES[0] + 1,))

_TIME_BYTES = 8


def data_key(key: bytes) -> bytes:
    return DATA_PREFIX + key


def data_bounds(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    """The range of rows with start <= user key < end. An empty `end`: all from `start` on."""
    return DATA_PREFIX + start, DATA_PREFIX + end if end else DATA_END


def expiry_key(expire_ms: int, key: bytes) -> bytes:
    """Index rows sort by time, then by key."""
    return EXPIRY_PREFIX + expire_ms.to_bytes(_TIME_BYTES, "big") + key


def split_expiry_key(row_key: bytes) -> tuple[int, bytes]:
    """(expire_ms, user key) of an index row."""
    return int.from_bytes(row_key[1 : 1 + _TIME_BYTES], "big"), row_key[1 + _TIME_BYTES :]


def expiry_bounds(now_ms: int) -> tuple[bytes, bytes]:
    """The range of index rows that are due at `now_ms`, that instant included."""
    return EXPIRY_PREFIX, EXPIRY_PREFIX + (now_ms + 1).to_bytes(_TIME_BYTES, "big")


def part_key(vote: int) -> bytes:
    return PART_PREFIX + vote.to_bytes(8, "big")


def change_key(revision: int) -> bytes:
    return CHANGE_PREFIX + revision.to_bytes(8, "big")
