"""Index reports from shard leaders. Only the leading coordinator has them, in memory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple, cast

from flotta_cluster.hashing import shard_name
from flotta_cluster.health.kinds import INDEX_DUPLICATES, INDEX_INVALID_ROWS, INDEX_STALLED
from flotta_proto.flotta.cluster_pb2 import IndexReport
from flotta_proto.flotta.indexes_pb2 import IndexStatus

from flotta_coordinator.core.commands.index_commands import FinishIndex
from flotta_coordinator.core.index_records import VIOLATIONS, IndexRecord
from flotta_coordinator.core.state import ClusterState, Note, Table

VIOLATIONS_SHOWN: Final = 3


class _Violation(NamedTuple):
    """The rows that violate an index, in words."""

    text: str = ""  # empty: there is none
    kind: int = IndexStatus.DUPLICATES


class IndexReports:
    """The reports of shard leaders about their indexes."""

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
        violation = _violation(index, reports)
        return IndexStatus(
            shards=table.num_shards,
            shards_ready=table.num_shards - filling if index.ready else done,
            rows=sum(report.rows for report in reports),
            invalid_rows=sum(report.invalid_rows for report in reports),
            error=violation.text,
            error_kind=cast("IndexStatus.ErrorKind.ValueType", violation.kind),
            waits_for=next((report.waits_for for report in reports if report.waits_for), ""),
        )

    def finished_builds(self, state: ClusterState) -> Iterator[FinishIndex]:
        for table, index in _indexes(state):
            if index.is_building:
                status = self.status(state, table, index)
                if status.error and not index.inherited:
                    yield FinishIndex(table.table_id, index.id, status.error, status.error_kind)
                elif status.shards_ready == status.shards:
                    yield FinishIndex(table.table_id, index.id)

    def notes(self, state: ClusterState) -> Iterator[Note]:
        """Notes are public, so they contain no keys or values."""
        for table, index in _indexes(state):
            status = self.status(state, table, index)
            name = f"index {index.spec.name} of {table.name}"
            if status.error and (index.error or status.error_kind == IndexStatus.DUPLICATES):
                yield _violation_note(table, index, status)
            if status.waits_for:
                yield Note(INDEX_STALLED, table.name, f"the build of {name} is blocked: {status.waits_for}")
            if status.invalid_rows:
                text = f"some rows do not fit {name}, so its queries omit them: see `flotta index scan --invalid`"
                yield Note(INDEX_INVALID_ROWS, table.name, text)


def _indexes(state: ClusterState) -> Iterator[tuple[Table, IndexRecord]]:
    return ((table, index) for table in state.tables.values() for index in table.indexes if not table.dropping)


def _violation(index: IndexRecord, reports: list[IndexReport]) -> _Violation:
    if index.error:
        return _Violation(index.error, index.error_kind)
    reports = [report for report in reports if report.phase == IndexReport.DUPLICATES]
    duplicates = (pair for report in reports for pair in report.duplicates)
    pairs = [" and ".join(f"{key!r:.200}" for key in pair.keys) for pair in islice(duplicates, VIOLATIONS_SHOWN)]
    if pairs:
        return _Violation(f"duplicate value in unique index '{index.spec.name}': in the rows {'; '.join(pairs)}")
    invalid_keys = (key for report in reports for key in report.invalid_keys)
    keys = [f"{key!r:.200}" for key in islice(invalid_keys, VIOLATIONS_SHOWN)]
    if keys:
        text = f"strict index '{index.spec.name}' has invalid rows, such as {', '.join(keys)}"
        return _Violation(text, IndexStatus.INVALID_ROWS)
    return _Violation()


def _violation_note(table: Table, index: IndexRecord, status: IndexStatus) -> Note:
    is_about_duplicates = status.error_kind == IndexStatus.DUPLICATES
    adjective = "unique" if is_about_duplicates else "strict"
    what = "was not built, because of" if index.error else "has"
    then = ", then create the index again, or drop it" if index.error else ""
    text = (
        f"the {adjective} index {index.spec.name} of {table.name} {what} {VIOLATIONS[status.error_kind]}: "
        f"repair the rows that `flotta index list` shows{then}"
    )
    return Note(INDEX_DUPLICATES if is_about_duplicates else INDEX_INVALID_ROWS, table.name, text)
