"""Commands about backups, restores and compactions."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core import codec
from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.index_records import TableIndexSpec
from flotta_coordinator.core.option_fields import OptionFields


@dataclass(frozen=True, slots=True)
class BeginCopy(ClusterCommand):
    """Begin a backup to a directory, or (`restore`) a restore from one."""

    restore: bool
    directory: str
    beside: bool = codec.later(False)  # the restore may begin although `default` has shards


@dataclass(frozen=True, slots=True)
class BeginCompaction(ClusterCommand):
    """Nodes were asked to compact this many replicas."""

    steps: int
    any_table: bool = codec.later(False)  # the cluster may lack `default`


@dataclass(frozen=True, slots=True)
class ReportCopy(ClusterCommand):
    """Progress of a backup, restore or compaction: `left` of all its `steps` are still to be done."""

    number: int
    steps: int
    left: int


@dataclass(frozen=True, slots=True)
class EndCopy(ClusterCommand):
    """A backup, restore or compaction is done, or has failed."""

    number: int
    failed: bool
    outcome: str
    steps: int
    left: int


@dataclass(frozen=True, slots=True)
class TableForRestore:
    """A table that `CreateTablesForRestore` creates."""

    name: str
    num_shards: int
    replication_factor: int
    tags: bool = codec.later(False)


@dataclass(frozen=True, slots=True)
class CreateForRestore(ClusterCommand):
    """Create the shards of `default` for a restore whose backup was found complete. Only logs of earlier
    releases have this command; `RestoreTables` replaces it."""

    number: int
    num_shards: int
    replication_factor: int
    revision_base: int


@dataclass(frozen=True, slots=True)
class CreateTablesForRestore(ClusterCommand):
    """Create any tables for a restore whose backup was found complete. `RestoreTables` replaces this command, too."""

    number: int
    tables: tuple[TableForRestore, ...]
    revision_base: int


@dataclass(frozen=True, slots=True)
class HoldDefault(ClusterCommand):
    """Let `default` take no writes. A restore then checks that it has never been written to, and replaces its shards.
    If the restore ends before that, `default` takes writes again."""

    number: int


@dataclass(frozen=True, slots=True)
class SavedGrant:
    """A credential's permissions on a table at backup time. `rate`, `bytes` and `keys` are limits; 0: no limit."""

    credential: str
    right: int
    rate: int = 0
    bytes: int = 0
    keys: int = 0


@dataclass(frozen=True, slots=True)
class RestoredTable(OptionFields):
    """A table that `RestoreTables` creates from a backup, with its saved options and grants."""

    name: str
    num_shards: int
    replication_factor: int
    saved_name: str  # in the backup
    source_id: str  # id of the saved table, if it is of this cluster
    grants: tuple[SavedGrant, ...] | None  # None: unknown
    tags: bool = False
    read_only: bool = False
    value_bytes_max: int = 0  # 0: the limit of the storage nodes
    indexes: tuple[TableIndexSpec, ...] = codec.later(())


@dataclass(frozen=True, slots=True)
class RestoreTables(ClusterCommand):
    """Create the tables of a restore whose backup was found complete, or resume those of an interrupted restore."""

    number: int
    backup: str  # id of the backup
    directory: str  # as the operator named it
    tables: tuple[RestoredTable, ...]
    revision_base: int
    avoid: tuple[str, ...] = codec.later(())  # as in `CreateTable`
    saved_ms: int = codec.later(0)  # for the `Origin` of new tables; 0: they get none


@dataclass(frozen=True, slots=True)
class FinishRestore(ClusterCommand):
    """The tables of a restore have all rows. Until now they took no writes."""

    number: int
    outcome: str


@dataclass(frozen=True, slots=True)
class AbandonRestore(ClusterCommand):
    """Drop tables that are only partly restored. If `default` is one of them, it is emptied instead."""

    tables: tuple[str, ...]  # their ids
    avoid: tuple[str, ...] = codec.later(())  # as in `CreateTable`, for the new shards of `default`
