"""`flotta.access.v1.Access`: changes of credentials, and the stream by which gateways and admin services learn of them.

A change of the credential `anonymous` can close a table. So it is refused while a node that is not DEAD runs a release
without closed tables, and is answered once the nodes with replicas apply it. Other changes are answered as soon as they
are logged.

Gateways learn of each change a moment later. A gateway that reaches no coordinator uses the old credentials for up to
an hour.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from flotta_cluster.errors import InvalidArgument, NotFound, RateLimited
from flotta_cluster.features import Feature
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER
from flotta_proto.flotta import access_pb2 as pb
from flotta_proto.flotta import access_pb2_grpc, cluster_pb2
from flotta_runtime.beats import until_beat_s

from flotta_coordinator import wire
from flotta_coordinator.api.tables_service import (
    check_coordinators,
    wait_for_nodes_to_follow,
)
from flotta_coordinator.core.commands import ClusterCommand, access_commands
from flotta_coordinator.core.credentials import Credential
from flotta_coordinator.core.state import ClusterState, Decision
from flotta_coordinator.map_streams import RETRY_AFTER_MS
from flotta_coordinator.member import Context, CoordinatorMember, at_leader, reply_of
from flotta_coordinator.store import is_set_before

WATCHERS_MAX: Final = 1_000
HEARTBEAT_MS_MAX: Final = 1_000  # gateways give up a stream that is silent for 3 s
# Each message has all credentials, and its receiver serves no request while it reads them. A pause merges the changes
# that follow into one message. Even at the limit, a change must arrive within a second.
PAUSE_MS_PER_THOUSAND: Final = 50
SEEN_WITHIN_MS: Final = 500  # the skew that an archive allows between correct clocks


class _SeenChange(NamedTuple):
    """A change of credentials, and when it happened by this process's monotonic clock."""

    number: int
    monotonic_ms: int


class AccessService(access_pb2_grpc.AccessServicer):
    """The gRPC service that changes credentials, and streams them to gateways and admin services."""

    def __init__(self, member: CoordinatorMember, heartbeat_ms: int) -> None:
        self._member = member
        self._heartbeat_ms = min(heartbeat_ms, HEARTBEAT_MS_MAX)
        self._watchers = 0
        self._confirming = asyncio.Lock()
        self._confirmed_ms: int | None = None  # when this coordinator last had all acknowledged changes
        self._encoded: dict[str, tuple[Credential, bytes]] = {}  # by name; shared by all watchers
        self._seen_change: _SeenChange | None = None
        member.store.on_access_change = self._note_change

    async def Watch(self, request: pb.WatchRequest, context: Context) -> AsyncIterator[pb.AccessNews]:
        if self._watchers >= WATCHERS_MAX:
            raise RateLimited(f"{WATCHERS_MAX} watchers are already connected", retry_after_ms=RETRY_AFTER_MS)
        self._watchers += 1
        try:
            if request.dated:
                yield await self._dated(context)
            async for news in self._news(context):
                yield news
        finally:
            self._watchers -= 1

    async def _dated(self, context: Context) -> pb.AccessNews:
        clock = self._member.clock
        date = pb.StateDate(time_ms=clock.wall_ms())
        state = await self._member.fresh(context)
        date.map_version = state.map_version
        date.level = self._member.stored_levels.used
        if state.access_log:
            date.access_version = state.access_log[-1].number
        seen = self._seen_change
        if seen is not None and seen.number == date.access_version:
            age_ms = clock.monotonic_ms() - seen.monotonic_ms
            date.access_changed_ms = max(0, clock.wall_ms() - age_ms)
        return pb.AccessNews(state=self._message(state), date=date)

    def _note_change(self, change: Decision) -> None:
        """Date a change only if this process sees it happen. Its stamp alone may come from a wrong clock, and a restore
        by a wrong date could open a table. An entry that is replayed, or reaches a follower late, has no date."""
        clock = self._member.clock
        delay_ms = clock.wall_ms() - change.time_ms
        if abs(delay_ms) <= SEEN_WITHIN_MS:
            self._seen_change = _SeenChange(change.number, clock.monotonic_ms() - max(0, delay_ms))

    async def _news(self, context: Context) -> AsyncIterator[pb.AccessNews]:
        store = self._member.store
        waker = asyncio.Event()
        sent = None
        clock = asyncio.get_running_loop().time
        beat_s = clock()
        store.subscribe(waker)
        try:
            await self._confirm(context)
            while True:
                waker.clear()
                state = store.state()
                if state.credentials is not sent:
                    sent = state.credentials
                    yield pb.AccessNews(state=self._message(state))
                    if pause_ms := len(sent) // 1000 * PAUSE_MS_PER_THOUSAND:
                        await asyncio.sleep(pause_ms / 1000)
                elif await is_set_before(waker, beat_s):
                    continue
                else:
                    await self._confirm(context)
                    if store.state().credentials is not sent:
                        continue
                    yield pb.AccessNews()
                beat_s = clock() + until_beat_s(self._heartbeat_ms / 1000)
        finally:
            store.unsubscribe(waker)

    async def _confirm(self, context: Context) -> None:
        """Wait until this coordinator has every change that was acknowledged more than half a heartbeat ago;
        Unavailable if it is cut off. One read serves all watchers."""
        clock = self._member.clock
        wanted_ms = clock.monotonic_ms() - self._heartbeat_ms // 2
        async with self._confirming:
            if self._confirmed_ms is None or self._confirmed_ms < wanted_ms:
                began_ms = clock.monotonic_ms()
                await self._member.fresh(context)
                self._confirmed_ms = began_ms

    def _message(self, state: ClusterState) -> pb.AccessState:
        """Encodes only credentials that have changed, or whose tokens count down. Concatenated messages merge."""
        now_ms = self._member.pipeline.now_ms()
        cached = self._encoded
        parts = []
        self._encoded = {}
        for name, credential in state.credentials.items():
            entry = cached.get(name)
            if entry is None or entry[0] is not credential or any(token.until_ms for token in credential.tokens):
                entry = credential, pb.AccessState(credentials=[_credential(credential, now_ms)]).SerializeToString()
            self._encoded[name] = entry
            parts.append(entry[1])
        return pb.AccessState.FromString(b"".join(parts))

    async def Log(self, request: pb.LogRequest, context: Context) -> cluster_pb2.ListDecisionsResponse:
        state = await self._member.fresh(context)
        return cluster_pb2.ListDecisionsResponse(decisions=map(wire.decision_message, state.access_log))

    @at_leader()
    async def Create(self, request: pb.CreateRequest, context: Context) -> pb.ChangeReply:
        command = access_commands.CreateCredential(request.name, request.digest, request.by)
        return await self._submit(request.name, command, context)

    @at_leader()
    async def Drop(self, request: pb.DropRequest, context: Context) -> pb.ChangeReply:
        if request.name == ANONYMOUS:
            raise InvalidArgument(
                f"{ANONYMOUS} stands for all clients without a token, and cannot be dropped: to take its permissions "
                f"away, run `flotta credential revoke {ANONYMOUS} --all-tables`"
            )
        return await self._submit(request.name, access_commands.DropCredential(request.name, request.by), context)

    @at_leader()
    async def Rotate(self, request: pb.RotateRequest, context: Context) -> pb.ChangeReply:
        command = access_commands.RotateCredential(request.name, request.digest, request.keep_ms, request.by)
        return await self._submit(request.name, command, context)

    @at_leader()
    async def Bind(self, request: pb.BindRequest, context: Context) -> pb.ChangeReply:
        check_coordinators(self._member, Feature.BOUND_CERTIFICATES)
        command = access_commands.BindCertificate(request.name, request.identity, request.by)
        return await self._submit(request.name, command, context)

    @at_leader()
    async def Unbind(self, request: pb.BindRequest, context: Context) -> pb.ChangeReply:
        known = (await self._member.fresh(context)).credentials.get(request.name)
        if known is None or not known.certificates:  # a stored binding proves that all coordinators know the command
            check_coordinators(self._member, Feature.BOUND_CERTIFICATES)
        command = access_commands.UnbindCertificate(request.name, request.identity, request.by)
        return await self._submit(request.name, command, context)

    @at_leader()
    async def Grant(self, request: pb.GrantRequest, context: Context) -> pb.ChangeReply:
        asked = request.grant
        scope = _scope(request.grant, await self._member.fresh(context))
        limits = (asked.rate, asked.bytes, asked.keys)
        command = access_commands.SetGrant(request.name, scope, asked.right, *limits, request.by)
        return await self._submit(request.name, command, context)

    async def _submit(self, name: str, command: ClusterCommand, context: Context) -> pb.ChangeReply:
        member = self._member
        await member.ready_session()
        done = reply_of(await member.pipeline.submit(command))
        if name == ANONYMOUS:
            await wait_for_nodes_to_follow(member, ALL_TABLES, done, context)
        return pb.ChangeReply(message=done.message)


def _scope(asked: pb.Grant, state: ClusterState) -> str:
    """The scope as grants store it: the id of a table, `ALL_TABLES` or `CLUSTER`."""
    if asked.scope != pb.TABLE:
        if asked.table:
            raise InvalidArgument("table must be empty unless the scope is a single table")
        return ALL_TABLES if asked.scope == pb.ALL_TABLES else CLUSTER
    table = state.table_named(asked.table)
    if table is None:
        raise NotFound(f"there is no table {asked.table[:200]!r}")
    return table.table_id


def _credential(credential: Credential, now_ms: int) -> pb.Credential:
    """Expired tokens are left out."""
    tokens = (
        pb.Token(digest=token.digest, left_ms=max(0, token.until_ms - now_ms) if token.until_ms else 0)
        for token in credential.tokens
        if not token.until_ms or token.until_ms > now_ms
    )
    scopes = {ALL_TABLES: pb.ALL_TABLES, CLUSTER: pb.CLUSTER}
    return pb.Credential(
        name=credential.name,
        tokens=tokens,
        grants=[
            wire.message_of(
                *(pb.Grant, grant),
                scope=scopes.get(grant.scope, pb.TABLE),
                table="" if grant.scope in scopes else grant.scope,
                implicit=credential.is_implicit(grant),
            )
            for grant in credential.grants
        ],
        created_ms=credential.created_ms,
        certificates=credential.certificates,
    )
