"""The locks of transactions across shards (`cross_shard/`), and what they block. Pure.

The applier takes and releases them (`native/src/kv/apply/locks.rs`).

A locked key has a row with the mode and the votes of its holders. A part's ranges are in one row of their own, and are
always shared. A shared lock blocks writes; an exclusive one blocks reads, too. A shared lock of a row with a TTL
also has the row's expiry time, from which it blocks reads: no request sees the row expire before its reader is decided.
The ranges of its queries have another row (`core/locking/query_locks.py`).
`now_ms` is always the group time by which the request reads.

Invariant: everything here defines what log entries do, so it never changes.
"""

from __future__ import annotations

import math
import struct
from bisect import bisect_left
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from flotta_native import Applier
from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import Row, View
from flotta_replica.codec import decode_value, encode_value

from flotta_storage.core import keys
from flotta_storage.core.ledger import Ledger
from flotta_storage.core.locking.entry_ranges import IndexFootprint

Range = tuple[bytes, bytes]
"""The keys from the first to before the second; an empty second: all from there on."""
ALL_KEYS: Final[Range] = (b"", b"")

_EXCLUSIVE: Final = b"x"
_EXPIRING: Final = b"t"  # followed by the expiry time
_TIME: Final = struct.Struct(">Q")
_VOTE: Final = struct.Struct(">Q")


class Footprint(NamedTuple):
    """The keys and ranges that a request may read and write."""

    reads: Collection[bytes] = ()
    writes: Collection[bytes] = ()
    scans: Sequence[Range] = ()
    clears: Sequence[Range] = ()
    queries: Sequence[IndexCompare] = ()  # only in claims
    entries: IndexFootprint | None = None  # likewise; None: any write may change the result of any query

    def conflicts(self, other: Footprint) -> bool:
        """Whether one of the two may write a key that the other uses."""
        return self._changes(other) or other._changes(self)

    def _changes(self, other: Footprint) -> bool:
        return (
            _intersect(self.writes, other.writes)
            or _intersect(self.writes, other.reads)
            or _hits([*other.scans, *other.clears], self.writes, self.clears)
            or _hits(self.clears, other.reads, ())
            or self._changes_queries(other)
        )

    def _changes_queries(self, other: Footprint) -> bool:
        if not other.queries:
            return False
        if self.entries is None or other.entries is None:
            return bool(self.writes or self.clears)
        return self.entries.changed.overlaps(other.entries.queried)


def footprint_of(txn: Txn) -> Footprint:
    """The footprint of both branches, since the compares cannot be decided while their keys are locked. Raises
    ValueError for a step of an unknown kind."""
    reads, writes, scans, clears = Applier.footprint(txn.SerializeToString())
    return Footprint(set(reads), set(writes), scans, clears)


def blocker(view: View, ledger: Ledger, wanted: Footprint, now_ms: float = math.inf) -> int:
    """The vote of an open part for which the request has to wait; 0: there is none. Only reads need `now_ms`."""
    if not ledger.parts:
        return 0
    rows = view.multi_get([keys.LOCK_PREFIX + key for key in (*wanted.writes, *wanted.reads)])
    for place, row in enumerate(rows):
        if row is not None and (place < len(wanted.writes) or _blocks_reads(row, now_ms)):
            return _first_holder(row)
    for ranges, read_ms in ((wanted.scans, now_ms), (wanted.clears, None)):
        for start, end in ranges:
            if lock_row := _first_lock(view, start, end, read_ms, reverse=False):
                return _first_holder(lock_row.value)
    if wanted.writes or wanted.clears:
        return _range_blocker(view, ledger, wanted)
    return 0


def _range_blocker(view: View, ledger: Ledger, wanted: Footprint) -> int:
    votes = [part.vote for part in ledger.parts if part.has_ranges]
    if not votes:
        return 0
    rows = view.multi_get([keys.RANGE_LOCK_PREFIX + _VOTE.pack(vote) for vote in votes])
    for vote, row in zip(votes, rows, strict=True):
        if row is not None and _hits(_decode_ranges(row), wanted.writes, wanted.clears):
            return vote
        if wanted.clears and view.get(query_lock_key(vote)) is not None:
            return vote  # a clear does not read its rows, so their entries are unknown
    return 0


def query_lock_key(vote: int) -> bytes:
    return keys.RANGE_LOCK_PREFIX + _VOTE.pack(vote) + b"q"


def writers_of(view: View, wanted: Sequence[bytes], now_ms: int) -> list[int]:
    """For each key, the vote of a part whose lock blocks reads, or 0."""
    rows = view.multi_get([keys.LOCK_PREFIX + key for key in wanted])
    return [_first_holder(row) if row is not None and _blocks_reads(row, now_ms) else 0 for row in rows]


def first_unreadable(
    view: View, ledger: Ledger, start: bytes, end: bytes, now_ms: int, *, reverse: bool
) -> bytes | None:
    """The first key that a scan of the range would reach, and whose lock blocks reads."""
    lock_row = _first_lock(view, start, end, now_ms, reverse=reverse) if ledger.parts else None
    return None if lock_row is None else lock_row.key[len(keys.LOCK_PREFIX) :]


def range_lock_row(vote: int, scans: Sequence[Range]) -> Row:
    return keys.RANGE_LOCK_PREFIX + _VOTE.pack(vote), encode_value([list(bounds) for bounds in scans])


def _first_holder(row: bytes) -> int:
    return int(_VOTE.unpack_from(_split_row(row)[1])[0])


def _split_row(row: bytes) -> tuple[bytes, bytes]:
    """The mode and the holders."""
    mode_bytes = 1 + _TIME.size * row.startswith(_EXPIRING)
    return row[:mode_bytes], row[mode_bytes:]


def _blocks_reads(row: bytes, now_ms: float) -> bool:
    return row.startswith(_EXCLUSIVE) or (row.startswith(_EXPIRING) and _TIME.unpack_from(row, 1)[0] <= now_ms)


class _LockRow(NamedTuple):
    """The stored lock of one key."""

    key: bytes  # with the prefix of lock rows
    value: bytes


def _first_lock(view: View, start: bytes, end: bytes, read_ms: float | None, *, reverse: bool) -> _LockRow | None:
    """The first lock row that blocks a read at this time; None: that blocks a write."""
    rows = view.scan(keys.LOCK_PREFIX + start, keys.LOCK_PREFIX + end if end else keys.LOCK_END, reverse=reverse)
    return next((_LockRow(key, row) for key, row in rows if read_ms is None or _blocks_reads(row, read_ms)), None)


def _decode_ranges(row: bytes) -> list[Range]:
    return [(start, end) for start, end in decode_value(row)]


def _intersect(first: Collection[bytes], second: Collection[bytes]) -> bool:
    fewer, more = (first, second) if len(first) < len(second) else (second, first)
    return any(map(more.__contains__, fewer))


def _hits(ranges: Sequence[Range], wanted: Collection[bytes], others: Sequence[Range]) -> bool:
    """Whether one of the ranges contains a wanted key, or overlaps one of the other ranges."""
    ordered = sorted(wanted) if ranges else []
    for start, end in ranges:
        at = bisect_left(ordered, start)
        if at < len(ordered) and (not end or ordered[at] < end):
            return True
        if any((not end or low < end) and (not high or start < high) for low, high in others):
            return True
    return False
