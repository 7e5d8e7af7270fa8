"""The entries that a scan of a secondary index covers, and their positions. Pure.

Bounds and returned keys are positions, or with heads their tails (`flotta_cluster/indexes/queries.py`). The entries of
a row with several matching items have the same tail, so no bound of a chunk or page can fall between them.
"""

from __future__ import annotations

from flotta_proto.flotta.storage_pb2 import ScanRange
from flotta_replica.merged_keys import KeyRanges

from flotta_storage.core.index_catalog import FIRST_VALID, POSITION_AT, POSITIONS_END, entry_prefix


def entry_ranges(scan: ScanRange, start: bytes, end: bytes) -> KeyRanges:
    """The entries of a scan, between these bounds instead of its own."""
    prefix = entry_prefix(scan.index_id)
    if scan.heads:
        return KeyRanges(prefix, scan.heads[:], start, end, scan.reverse)
    return KeyRanges(prefix, [b""], start or FIRST_VALID, end or POSITIONS_END, scan.reverse)


def position_in(entry: bytes, ranges: KeyRanges) -> bytes:
    head_parts = ranges.heads[0].count(b"#")
    return entry[POSITION_AT:].split(b"#", head_parts)[-1]
