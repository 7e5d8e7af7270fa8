"""Commands about secondary indexes. Definitions are validated before they are logged."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core.codec import later
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.index_records import TableIndexSpec


@dataclass(frozen=True, slots=True)
class CreateIndex(ClusterCommand):
    """Create a secondary index of a table."""

    table_id: str
    spec: TableIndexSpec


@dataclass(frozen=True, slots=True)
class DeclareIndex(ClusterCommand):
    """Make an index that is not strict either strict, or one whose queries skip invalid rows."""

    table_id: str
    index_id: int
    strict: bool


@dataclass(frozen=True, slots=True)
class DropIndex(ClusterCommand):
    """Drop a secondary index of a table."""

    table_id: str
    index_id: int


@dataclass(frozen=True, slots=True)
class FinishIndex(ClusterCommand):
    """All shards have built the index, or with `error`, one has found rows that violate it."""

    table_id: str
    index_id: int
    error: str = ""
    error_kind: int = later(0)  # as in `IndexRecord`


@dataclass(frozen=True, slots=True)
class MirrorIndexes(ClusterCommand):
    """Give a mirror the indexes of its source."""

    table_id: str
    specs: tuple[TableIndexSpec, ...]
