"""Backups, restores and compactions. Other processes do the work; the coordinators record its progress.

Only one backup or restore runs at a time. A restore creates its tables once it has found its backup complete, and only
under free names. So it never overwrites a table in use. Restored rows keep their versions, and each later write has a
greater one than all of them. `restore_transitions.py` creates these tables, also in place of a `default` that no client
has ever written to. Two functions here create them for log entries of earlier releases. Restores by clients of Armada
are not operations, and replace tables in use (`staged_tables.py`).

An operation that has ended refuses reports. That is how its process learns that it was cancelled.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from flotta_cluster.cluster_limits import OUTCOME_CHARS_MAX
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.hashing import DEFAULT_TABLE

from flotta_coordinator.core import checks
from flotta_coordinator.core.commands.copy_commands import (
    BeginCompaction,
    BeginCopy,
    CreateForRestore,
    CreateTablesForRestore,
    EndCopy,
    ReportCopy,
)
from flotta_coordinator.core.commands.table_commands import InitShards
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.messages import count
from flotta_coordinator.core.operation_progress import running, running_copy
from flotta_coordinator.core.operations.operation_transitions import running_operation, running_restore
from flotta_coordinator.core.placement import awaited, candidates
from flotta_coordinator.core.results import Applied
from flotta_coordinator.core.state import OUTSIDE, Operation, OperationKind, OperationStatus
from flotta_coordinator.core.tables.table_transitions import init_shards, restore_tables

DIRECTORY_CHARS_MAX: Final = 4096
STEPS_MAX: Final = 1 << 31
REVISION_MAX: Final = 1 << 62  # leaves room, so that adding the index of a log entry cannot overflow


def begin_copy(draft: Draft, command: BeginCopy) -> Applied:
    """Begin the operation of a backup or a restore."""
    _check_directory(command.directory)
    operation = running_copy(draft.base)
    if operation is not None:
        raise checks.unmet(
            ErrorReason.OPERATION_RUNNING,
            "directory",
            f"operation {operation.number}, {operation.text}, is in progress; only one can run at a time",
        )
    resharding = (OperationKind.SHARD_COUNT, OperationStatus.RUNNING)
    if any(
        (operation.kind, operation.status) == resharding and not operation.is_preparing
        for operation in draft.base.operations.values()
    ):
        raise checks.unmet(
            ErrorReason.RESHARDING, "directory", "the number of shards is being changed; wait until that is done"
        )
    if command.restore and not command.beside and draft.base.default_table is not None:
        raise checks.unmet(
            ErrorReason.SHARDS_EXIST,
            "directory",
            "this cluster has shards already; a restore needs a new one without shards",
        )
    if command.restore and not candidates(draft.base.nodes.values()):
        passing = bool(awaited(draft.base.nodes.values()))
        text = "no node can take replicas yet; start the storage nodes first"
        raise checks.unmet(ErrorReason.TOO_FEW_NODES, "directory", text, passing=passing)
    if not command.restore and not draft.base.tables:
        raise checks.unmet(
            ErrorReason.NO_SHARDS, "directory", "there are no shards yet, so there is nothing to back up"
        )
    kind = OperationKind.RESTORE if command.restore else OperationKind.BACKUP
    text = f"the restore from {command.directory}" if command.restore else f"the backup to {command.directory}"
    operation = draft.begin_operation(kind, command.directory, text, 0)
    draft.decide("restore-begun" if command.restore else "backup-begun", command.directory, operation=operation.number)
    return draft.finish(f"{text} has begun", operation=operation.number)


def begin_compaction(draft: Draft, command: BeginCompaction) -> Applied:
    """Begin the operation of a compaction. If one is under way, the reply names that one. The nodes do the new work,
    too. The operation waits for it only if the admin service that runs it has also sent the new order."""
    checks.check_range("steps", command.steps, 1, STEPS_MAX)
    known = draft.base.tables if command.any_table else draft.base.default_table
    if not known:
        raise checks.unmet(ErrorReason.NO_SHARDS, "steps", "there are no shards yet, so there is nothing to compact")
    operation = running(draft.base, (OperationKind.COMPACTION,), DEFAULT_TABLE)
    if operation is not None:
        return draft.finish(f"{operation.text} is already in progress", operation=operation.number)
    table_name = None if draft.base.default_table is None else DEFAULT_TABLE
    of_table = f" of {table_name}" if table_name else ""
    text = f"the compaction of {count(command.steps, 'replica')}{of_table}"
    operation = draft.begin_operation(OperationKind.COMPACTION, DEFAULT_TABLE, text, command.steps)
    draft.put_operation(replace(operation, left=command.steps))
    draft.decide(
        "compaction-begun", DEFAULT_TABLE, operation=operation.number, replicas=command.steps, table=table_name
    )
    return draft.finish(f"{text} has begun", operation=operation.number)


def report_copy(draft: Draft, command: ReportCopy) -> Applied:
    """Record how far the work is."""
    operation = _reported(draft, _copy(draft, command.number), command)
    draft.put_operation(operation)
    return draft.finish("noted", operation=operation.number)


def create_for_restore(draft: Draft, command: CreateForRestore) -> Applied:
    """Create the shards of `default` that a restore will fill. A repeat with the same numbers changes nothing."""
    operation = running_restore(draft, command.number)
    checks.check_range("revision_base", command.revision_base, 0, REVISION_MAX)
    shards = (shard for shard in draft.base.shards.values() if shard.table == DEFAULT_TABLE)
    if any(shard.revision_base != command.revision_base for shard in shards):
        raise checks.unmet(
            ErrorReason.SHARDS_EXIST, "number", "another client has created shards since this restore began"
        )
    made = init_shards(draft, InitShards(command.num_shards, command.replication_factor, command.revision_base))
    return replace(made, reply=replace(made.reply, operation=operation.number))


def create_tables_for_restore(draft: Draft, command: CreateTablesForRestore) -> Applied:
    """Create all tables that a restore will fill, or none, for a log entry of an earlier release. They take writes at
    once. A repeat changes nothing."""
    operation = running_restore(draft, command.number)
    checks.check_range("revision_base", command.revision_base, 0, REVISION_MAX)
    made = restore_tables(draft, command, token=f"restore by operation {operation.number}")
    return replace(made, reply=replace(made.reply, operation=operation.number))


def end_copy(draft: Draft, command: EndCopy) -> Applied:
    operation = _reported(draft, _copy(draft, command.number), command)
    if not 0 < len(command.outcome) <= OUTCOME_CHARS_MAX:
        raise checks.invalid("outcome", f"must have 1 to {OUTCOME_CHARS_MAX} characters, not {len(command.outcome)}")
    draft.end_operation(operation, OperationStatus.FAILED if command.failed else OperationStatus.DONE, command.outcome)
    return draft.finish(command.outcome, operation=operation.number)


def _copy(draft: Draft, number: int) -> Operation:
    operation = running_operation(draft, number)
    if operation.kind not in OUTSIDE:
        raise checks.unmet(
            ErrorReason.WRONG_OPERATION, "number", f"operation {number} is neither a backup, a restore nor a compaction"
        )
    return operation


def _reported(draft: Draft, operation: Operation, command: ReportCopy | EndCopy) -> Operation:
    checks.check_range("steps", command.steps, 0, STEPS_MAX)
    checks.check_range("left", command.left, 0, command.steps)
    return replace(operation, steps=command.steps, left=command.left, reported_ms=max(1, draft.now_ms))


def _check_directory(directory: str) -> None:
    if not 0 < len(directory) <= DIRECTORY_CHARS_MAX:
        raise checks.invalid("directory", f"must have 1 to {DIRECTORY_CHARS_MAX} characters, not {len(directory)}")
    if not directory.isprintable():
        raise checks.invalid("directory", f"must be printable text, not {checks.shown(directory)}")
