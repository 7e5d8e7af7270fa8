"""Creates, finishes and drops indexes. Storage nodes follow the definitions on the map.

Invariants: an id is never used twice in a cluster; a table's indexes are ordered by name; no index is built while its
table is resharded; equal values of a unique index share a shard.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.indexes.definitions import FIRST_EXTRACTION, INDEXES_MAX, TAG
from flotta_cluster.tables.namespaces import is_of_namespace

from flotta_coordinator.core import checks
from flotta_coordinator.core.commands.index_commands import (
    CreateIndex,
    DeclareIndex,
    DropIndex,
    FinishIndex,
    MirrorIndexes,
)
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.index_records import VIOLATIONS, IndexRecord, TableIndexSpec
from flotta_coordinator.core.operation_progress import running
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.state import OperationKind, Promotion, Table

DEFINITIONS_BYTES_MAX = 2 << 20  # of all tables, because the whole map must fit into one message
FIELD_BYTES = 64  # besides its path and default


def create_index(draft: Draft, command: CreateIndex) -> Applied:
    table = draft.existing_table(command.table_id)
    spec = command.spec
    known = table.index_named(spec.name)
    index = f"index {spec.name} of {table.name}"
    if known is not None and not known.error:
        if known.spec != spec:
            raise checks.already_exists("name", f"{index} has another definition: drop it, or choose another name")
        return draft.finish(f"{index} already exists")
    _check_editable(draft, table)
    others = [other for other in table.indexes if other is not known]
    if len(others) >= INDEXES_MAX:
        raise checks.unmet(
            ErrorReason.LIMIT_REACHED, "name", f"{table.name} has {INDEXES_MAX} indexes, the limit; drop one first"
        )
    if obstacle := _why_impossible(table, spec, grows=table.options.grow):
        raise checks.unmet(ErrorReason.INDEX_CONFLICT, "fields", obstacle)
    specs = [spec, *(record.spec for owner in draft.base.tables.values() for record in owner.indexes)]
    fields = (field for other in specs for field in other.fields)
    if sum(FIELD_BYTES + len((field.path + field.default_part).encode()) for field in fields) > DEFINITIONS_BYTES_MAX:
        raise checks.unmet(
            ErrorReason.LIMIT_REACHED,
            "name",
            f"the cluster's indexes would exceed {DEFINITIONS_BYTES_MAX} bytes of definitions",
        )
    draft.put_table(_with(table, [*others, IndexRecord(draft.new_sequence(), spec)]))
    return _decided(draft, table, "index-created", index=spec.name)


def declare_index(draft: Draft, command: DeclareIndex) -> Applied:
    """The index keeps its id and its entries, so queries continue."""
    table = draft.existing_table(command.table_id)
    index = next((index for index in table.indexes if index.id == command.index_id and not index.error), None)
    if index is None:
        raise checks.unmet(ErrorReason.INDEX_CONFLICT, "index_id", "the index was dropped, or its build has failed")
    name = f"index {index.spec.name} of {table.name}"
    spec = replace(index.spec, strict=command.strict, skips_invalid=not command.strict)
    if spec == index.spec:
        return draft.finish(f"{name} is already declared so")
    _check_editable(draft, table)
    if index.spec.checks_writes:
        raise checks.unmet(ErrorReason.INDEX_CONFLICT, "strict", f"{name} is strict or unique, and stays so")
    if command.strict and spec.extraction == FIRST_EXTRACTION:
        text = f"{name} is too old to become strict: create an index with a new name"
        raise checks.unmet(ErrorReason.INDEX_CONFLICT, "strict", text)
    declared = replace(index, spec=spec, became_strict=command.strict)
    draft.put_table(_with(table, (declared if other is index else other for other in table.indexes)))
    return _decided(draft, table, "index-declared", index=spec.name, treatment="refuses" if spec.strict else "skips")


def drop_index(draft: Draft, command: DropIndex) -> Applied:
    table = draft.existing_table(command.table_id)
    index = next((index for index in table.indexes if index.id == command.index_id), None)
    if index is None:
        return draft.finish("the index is already dropped")
    _check_editable(draft, table)
    draft.put_table(_with(table, (other for other in table.indexes if other is not index)))
    return _decided(draft, table, "index-dropped", index=index.spec.name)


def finish_index(draft: Draft, command: FinishIndex) -> Applied:
    table = draft.existing_table(command.table_id)
    index = next((index for index in table.indexes if index.id == command.index_id and index.is_building), None)
    if index is None:
        return draft.finish("the index is no longer being built")
    finished = replace(index, ready=not command.error, error=command.error, error_kind=command.error_kind)
    draft.put_table(_with(table, (finished if other is index else other for other in table.indexes)))
    if command.error:
        return _decided(draft, table, "index-failed", index=index.spec.name, violations=VIOLATIONS[command.error_kind])
    return _decided(draft, table, "index-ready", index=index.spec.name)


def mirror_indexes(draft: Draft, command: MirrorIndexes) -> Applied:
    table = draft.existing_table(command.table_id)
    if tuple(table.index_specs) == command.specs:
        return draft.finish(f"{table.name} already has the indexes of its source")
    if table.mirror is None or table.mirror.promotion is Promotion.UNSAFE:
        raise checks.unmet(ErrorReason.NOT_MIRROR, "table_id", f"{table.name} no longer follows a source")
    _check_not_resharding(draft, table)
    draft.put_table(inherit_indexes(draft, table, command.specs))
    return _decided(draft, table, "mirror-indexes")


def inherit_indexes(draft: Draft, table: Table, specs: Iterable[TableIndexSpec]) -> Table:
    """The table with exactly these indexes. Those that it has already are not built again."""
    known = {replace(index.spec, skips_invalid=False): index for index in table.indexes if not index.error}
    indexes = []
    for spec in specs:
        if obstacle := _why_impossible(table, spec):
            raise checks.unmet(ErrorReason.INDEX_CONFLICT, "indexes", obstacle)
        if built := known.get(replace(spec, skips_invalid=False)):
            indexes.append(replace(built, spec=spec))
        else:
            indexes.append(IndexRecord(draft.new_sequence(), spec, inherited=True))
    return _with(table, indexes)


def prepare_resharding(draft: Draft, table: Table) -> Table:
    """Refuse if an index is in the way. A mirror has to follow its source, so it drops such an index instead, and gets
    it again afterwards if the source still has it."""
    obstacles = [index for index in table.indexes if index.is_building or (index.ready and index.spec.needs_one_shard)]
    if obstacles and table.mirror is None:
        building = f"index {obstacles[0].spec.name} of {table.name} is being built; wait for it, or drop it"
        raise checks.unmet(ErrorReason.INDEX_CONFLICT, "num_shards", why_one_shard(table) or building)
    if obstacles:
        table = _with(table, (index for index in table.indexes if index not in obstacles))
        draft.put_table(table)
    return table


def why_one_shard(table: Table) -> str:
    """Why the table cannot split; empty if its indexes allow that."""
    name = next((spec.name for spec in table.index_specs if spec.needs_one_shard), "")
    return name and f"the unique index {name} needs {table.name} to stay in one shard; drop that index first"


def _why_impossible(table: Table, spec: TableIndexSpec, *, grows: bool = False) -> str:
    if is_of_namespace(table.name):
        return f"{table.name} is a namespace, which cannot have indexes"
    if not table.tags and any(field.path == TAG for field in spec.fields):
        return f"index {spec.name} has the field {TAG}, but {table.name} was created without tags"
    if spec.needs_one_shard and (table.num_shards > 1 or grows):
        reason = f"{table.num_shards} shards" if table.num_shards > 1 else "the option grow"
        return (
            f"index {spec.name} cannot be unique, because {table.name} has {reason}. Use a table with one shard, begin "
            f"the index with {TAG} in a table with tags, or claim each value as a key in a transaction "
            "(docs/how-to/modelling/unique-values.md#unique-values-across-shards)"
        )
    return ""


def _check_editable(draft: Draft, table: Table) -> None:
    if table.mirror is not None:
        raise checks.unmet(
            ErrorReason.IS_MIRROR,
            "name",
            f"{table.name} is a mirror, which has the indexes of its source: change them there",
        )
    if table.restoring is not None or table.stands_for or table.successor:
        raise checks.unmet(ErrorReason.TABLE_RESTORING, "name", f"{table.name} is being restored; try again afterwards")
    _check_not_resharding(draft, table)


def _check_not_resharding(draft: Draft, table: Table) -> None:
    if (operation := running(draft.base, (OperationKind.SHARD_COUNT,), table.table_id)) is not None:
        raise checks.unmet(
            ErrorReason.RESHARDING, "name", f"operation {operation.number} is resharding {table.name}; wait for it"
        )


def _with(table: Table, indexes: Iterable[IndexRecord]) -> Table:
    return replace(table, indexes=tuple(sorted(indexes, key=lambda index: index.spec.name)))


def _decided(draft: Draft, table: Table, code: str, **arguments: str) -> Applied:
    draft.decide(code, table.table_id, table=table.name, **arguments)
    return draft.finish(draft.last_decision())
