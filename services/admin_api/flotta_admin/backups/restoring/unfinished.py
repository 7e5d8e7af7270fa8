"""Decides which tables a request restores if an earlier restore was interrupted. Pure.

A request for the name of a partly restored table continues it if backup and saved table are the same, and the request
names no other number of shards or replicas. Otherwise the request is rejected. A request with neither tables nor new
names is for the unfinished tables of its backup, or, if there are none, for all tables of the backup.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import replace

from flotta_backup.format.manifest import Manifest
from flotta_backup.restore_plan import RestoreSpec, Target, targets
from flotta_cluster.errors import AlreadyExists, InvalidArgument, PreconditionFailed
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.namespaces import LOCK_NAMESPACE, table_of_namespace
from flotta_cluster.tables.table_records import tables_of
from flotta_proto.flotta.operator_pb2 import ListUnfinishedResponse
from flotta_proto.kvdb.coordinator_pb2 import ClusterState, TableRecord

Unfinished = Sequence[ListUnfinishedResponse.Table]
_LOCK_TABLE = table_of_namespace(LOCK_NAMESPACE)


def wanted_tables(
    manifest: Manifest, spec: RestoreSpec, backup: str, unfinished: Unfinished, state: ClusterState
) -> list[Target]:
    """The tables to make or to continue. A ServiceError for a request that cannot be carried out."""
    there = {table.name: table for table in tables_of(state)}
    ours = [one for one in unfinished if one.backup == backup and one.name in there]
    saved = {table.name: table for table in manifest.tables}
    if spec.tables is None and not spec.names and ours:
        left = [Target(saved[one.saved_name], one.name, 0, 0) for one in ours]
        return [_resumed_target(one, spec, there[one.name], alone=len(left) == 1) for one in left]
    known = {one.name: one for one in unfinished}
    wanted = targets(manifest, spec)
    if spec.tables is None and len(wanted) > 1 and _LOCK_TABLE in there.keys() - known.keys():
        wanted = [one for one in wanted if one.name != _LOCK_TABLE]  # any client.lock creates it, and it holds no data
    found = []
    for one in wanted:
        begun = known.get(one.name)
        if begun is not None and (begun.backup, begun.saved_name) == (backup, one.saved.name) and one.name in there:
            found.append(_resumed_target(one, spec, there[one.name], alone=len(wanted) == 1))
            continue
        if begun is not None:
            text = f"tables: {one.name} is only partly restored from {begun.directory}"
            order = f"flotta restore {shlex.quote(begun.directory)}"
            raise PreconditionFailed(f"{text}: `{order}` resumes that restore, `{order} --abandon` drops the table")
        found.append(one)
    return found


def check_names(wanted: Sequence[Target], state: ClusterState) -> None:
    """AlreadyExists if another table has one of these names. `default` is left out: its shards are asked whether
    anybody has written to them."""
    there = {table.name for table in tables_of(state)} - {DEFAULT_TABLE}
    for one in wanted:
        if one.name in there and not one.resumes:
            raise AlreadyExists(
                f"tables: table {one.name!r:.100} already exists; restore it under another name, or drop it first"
            )


def _resumed_target(one: Target, spec: RestoreSpec, record: TableRecord, *, alone: bool) -> Target:
    """The target with the numbers that the unfinished table already has."""
    asked = spec.num_shards if alone or one.name == DEFAULT_TABLE else 0
    for field, number, has in (
        ("num_shards", asked, record.num_shards),
        ("replication_factor", spec.replication_factor, record.replication_factor),
    ):
        if number not in (0, has):
            text = (
                f"{field}: the unfinished restore of {one.name} has {has}; omit the number, or abandon that "
                "restore first"
            )
            raise InvalidArgument(text)
    return replace(one, num_shards=record.num_shards, replication_factor=record.replication_factor, resumes=True)
