"""The locks of transactions across shards (`cross_shard/`), and what they block. Pure.

A locked key has a row with the mode and the votes of its holders. A part's ranges are in one row of their own, and are
always shared. A shared lock blocks writes; an exclusive one blocks reads, too.

Invariant: everything here defines what log entries do, so it never changes.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import Overlay, View
from flotta_replica.codec import decode_value, encode_value

from flotta_storage.core import keys
from flotta_storage.core.ledger import Ledger

Range = tuple[bytes, bytes]
"""The keys from the first to before the second; an empty second: all from there on."""

_EXCLUSIVE: Final = b"x"
_SHARED: Final = b"s"
_VOTE: Final = struct.Struct(">Q")


class Footprint(NamedTuple):
    """The keys and ranges that a request may read and write."""

    reads: Collection[bytes] = ()
    writes: Collection[bytes] = ()
    scans: Sequence[Range] = ()
    clears: Sequence[Range] = ()

    def overlaps(self, other: Footprint) -> bool:
        """Whether the two have a key in common, whatever they do with it."""
        mine, theirs = {*self.reads, *self.writes}, {*other.reads, *other.writes}
        my_ranges, their_ranges = [*self.scans, *self.clears], [*other.scans, *other.clears]
        return not mine.isdisjoint(theirs) or _hits(my_ranges, theirs, their_ranges) or _hits(their_ranges, mine, ())


def footprint_of(txn: Txn) -> Footprint:
    """The footprint of both branches, since the compares cannot be decided while their keys are locked."""
    reads, writes, scans, clears = set[bytes](), set[bytes](), list[Range](), list[Range]()
    for compare in txn.compares:
        if compare.HasField("range_end"):
            scans.append((compare.key, compare.range_end))
        else:
            reads.add(compare.key)
    for step in (*txn.success, *txn.failure):
        kind = step.WhichOneof("step") or "get"
        found = getattr(step, kind)
        if kind in ("get", "delete") and found.HasField("range_end"):
            (scans if kind == "get" else clears).append((found.key, found.range_end))
        else:
            (reads if kind == "get" else writes).add(found.key)
    return Footprint(reads - writes, writes, scans, clears)


def blocker(view: View, ledger: Ledger, wanted: Footprint) -> int:
    """The vote of an open part for which the request has to wait; 0: there is none."""
    if not ledger.parts:
        return 0
    rows = view.multi_get([keys.LOCK_PREFIX + key for key in (*wanted.writes, *wanted.reads)])
    for place, row in enumerate(rows):
        if row is not None and (place < len(wanted.writes) or row.startswith(_EXCLUSIVE)):
            return _first_holder(row)
    for ranges, mode in ((wanted.scans, _EXCLUSIVE), (wanted.clears, b"")):
        for start, end in ranges:
            if found := _first_lock(view, start, end, mode, reverse=False):
                return _first_holder(found[1])
    for part in ledger.parts if wanted.writes or wanted.clears else ():
        if part.has_ranges and _hits(_ranges_of(view, part.vote), wanted.writes, wanted.clears):
            return part.vote
    return 0


def writers_of(view: View, wanted: Sequence[bytes]) -> list[int]:
    """For each key, the vote of the part that has locked it exclusively, or 0."""
    rows = view.multi_get([keys.LOCK_PREFIX + key for key in wanted])
    return [_first_holder(row) if row is not None and row.startswith(_EXCLUSIVE) else 0 for row in rows]


def first_unreadable(view: View, ledger: Ledger, start: bytes, end: bytes, *, reverse: bool) -> bytes | None:
    """The first key with an exclusive lock that a scan of the range would reach."""
    found = _first_lock(view, start, end, _EXCLUSIVE, reverse=reverse) if ledger.parts else None
    return None if found is None else found[0][len(keys.LOCK_PREFIX) :]


def lock(overlay: Overlay, vote: int, held: Footprint) -> None:
    """Lock `writes` exclusively, and `reads` and `scans` shared. `blocker` must have found nothing."""
    holder = _VOTE.pack(vote)
    for key in sorted(held.writes):
        overlay.put(keys.LOCK_PREFIX + key, _EXCLUSIVE + holder)
    for key in sorted(held.reads):
        overlay.put(keys.LOCK_PREFIX + key, (overlay.get(keys.LOCK_PREFIX + key) or _SHARED) + holder)
    if held.scans:
        overlay.put(keys.RANGE_LOCK_PREFIX + holder, encode_value([list(bounds) for bounds in held.scans]))


def unlock(overlay: Overlay, vote: int, locked: Iterable[bytes], *, has_ranges: bool) -> None:
    row_keys = [keys.LOCK_PREFIX + key for key in locked]
    for row_key, row in zip(row_keys, overlay.multi_get(row_keys), strict=True):
        others = [_VOTE.pack(holder) for (holder,) in _VOTE.iter_unpack((row or b"")[1:]) if holder != vote]
        if others:
            overlay.put(row_key, b"".join((_SHARED, *others)))
        else:
            overlay.delete(row_key)
    if has_ranges:
        overlay.delete(keys.RANGE_LOCK_PREFIX + _VOTE.pack(vote))


def _first_holder(row: bytes) -> int:
    return int(_VOTE.unpack_from(row, 1)[0])


def _first_lock(view: View, start: bytes, end: bytes, mode: bytes, *, reverse: bool) -> tuple[bytes, bytes] | None:
    rows = view.scan(keys.LOCK_PREFIX + start, keys.LOCK_PREFIX + end if end else keys.LOCK_END, reverse=reverse)
    return next((found for found in rows if found[1].startswith(mode)), None)


def _ranges_of(view: View, vote: int) -> list[Range]:
    row = view.get(keys.RANGE_LOCK_PREFIX + _VOTE.pack(vote))
    return [] if row is None else [(start, end) for start, end in decode_value(row)]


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
