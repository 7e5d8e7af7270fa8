"""Checks of a command that only the leading coordinator can make, before the command is logged.

Other coordinators apply a logged command as it is, and do not know what the leader has heard from nodes. So the leader
refuses the command here, changes it, or logs it as it came.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from flotta_cluster.error_info import ErrorReason

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.commands.copy_commands import (
    AbandonRestore,
    CreateForRestore,
    CreateTablesForRestore,
    RestoreTables,
)
from flotta_coordinator.core.commands.mirror_commands import CreateMirror, KeepRows
from flotta_coordinator.core.commands.node_commands import RegisterNode
from flotta_coordinator.core.commands.planner_commands import HandOver
from flotta_coordinator.core.commands.shard_commands import MoveReplica, SetShardLeader, SetShardReplicas
from flotta_coordinator.core.commands.table_commands import (
    CreateNamespace,
    CreateTable,
    DropLostTable,
    IdentifyTables,
    InitShards,
    StageTable,
)
from flotta_coordinator.core.placement import awaited, candidates
from flotta_coordinator.core.results import Applied, CommandRejection, RejectCode
from flotta_coordinator.core.state import ClusterState, NodeStatus
from flotta_coordinator.core.transitions import apply

CreatesTables = CreateTable | CreateNamespace | StageTable | RestoreTables | CreateMirror | DropLostTable | KeepRows
Doubt = Callable[[str], str]
"""Why the address of the node with this id is in doubt; empty if it is not."""
IsUnfit = Callable[[str], bool]
"""Whether the planner would give the node with this id no replica, for example because its disk is nearly full."""


def prepare_for_log(
    state: ClusterState, command: ClusterCommand, doubt: Doubt, is_unfit: IsUnfit = lambda _: False
) -> ClusterCommand | CommandRejection:
    """The command to log, or why it is refused. Commands for new shards get the nodes to avoid; others that may need a
    node in doubt are refused."""
    if isinstance(command, CreatesTables):
        avoid = _avoided(state, doubt, is_unfit)
        return replace(command, avoid=avoid) if avoid else command
    for field, node_id in _receivers(state, command):
        reason = doubt(node_id)
        if reason:
            return CommandRejection(
                RejectCode.FAILED_PRECONDITION,
                field,
                f"{field}: {reason}",
                passing=True,
                reason=ErrorReason.NODE_INELIGIBLE,
            )
    is_retry = isinstance(command, InitShards) and state.default_table is not None
    if isinstance(command, InitShards | AbandonRestore) and not is_retry:
        avoid = _avoided(state, doubt, is_unfit)
        return replace(command, avoid=avoid) if avoid else command
    return command


def with_seed(command: ClusterCommand, random_id: Callable[[], int]) -> ClusterCommand:
    """The command with a seed for uids, if it gives tables any."""
    needs_seed = isinstance(command, CreatesTables | CreateTablesForRestore | IdentifyTables)
    return replace(command, seed=random_id()) if needs_seed else command


def _avoided(state: ClusterState, doubt: Doubt, is_unfit: IsUnfit) -> tuple[str, ...]:
    """If no node is fit, one with a full disk is still better than one that cannot be reached."""
    node_ids = candidates(state.nodes.values())
    unfit = tuple(node_id for node_id in node_ids if doubt(node_id) or is_unfit(node_id))
    return unfit if len(unfit) < len(node_ids) else tuple(filter(doubt, node_ids))


def with_own_address(state: ClusterState, command: ClusterCommand) -> ClusterCommand:
    """The command, without a registered address for a node that has joined.

    Processes send the internal token to the addresses of such nodes, and registering needs no more than the admin key.
    So only the node itself changes its address, by a hello or a heartbeat. It also keeps its zone while it is ALIVE.
    """
    if not isinstance(command, RegisterNode):
        return command
    node = state.nodes.get(command.node_id)
    if node is None or not node.store_id or not isinstance(apply(state, command, 0), Applied):
        return command
    keeps_zone = node.status is NodeStatus.ALIVE
    return replace(command, address=node.address, zone=node.zone if keeps_zone else command.zone)


def _receivers(state: ClusterState, command: ClusterCommand) -> Iterable[tuple[str, str]]:
    """Nodes to which one of these commands may give a replica or a leadership, each with the field that a refusal
    names."""
    if isinstance(command, InitShards | CreateForRestore):
        if state.default_table is None:
            nodes = state.nodes.values()
            ready = candidates(nodes)
            wanted = ready if len(ready) >= command.replication_factor else [*ready, *awaited(nodes)]
            return [("replication_factor", node_id) for node_id in wanted]
    elif isinstance(command, CreateTablesForRestore):
        return [("replication_factor", node_id) for node_id in candidates(state.nodes.values())]
    elif isinstance(command, SetShardReplicas):
        shard = state.shards.get(command.shard_id)
        on = {member.node_id for member in shard.members} if shard is not None else set()
        return [("replicas", node_id) for node_id in command.replicas if node_id not in on]
    elif isinstance(command, SetShardLeader | HandOver):
        return [("leader_node_id", command.leader_node_id)]
    elif isinstance(command, MoveReplica):
        return [("to_node_id", command.to_node_id)]
    return ()
