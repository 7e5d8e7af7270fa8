"""Merges the stored rows of a transaction's scan with its writes. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, Step

from flotta._core.key_ranges import checked_limit
from flotta._core.messages import checked_offset
from flotta._core.paging.queue_filter import QUEUES_END
from flotta._core.transactions.txn_accesses import written_entry
from flotta.models import Entry


class ScannedRange(NamedTuple):
    """The range of keys that a scan in a transaction covers."""

    start: bytes
    end: bytes  # not included; empty: no end

    def has(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    def is_empty(self) -> bool:
        return not self.has(self.start)

    def up_to(self, last: bytes, *, reverse: bool) -> ScannedRange:
        """The part that a scan has covered if it stops at `last`. Rows beyond it cannot change its result."""
        if reverse:
            return ScannedRange(last, self.end)
        return ScannedRange(self.start, last + b"\x00")

    def without_queues(self) -> list[ScannedRange]:
        """The parts before and after the keys of queues, unless they are empty."""
        before = ScannedRange(self.start, min(self.end or QUEUE_PREFIX, QUEUE_PREFIX))
        after = ScannedRange(max(self.start, QUEUES_END), self.end)
        return [part for part in (before, after) if not part.is_empty()]


class MergedScan(NamedTuple):
    """The entries of a scan after the transaction's writes, with the ranges and the stored rows that they depend on."""

    entries: list[Entry]
    covered: dict[ScannedRange, list[Entry]]  # with all stored rows of each, including those that a write hides


def rows_needed(limit: int | None, offset: int | None) -> int:
    """Checks both arguments. The commit validates skipped rows too, so they are read like the others. 0: all rows."""
    limit = checked_limit(limit)
    offset = checked_offset(offset)
    return offset + limit if limit else 0


def merge_scan(
    bounds: ScannedRange,
    stored: Sequence[Entry],
    written: Mapping[bytes, Step],
    needed: int,
    *,
    reverse: bool,
    omits_queues: bool = False,
) -> MergedScan:
    """Apply the transaction's writes to the stored rows of a scan.

    `stored` has all rows of the range, or enough that `needed` are left after the writes. `omits_queues`: it lacks the
    rows of queues, so their keys are not covered, and the transaction's own jobs are left out too.
    """
    if omits_queues:
        written = {key: step for key, step in written.items() if not key.startswith(QUEUE_PREFIX)}
    merged: dict[bytes, Entry | None] = {entry.key: entry for entry in stored}
    merged.update((key, written_entry(step)) for key, step in written.items())
    entries = [entry for key in sorted(merged, reverse=reverse) if (entry := merged[key]) is not None]
    if 0 < needed <= len(entries):
        del entries[needed:]
        bounds = bounds.up_to(entries[-1].key, reverse=reverse)
    parts = bounds.without_queues() if omits_queues else [bounds]
    return MergedScan(entries, {part: [entry for entry in stored if part.has(entry.key)] for part in parts})


def range_check(covered: ScannedRange, stored: Sequence[Entry]) -> tuple[Compare, CrossShardRequest.Rows]:
    """The condition that a range still has the same rows, and the list of them that a gateway needs to split it."""
    versions = dict(sorted((entry.key, entry.version) for entry in stored))
    digest = digest_of_rows(versions.items())
    compare = Compare(key=covered.start, range_end=covered.end, target=Compare.ROWS, value=digest)
    return compare, CrossShardRequest.Rows(keys=list(versions), versions=versions.values())
