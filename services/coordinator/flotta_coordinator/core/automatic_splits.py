"""Requests take precedence over automatic splits, because their callers cannot know that one is running. Pure.

A split that is being prepared is cancelled for a request that it blocks, and the planner begins it again later. After
the switch it cannot be cancelled, but it ends within seconds, so the request is retried (`pipeline.py`).
"""

from __future__ import annotations

from flotta_cluster.hashing import DEFAULT_TABLE, table_of

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.copy_commands import BeginCopy, HoldDefault
from flotta_coordinator.core.commands.mirror_commands import CreateMirror, RejoinMirror
from flotta_coordinator.core.commands.operation_commands import CancelOperation
from flotta_coordinator.core.commands.shard_commands import MoveReplica, SetShardReplicas
from flotta_coordinator.core.commands.table_commands import DropTable, ReplaceTable, SetShardCount, StageTable
from flotta_coordinator.core.planner.growth import AUTHOR
from flotta_coordinator.core.results import Applied, RejectCode, Result
from flotta_coordinator.core.state import ClusterState, Operation, OperationStatus
from flotta_coordinator.core.transitions import apply


def running_split(state: ClusterState) -> Operation | None:
    """The automatic split that is in progress. The planner runs one at a time."""
    running = (op for op in state.operations.values() if op.status is OperationStatus.RUNNING)
    return next((op for op in running if op.by == AUTHOR), None)


def blocking_split(state: ClusterState, command: ClusterCommand, result: Result) -> Operation | None:
    """The automatic split because of which the command was refused, if any. One that is being prepared is returned only
    if the command would be accepted without it, so a request that fails anyway cancels nothing."""
    if isinstance(result, Applied) or result.code is not RejectCode.FAILED_PRECONDITION:
        return None
    split = running_split(state)
    if split is None or not (isinstance(command, BeginCopy) or _table_id(state, command) == split.subject):
        return None
    if not split.is_preparing:
        return split
    without = apply(state, CancelOperation(split.number), 0)
    return split if isinstance(without, Applied) and isinstance(apply(without.state, command, 0), Applied) else None


def _table_id(state: ClusterState, command: ClusterCommand) -> str:
    """The table whose split can block the command; empty if there is none."""
    match command:
        case DropTable() | RejoinMirror():
            return command.table_id
        case MoveReplica() | SetShardReplicas():
            return table_of(command.shard_id)
        case HoldDefault():
            return DEFAULT_TABLE
        case StageTable(name=name) | CreateMirror(name=name) | SetShardCount(table=name):
            table = state.table_named(name)
        case ReplaceTable() if command.table_id in state.tables:
            table = state.table_named(state.tables[command.table_id].stands_for)
        case _:
            table = None
    return "" if table is None else table.table_id
