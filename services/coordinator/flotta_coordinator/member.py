"""The base of most RPCs of a coordinator: the role, the log, the state, and forwarding to the leader.

`at_leader` runs a call at the leader: here, or forwarded. If there is no leader, it waits briefly. `fresh` is a
linearizable read of the local state, on any coordinator.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from functools import partial, wraps
from typing import Any, TypeVar

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import (
    AlreadyExists,
    InvalidArgument,
    NotFound,
    NotLeader,
    PermissionDenied,
    PreconditionFailed,
    ServiceError,
    Timeout,
    Unauthenticated,
    Unavailable,
)
from flotta_cluster.grpc_errors import LEADER_HINT
from flotta_consensus.api import Rejected, Unknown
from flotta_consensus.levels import DirectoryLevels
from flotta_proto.kvdb.coordinator_pb2 import ConnectFailure
from flotta_replica.node.forwarding import Forwarder, is_forwarded
from flotta_replica.node.group import ReplicatedGroup, Role
from flotta_runtime.clock import Clock
from flotta_runtime.rpc.server import described
from flotta_runtime.security.client_certificates import identity_of, is_certificate
from flotta_runtime.security.credentials import Metadata, authorization_of, digest_in
from flotta_runtime.security.method_access import BAD_TOKEN_TEXT
from flotta_runtime.security.requested_by import REQUESTED_BY, author_of
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from flotta_coordinator import kvdb_admins, wire
from flotta_coordinator.core.health import map_readers
from flotta_coordinator.core.health.failure_detector import ReportedNotice
from flotta_coordinator.core.health.process_runs import ProcessRuns
from flotta_coordinator.core.machines.inventory import ServerMachine, machines_of
from flotta_coordinator.core.results import Applied, CommandRejection, RejectCode, Reply, Result
from flotta_coordinator.core.state import ClusterState, Roster
from flotta_coordinator.known_roster import KnownRoster
from flotta_coordinator.leadership import LeaderSession, Leadership
from flotta_coordinator.map_streams import Watchers
from flotta_coordinator.pipeline import Pipeline
from flotta_coordinator.planner_loop import PlannerLoop
from flotta_coordinator.self_check.checker import SelfChecker
from flotta_coordinator.store import MetadataStore

R = TypeVar("R")

CALL_MS_MAX = 60_000  # for callers without a deadline, or with a later one; gateways allow as much
LOOK_AGAIN_MS = 100
Context = Any  # grpc.aio.ServicerContext of any request and reply


Call = Callable[[Any, Any, Context], Coroutine[Any, Any, R]]
"""A method of a gRPC service."""


def at_leader(*, reads: bool = False, check: Callable[[Any], None] | None = None) -> Callable[[Call[R]], Call[R]]:
    """Run a service's method at the leader, and forward its calls from other coordinators (see
    `CoordinatorMember.at_leader`). `check` refuses wrong arguments before a leader is looked for."""

    def decorated(method: Call[R]) -> Call[R]:
        @wraps(method)
        async def call(self: Any, request: Message, context: Context) -> R:
            member: CoordinatorMember = self._member
            if check is not None:
                member.require_reader(context)
                check(request)
            _, service = described(self)
            reply: type[Any] = GetMessageClass(service.methods_by_name[method.__name__].output_type)
            path = f"/{service.full_name}/{method.__name__}"
            REQUESTED_BY.set(await member.authorize(path, context))
            local = partial(method, self, request, context)
            return await member.at_leader(path, request, reply, context, local, reads=reads)

        return call

    return decorated


@dataclass(frozen=True, slots=True)
class WaitLimits:
    """How long a call waits for something that is about to happen."""

    election_ms: int = 3_000  # for a leader
    nodes_ms: int = 5_000  # before shards are created: for the first heartbeats of announced nodes, or for a free name
    read_ms: int = 3_000  # for a read barrier


@dataclass(slots=True)
class CoordinatorMember:
    """The base of a coordinator's gRPC services: its role, its log, its state, and forwarding to the leader."""

    coordinators: KnownRoster
    role: Role
    group: ReplicatedGroup
    store: MetadataStore
    pipeline: Pipeline
    leadership: Leadership
    planner_loop: PlannerLoop
    watchers: Watchers
    forwarder: Forwarder
    messages: wire.StateMessages
    clock: Clock
    wait_limits: WaitLimits
    level: Callable[[], int]  # the release level that is in use, and that all coordinators know
    has_internal_token: Callable[[Metadata | None], bool]
    notices: Callable[[], Iterable[ReportedNotice]] = tuple  # problems of this process
    unreachable: Callable[[], Iterable[str]] = tuple  # addresses of the peers that it cannot connect to
    explain_failures: Callable[[Iterable[str]], Iterable[ConnectFailure]] = lambda _: ()  # for `unreachable`
    runs: ProcessRuns = field(default_factory=ProcessRuns)
    checker: SelfChecker | None = None  # the simulator has none
    stored_levels: DirectoryLevels = field(default_factory=DirectoryLevels)
    may_be_open: bool = False  # it has no TLS, and listens on loopback or has `allow_anonymous`

    async def at_leader(
        self,
        method: str,
        request: Message,
        reply: type[R],
        context: Context,
        local: Callable[[], Awaitable[R]],
        *,
        reads: bool = False,
    ) -> R:
        """The leader's answer. NotLeader with the best known hint if no leader could be asked. `reads`: the call
        changes nothing, so an answer that does not come in time is Unavailable, not Timeout."""
        budget_ms = time_left_ms(context)
        give_up_ms = self.clock.monotonic_ms() + min(budget_ms, self.wait_limits.election_ms)
        once = is_forwarded(context.invocation_metadata())
        hint: str | None = None
        async with _deadline(budget_ms, reads):
            while True:
                try:
                    if self.role.is_leader:
                        await self._require_current_reader(context)
                        return await local()
                    hint = self.role.leader_address
                    if hint is not None and not once:
                        await self._require_current_reader(context)  # the leader sees only this process's token
                        answer = await self.forwarder.call(hint, method, request, reply, time_left_ms(context))
                        context.set_trailing_metadata(((LEADER_HINT, hint),))
                        return answer
                except NotLeader as refused:
                    # Nothing happened: the leadership is changing.
                    hint = refused.leader_hint or hint
                if once or self.clock.monotonic_ms() >= give_up_ms:
                    raise NotLeader(self.role.leader_address or hint)
                await self.leadership.wait_turn(LOOK_AGAIN_MS)

    def refusal_of_reader(self, context: Context) -> ServiceError | None:
        """Why the caller may not read the shard map and the status, by the local state; None if it may."""
        metadata = context.invocation_metadata()
        if self.has_internal_token(metadata):
            return None
        digest, identity = _proof_in(metadata, self._token_time_ms())
        return map_readers.refusal_of(self.store.state(), digest, self._token_time_ms(), identity)

    async def authorize(self, path: str, context: Context) -> str:
        """The author of a call. Raises an error if it is one of `kvdb_admins`, and the caller may not make it."""
        metadata = context.invocation_metadata()
        if path not in kvdb_admins.ADMIN_PATHS or self.has_internal_token(metadata):
            return author_of(metadata)
        digest, identity = _proof_in(metadata, self._token_time_ms())
        if digest is not None or identity:
            state = await self.fresh(context)
            return kvdb_admins.author_of_admin(map_readers.holder_of(state, digest, identity, self._token_time_ms()))
        is_bootstrap = self.may_be_open and kvdb_admins.claims_bootstrap(path, metadata)
        if is_bootstrap and kvdb_admins.is_open(await self.fresh(context)):
            return ""
        raise Unauthenticated(BAD_TOKEN_TEXT)

    def _token_time_ms(self) -> int:
        return max(self.clock.wall_ms(), self.store.group_time_ms())

    def require_reader(self, context: Context) -> None:
        """For the methods that do not need the internal token. `at_leader` calls it for its own."""
        if (refusal := self.refusal_of_reader(context)) is not None:
            raise refusal

    async def _require_current_reader(self, context: Context) -> None:
        """A coordinator that is still catching up may not know that the cluster is closed."""
        if self.leadership.session is None and not self.has_internal_token(context.invocation_metadata()):
            await self.fresh(context)
        self.require_reader(context)

    async def fresh(self, context: Context) -> ClusterState:
        """The state, with everything that was acknowledged before this call."""
        outcome = await self.group.read_barrier(min(time_left_ms(context), self.wait_limits.read_ms))
        if isinstance(outcome, Unknown):
            raise Unavailable(
                "this coordinator cannot reach a quorum, so it does not know whether its map is current",
                ErrorInfo(ErrorReason.NO_COORDINATOR),
            )
        if isinstance(outcome, Rejected):
            raise NotLeader(None if self.role.is_leader else self.role.leader_address)
        return self.store.state()

    def roster(self, state: ClusterState) -> Roster:
        """The logged roster, or the configured one before the first change."""
        logged = state.recoveries.roster
        return logged if logged.version else self.coordinators.roster

    def machines(self, state: ClusterState) -> list[ServerMachine]:
        """Empty for a cluster that was set up by hand."""
        return machines_of(state, self.roster(state)) if self.leadership.auto_grow else []

    async def wait_until(self, is_reached: Callable[[ClusterState], bool], timeout_ms: int) -> bool:
        """Wait for a state that `is_reached` accepts. False if the time is up first."""
        give_up_ms = self.clock.monotonic_ms() + timeout_ms
        while not is_reached(self.store.state()):
            if not await self.store.changed(give_up_ms - self.clock.monotonic_ms()):
                return False
        return True

    async def ready_session(self) -> LeaderSession:
        """The leader's session here. Waits a little until it is ready. NotLeader if that takes too long, or if this
        coordinator does not lead."""
        give_up_ms = self.clock.monotonic_ms() + self.wait_limits.election_ms
        while self.role.is_leader and self.leadership.session is None and self.clock.monotonic_ms() < give_up_ms:
            await self.leadership.wait_turn(LOOK_AGAIN_MS)
        return self.leadership.require()


class MemberService:
    """Base of gRPC services that need only the member."""

    def __init__(self, member: CoordinatorMember) -> None:
        self._member = member


class TableCreatingService(MemberService):
    """Base of gRPC services that create tables. `replicas`: their default replication factor."""

    def __init__(self, member: CoordinatorMember, replicas: int) -> None:
        super().__init__(member)
        self._replicas = replicas


def _proof_in(metadata: Metadata | None, wall_ms: int) -> tuple[str | None, str]:
    """The digest of the caller's token, or else the identity of its certificate."""
    presented = authorization_of(metadata)
    if presented is None:
        return None, ""
    return (None, identity_of(presented, wall_ms)) if is_certificate(presented) else (digest_in(presented), "")


def time_left_ms(context: Context) -> int:
    """Time until the caller's deadline, at most CALL_MS_MAX."""
    left = context.time_remaining()
    return CALL_MS_MAX if left is None else max(1, min(CALL_MS_MAX, int(left * 1000)))


def refuse_bad_argument(result: Result) -> Result:
    """An argument that is wrong in any state becomes a gRPC status; the caller deals with other rejections."""
    if isinstance(result, CommandRejection) and result.code is RejectCode.INVALID_ARGUMENT:
        raise InvalidArgument(result.message, result.info)
    return result


def reply_of(result: Result) -> Reply:
    """The reply to an accepted command; a ServiceError for a refused one."""
    refuse_bad_argument(result)
    if isinstance(result, Applied):
        return result.reply
    raise _ERRORS.get(result.code, PreconditionFailed)(result.message, result.info)


_ERRORS = {
    RejectCode.NOT_FOUND: NotFound,
    RejectCode.ALREADY_EXISTS: AlreadyExists,
    RejectCode.PERMISSION_DENIED: PermissionDenied,
}


def require_text(name: str, value: str) -> None:
    if not value:
        raise InvalidArgument(f"{name} must not be empty")


@contextlib.asynccontextmanager
async def _deadline(budget_ms: int, reads: bool) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(budget_ms / 1000):
            yield
    except TimeoutError as late:
        if reads:
            raise Unavailable(
                "the coordinator leader did not respond in time", ErrorInfo(ErrorReason.NO_COORDINATOR)
            ) from late
        raise Timeout("the deadline passed before the outcome was known; the change may happen") from late
