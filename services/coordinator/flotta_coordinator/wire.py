"""Translates the cluster's state to messages, and requests to commands."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from dataclasses import fields, replace
from functools import cache
from typing import Any, TypeVar

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import DEFAULT_TABLE, has_tags, table_of
from flotta_cluster.indexes.definitions import (
    FIRST_EXTRACTION,
    INDEXES_MAX,
    SECOND_EXTRACTION,
    check_definition,
    is_extended,
)
from flotta_cluster.tables.table_options import (
    decode_options,
)
from flotta_proto.flotta import cluster_pb2, operator_pb2
from flotta_proto.kvdb import coordinator_pb2 as pb
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from flotta_coordinator.core.commands import copy_commands, shard_commands
from flotta_coordinator.core.decisions.rewording import in_plain_words
from flotta_coordinator.core.decisions.sentences import sentence_of
from flotta_coordinator.core.deltas import Delta
from flotta_coordinator.core.health.failure_detector import ReportedNotice
from flotta_coordinator.core.index_records import VIOLATIONS, IndexedField, IndexRecord, TableIndexSpec
from flotta_coordinator.core.node_addresses import ClaimedAddress
from flotta_coordinator.core.operation_progress import left
from flotta_coordinator.core.planner.plan_memory import ReportedProgress
from flotta_coordinator.core.results import CommandRejection, Result
from flotta_coordinator.core.state import (
    ClusterState,
    Decision,
    Node,
    Operation,
    OperationStatus,
    PlacedReplica,
    Shard,
    Table,
    TableOptions,
)

KEY_SPACE_END = 2_147_483_647
M = TypeVar("M", bound=Message)
R = TypeVar("R")


@cache
def _fields_of(message: Descriptor) -> frozenset[str]:
    return frozenset(message.fields_by_name)


def message_of(kind: type[M], record: object, /, **given: Any) -> M:
    """A message with the values that the record has under the same names. `given`: the fields that differ, or that the
    record lacks."""
    return kind(**{name: getattr(record, name) for name in _fields_of(kind.DESCRIPTOR) if name not in given}, **given)


def record_of(kind: type[R], message: Message, /, **given: Any) -> R:
    """A command or record with the values that the message has under the same names. `given`: the fields that differ.
    Fields that the message lacks keep their defaults."""
    unset = _fields_of(message.DESCRIPTOR) - given.keys()
    names = (field.name for field in fields(kind) if field.name in unset)  # type: ignore[arg-type]  # a dataclass
    return kind(**{name: getattr(message, name) for name in names}, **given)


def key_range(index: int, count: int) -> pb.KeyRange:
    """The range that KvDB shows for a shard: an even part of the positive int32 numbers, as 4-byte big-endian integers.
    Routers do not use it: keys are spread by their hashes."""
    if not 0 <= index < count:
        raise ValueError(f"shard index {index} must be between 0 and {count - 1}")
    step = KEY_SPACE_END // count
    end = KEY_SPACE_END if index == count - 1 else (index + 1) * step
    return pb.KeyRange(start_key=(index * step).to_bytes(4, "big"), end_key=end.to_bytes(4, "big"))


def node_record(
    node: Node, last_heartbeat_ms: int | None = None, notices: Iterable[ReportedNotice] = ()
) -> pb.NodeRecord:
    """Only the leader knows the last heartbeat and notices. In shard maps, at other coordinators, and for a node that
    is silent since before the leader's term, the record's last change stands in."""
    return pb.NodeRecord(
        node_id=node.node_id,
        address=node.address,
        zone=node.zone,
        status=pb.NodeStatus.ValueType(node.status),
        last_heartbeat_ms=node.changed_ms if last_heartbeat_ms is None else last_heartbeat_ms,
        detail=pb.NodeDetail(
            node_num=node.node_num,
            store_id=node.store_id,
            placeable=node.placeable,
            status_pinned=node.status_pinned,
            machine=node.machine,
            draining=node.draining,
            notices=notice_messages(notices),
        ),
    )


def shard_record(shard: Shard) -> pb.ShardRecord:
    return pb.ShardRecord(
        shard_id=shard.shard_id,
        epoch=shard.epoch,
        replicas=[member.node_id for member in shard.members],
        leader=shard.leader,
        config_state=pb.MOVING if shard.moving else pb.STABLE,
        key_range=key_range(shard.shard_index, shard.shard_count),
        detail=message_of(
            pb.ShardDetail,
            shard,
            birth=_replicas(shard.birth),
            members=_replicas(shard.members),
            targets=_replicas(shard.targets),
            heir=message_of(pb.Heir, shard.heir) if shard.heir is not None else None,
        ),
    )


class MapScope(enum.IntEnum):
    """Which tables the receiver of a map gets."""

    DEFAULT = 0  # KvDB's clients and the first releases know no others
    WITHOUT_TAGS = 1
    ALL = 2

    @classmethod
    def of(cls, request: pb.GetShardMapRequest | pb.WatchShardMapRequest) -> MapScope:
        if not request.all_tables:
            return cls.DEFAULT
        return cls.ALL if request.tags else cls.WITHOUT_TAGS

    def has(self, table_id: str) -> bool:
        return (
            self is MapScope.ALL
            or table_id == DEFAULT_TABLE
            or (self is not MapScope.DEFAULT and not has_tags(table_id))
        )


def cluster_state(state: ClusterState, scope: MapScope) -> pb.ClusterState:
    made = pb.ClusterState(map_version=state.map_version, cluster_id=state.cluster_id)
    for node_id, node in state.nodes.items():
        made.nodes[node_id].CopyFrom(node_record(node))
    for shard_id, shard in state.shards.items():
        if scope.has(shard.table):
            made.shards[shard_id].CopyFrom(shard_record(shard))
    if scope is not MapScope.DEFAULT:
        made.tables.extend(
            map(table_record, _others(filter(lambda table: scope.has(table.table_id), state.tables.values())))
        )
        made.dropped.extend(dropped_groups(state))
        made.dropped_uids.extend(state.former.uids)
    if state.default_table is not None:
        made.partitioning.CopyFrom(table_config(state.default_table))
    return made


def table_config(table: Table) -> pb.PartitioningConfig:
    return message_of(pb.PartitioningConfig, table, options=table_options(table))


def table_options(table: Table) -> pb.TableOptions | None:
    """None if all options have their defaults."""
    options = table.options
    restoring = table.restoring is not None
    read_only = options.read_only or restoring or table.mirror is not None or table.kept is not None
    if options == TableOptions() and not (read_only or table.takeover or table.origin or table.indexes):
        return None
    kept = None if table.kept is None else message_of(pb.Kept, table.kept)
    takeover = None if table.takeover is None else message_of(pb.Takeover, table.takeover)
    origin = None if table.origin is None else message_of(pb.Origin, table.origin)
    indexes = map(index_definition, table.indexes)
    derived = {"mirror": _mirror_of(table), "takeover": takeover, "origin": origin, "kept": kept, "indexes": indexes}
    return message_of(pb.TableOptions, options, read_only=read_only, restoring=restoring, **derived)


def index_definition(index: IndexRecord) -> pb.IndexDefinition:
    """The map is public, so its `error` names no rows."""
    parts = [message_of(pb.IndexField, field, default_part=field.default_part.encode()) for field in index.spec.fields]
    error = index.error and f"the table has {VIOLATIONS[index.error_kind]}"
    state = {"id": index.id, "ready": index.ready, "error": error, "inherited": index.inherited}
    return message_of(pb.IndexDefinition, index.spec, fields=parts, **state)


def index_specs(indexes: Sequence[pb.IndexDefinition]) -> tuple[TableIndexSpec, ...]:
    """The indexes of one table. Raises InvalidArgument."""
    if not len({index.name for index in indexes}) == len(indexes) <= INDEXES_MAX:
        raise InvalidArgument(f"indexes takes up to {INDEXES_MAX} indexes with different names")
    specs = []
    for index in indexes:
        check_definition(index)
        if is_extended(index) and index.extraction == FIRST_EXTRACTION:
            raise InvalidArgument(f"index {index.name} has options that need extraction {SECOND_EXTRACTION}")
        fields = (record_of(IndexedField, field, default_part=field.default_part.decode()) for field in index.fields)
        specs.append(record_of(TableIndexSpec, index, fields=tuple(fields)))
    return tuple(specs)


def _mirror_of(table: Table) -> pb.MirrorOf | None:
    mirror = table.mirror
    if mirror is None:
        return None
    read_only = table.options.read_only or table.kept is not None
    return message_of(pb.MirrorOf, mirror, name=table.stands_for, read_only=read_only)


def table_record(table: Table) -> pb.TableRecord:
    return message_of(pb.TableRecord, table, options=table_options(table))


def dropped_groups(state: ClusterState) -> list[pb.GroupRange]:
    """The groups of all dropped tables, and of shards that were replaced by empty ones."""
    dropped = [pb.GroupRange(first=groups.first, last=groups.last) for groups in state.former.groups]
    return dropped + [message_of(pb.GroupRange, groups) for groups in state.former.abandoned]


def _others(tables: Iterable[Table]) -> Iterable[Table]:
    return (table for table in tables if table.name != DEFAULT_TABLE)


def in_scope(delta: Delta, scope: MapScope) -> Delta:
    """The delta without tables that the watcher does not get."""
    if scope is MapScope.ALL:
        return delta
    shards = tuple(name for name in delta.shards if scope.has(table_of(name)))
    return replace(delta, shards=shards, tables=tuple(filter(scope.has, delta.tables)))


def delta_message(state: ClusterState, delta: Delta) -> pb.ShardMapDelta:
    """The changes, with the changed records."""
    message = _changed(delta)
    message.previous_map_version = delta.previous
    message.shards.extend(shard_record(state.shards[name]) for name in delta.shards if name in state.shards)
    message.removed_shards.extend(name for name in delta.shards if name not in state.shards)
    message.nodes.extend(node_record(state.nodes[name]) for name in delta.nodes if name in state.nodes)
    message.removed_nodes.extend(name for name in delta.nodes if name not in state.nodes)
    if DEFAULT_TABLE in delta.tables and state.default_table is not None:
        message.partitioning.CopyFrom(table_config(state.default_table))
    tables = _others(state.tables[table_id] for table_id in delta.tables if table_id in state.tables)
    message.tables.extend(map(table_record, tables))
    message.removed_tables.extend(table_id for table_id in delta.tables if table_id not in state.tables)
    # Nodes may wait for children that were dropped with their table, or keep replicas of shards that were replaced.
    if message.removed_shards or message.HasField("partitioning"):
        message.dropped.extend(dropped_groups(state))
    if message.removed_tables:
        message.dropped_uids.extend(state.former.uids[-len(message.removed_tables) :])
    return message


def whole_message(state: pb.ClusterState, delta: Delta) -> pb.ShardMapDelta:
    """The changes, with the whole map, as KvDB sends them to its watchers."""
    message = _changed(delta)
    message.full_state.CopyFrom(state)
    return message


def _changed(delta: Delta) -> pb.ShardMapDelta:
    return pb.ShardMapDelta(new_map_version=delta.version, changed_shards=delta.shards, changed_nodes=delta.nodes)


class StateMessages:
    """The whole map as a message, made once for each state and scope."""

    def __init__(self, *, auto_grow: bool = False) -> None:
        self._auto_grow = auto_grow
        self._made: dict[MapScope, tuple[int, pb.ClusterState]] = {}

    def of(self, state: ClusterState, scope: MapScope = MapScope.DEFAULT) -> pb.ClusterState:
        sequence, message = self._made.get(scope, (-1, pb.ClusterState()))
        if sequence != state.sequence:
            message = cluster_state(state, scope)
            message.auto_grow = self._auto_grow
            self._made[scope] = (state.sequence, message)
        return message


def outcome(result: Result, map_version: int) -> dict[str, Any]:
    """Fields that all replies to changes have. `map_version` is for a refused change."""
    if isinstance(result, CommandRejection):
        rejection = pb.Rejection(code=result.code.value, field=result.field, reason=result.info.reason)
        return {"success": False, "message": result.message, "map_version": map_version, "rejection": rejection}
    return {"success": True, "message": result.reply.message, "map_version": result.reply.map_version}


def decision_message(decision: Decision) -> cluster_pb2.Decision:
    return message_of(cluster_pb2.Decision, decision, reason=sentence_of(decision))


def shard_reports(reports: Iterable[cluster_pb2.ShardReport]) -> tuple[shard_commands.ShardReport, ...]:
    return tuple(record_of(shard_commands.ShardReport, report, voters=tuple(report.voters)) for report in reports)


def notice_messages(notices: Iterable[ReportedNotice]) -> list[pb.NodeNotice]:
    return [pb.NodeNotice(kind=notice.kind, text=notice.text) for notice in notices]


def place(request: cluster_pb2.NodeHeartbeatRequest) -> ClaimedAddress | None:
    """The address that the node reports; None if it reports none."""
    return ClaimedAddress(request.address, request.zone, request.machine) if request.address else None


def notices(messages: Iterable[pb.NodeNotice]) -> tuple[ReportedNotice, ...]:
    return tuple(ReportedNotice(notice.kind, notice.text) for notice in messages)


def operation(state: ClusterState, record: Operation, waits_for: str = "", progress: str = "") -> operator_pb2.Job:
    return message_of(
        operator_pb2.Job,
        record,
        kind=record.kind.value,
        text=in_plain_words(record.text),
        status=record.status.value,
        left=left(state, record),
        outcome="" if record.status is OperationStatus.RUNNING else in_plain_words(record.outcome),
        waits_for=waits_for,
        progress=progress,
    )


def unfinished(state: ClusterState) -> Iterable[operator_pb2.ListUnfinishedResponse.Table]:
    """The tables that are only partly restored."""
    for table in state.tables.values():
        restoring = table.restoring
        if restoring is not None and restoring.backup and not table.dropping:
            running = state.operations.get(restoring.number)
            is_running = running is not None and running.status is OperationStatus.RUNNING
            kind = operator_pb2.ListUnfinishedResponse.Table
            yield message_of(kind, restoring, table_id=table.table_id, name=table.name, running=is_running)


def restore_tables(request: operator_pb2.RestoreTablesRequest) -> copy_commands.RestoreTables:
    """The command for this request."""
    tables = []
    for table in request.tables:
        grants = tuple(record_of(copy_commands.SavedGrant, grant) for grant in table.grants)
        restored = record_of(copy_commands.RestoredTable, table, grants=grants if table.has_rights else None)
        tables.append(replace(restored, indexes=index_specs(table.indexes), **decode_options(table.options)))
    return record_of(copy_commands.RestoreTables, request, tables=tuple(tables))


def progress(report: cluster_pb2.ShardReport) -> ReportedProgress | None:
    """Progress of a move, from a report; None if the shard does not move."""
    if not report.HasField("progress"):
        return None
    said = report.progress
    return ReportedProgress(
        {lag.replica_id: lag.entries for lag in said.lags},
        said.copying,
        said.waits_for,
        {lag.replica_id: lag.copied for lag in said.lags},
        said.installing,
    )


def _replicas(replicas: tuple[PlacedReplica, ...]) -> list[pb.ReplicaRef]:
    return [pb.ReplicaRef(node_id=item.node_id, replica_id=item.replica_id) for item in replicas]
