"""Index reports from shard leaders. Only the leading coordinator has them, in memory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from flotta_cluster.errors import DUPLICATE_PREFIX
from flotta_cluster.hashing import shard_name
from flotta_cluster.health.findings import INDEX_INVALID_ROWS
from flotta_proto.flotta.cluster_pb2 import IndexReport
from flotta_proto.flotta.indexes_pb2 import IndexStatus

from flotta_coordinator.core.commands.index_commands import FinishIndex
from flotta_coordinator.core.indexes.records import IndexRecord
from flotta_coordinator.core.state import ClusterState, Note, Table

DUPLICATES_SHOWN: Final = 3


class IndexReports:
    def __init__(self) -> None:
        self._by_node: dict[str, dict[tuple[int, int], IndexReport]] = {}  # by group and index id

    def take(self, node_id: str, reports: Iterable[IndexReport]) -> None:
        self._by_node[node_id] = {(report.group_id, report.index_id): report for report in reports}

    def of_index(self, state: ClusterState, table: Table, index_id: int) -> list[IndexReport]:
        """The reports of the shards that have the index."""
        shards = filter(None, (state.shards.get(shard_name(table.table_id, at)) for at in range(table.num_shards)))
        reports = (self._by_node.get(shard.leader, {}).get((shard.group_id, index_id)) for shard in shards)
        return [report for report in reports if report is not None]

    def status(self, state: ClusterState, table: Table, index: IndexRecord) -> IndexStatus:
        """Without the definition."""
        reports = [] if index.error else self.of_index(state, table, index.id)
        # Mirrors and unfinished restores verify uniqueness only once they take writes.
        first_done = IndexReport.VERIFYING if index.inherited or table.mirror else IndexReport.READY
        done = sum(report.phase >= first_done for report in reports)
        filling = sum(report.phase == IndexReport.FILLING for report in reports)
        return IndexStatus(
            shards=table.num_shards,
            shards_ready=table.num_shards - filling if index.ready else done,
            rows=sum(report.rows for report in reports),
            invalid_rows=sum(report.invalid_rows for report in reports),
            error=index.error or _duplicates(index, reports),
            waits_for=next((report.waits_for for report in reports if report.waits_for), ""),
        )

    def finished_builds(self, state: ClusterState) -> Iterator[FinishIndex]:
        for table, index in _indexes(state):
            if index.is_building:
                status = self.status(state, table, index)
                if (error := "" if index.inherited else status.error) or status.shards_ready == status.shards:
                    yield FinishIndex(table.table_id, index.id, error)

    def notes(self, state: ClusterState) -> Iterator[Note]:
        """Notes are public, so they contain no keys or values."""
        for table, index in _indexes(state):
            status, name = self.status(state, table, index), f"index {index.spec.name} of {table.name}"
            if status.error:
                what = "was not built, because of" if index.error else "has"
                then = ", then create the index again, or drop it" if index.error else ""
                text = f"the unique {name} {what} duplicates: repair the rows that `flotta index list` shows{then}"
                yield Note("index-duplicates", table.name, text)
            if status.waits_for:
                yield Note("index-stalled", table.name, f"the build of {name} is blocked: {status.waits_for}")
            if status.invalid_rows:
                text = f"some rows do not fit {name}, so its queries omit them: see `flotta index scan --invalid`"
                yield Note(INDEX_INVALID_ROWS, table.name, text)


def _indexes(state: ClusterState) -> Iterator[tuple[Table, IndexRecord]]:
    return ((table, index) for table in state.tables.values() for index in table.indexes if not table.dropping)


def _duplicates(index: IndexRecord, reports: list[IndexReport]) -> str:
    duplicates = (pair for report in reports if report.phase == IndexReport.DUPLICATES for pair in report.duplicates)
    pairs = [" and ".join(f"{key!r:.200}" for key in pair.keys) for pair in islice(duplicates, DUPLICATES_SHOWN)]
    return f"{DUPLICATE_PREFIX}'{index.spec.name}': in the rows {'; '.join(pairs)}" if pairs else ""
