"""The plan of a page of a scan, and the keys that its shards cover. Pure.

The native page (`native/src/fast_path/page.rs`) has the rules of limits, tokens and merging. This module gives it
Python's types, and words its refusals.

Invariant: `missing_residues` reports answers whose keys overlap or leave a gap, so that they are never merged.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from copy import copy
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, Self

from flotta_cluster.cluster_limits import SHARDS_MAX
from flotta_cluster.errors import ServiceError
from flotta_cluster.indexes.totals import Totals
from flotta_native import Page, Refused
from flotta_proto.flotta.indexes_pb2 import QueryRange
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse
from flotta_proto.flotta.storage_pb2 import ScanPart, ScanRange
from flotta_runtime.checks.refusals import BrokenRule

ROWS_DEFAULT: Final = 1_000
PAGE_BYTES_DEFAULT: Final = 1 << 20
COUNT_ROWS: Final = 1 << 16  # most rows whose keys a node reads for one request; remembered counts are not limited
ALL_ROWS: Final = 1 << 62  # more than any table has
SHARE_BYTES_MIN: Final = 64 << 10
SHARD_HEADROOM: Final = 4  # times its share of a page's bytes; the rows of one shard vary more than those of a node


Residue = tuple[int, int]
"""(index, count): the keys whose hash is `index` modulo `count`."""
Row = tuple[bytes, bytes]
"""A key, and its serialised `KeyValue`."""


class Missing(IntEnum):
    """What the shards have to be asked for, before their answers make a useful page."""

    NOTHING = 0
    NEXT_ROW = 1  # it is larger than its shard's share, or lies behind many expired rows
    RECOUNT = 2  # of the shards that have counted beyond `rest`


@dataclass(frozen=True, slots=True)
class ScanPage:
    """One page of a scan. `parts` are the answers of the shards that were read."""

    parts: Collection[ScanPart] = ()
    rows: Sequence[Row] = ()
    count: int = 0
    rest: bytes = b""  # where the next page begins, or in reverse ends; empty after the last page
    missing: Missing = Missing.NOTHING
    has_waited: bool = False  # for a shard
    totals: Totals | None = None  # of a sum whose range is not empty


class PagePlan:
    """A checked request for one page, of at most `rows_max` rows and `bytes_max` bytes. `bounds` replaces its range.
    With `index_id`, that is one of positions in this index. Raises InvalidArgument."""

    def __init__(
        self, request: ScanRequest, rows_max: int, bytes_max: int, bounds: QueryRange | None = None, index_id: int = 0
    ) -> None:
        self.request = request
        self._limits = (rows_max, bytes_max)
        self._bounds = bounds
        self._index_id = index_id
        request.DiscardUnknownFields()  # the native code reads only some wire types
        serialised_bounds = b"" if bounds is None else bounds.SerializeToString()
        try:
            self._page = Page(request.SerializeToString(), serialised_bounds, index_id, rows_max, bytes_max)
        except Refused as refusal:
            raise _invalid(refusal) from None
        self.kind = self._page.kind
        self.tags = self._page.tags
        self.is_empty = self._page.is_empty

    @classmethod
    def of_keys(
        cls, start: bytes, end: bytes, *, rows: int, page_bytes: int, keys_only: bool = False, count_only: bool = False
    ) -> Self:
        """A plan for the keys in [start, end), without an end if `end` is empty."""
        request = ScanRequest(
            limit=rows, limit_bytes=page_bytes, keys_only=keys_only and not count_only, count_only=count_only
        )
        return cls(request, rows, page_bytes, QueryRange(start=min(start, end or start), end=end))

    def rest(self, bound: bytes) -> PagePlan:
        """The plan for what a scan that has come to `bound` still has to read."""
        request = copy(self.request)
        request.seek = bound
        return PagePlan(request, *self._limits, self._bounds, self._index_id)

    def piece(self, shards: int) -> ScanRange:
        """The range to request from each of `shards`. Together their rows most likely fill the page."""
        return ScanRange.FromString(self._page.request(1 / shards, SHARD_HEADROOM))

    def merge(self, parts: Collection[ScanPart]) -> ScanPage:
        """The page from answers that cover each key once."""
        rows, count, rest, missing = self._page.merge([part.SerializeToString() for part in parts])
        return ScanPage(parts, rows, count, rest, Missing(missing))

    def response(self, page: ScanPage) -> ScanResponse:
        """Raises InvalidArgument if the request's token is of another table than the page."""
        try:
            return ScanResponse.FromString(self._page.response([part.SerializeToString() for part in page.parts]))
        except Refused as refusal:
            raise _invalid(refusal) from None


def _invalid(refused: Refused) -> ServiceError:
    broken = BrokenRule.of(refused)
    if broken.field == "seek":
        return broken.error({"TooLong": "seek, the position of a cursor, is {size} bytes long; the limit is {limit}"})
    return broken.error()


def missing_residues(residues: Collection[Residue]) -> list[Residue] | None:
    """The keys that no shard in `found` has. None if two shards have the same keys: then one of them has answered
    before a split or merge, and the other after it. Example: [(0, 2)] lacks [(1, 2)]."""
    finest = max(count for _, count in residues)
    covered = bytearray(finest)
    for index, count in residues:
        if finest % count:
            return None
        for residue in range(index, finest, count):
            if covered[residue]:
                return None
            covered[residue] = 1
    return [(residue, finest) for residue in range(finest) if not covered[residue]]


def is_partition(residues: Collection[Residue]) -> bool:
    """Whether these shards have each key exactly once. Safe for input from clients."""
    are_valid = 0 < len(residues) <= SHARDS_MAX and all(index < count <= SHARDS_MAX for index, count in residues)
    return are_valid and missing_residues(residues) == []
