"""Indexes as fields of stored records and log commands."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from flotta_cluster.indexes.definitions import FIRST_EXTRACTION, TAG
from flotta_proto.flotta.indexes_pb2 import IndexStatus

from flotta_coordinator.core.codec import later

VIOLATIONS: Final[dict[int, str]] = {IndexStatus.DUPLICATES: "duplicates", IndexStatus.INVALID_ROWS: "invalid rows"}


@dataclass(frozen=True, slots=True)
class IndexedField:
    """One field of a secondary index."""

    path: str
    type: int  # a kvdb.coordinator.IndexField.Type
    default_part: str = ""
    is_list: bool = later(False)


@dataclass(frozen=True, slots=True)
class TableIndexSpec:
    """The user's definition of an index."""

    name: str
    fields: tuple[IndexedField, ...]
    unique: bool = False
    strict: bool = later(False)
    extraction: int = later(FIRST_EXTRACTION)
    skips_invalid: bool = later(False)  # only clients act on it

    @property
    def checks_writes(self) -> bool:
        return self.unique or self.strict

    @property
    def needs_one_shard(self) -> bool:
        """A shard sees only its own rows, so equal values of a unique index must share one."""
        return self.unique and self.fields[0].path != TAG


@dataclass(frozen=True, slots=True)
class IndexRecord:
    """A secondary index in the cluster's state: its definition, and how its build ended."""

    id: int
    spec: TableIndexSpec
    inherited: bool = False  # from a backup, a source or a replaced table; violations are reported, but do not fail it
    ready: bool = False
    error: str = ""  # why the build failed. It may name keys, so only readers of the table get it
    error_kind: int = later(0)  # a flotta.indexes.v1.IndexStatus.ErrorKind
    became_strict: bool = later(False)  # after it was created

    @property
    def is_building(self) -> bool:
        return not self.ready and not self.error
