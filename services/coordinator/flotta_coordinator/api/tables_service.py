"""`flotta.tables.v1.Tables`: create, drop and list tables, and set their options.

A table is logged only if all coordinators, and all nodes that could get a replica now, run a release with tables.

A caller whose answer was lost can retry a create with the same `token`; without one, the name counts as taken. A
retried drop has to name the `table_id`, or it may drop a newer table with the same name. A retried option change may
undo a change that another caller made meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from flotta_cluster import previous_release
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, NotFound, PreconditionFailed, Unavailable, Unfinished
from flotta_cluster.features import Feature, waits_for_finish
from flotta_cluster.hashing import shard_name
from flotta_cluster.permissions import ALL_TABLES
from flotta_cluster.tables.table_options import (
    OPTIONS,
    decode_options,
    encode_options,
    moving_options,
    options_in,
    without_defaults,
)
from flotta_proto.flotta import tables_pb2 as pb
from flotta_proto.flotta import tables_pb2_grpc

from flotta_coordinator import wire
from flotta_coordinator.core.automatic_splits import running_split
from flotta_coordinator.core.commands import ClusterCommand, table_commands
from flotta_coordinator.core.commands.operation_commands import CancelOperation
from flotta_coordinator.core.messages import name_some
from flotta_coordinator.core.results import Applied, Reply
from flotta_coordinator.core.state import ClusterState, Node, NodeStatus, Shard, ShardPhase, Table
from flotta_coordinator.core.tables.logged_rules import RuleWait
from flotta_coordinator.core.tables.table_transitions import drop_progress
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.member import (
    Context,
    CoordinatorMember,
    TableCreatingService,
    at_leader,
    reply_of,
    time_left_ms,
)

GROWING_SHARDS = 3  # a growing table never has the guarantees of a single shard, so no program can rely on them
OPTION_FEATURES = {"default_ttl_ms": Feature.DEFAULT_TTLS}  # the options that the previous release lacks
LOOK_AGAIN_MS = 20
ANSWER_MS = 200  # part of the caller's time that is kept for the answer


def _older(method: str) -> Any:
    """A superseded form of CreateWithOptions or Alter; see `previous_release.py`."""

    async def serve(self: TablesService, request: Any, context: Context) -> Any:
        if method.startswith("Create"):
            return await self._create(previous_release.create_request(method, request), context)
        return await self._alter(previous_release.alter_request(request), context)

    serve.__name__ = method
    return at_leader()(serve)


class TablesService(TableCreatingService, tables_pb2_grpc.TablesServicer):
    """The coordinator's gRPC service that creates, drops, alters and lists tables."""

    Create = _older("Create")
    CreateWithTags = _older("CreateWithTags")
    CreateGrowing = _older("CreateGrowing")
    CreateInZone = _older("CreateInZone")
    SetOptions = _older("SetOptions")
    SetGrow = _older("SetGrow")
    SetLeaderZone = _older("SetLeaderZone")

    @at_leader()
    async def CreateWithOptions(self, request: pb.CreateWithOptionsRequest, context: Context) -> pb.CreateTableResponse:
        return await self._create(request, context)

    async def _create(self, request: pb.CreateWithOptionsRequest, context: Context) -> pb.CreateTableResponse:
        member = self._member
        table = request.table
        name = request.table.name
        tags = request.tags
        options = without_defaults(decode_options(request.options))
        for option in options:
            if not OPTIONS[option].at_creation:
                raise InvalidArgument(f"options: {option} can be set only after the table is created")
        await member.ready_session()
        check_option_features(member, options)
        if "grow" in options and table.num_shards <= 1:
            table.num_shards = GROWING_SHARDS
        size = (table.num_shards or 1, table.replication_factor or self._replicas)
        command = table_commands.CreateTable(name, *size, table.token, tags, **options)
        if member.store.state().tables_named(name) and not is_done(member, command):
            await wait_for_free_name(member, name, context)
        done = reply_of(await member.pipeline.submit(command))
        created = await wait_for_leaders(member, member.store.state().table_named(name), name, done.message, context)
        if command.grow:
            created.message += f"; it has {created.table.num_shards} shards, and splits by itself as it grows"
        return created

    @at_leader()
    async def Drop(self, request: pb.DropTableRequest, context: Context) -> pb.DropTableResponse:
        member = self._member
        await member.ready_session()
        state = await member.fresh(context)
        table = state.tables.get(request.table_id) if request.table_id else state.table_named(request.name)
        if table is None or (request.name and table.name != request.name):
            # Shards of an earlier table with this name may still take writes.
            if not await _is_name_free(member, request.name, time_left_ms(context)):
                text = f"{request.name} is being dropped: {drop_progress(member.store.state(), request.name)}"
                raise Unfinished(text)
            raise NotFound(f"there is no table {(request.name or request.table_id)[:200]!r}")
        reply_of(await member.pipeline.submit(table_commands.DropTable(table.table_id)))
        if not await member.wait_until(lambda state: table.table_id not in state.tables, time_left_ms(context)):
            raise Unfinished(f"{table.name} is being dropped: {drop_progress(member.store.state(), table.name)}")
        return pb.DropTableResponse(table_id=table.table_id, map_version=member.store.state().map_version)

    @at_leader()
    async def Alter(self, request: pb.AlterTableRequest, context: Context) -> pb.SetTableOptionsResponse:
        return await self._alter(request, context)

    async def _alter(self, request: pb.AlterTableRequest, context: Context) -> pb.SetTableOptionsResponse:
        member = self._member
        options = decode_options(request.options)
        await member.ready_session()
        check_option_features(member, options)
        state = await member.fresh(context)
        table = state.table_named(request.name)
        if table is None:
            raise NotFound(f"there is no table {request.name[:200]!r}")
        moved_to = request.moved_to
        command = replace(
            table_commands.SetTableOptions(table.table_id, None, None, moved_to, dated=bool(moved_to)), **options
        )
        done = reply_of(await member.pipeline.submit(command))
        about_split = await self._cancel_automatic_split(table) if command.grow is False else ""
        if command.read_only:
            await wait_for_writes_to_stop(member, table.table_id, done, context)
        else:
            await wait_for_nodes_to_follow(member, table.table_id, done, context)
        state = member.store.state()
        table = state.tables.get(table.table_id, table)
        return pb.SetTableOptionsResponse(
            table=_messages(state, [table])[0],
            map_version=done.map_version,
            message=done.message + about_split,
            moved_options=encode_options(moving_options(options_in(table.options))) if request.moved_to else None,
        )

    async def _cancel_automatic_split(self, table: Table) -> str:
        """What became of the table's automatic split, as the end of a sentence; empty if none is running."""
        split = running_split(self._member.store.state())
        if split is None or split.subject != table.table_id:
            return ""
        if isinstance(await self._member.pipeline.submit(CancelOperation(split.number)), Applied):
            return f"; operation {split.number}, its automatic split, is cancelled"
        return f"; operation {split.number}, its automatic split into {split.target} shards, can no longer be cancelled"

    async def List(self, request: pb.ListTablesRequest, context: Context) -> pb.ListTablesResponse:
        state = await self._member.fresh(context)
        living = (table for table in state.tables.values() if not table.dropping)
        if request.name:
            chosen = [table for table in living if table.name == request.name]
        else:
            chosen = sorted((table for table in living if table.kept is None), key=lambda table: table.name)
        return pb.ListTablesResponse(
            tables=_messages(state, chosen, with_shards=request.with_shards),
            map_version=state.map_version,
        )


async def wait_for_nodes_to_follow(member: CoordinatorMember, table_id: str, done: Reply, context: Context) -> None:
    """Return once the nodes of a table, or of `ALL_TABLES`, use the map that a change made. Unfinished if some node
    does not in time."""
    await _wait_for_all(member, partial(_late_nodes, member, table_id, done), done, context)


async def wait_for_writes_to_stop(member: CoordinatorMember, table_id: str, done: Reply, context: Context) -> None:
    """Like `wait_for_nodes_to_follow`, and also until each shard has logged that the table is read-only."""
    if member.level() < Feature.LOGGED_RULES.level:
        await wait_for_nodes_to_follow(member, table_id, done, context)
        return
    wait = RuleWait(table_id, done.map_version)

    def find_late() -> list[str]:
        return _late_nodes(member, table_id, done) or wait.late_shards(member.store.state())

    with member.leadership.require().rule_waits.waiting(wait):
        await _wait_for_all(member, find_late, done, context)


def _late_nodes(member: CoordinatorMember, table_id: str, done: Reply) -> list[str]:
    versions = member.leadership.require().map_versions
    node_ids = nodes_of_table(member.store.state(), table_id)
    return [node_id for node_id in node_ids if versions.get(node_id, 0) < done.map_version]


async def _wait_for_all(
    member: CoordinatorMember, find_late: Callable[[], list[str]], done: Reply, context: Context
) -> None:
    give_up_ms = member.clock.monotonic_ms() + time_left_ms(context) - ANSWER_MS
    while late := find_late():
        if member.clock.monotonic_ms() >= give_up_ms:
            raise Unfinished(f"{done.message}, but {name_some(late)} did not confirm it in time: retry to keep waiting")
        await member.leadership.require().wait_for_heartbeat(LOOK_AGAIN_MS)


async def wait_for_leaders(
    member: CoordinatorMember, table: Table | None, name: str, done: str, context: Context
) -> pb.CreateTableResponse:
    """The answer about a new table, once all of its shards have leaders. Unfinished if some have none in time; the
    table exists then."""
    made = table.table_id if table is not None else ""
    if not await member.wait_until(lambda state: _has_leaders(state, made), time_left_ms(context)):
        raise Unfinished(f"{name} is created, but some of its shards have no leader yet")
    state = member.store.state()
    created = state.tables.get(made)
    if created is None:
        raise NotFound(f"{name} was dropped while it was being created")
    described = _message(state, created, list(_first_shards(state, made)), with_shards=False)
    return pb.CreateTableResponse(table=described, map_version=state.map_version, message=done)


async def wait_for_free_name(member: CoordinatorMember, name: str, context: Context) -> None:
    """Wait for an earlier table with this name that is being dropped. The wait has a limit; after that the command is
    refused with the reason."""
    await _is_name_free(member, name, min(member.wait_limits.nodes_ms, time_left_ms(context) // 2))


async def _is_name_free(member: CoordinatorMember, name: str, timeout_ms: int) -> bool:
    return await member.wait_until(lambda state: not state.is_being_dropped(name), timeout_ms)


def is_done(member: CoordinatorMember, command: ClusterCommand) -> bool:
    """Whether the command changes nothing, like a repeated create with the same token. Such a command is not logged."""
    result = apply(member.store.state(), command, member.pipeline.now_ms())
    return isinstance(result, Applied) and not result.changed


def check_option_features(member: CoordinatorMember, options: Container[str]) -> None:
    """Refuse an option that some process does not know. The planner may move a shard to any node."""
    for option, feature in OPTION_FEATURES.items():
        if option in options:
            check_coordinators(member, feature)
            check_nodes(member, living_nodes(member.store.state()), feature)


def check_coordinators(member: CoordinatorMember, feature: Feature) -> None:
    """Refuse a command that some coordinator could not read in its log."""
    _check_level_in_use(member, feature)
    if member.level() < feature.level:
        text = f"some coordinators are stopped, or run a release without {feature.label}"
        raise PreconditionFailed(
            f"{text}: start all of them, with a newer release", ErrorInfo(ErrorReason.UPGRADE_REQUIRED)
        )


def _check_level_in_use(member: CoordinatorMember, feature: Feature) -> None:
    if member.stored_levels.is_waiting_for(feature):
        raise PreconditionFailed(waits_for_finish(feature.label), ErrorInfo(ErrorReason.UPGRADE_REQUIRED))


def check_nodes(member: CoordinatorMember, nodes: Iterable[Node], feature: Feature) -> None:
    """Refuse what one of these nodes does not know, or has not yet reported to know."""
    _check_level_in_use(member, feature)
    reports = member.leadership.require().level_reports
    for node in nodes:
        report = reports.get(node.node_id)
        if report is None:
            raise Unavailable(
                f"{node.node_id} has not reported its release to the coordinator leader yet: "
                "try again in a few seconds",
                ErrorInfo(ErrorReason.NOT_READY),
            )
        if report.known < feature.level:
            raise PreconditionFailed(
                f"{node.node_id} runs a release without {feature.label}: upgrade it first",
                ErrorInfo(ErrorReason.UPGRADE_REQUIRED),
            )


def living_nodes(state: ClusterState) -> list[Node]:
    """Nodes that have joined, and are not DEAD."""
    return [node for node in state.nodes.values() if node.store_id and node.status is not NodeStatus.DEAD]


def nodes_of_table(state: ClusterState, table_id: str) -> list[str]:
    """Nodes that have or will get replicas of a table, or (`ALL_TABLES`) of any. A DEAD node counts only while it
    leads: it may be cut off from the coordinators alone."""
    shards = [shard for shard in state.shards.values() if table_id in (shard.table, ALL_TABLES)]
    node_ids = {replica.node_id for shard in shards for replica in (*shard.members, *shard.targets)}
    alive = {node.node_id for node in state.nodes.values() if node.status is not NodeStatus.DEAD}
    return sorted(node_ids & (alive | {shard.leader for shard in shards}))


def _has_leaders(state: ClusterState, table_id: str) -> bool:
    """Do all shards of a new table have leaders? Also true if the table is gone."""
    return all(shard.phase is ShardPhase.ACTIVE and shard.leader for shard in _first_shards(state, table_id))


def _first_shards(state: ClusterState, table_id: str) -> Iterable[Shard]:
    """The shards of a new table, without a pass over those of all tables."""
    table = state.tables.get(table_id)
    names = (shard_name(table_id, index) for index in range(table.num_shards if table is not None else 0))
    return filter(None, map(state.shards.get, names))


def _messages(state: ClusterState, tables: Sequence[Table], *, with_shards: bool = False) -> list[pb.Table]:
    shards: dict[str, list[Shard]] = {table.table_id: [] for table in tables}
    for shard in state.shards.values():
        if shard.table in shards:
            shards[shard.table].append(shard)
    return [_message(state, table, shards[table.table_id], with_shards=with_shards) for table in tables]


def _message(state: ClusterState, table: Table, there: list[Shard], *, with_shards: bool) -> pb.Table:
    shards = sorted(there, key=lambda shard: shard.shard_index) if with_shards else []
    return wire.message_of(
        pb.Table,
        table,
        shards=[wire.shard_record(shard) for shard in shards],
        options=wire.table_options(table),
        lost_shards=[
            shard.shard_id for shard in shards if shard.phase is not ShardPhase.AWAITED and not state.has_quorum(shard)
        ],
        replicas=min((len(shard.members) for shard in there if shard.members), default=0),
    )
