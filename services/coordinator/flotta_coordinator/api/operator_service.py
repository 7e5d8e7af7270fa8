"""`flotta.cluster.v1.Operator`: commands for the cluster, its nodes and shards, and the progress of their
operations.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

from flotta_cluster.errors import Unavailable, Unfinished
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.permissions import ALL_TABLES
from flotta_proto.flotta import operator_pb2 as pb
from flotta_proto.flotta import operator_pb2_grpc
from google.protobuf.message import Message

from flotta_coordinator import wire
from flotta_coordinator.api import split_switch
from flotta_coordinator.api.indexes_service import has_restored_indexes, omit_unusable_options
from flotta_coordinator.api.space_check import check_split_space, reserve_space
from flotta_coordinator.api.tables_service import (
    check_option_features,
    wait_for_nodes_to_follow,
)
from flotta_coordinator.api.wait_for_nodes import submit_with_nodes
from flotta_coordinator.core.commands import (
    ClusterCommand,
    copy_commands,
    node_commands,
    operation_commands,
    shard_commands,
    table_commands,
)
from flotta_coordinator.core.copy_space import file_bytes, merge_needs, split_needs, table_needs
from flotta_coordinator.core.operation_progress import running_copy
from flotta_coordinator.core.operations.operation_ends import end_of_silent
from flotta_coordinator.core.results import Applied, CommandRejection, Result
from flotta_coordinator.core.state import NodeStatus
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.member import (
    Context,
    CoordinatorMember,
    at_leader,
    refuse_bad_argument,
    require_text,
    time_left_ms,
)

SILENT_MS = 3_000  # the process of a backup or restore reports every second
NODES_FOLLOW_S = 2.0  # how long a finished restore waits for nodes to learn that its tables take writes


def _submits(name: str, kind: type[ClusterCommand]) -> Any:
    """The method `name`, which submits a command with the fields of its request."""

    async def submit(self: OperatorService, request: Message, context: Context) -> pb.OrderResponse:
        return await self._submit(wire.record_of(kind, request))

    submit.__name__ = name
    return at_leader()(submit)


class OperatorService(operator_pb2_grpc.OperatorServicer):
    """The gRPC service for operators' commands and their operations.

    `recover_after_ms`: how long a node must be DEAD to count as lost. A shard may be recovered from one replica once
    its nodes that are not lost are no quorum. `table_replicas`: the default replication factor.
    """

    def __init__(self, member: CoordinatorMember, recover_after_ms: int, table_replicas: int) -> None:
        self._member = member
        self._table_replicas = table_replicas
        self._recover_after_ms = recover_after_ms

    RemoveNode = _submits("RemoveNode", node_commands.RemoveNode)
    SetReplicationFactor = _submits("SetReplicationFactor", table_commands.SetReplicationFactor)
    MoveReplica = _submits("MoveReplica", shard_commands.MoveReplica)
    CancelMove = _submits("CancelMove", shard_commands.CancelMove)
    CancelJob = _submits("CancelJob", operation_commands.CancelOperation)
    EndCopy = _submits("EndCopy", copy_commands.EndCopy)

    @at_leader()
    async def ReportCopy(self, request: pb.ReportCopyRequest, context: Context) -> pb.OrderResponse:
        response = await self._submit(wire.record_of(copy_commands.ReportCopy, request))
        session = self._member.leadership.session
        if response.success and session is not None:
            session.copy_reservations.inherit(self._member.store.state(), request.file_bytes)
        return response

    @at_leader()
    async def SetShardCount(self, request: pb.SetShardCountRequest, context: Context) -> pb.OrderResponse:
        command = table_commands.SetShardCount(request.table, request.num_shards, prepare=True)
        state = self._member.store.state()
        session = self._member.leadership.session
        table = state.table_named(request.table)
        if session is None or table is None:
            return await self._submit(command)
        shards = state.shards_of(table.table_id)
        sizes = file_bytes(shards, session.sizes, self._member.clock.monotonic_ms())
        check_split_space(self._member, command, list(split_needs(shards, sizes, request.num_shards)))
        with reserve_space(
            self._member, command, "the merge", lambda _: merge_needs(shards, sizes, request.num_shards)
        ):
            return await self._submit(command)

    @at_leader()
    async def Rebalance(self, request: pb.RebalanceRequest, context: Context) -> pb.OrderResponse:
        return await self._submit(shard_commands.Rebalance(self._lacks_default()))

    @at_leader()
    async def BeginCompaction(self, request: pb.BeginCompactionRequest, context: Context) -> pb.OrderResponse:
        return await self._submit(copy_commands.BeginCompaction(request.steps, self._lacks_default()))

    def _lacks_default(self) -> bool:
        """The field `any_table` of a command."""
        return self._member.store.state().default_table is None

    @at_leader()
    async def DrainNode(self, request: pb.DrainNodeRequest, context: Context) -> pb.OrderResponse:
        command = node_commands.DrainNode(request.node_id, draining=not request.cancel, remove=request.remove)
        return await self._submit(command)

    @at_leader(check=lambda request: require_text("table", request.table))
    async def SetTableReplicationFactor(
        self, request: pb.SetTableReplicationFactorRequest, context: Context
    ) -> pb.OrderResponse:
        # Every release knows the command without a name. A name is logged only if its table exists, and then all
        # coordinators know such names.
        table = "" if request.table == DEFAULT_TABLE else request.table
        return await self._submit(table_commands.SetReplicationFactor(request.replication_factor, table))

    @at_leader()
    async def SetAllReplicationFactors(
        self, request: pb.SetReplicationFactorRequest, context: Context
    ) -> pb.OrderResponse:
        return await self._submit(table_commands.SetAllReplicationFactors(request.replication_factor))

    @at_leader()
    async def RecoverShard(self, request: pb.RecoverShardRequest, context: Context) -> pb.OrderResponse:
        return await self._submit_unsafe(shard_commands.RecoverShard, request, context)

    @at_leader()
    async def DropLostTable(self, request: pb.DropLostTableRequest, context: Context) -> pb.OrderResponse:
        return await self._submit_unsafe(table_commands.DropLostTable, request, context)

    async def _submit_unsafe(
        self, kind: type[ClusterCommand], request: pb.RecoverShardRequest | pb.DropLostTableRequest, context: Context
    ) -> pb.OrderResponse:
        """Submit a command that needs to know which nodes are lost."""
        member = self._member
        after_ms = self._recover_after_ms
        state = member.store.state()
        unsure = member.planner_loop.changed_lately(state, after_ms)
        lost = [node.node_id for node in state.nodes.values() if node.status is NodeStatus.DEAD]
        by_leader = {"unsure": unsure, "lost": tuple(node_id for node_id in lost if node_id not in unsure)}
        command = wire.record_of(kind, request, lost_after_ms=after_ms, **by_leader)
        if not request.dry_run:
            return await self._submit(command)
        state = await member.fresh(context)
        result = refuse_bad_argument(apply(state, command, member.pipeline.now_ms()))
        return pb.OrderResponse(**wire.outcome(result, 0) | {"map_version": state.map_version})

    @at_leader(reads=True)
    async def ListJobs(self, request: pb.ListJobsRequest, context: Context) -> pb.ListJobsResponse:
        state = await self._member.fresh(context)
        splits = split_switch.preparations(self._member, state)
        waits_for = split_switch.waits_for(self._member, state, splits)
        newest_first = sorted(state.operations.values(), key=lambda operation: -operation.number)
        chosen = (operation for operation in newest_first if request.number in (0, operation.number))
        progress = {number: preparation.progress for number, preparation in splits.items()}
        jobs = [wire.operation(state, op, waits_for.get(op.number, ""), progress.get(op.number, "")) for op in chosen]
        return pb.ListJobsResponse(jobs=jobs)

    # --- backups, restores and compactions ----------------------------------------------------------------------------

    @at_leader()
    async def BeginCopy(self, request: pb.BeginCopyRequest, context: Context) -> pb.OrderResponse:
        command = copy_commands.BeginCopy(request.restore, request.directory, request.beside)
        await self._end_silent_copy(command)
        return await (self._submit_with_nodes(command, context) if request.restore else self._submit(command))

    async def _end_silent_copy(self, command: copy_commands.BeginCopy) -> None:
        """If the command is refused while a backup or restore is silent, end that one: its admin service was killed or
        cut off. A running one reports within `SILENT_MS`. Without this method, the planner loop would end it later."""
        await self._member.ready_session()
        state = self._member.store.state()
        refused = refuse_bad_argument(apply(state, command, self._member.pipeline.now_ms()))
        running = running_copy(state)
        if running is None or not isinstance(refused, CommandRejection):
            return
        if not await self._member.wait_until(lambda state: running_copy(state) != running, SILENT_MS):
            self._member.leadership.require()
            await self._member.pipeline.submit(end_of_silent(running, SILENT_MS))

    # --- restores that can be interrupted -----------------------------------------------------------------------------

    @at_leader()
    async def ListUnfinished(self, request: pb.ListUnfinishedRequest, context: Context) -> pb.ListUnfinishedResponse:
        await self._member.ready_session()
        state = await self._member.fresh(context)
        return pb.ListUnfinishedResponse(
            tables=wire.unfinished(state),
            available=True,
            level=self._member.level(),
            table_replicas=self._table_replicas,
        )

    @at_leader()
    async def HoldDefault(self, request: pb.HoldDefaultRequest, context: Context) -> pb.OrderResponse:
        result = refuse_bad_argument(await self._member.pipeline.submit(copy_commands.HoldDefault(request.number)))
        if isinstance(result, Applied):
            await wait_for_nodes_to_follow(self._member, DEFAULT_TABLE, result.reply, context)
        return self._answer(result)

    @at_leader()
    async def RestoreTables(self, request: pb.RestoreTablesRequest, context: Context) -> pb.OrderResponse:
        for table in request.tables:
            omit_unusable_options(self._member, table.indexes)
            check_option_features(self._member, table.options.names)
        command = wire.restore_tables(request)
        sizes = {table.name: table.file_bytes for table in request.tables}
        with reserve_space(self._member, command, "the restore", lambda state: table_needs(state, sizes)):
            return await self._submit_with_nodes(command, context)

    @at_leader()
    async def FinishRestore(self, request: pb.FinishRestoreRequest, context: Context) -> pb.OrderResponse:
        # Rows are indexed as they arrive, so this is short. A stalled build must not keep the table from taking writes.
        await self._member.wait_until(has_restored_indexes, time_left_ms(context) // 2)
        command = copy_commands.FinishRestore(request.number, request.outcome)
        result = refuse_bad_argument(await self._member.pipeline.submit(command))
        if isinstance(result, Applied):
            # A node that is away or slow refuses writes a little longer, which does no harm.
            with contextlib.suppress(TimeoutError, Unavailable, Unfinished):
                async with asyncio.timeout(min(NODES_FOLLOW_S, time_left_ms(context) / 2_000)):
                    await wait_for_nodes_to_follow(self._member, ALL_TABLES, result.reply, context)
        return self._answer(result)

    @at_leader()
    async def AbandonRestore(self, request: pb.AbandonRestoreRequest, context: Context) -> pb.OrderResponse:
        return await self._submit(copy_commands.AbandonRestore(tuple(request.table_ids)))

    async def _submit(self, command: ClusterCommand) -> pb.OrderResponse:
        return self._answer(refuse_bad_argument(await self._member.pipeline.submit(command)))

    async def _submit_with_nodes(self, command: ClusterCommand, context: Context) -> pb.OrderResponse:
        return self._answer(await submit_with_nodes(self._member, command, context))

    def _answer(self, result: Result) -> pb.OrderResponse:
        """The outcome, with the operation that the command began or belongs to, if any."""
        state = self._member.store.state()
        operation = state.operations.get(result.reply.operation) if isinstance(result, Applied) else None
        job = None if operation is None else wire.operation(state, operation)
        return pb.OrderResponse(**wire.outcome(result, state.map_version), job=job)
