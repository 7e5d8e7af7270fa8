"""Takes and releases the locks of parts."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping, Sequence

from flotta_proto.flotta.cross_shard_pb2 import IndexCompare
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import Overlay
from flotta_replica.codec import encode_value
from flotta_storage.core import keys
from flotta_storage.core.locking.key_locks import Footprint, Range, query_lock_key
from flotta_storage.core.locking.query_locks import queried_ranges

_EXCLUSIVE = b"x"
_SHARED = b"s"
_EXPIRING = b"t"  # followed by the expiry time
_TIME = struct.Struct(">Q")
_VOTE = struct.Struct(">Q")


def lock(overlay: Overlay, vote: int, held: Footprint, expiry_ms: Mapping[bytes, int]) -> None:
    """Lock `writes` exclusively, and `reads` and `scans` shared. `blocker` must have found nothing."""
    holder = _VOTE.pack(vote)
    for key in sorted(held.writes):
        overlay.put(keys.LOCK_PREFIX + key, _EXCLUSIVE + holder)
    for key in sorted(held.reads):
        mode = _EXPIRING + _TIME.pack(expiry_ms[key]) if key in expiry_ms else _SHARED
        overlay.put(keys.LOCK_PREFIX + key, (overlay.get(keys.LOCK_PREFIX + key) or mode) + holder)
    if held.scans:
        overlay.put(keys.RANGE_LOCK_PREFIX + holder, encode_value([list(bounds) for bounds in held.scans]))


def unlock(overlay: Overlay, vote: int, locked: Iterable[bytes], *, has_ranges: bool) -> None:
    row_keys = [keys.LOCK_PREFIX + key for key in locked]
    for row_key, row in zip(row_keys, overlay.multi_get(row_keys), strict=True):
        mode, holders = _split_row(row or b"")
        others = [_VOTE.pack(holder) for (holder,) in _VOTE.iter_unpack(holders) if holder != vote]
        if others:
            overlay.put(row_key, b"".join((mode, *others)))
        else:
            overlay.delete(row_key)
    if has_ranges:
        overlay.delete(keys.RANGE_LOCK_PREFIX + _VOTE.pack(vote))
        overlay.delete(query_lock_key(vote))


def _split_row(row: bytes) -> tuple[bytes, bytes]:
    """The mode and the holders."""
    mode_bytes = 1 + _TIME.size * row.startswith(_EXPIRING)
    return row[:mode_bytes], row[mode_bytes:]


def lock_queries(overlay: Overlay, vote: int, queries: Sequence[IndexCompare]) -> None:
    """The part's entry in the ledger must have `has_ranges`. `key_locks.unlock` ends the lock."""
    index_ids = sorted({query.index_id for query in queries})
    ranges = [list(bounds) for bounds in queried_ranges(queries).bounds]
    overlay.put(query_lock_key(vote), encode_value([index_ids, ranges]))


def footprint_of(txn: Txn) -> Footprint:
    """The footprint of both branches, since the compares cannot be decided while their keys are locked."""
    reads = set[bytes]()
    writes = set[bytes]()
    scans = list[Range]()
    clears = list[Range]()
    for compare in txn.compares:
        if compare.HasField("range_end"):
            scans.append((compare.key, compare.range_end))
        else:
            reads.add(compare.key)
    for step in (*txn.success, *txn.failure):
        kind = step.WhichOneof("step") or "get"
        action = getattr(step, kind)
        if kind in ("get", "delete") and action.HasField("range_end"):
            (scans if kind == "get" else clears).append((action.key, action.range_end))
        else:
            (reads if kind == "get" else writes).add(action.key)
    return Footprint(reads - writes, writes, scans, clears)
