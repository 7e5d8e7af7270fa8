"""The only way in which a command changes the state: `apply(state, command, now_ms)`.

The leader runs it before it logs a command, so that refused commands never reach the log. Only the recovery of lost
coordinators logs its command without that. Every coordinator runs it when it applies the entry. Both see the same state
and come to the same result. Only an entry of a leader that was replaced meanwhile may meet another state; if it is
refused then, it changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from flotta_replica.codec import decode_value, encode_value

from flotta_coordinator.core import access_transitions, checks, codec, node_transitions, shard_transitions
from flotta_coordinator.core.archives import archive_transitions
from flotta_coordinator.core.commands import (
    ClusterCommand,
    access_commands,
    archive_commands,
    coordinator_commands,
    copy_commands,
    index_commands,
    mirror_commands,
    node_commands,
    operation_commands,
    planner_commands,
    shard_commands,
    table_commands,
)
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.indexes import index_transitions
from flotta_coordinator.core.mirroring import kept_tables, mirrors
from flotta_coordinator.core.mirroring import promotions as mirror_promotions
from flotta_coordinator.core.mirroring import rejoins as mirror_rejoins
from flotta_coordinator.core.operations import (
    copy_transitions,
    operation_transitions,
    operator_transitions,
    restore_transitions,
)
from flotta_coordinator.core.planner import planner_transitions
from flotta_coordinator.core.recovery import coordinator_transitions, lost_tables, recovery_transitions
from flotta_coordinator.core.results import Applied, CommandRefused, Result
from flotta_coordinator.core.roster import roster_transitions
from flotta_coordinator.core.state import ClusterState
from flotta_coordinator.core.tables import (
    growing_tables,
    namespaces,
    split_transitions,
    staged_tables,
    table_options,
    table_transitions,
)
from flotta_coordinator.core.upgrades import upgrade_transitions


def apply(state: ClusterState, command: ClusterCommand, now_ms: int) -> Result:
    """The next state with its changes, or a rejection that changes nothing. Deterministic."""
    try:
        draft = Draft(state, now_ms, command.author, is_coded=command.coded, seed=command.seed)
        draft.skip_groups_below(command.group_min)
        return _TRANSITIONS[type(command)](draft, command)
    except CommandRefused as refused:
        return refused.rejection


def _found_cluster(draft: Draft, command: coordinator_commands.FoundCluster) -> Applied:
    checks.check_id("cluster_id", command.cluster_id)
    if draft.cluster_id and draft.cluster_id != command.cluster_id:
        raise checks.already_exists("cluster_id", f"this is already cluster {draft.cluster_id}")
    if not draft.cluster_id:
        draft.cluster_id = command.cluster_id
        draft.decide("cluster-founded", command.cluster_id)
    return draft.finish("founded")


COMMANDS: Final[dict[str, tuple[type[ClusterCommand], Callable[[Draft, Any], Applied]]]] = {
    "found_cluster.1": (coordinator_commands.FoundCluster, _found_cluster),
    "finish_upgrade.1": (coordinator_commands.FinishUpgrade, upgrade_transitions.finish_upgrade),
    "register_node.1": (node_commands.RegisterNode, node_transitions.register_node),
    "hello_node.1": (node_commands.HelloNode, node_transitions.hello_node),
    "note_starts.1": (node_commands.NoteStarts, node_transitions.note_starts),
    "observe_nodes.1": (node_commands.ObserveNodes, node_transitions.observe_nodes),
    "set_node_status.1": (node_commands.SetNodeStatus, node_transitions.set_node_status),
    "init_shards.1": (table_commands.InitShards, table_transitions.init_shards),
    "create_table.1": (table_commands.CreateTable, table_transitions.create_table),
    "create_namespace.1": (table_commands.CreateNamespace, namespaces.create_namespace),
    "drop_table.1": (table_commands.DropTable, table_transitions.drop_table),
    "drop_lost_table.1": (table_commands.DropLostTable, lost_tables.drop_lost_table),
    "identify_tables.1": (table_commands.IdentifyTables, table_transitions.identify_tables),
    "stage_table.1": (table_commands.StageTable, staged_tables.stage_table),
    "replace_table.1": (table_commands.ReplaceTable, staged_tables.replace_table),
    "unstage_table.1": (table_commands.UnstageTable, staged_tables.unstage_table),
    "set_table_options.1": (table_commands.SetTableOptions, table_options.set_table_options),
    "create_index.1": (index_commands.CreateIndex, index_transitions.create_index),
    "declare_index.1": (index_commands.DeclareIndex, index_transitions.declare_index),
    "drop_index.1": (index_commands.DropIndex, index_transitions.drop_index),
    "finish_index.1": (index_commands.FinishIndex, index_transitions.finish_index),
    "mirror_indexes.1": (index_commands.MirrorIndexes, index_transitions.mirror_indexes),
    "create_credential.1": (access_commands.CreateCredential, access_transitions.create_credential),
    "drop_credential.1": (access_commands.DropCredential, access_transitions.drop_credential),
    "rotate_credential.1": (access_commands.RotateCredential, access_transitions.rotate_credential),
    "bind_certificate.1": (access_commands.BindCertificate, access_transitions.bind_certificate),
    "unbind_certificate.1": (access_commands.UnbindCertificate, access_transitions.unbind_certificate),
    "set_grant.1": (access_commands.SetGrant, access_transitions.set_grant),
    "set_sign_outs.1": (access_commands.SetSignOuts, access_transitions.set_sign_outs),
    "set_shard_replicas.1": (shard_commands.SetShardReplicas, shard_transitions.set_shard_replicas),
    "set_shard_leader.1": (shard_commands.SetShardLeader, shard_transitions.set_shard_leader),
    "report_shards.1": (shard_commands.ReportShards, shard_transitions.report_shards),
    "report_shard_leader.1": (shard_commands.ReportShardLeader, shard_transitions.report_shard_leader),
    "drain_node.1": (node_commands.DrainNode, operator_transitions.drain_node),
    "remove_node.1": (node_commands.RemoveNode, operator_transitions.remove_node),
    "set_replication_factor.1": (table_commands.SetReplicationFactor, operator_transitions.set_replication_factor),
    "set_all_replication_factors.1": (table_commands.SetAllReplicationFactors, operator_transitions.set_all_factors),
    "set_shard_count.1": (table_commands.SetShardCount, split_transitions.set_shard_count),
    "switch_split.1": (operation_commands.SwitchSplit, split_transitions.switch_split),
    "rebalance.1": (shard_commands.Rebalance, operator_transitions.rebalance),
    "move_replica.1": (shard_commands.MoveReplica, operator_transitions.move_replica),
    "recover_shard.1": (shard_commands.RecoverShard, recovery_transitions.recover_shard),
    "cancel_move.1": (shard_commands.CancelMove, operator_transitions.cancel_move),
    "cancel_job.1": (operation_commands.CancelOperation, operation_transitions.cancel_operation),
    "end_job.1": (operation_commands.EndOperation, operation_transitions.end_operation),
    "begin_copy.1": (copy_commands.BeginCopy, copy_transitions.begin_copy),
    "begin_compaction.1": (copy_commands.BeginCompaction, copy_transitions.begin_compaction),
    "report_copy.1": (copy_commands.ReportCopy, copy_transitions.report_copy),
    "create_for_restore.1": (copy_commands.CreateForRestore, copy_transitions.create_for_restore),
    "create_tables_for_restore.1": (copy_commands.CreateTablesForRestore, copy_transitions.create_tables_for_restore),
    "end_copy.1": (copy_commands.EndCopy, copy_transitions.end_copy),
    "hold_default.1": (copy_commands.HoldDefault, restore_transitions.hold_default),
    "restore_tables.1": (copy_commands.RestoreTables, restore_transitions.restore_tables),
    "finish_restore.1": (copy_commands.FinishRestore, restore_transitions.finish_restore),
    "abandon_restore.1": (copy_commands.AbandonRestore, restore_transitions.abandon_restore),
    "create_mirror.1": (mirror_commands.CreateMirror, mirrors.create_mirror),
    "rejoin_mirror.1": (mirror_commands.RejoinMirror, mirror_rejoins.rejoin_mirror),
    "limit_mirror.1": (mirror_commands.LimitMirror, mirrors.limit_mirror),
    "show_mirror.1": (mirror_commands.ShowMirror, mirrors.show_mirror),
    "copy_mirror.1": (mirror_commands.CopyMirror, mirrors.copy_mirror),
    "split_mirror.1": (mirror_commands.SplitMirror, mirrors.split_mirror),
    "promote_mirror.1": (mirror_commands.PromoteMirror, mirror_promotions.promote_mirror),
    "commit_mirror.1": (mirror_commands.CommitMirror, mirror_promotions.commit_mirror),
    "cancel_mirror.1": (mirror_commands.CancelMirror, mirror_promotions.cancel_mirror),
    "drop_mirror.1": (mirror_commands.DropMirror, mirrors.drop_mirror),
    "finish_mirror.1": (mirror_commands.FinishMirror, mirror_promotions.finish_mirror),
    "note_source.1": (mirror_commands.NoteSource, mirrors.note_source),
    "set_aside_mirror.1": (mirror_commands.SetAsideMirror, kept_tables.set_aside_mirror),
    "keep_rows.1": (mirror_commands.KeepRows, kept_tables.keep_rows),
    "restore_kept.1": (mirror_commands.RestoreKept, kept_tables.restore_kept),
    "drop_kept.1": (mirror_commands.DropKept, kept_tables.drop_kept),
    "expect_archive.1": (archive_commands.ExpectArchive, archive_transitions.expect_archive),
    "mark_archive_stopped.1": (archive_commands.MarkArchiveStopped, archive_transitions.mark_archive_stopped),
    "end_archives.1": (archive_commands.EndArchives, archive_transitions.end_archives),
    "move_shard.1": (planner_commands.MoveShard, planner_transitions.move_shard),
    "hand_over.1": (planner_commands.HandOver, planner_transitions.hand_over),
    "give_up.1": (planner_commands.GiveUp, planner_transitions.give_up),
    "grow_table.1": (planner_commands.GrowTable, growing_tables.grow_table),
    "set_notes.1": (planner_commands.SetNotes, planner_transitions.set_notes),
    "recover_coordinators.1": (coordinator_commands.RecoverCoordinators, coordinator_transitions.recover_coordinators),
    "replace_coordinator.1": (coordinator_commands.ReplaceCoordinator, coordinator_transitions.replace_coordinator),
    "admit_coordinator.1": (coordinator_commands.AdmitCoordinator, coordinator_transitions.admit_coordinator),
    "begin_roster_change.1": (coordinator_commands.BeginRosterChange, roster_transitions.begin_roster_change),
    "end_roster_change.1": (coordinator_commands.EndRosterChange, roster_transitions.end_roster_change),
}
"""The name of each command in the log, its class, and the function that applies it. What a command does never changes
under its name: a changed command gets a new one."""

_TRANSITIONS = dict(COMMANDS.values())
_NAMES = {kind: name for name, (kind, _) in COMMANDS.items()}


def encode_commands(commands: Sequence[ClusterCommand]) -> bytes:
    """The payload of one log entry. An entry without commands changes nothing."""
    return encode_value([[_NAMES[type(command)], codec.to_plain(command)] for command in commands])


def decode_commands(payload: bytes) -> list[ClusterCommand]:
    """The inverse of `encode_commands`. ValueError for a command that this release does not know."""
    commands: list[ClusterCommand] = []
    for name, plain in decode_value(payload):
        if name not in COMMANDS:
            raise ValueError(f"the log holds the command {name!r}, which this version does not know")
        commands.append(codec.from_plain(COMMANDS[name][0], plain))
    return commands
