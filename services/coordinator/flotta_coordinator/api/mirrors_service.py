"""`flotta.mirror.v1.Mirrors`: tables that follow tables of another cluster. Gateways copy the rows.

A mirror is logged only if every coordinator and every live node runs a release that supports mirrors: the planner may
move a shard to any of them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, NotFound, PreconditionFailed, Unavailable
from flotta_cluster.health.mirror_reports import SILENCE
from flotta_cluster.tables.table_options import (
    decode_options,
    moving_options,
    without_defaults,
)
from flotta_proto.flotta import mirror_pb2 as pb
from flotta_proto.flotta import mirror_pb2_grpc

from flotta_coordinator import wire
from flotta_coordinator.api.indexes_service import omit_unusable_options
from flotta_coordinator.api.space_check import reserve_space
from flotta_coordinator.api.tables_service import (
    ANSWER_MS,
    LOOK_AGAIN_MS,
    check_option_features,
    is_done,
    wait_for_leaders,
    wait_for_nodes_to_follow,
    wait_for_writes_to_stop,
)
from flotta_coordinator.api.wait_for_nodes import submit_with_nodes
from flotta_coordinator.core.commands import ClusterCommand, mirror_commands
from flotta_coordinator.core.commands.index_commands import MirrorIndexes
from flotta_coordinator.core.commands.table_commands import SetTableOptions
from flotta_coordinator.core.copy_space import table_needs
from flotta_coordinator.core.mirroring.kept_tables import kept_for_copy
from flotta_coordinator.core.mirroring.mirrors import mirror_of
from flotta_coordinator.core.mirroring.reported_mirrors import copied_so_far, reported_mirrors
from flotta_coordinator.core.operation_progress import running
from flotta_coordinator.core.results import Applied, Reply
from flotta_coordinator.core.state import ClusterState, Copied, OperationKind, Promotion, Table
from flotta_coordinator.core.transitions import apply
from flotta_coordinator.member import (
    Context,
    CoordinatorMember,
    TableCreatingService,
    at_leader,
    reply_of,
    time_left_ms,
)

REPORTED_MS: Final = 10_000  # gateways report every 5 s


class MirrorsService(TableCreatingService, mirror_pb2_grpc.MirrorsServicer):
    """The coordinator's gRPC service that creates, changes and promotes mirrors."""

    @at_leader()
    async def Create(self, request: pb.CreateMirrorRequest, context: Context) -> pb.CreateMirrorResponse:
        return await self._create(request, context)

    @at_leader()
    async def CreateLimited(self, request: pb.CreateMirrorRequest, context: Context) -> pb.CreateMirrorResponse:
        return await self._create(request, context)

    @at_leader()
    async def Limit(self, request: pb.LimitMirrorRequest, context: Context) -> pb.MirrorResponse:
        command = mirror_commands.LimitMirror(request.table_id, request.anonymous)
        return _answer(await self._submit(command))

    @at_leader()
    async def SetIndexes(self, request: pb.SetMirrorIndexesRequest, context: Context) -> pb.MirrorResponse:
        return await self._set_indexes(request)

    @at_leader()
    async def SetExactIndexes(self, request: pb.SetMirrorIndexesRequest, context: Context) -> pb.MirrorResponse:
        return await self._set_indexes(request)

    async def _set_indexes(self, request: pb.SetMirrorIndexesRequest) -> pb.MirrorResponse:
        await self._member.ready_session()
        omit_unusable_options(self._member, request.indexes)
        command = MirrorIndexes(request.table_id, wire.index_specs(request.indexes))
        if not is_done(self._member, command):
            _check_not_stopped(self._member.store.state(), request.table_id)
        return _answer(await self._submit(command))

    async def _create(self, request: pb.CreateMirrorRequest, context: Context) -> pb.CreateMirrorResponse:
        member = self._member
        source = request.source
        await member.ready_session()
        anonymous = source.anonymous if source.HasField("anonymous") else None
        command = mirror_commands.CreateMirror(
            request.cluster_id, source.table_id, source.name, source.num_shards, self._replicas, anonymous=anonymous
        )
        command = replace(command, source_uid=source.uid)
        sizes = {source.name: request.file_bytes}
        with reserve_space(member, command, "the copy", lambda state: table_needs(state, sizes)):
            done = reply_of(await submit_with_nodes(member, command, context))
        table = mirror_of(member.store.state(), request.cluster_id, source.table_id, command.source_uid)
        made = await wait_for_leaders(member, table, source.name, done.message, context)
        self._remember_new(made.table.table_id)
        if table is not None and not table.stands_for:
            # Clients see the table. They must not write to it once gateways copy rows into it.
            await wait_for_nodes_to_follow(member, table.table_id, done, context)
        return pb.CreateMirrorResponse(table_id=made.table.table_id, map_version=made.map_version)

    @at_leader()
    async def Rejoin(self, request: pb.RejoinMirrorRequest, context: Context) -> pb.MirrorResponse:
        member = self._member
        source = request.source
        await member.ready_session()
        state = await member.fresh(context)
        table = state.tables.get(request.table_id)
        if table is None:
            raise NotFound(f"there is no table {request.table_id[:200]!r}")
        is_of_table = (source.takeover.cluster_id, source.takeover.table_id) == (state.cluster_id, table.table_id)
        command = mirror_commands.RejoinMirror(
            *(table.table_id, request.cluster_id, source.table_id, source.num_shards),
            anonymous=source.anonymous if source.HasField("anonymous") else None,
            moved_at=source.takeover.moved_at if is_of_table else 0,
            confirmed=request.confirmed,
            source_uid=source.uid,
            orders_copy=request.confirmed,
        )
        if request.confirmed and table.mirror is None:
            command = await self._stop_writes(table, command, context)
        done = reply_of(await member.pipeline.submit(command))
        self._remember_new(table.table_id)
        return _answer(done)

    async def _stop_writes(
        self, table: Table, command: mirror_commands.RejoinMirror, context: Context
    ) -> mirror_commands.RejoinMirror:
        """Stop the writes and end the locks of a table, as a planned move does, unless the rejoin would be refused. A
        late write could otherwise land among the source's rows. Returns the command that holds while they stay
        stopped."""
        member = self._member
        now_ms = self._member.pipeline.now_ms()
        stop = SetTableOptions(table.table_id, True, None, command.cluster_id, dated=True)

        def command_in(state: ClusterState) -> mirror_commands.RejoinMirror:
            return replace(command, moved_at=state.tables.get(table.table_id, table).options.moved_at)

        trial = apply(member.store.state(), stop, now_ms)
        reply_of(apply(trial.state, command_in(trial.state), now_ms) if isinstance(trial, Applied) else trial)
        done = reply_of(await member.pipeline.submit(stop))
        command = command_in(member.store.state())
        await wait_for_writes_to_stop(member, table.table_id, done, context)
        return command

    @at_leader()
    async def Show(self, request: pb.MirrorRequest, context: Context) -> pb.MirrorResponse:
        return _answer(await self._submit(mirror_commands.ShowMirror(request.table_id)))

    @at_leader()
    async def Copy(self, request: pb.CopyMirrorRequest, context: Context) -> pb.MirrorResponse:
        wanted = (request.source_id, request.num_shards, request.copy, request.by_operator)
        command = mirror_commands.CopyMirror(request.table_id, *wanted)
        await self._member.ready_session()
        if request.copy and not request.by_operator:
            _check_not_stopped(self._member.store.state(), request.table_id)
        is_resharding = request.copy and request.num_shards and not request.source_id
        if is_resharding and _is_late(request, await self._member.fresh(context)):
            return pb.MirrorResponse(message="the shards of the mirror have changed, or are about to")
        if request.follows_split:
            split = mirror_commands.SplitMirror(request.table_id, request.num_shards, request.copy)
            return _answer(await self._submit(split))
        if request.by_operator:
            self._check_cluster(request.table_id, await self._member.fresh(context))
        copied = Copied.ALL if request.whole else await self._copied(request.table_id, context)
        # Only gateways name the copy that they know without being operators. A new source has other rows anyway.
        guarded = bool(request.copy) and not request.by_operator and not request.source_id
        command = replace(command, guarded=guarded, copied_before=Copied.SOME if copied is None else copied)
        command = replace(
            command, replaces=bool(request.source_id), notes_unguarded=True, source_uid=request.source_uid
        )
        done = await self._submit(command)
        await wait_for_nodes_to_follow(self._member, request.table_id, done, context)
        return _answer(done)

    @at_leader()
    async def Promote(self, request: pb.PromoteMirrorRequest, context: Context) -> pb.MirrorResponse:
        await self._member.ready_session()
        await self._check_whole(request, context)
        if not request.unsafe:
            self._check_source(request.name, await self._member.fresh(context))
            _check_indexes_built(self._member, self._member.store.state().table_named(request.name))
        command = mirror_commands.PromoteMirror(
            request.name, request.unsafe, cancellable=True, during_split=request.unsafe
        )
        return _answer(await self._submit(command))

    @at_leader()
    async def Commit(self, request: pb.CommitMirrorRequest, context: Context) -> pb.MirrorResponse:
        return await self._commit(request)

    @at_leader()
    async def CommitWithOptions(self, request: pb.CommitMirrorRequest, context: Context) -> pb.MirrorResponse:
        return await self._commit(request)

    async def _commit(self, request: pb.CommitMirrorRequest) -> pb.MirrorResponse:
        await self._member.ready_session()
        options = without_defaults(decode_options(request.options))
        if staying := sorted(options.keys() - moving_options(options).keys()):
            raise InvalidArgument(f"options: {staying[0]} does not move with a table")
        check_option_features(self._member, options)
        command = mirror_commands.CommitMirror(request.table_id, request.began, request.moved_at, **options)
        _check_indexes_built(self._member, self._member.store.state().tables.get(request.table_id))
        return _answer(await self._submit(command))

    @at_leader()
    async def Cancel(self, request: pb.MirrorRequest, context: Context) -> pb.MirrorResponse:
        return _answer(await self._submit(mirror_commands.CancelMirror(request.table_id)))

    @at_leader()
    async def Drop(self, request: pb.DropMirrorRequest, context: Context) -> pb.MirrorResponse:
        command = mirror_commands.DropMirror(request.table_id, request.cluster_id, request.source_id)
        return _answer(await self._submit(command))

    @at_leader()
    async def SetAside(self, request: pb.SetAsideRequest, context: Context) -> pb.MirrorResponse:
        mirror = request.mirror
        source = (mirror.cluster_id, mirror.source_id)
        command = mirror_commands.SetAsideMirror(mirror.table_id, *source, request.keep_ms, request.revision)
        return _answer(await self._submit(command))

    @at_leader()
    async def KeepRows(self, request: pb.KeepRowsRequest, context: Context) -> pb.CreateMirrorResponse:
        member = self._member
        command = mirror_commands.KeepRows(request.table_id, request.copy, request.keep_ms, request.replaced)
        done = await self._submit(command)
        table = kept_for_copy(member.store.state(), request.table_id, request.copy, replaced=request.replaced)
        made = await wait_for_leaders(member, table, "the kept table", done.message, context)
        return pb.CreateMirrorResponse(table_id=made.table.table_id, map_version=made.map_version)

    @at_leader()
    async def Restore(self, request: pb.RestoreKeptRequest, context: Context) -> pb.MirrorResponse:
        done = await self._submit(mirror_commands.RestoreKept(request.table_id, request.name))
        await wait_for_nodes_to_follow(self._member, request.table_id, done, context)
        return _answer(done)

    @at_leader()
    async def NoteSource(self, request: pb.NoteSourceRequest, context: Context) -> pb.MirrorResponse:
        command = wire.record_of(mirror_commands.NoteSource, request)
        return _answer(await self._submit(command))

    @at_leader()
    async def Finish(self, request: pb.MirrorRequest, context: Context) -> pb.MirrorResponse:
        await self._member.ready_session()
        table = self._member.store.state().tables.get(request.table_id)
        mirror = table.mirror if table is not None else None
        if mirror is not None and request.HasField("first_copy") and request.first_copy != mirror.first_copy:
            raise PreconditionFailed(
                "first_copy: the table has rejoined since this promotion", ErrorInfo(ErrorReason.OUTDATED)
            )
        done = await self._submit(mirror_commands.FinishMirror(request.table_id))
        await wait_for_nodes_to_follow(self._member, request.table_id, done, context)
        return _answer(done)

    @at_leader(reads=True)
    async def List(self, request: pb.ListMirrorsRequest, context: Context) -> pb.ListMirrorsResponse:
        await self._member.ready_session()
        return self._reported(await self._member.fresh(context))

    async def _submit(self, command: ClusterCommand) -> Reply:
        await self._member.ready_session()
        return reply_of(await self._member.pipeline.submit(command))

    async def _check_whole(self, request: pb.PromoteMirrorRequest, context: Context) -> None:
        """Refuse to promote a mirror that never had all rows of its source. One without any rows may be promoted
        unsafely, which makes it what it was before it became a mirror."""
        name = request.name
        table = (await self._member.fresh(context)).table_named(name)
        if table is None or table.mirror is None or table.mirror.promotion is Promotion.UNSAFE:
            return
        if table.mirror.promotion is Promotion.PLANNED and not request.unsafe:
            return  # a repeat
        copied = await self._copied(table.table_id, context)
        if copied is None:
            raise Unavailable(f"it is unknown whether {name} has all rows of its source: {SILENCE}")
        if copied is Copied.SOME or (copied is Copied.NOTHING and not request.unsafe):
            raise PreconditionFailed(
                f"name: {name} does not have all rows of its source yet, so it cannot be promoted",
                ErrorInfo(ErrorReason.MIRROR_INCOMPLETE, field="name"),
            )

    async def _copied(self, table_id: str, context: Context) -> Copied | None:
        """As `copied_so_far`, after waiting for a gateway's report if one is needed."""
        member = self._member
        give_up_ms = member.clock.monotonic_ms() + min(REPORTED_MS, time_left_ms(context) - ANSWER_MS)
        while True:
            state = await member.fresh(context)
            table = state.tables.get(table_id)
            status = next((mirror for mirror in self._reported(state).mirrors if mirror.table_id == table_id), None)
            copied = Copied.ALL if table is None else copied_so_far(table, status)
            if copied is not None or member.clock.monotonic_ms() >= give_up_ms:
                return copied
            await member.leadership.wait_turn(LOOK_AGAIN_MS)

    def _check_cluster(self, table_id: str, state: ClusterState) -> None:
        """Refuse a new copy that no gateway would make, because their source is another cluster by now."""
        table = state.tables.get(table_id)
        if table is not None and table.mirror is not None:
            for status in self._reported(state).mirrors:
                if status.table_id == table_id and status.rejoin.cluster_id:
                    raise PreconditionFailed(
                        f"name: {status.name} cannot be copied: {status.problem}",
                        ErrorInfo(ErrorReason.MIRROR_STALLED, field="name"),
                    )

    def _check_source(self, name: str, state: ClusterState) -> None:
        """Refuse a planned promotion if gateways have reported that it cannot end. Writes of clients would fail
        meanwhile."""
        table = state.table_named(name)
        if table is None or table.mirror is None or table.mirror.promotion is Promotion.UNSAFE:
            return
        for report in self._reported(state).mirrors:
            if report.table_id == table.table_id and report.only_unsafe:
                text = f"name: {name} can only be promoted with --unsafe, which keeps the rows that it has"
                raise PreconditionFailed(f"{text}: {report.problem}", ErrorInfo(field="name"))

    def _reported(self, state: ClusterState) -> pb.ListMirrorsResponse:
        session = self._member.leadership.require()
        now_ms = self._member.clock.monotonic_ms()
        is_new_leader = now_ms - session.began_ms < REPORTED_MS
        new = state.tables if is_new_leader else self._new_mirrors(now_ms)
        return reported_mirrors(state, session.gateways.newest_first(now_ms), new)

    def _remember_new(self, table_id: str) -> None:
        session = self._member.leadership.require()
        now_ms = self._member.clock.monotonic_ms()
        session.new_mirrors = {**self._new_mirrors(now_ms), table_id: now_ms}

    def _new_mirrors(self, now_ms: int) -> dict[str, int]:
        """Mirrors that this leader has made so lately that no gateway may have reported about them."""
        made = self._member.leadership.require().new_mirrors
        return {table_id: made_ms for table_id, made_ms in made.items() if now_ms - made_ms < REPORTED_MS}


def _check_not_stopped(state: ClusterState, table_id: str) -> None:
    """Refuse a change that comes from the source of a mirror that has stopped for a rollback."""
    table = state.tables.get(table_id)
    if table is not None and table.mirror is not None and table.mirror.rolled_back:
        raise PreconditionFailed(
            f"{table.name} may have rows that its source has lost, so it takes no changes from there: "
            "promote it with --unsafe to keep its rows, or request a new copy to replace them",
            ErrorInfo(ErrorReason.MIRROR_STALLED),
        )


def _check_indexes_built(member: CoordinatorMember, table: Table | None) -> None:
    """Otherwise the promoted table would refuse queries, and could take duplicates of rows that are not indexed yet.
    A shard of a mirror rebuilds even a ready index after a large range deletion."""
    if table is None or table.mirror is None:
        return
    for index in table.indexes:
        status = member.leadership.require().indexes.status(member.store.state(), table, index)
        if index.is_building or (index.ready and status.shards_ready < status.shards):
            raise PreconditionFailed(
                f"the promotion has to wait until index {index.spec.name} is built",
                ErrorInfo(ErrorReason.INDEX_CONFLICT),
            )


def _is_late(request: pb.CopyMirrorRequest, state: ClusterState) -> bool:
    """Whether a gateway asks for another shard count only because its map is old, or does not show a split that is
    being prepared."""
    table = state.tables.get(request.table_id)
    if table is None or table.mirror is None:
        return False
    operation = running(state, (OperationKind.SHARD_COUNT,), table.table_id)
    is_retry = operation is not None and operation.target == str(request.num_shards)
    return is_retry or request.known_shards not in (0, table.num_shards)


def _answer(done: Reply) -> pb.MirrorResponse:
    return pb.MirrorResponse(map_version=done.map_version, message=done.message)
