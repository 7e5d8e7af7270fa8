"""Decides which tables of a backup are restored, under which names and with how many shards. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, NotFound, PreconditionFailed
from flotta_cluster.hashing import DEFAULT_TABLE, has_tags
from flotta_cluster.indexes.definitions import TAG
from flotta_cluster.tables.namespaces import any_table_name_fault, is_of_namespace
from flotta_cluster.tables.table_options import OPTIONS, OptionValues
from flotta_cluster.text_format import name_some
from flotta_proto.kvdb.coordinator_pb2 import ClusterState, IndexDefinition, TableOptions
from google.protobuf.json_format import ParseDict, ParseError

from flotta_backup.format.manifest import Manifest, SavedTable
from flotta_backup.format.saved_permissions import saved_grants

_SAVED_TYPES: Final = {name: option.kind for name, option in OPTIONS.items()} | {"rights": dict, "indexes": list}


@dataclass(frozen=True, slots=True)
class RestoreSpec:
    """An operator's order. `tables` None: all tables of the backup; without `names`, only those that an interrupted
    restore has left unfinished, if there are any. A number 0: as in the backup (but see
    `with_default_replicas`), or as an unfinished table has it."""

    tables: Sequence[str] | None = None
    names: Mapping[str, str] = field(default_factory=dict)  # new names, by the names in the backup
    num_shards: int = 0  # shards of the table that is restored as `default`, or of the only table
    replication_factor: int = 0  # replicas of each shard, in all tables
    credentials: bool = False  # restore them too
    credentials_only: bool = False  # restore them, and no table
    partial: bool = False  # of an archive: restore what is there, also if something is missing
    extend_ttls_ms: int = 0  # added to the expiry times of rows (`expired_rows.py`)


@dataclass(frozen=True, slots=True)
class Target:
    """A table of the backup, and the table that is made from it."""

    saved: SavedTable
    name: str
    num_shards: int
    replication_factor: int
    resumes: bool = False  # an interrupted restore has already made it

    @property
    def has_tags(self) -> bool:
        return has_tags(self.saved.table_id)

    @property
    def options(self) -> OptionValues:
        return {name: value for name, value in self.saved.options.items() if value and name in OPTIONS}


def targets(manifest: Manifest, spec: RestoreSpec) -> list[Target]:
    """The tables to create in an empty cluster. Raises ServiceError for a request that is impossible even there."""
    there = {table.name: table for table in manifest.tables}
    chosen = list(there) if spec.tables is None else list(dict.fromkeys(spec.tables))
    for name in chosen:
        if name not in there:
            raise NotFound(f"tables: the backup has no table {name!r:.100}; it has {name_some(list(there))}")
        _check_options(there[name])
    named = _new_names([there[name] for name in chosen], spec)
    sized = _table_to_resize(chosen, spec)
    if spec.num_shards > 1:
        _check_may_split(there[sized], spec)
    return [
        Target(
            saved=there[old],
            name=new,
            num_shards=(spec.num_shards if old == sized else 0) or there[old].num_shards,
            replication_factor=spec.replication_factor or there[old].replication_factor,
        )
        for old, new in zip(chosen, named, strict=True)
    ]


def with_default_replicas(wanted: Sequence[Target], state: ClusterState, default_factor: int) -> list[Target]:
    """Raises the factors of new tables to this cluster's default. A backup from another cluster has the factors that
    suited that one, such as the 1 of `flotta dev`."""

    def raised(target: Target) -> Target:
        factor = default_factor
        if target.name == DEFAULT_TABLE and not state.auto_grow:
            factor = min(factor, len(state.nodes))  # only `default` is unhealthy with a factor above that
        return replace(target, replication_factor=max(factor, target.replication_factor))

    return [target if target.resumes else raised(target) for target in wanted]


def _check_options(table: SavedTable) -> None:
    for option, value in table.options.items():
        if type(value) is not _SAVED_TYPES.get(option):
            text = f"tables: {table.name} has the option {option}, which this release does not know"
            raise PreconditionFailed(
                f"{text}; upgrade it, or restore the other tables", ErrorInfo(ErrorReason.UPGRADE_REQUIRED)
            )
    _check_permissions(table)
    saved_indexes(table)


def _new_names(tables: Sequence[SavedTable], spec: RestoreSpec) -> list[str]:
    old_names = {table.name for table in tables}
    for name in spec.names:
        if name not in old_names:
            raise InvalidArgument(f"names: {name!r:.100} is not among the tables to restore")
    names = [spec.names.get(table.name, table.name) for table in tables]
    for name in names:
        if fault := any_table_name_fault(name):
            raise InvalidArgument(f"names: a name {fault}")
    for table, name in zip(tables, names, strict=True):
        if name == DEFAULT_TABLE and has_tags(table.table_id):
            raise InvalidArgument(f"names: {table.name} has tags, so it cannot be restored as default, which has none")
    if len(set(names)) != len(names):
        raise InvalidArgument("names: two tables would get the same name")
    return names


def _table_to_resize(chosen: Sequence[str], spec: RestoreSpec) -> str:
    """The saved name of the table to which `num_shards` applies; empty if there is none."""
    if len(chosen) == 1:
        return chosen[0]
    for name in chosen:
        if spec.names.get(name, name) == DEFAULT_TABLE:
            return name
    if spec.num_shards:
        raise InvalidArgument("num_shards: it applies to default or to a single table; restore the tables one by one")
    return ""


def _check_may_split(table: SavedTable, spec: RestoreSpec) -> None:
    if is_of_namespace(spec.names.get(table.name, table.name)):
        raise InvalidArgument(f"num_shards: {spec.num_shards} is too many, since a namespace has exactly 1 shard")
    for index in saved_indexes(table):
        if index.unique and [field.path for field in index.fields[:1]] != [TAG]:
            raise InvalidArgument(f"num_shards: the unique index {index.name} needs {table.name} to have 1 shard")


def saved_indexes(table: SavedTable) -> Sequence[IndexDefinition]:
    """A backup has only the definitions. Storage nodes build the entries from the restored rows."""
    try:
        return ParseDict({"indexes": table.options.get("indexes", [])}, TableOptions()).indexes
    except ParseError as error:
        text = f"tables: {table.name} has an index that this release cannot read"
        raise PreconditionFailed(
            f"{text}; upgrade it, or restore the other tables", ErrorInfo(ErrorReason.UPGRADE_REQUIRED)
        ) from error


def _check_permissions(table: SavedTable) -> None:
    try:
        list(saved_grants(table.options.get("rights", {})))
    except (ValueError, TypeError) as error:
        raise PreconditionFailed(
            f"tables: the backup is corrupt: {table.name}: {error}", ErrorInfo(ErrorReason.CORRUPT)
        ) from error
