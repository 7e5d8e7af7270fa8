"""The plan of a sum, or of a count by group: a count whose shards also return totals. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from copy import copy
from decimal import Decimal
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PreconditionFailed
from flotta_cluster.features import Feature, waits_for_finish
from flotta_cluster.indexes.totals import TotalledFields, Totals
from flotta_native import RequestRules
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.flotta.storage_pb2 import LINEARIZABLE, Operation, ScanPart, ScanRange
from flotta_proto.kvdb.coordinator_pb2 import TableOptions

from flotta_gateway.core.scans import PAGE_BYTES_DEFAULT, SHARE_BYTES_MIN, PagePlan, Residue

FIRST_ROWS: Final = 4_096  # of each shard, before it is known whether writes will void the attempt
_SCAN_FIELDS: Final = ("ctx", "options", "count_only")


class StateChanged(Exception):
    """A shard has applied an entry while a sum was reading it. `residues` are the shards that the sum needs."""

    def __init__(self, residues: Collection[Residue]) -> None:
        super().__init__()
        self.residues = residues


class TotalsPlan(PagePlan):
    """A plan whose one page has all entries of a query, which has its `range`. Raises InvalidArgument."""

    def __init__(self, query: QueryRequest, index_id: int, fields: TotalledFields, *, needs_one_instant: bool) -> None:
        if query.invalid:
            raise InvalidArgument("query.invalid cannot be set in a sum")
        for field, _ in query.scan.ListFields():
            if field.name not in _SCAN_FIELDS:
                raise InvalidArgument(f"query.scan.{field.name} cannot be set in a sum, which has no pages")
        super().__init__(ScanRequest(count_only=True), 1, 1, query.range, index_id)
        self.fields = fields
        self.needs_one_instant = needs_one_instant  # otherwise each shard shows its own

    def pieces(self, shards: int) -> list[ScanRange]:
        """The ranges to request from each of `shards`, to their ends.

        A request shows a row once, however many items of its list match. So to group by a list, each item gets its own.
        """
        summed, grouped, groups_by_list = self.fields
        whole = self.piece(1)
        whole.sum_field = 0 if summed is None else summed + 1
        whole.group_field = 0 if grouped is None else grouped + 1
        whole.bytes_max = max(PAGE_BYTES_DEFAULT // shards, SHARE_BYTES_MIN)
        heads = whole.heads[:]
        if not groups_by_list or not heads or heads[0].count(b"#") < whole.group_field:
            return [whole]
        whole.ClearField("heads")
        by_item = defaultdict[bytes, ScanRange](lambda: copy(whole))
        for head in heads:
            by_item[head.split(b"#")[whole.group_field - 1]].heads.append(head)
        return list(by_item.values())

    def revision_probe(self) -> ScanRange:
        """A range without entries, whose answer shows only the state of its shard."""
        return ScanRange(index_id=self._index_id, start=b"\xfe", end=b"\xff", count_only=True, rows_max=1, bytes_max=1)


def needs_one_instant(request: Operation, options: TableOptions | None) -> bool:
    """Whether a read is STRONG, and its table can pause. Each shard of a copy gets its rows at its own pace."""
    guarantee, *_ = RequestRules.demand(request.consistency, request.read_mode, request.max_staleness_ms, 0)
    is_copy = options is not None and (options.HasField("mirror") or options.HasField("kept") or options.restoring)
    return guarantee == LINEARIZABLE and not is_copy


def add_part(totals: Totals, part: ScanPart) -> None:
    """Raises PreconditionFailed if the node has only counted, and InvalidArgument at the limit on groups."""
    if not part.has_totals:
        raise PreconditionFailed(waits_for_finish(Feature.SUMS.label), ErrorInfo(ErrorReason.UPGRADE_REQUIRED))
    for group, count, terms in zip(part.groups, part.group_counts, part.group_sums, strict=True):
        totals.add(group, count, map(Decimal, terms.split()))


def is_same_state(first: ScanPart, later: ScanPart) -> bool:
    return (first.shard_id, first.revision) == (later.shard_id, later.revision)
