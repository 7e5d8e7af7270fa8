"""Indexes as fields of stored records and log commands."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_cluster.indexes.definitions import TAG


@dataclass(frozen=True, slots=True)
class IndexedField:
    path: str
    type: int  # a kvdb.coordinator.IndexField.Type
    default_part: str = ""


@dataclass(frozen=True, slots=True)
class TableIndexSpec:
    """The user's definition of an index."""

    name: str
    fields: tuple[IndexedField, ...]
    unique: bool = False

    @property
    def needs_one_shard(self) -> bool:
        """A shard sees only its own rows, so equal values of a unique index must share one."""
        return self.unique and self.fields[0].path != TAG


@dataclass(frozen=True, slots=True)
class IndexRecord:
    id: int
    spec: TableIndexSpec
    inherited: bool = False  # from a backup, a source or a replaced table; duplicates are reported, but do not fail it
    ready: bool = False
    error: str = ""  # why the build failed. It may name keys, so only readers of the table get it

    @property
    def is_building(self) -> bool:
        return not self.ready and not self.error
