"""The two-phase commit of one request: all shards but the home prepare, the home decides, and the others finish.

The gateway keeps nothing that matters. If it stops at any step, the shards end the attempt by themselves
(`flotta_storage/cross_shard/recovery.py`). This module decides when to make an attempt (`attempt_driver.py`). The
native router makes the first one at most simple requests, and they come here only if that has no verdict.

Invariants:
- No attempt begins while one of its shards seems to be down (`circuit_breaker.py`).
- An attempt that meets a lock is aborted, and the request then waits without one (`lock_waits.py`). Only a home lets
  the older of two rivals wait briefly (`flotta_storage/cross_shard/rivals.py`).
- A shared commit never reserves. It is *withdrawn* instead: the home records a conflict under its request id.
- All attempts have their home in the same table. A new table of that name would not know the request id.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import replace
from typing import Final

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import (
    InvalidArgument,
    KvCode,
    PayloadTooLarge,
    PreconditionFailed,
    ServiceError,
    Unavailable,
)
from flotta_cluster.hashing import table_of
from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.retry import Failure, Fate, failure_of_error
from flotta_cluster.shard_map import ShardMap, TableRoutes
from flotta_native import RequestRules
from flotta_proto.flotta import cross_shard_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.storage_pb2 import (
    READ_TXN,
    Reply,
)
from flotta_proto.flotta.txn_pb2 import CommitResponse, Compare, CrossShardRequest, CrossShardResponse, Txn
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_gateway.core.shared_commits import may_concern_one_row, sharing_obstacle
from flotta_gateway.cross_shard.attempt_driver import AttemptDriver
from flotta_gateway.cross_shard.circuit_breaker import CircuitBreaker
from flotta_gateway.cross_shard.counter_writers import CounterQueues, CounterTurn
from flotta_gateway.cross_shard.lock_waits import LockWaits, NextStep
from flotta_gateway.cross_shard.part_calls import (
    failure_of_status,
    is_duplicate,
    is_refused_add,
    not_written,
)
from flotta_gateway.cross_shard.part_sender import PartSender
from flotta_gateway.cross_shard.parts import (
    NoRoute,
    ShardPart,
    check_request,
    check_table,
    divide,
    needs_no_locks,
    writes_to,
)
from flotta_gateway.cross_shard.range_writers import RangeTurn, RunningWriters
from flotta_gateway.cross_shard.reservations import Reservations
from flotta_gateway.dispatch.admission import AdmissionQueue, Flow
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.dispatch.permissions import Usage
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner

ATTEMPTS_MAX: Final = 32  # of one connection at the same shards; the renewals of many more would crowd out their steps
# A commit gives up this long before its deadline. A client that misses the answer cannot know that nothing was written.
ANSWER_MS_MAX: Final = 100
ANSWER_SHARE: Final = 0.05  # of the time left, if that is less
_CHANGING: Final = "nothing was written: the shards of the transaction are being changed, or wait for another shard"


class _MustWithdraw(Exception):
    """The transactions of a shared commit have to continue separately."""


def _is_recorded(refusal: Failure) -> bool:
    """Whether the home has an outcome for the request id that is no commit."""
    return is_duplicate(refusal) or is_refused_add(refusal)


class CrossShardCommits:
    """Runs the gateway's two-phase commits. It remembers the fence of each home, which saves a round trip."""

    def __init__(self, routing: Routing, scanner: Scanner, jitter: Callable[[], float], value_bytes_max: int) -> None:
        self._routing = routing
        self._scanner = scanner
        self._jitter = jitter
        self._limits = RequestLimits(value_bytes_max=value_bytes_max)
        self._fences: dict[int, int] = {}  # by group
        self._writers: RunningWriters = {}
        self._counters: CounterQueues = {}
        # Only flows have a limit, so that attempts at a lost shard delay no others.
        self._attempts = AdmissionQueue(routing.clock)

    async def commit(
        self,
        request: CrossShardRequest,
        deadline_ms: float,
        lost: Reply | None = None,
        client: str = "",
        *,
        is_counted: bool = False,
        locked_after_ms: int | None = None,
        fingerprinted: CrossShardRequest | None = None,
    ) -> CrossShardResponse:
        """Commit, or raise a ServiceError or RequestFailed. Only TIMEOUT and INTERNAL leave the outcome open.
        `lost`: the router's attempt and its home, if that attempt may have committed. `is_counted`: the router has
        counted the request against the limits of its credential. `locked_after_ms`: the duration of the router's
        attempt, if that met a lock. `fingerprinted`: the request without what differs between its retries."""
        if lost is not None:
            request.retry_table_id = table_of(lost.shard_id)
        left_ms = max(0, deadline_ms - self._routing.clock.monotonic_ms())
        deadline_ms -= min(ANSWER_MS_MAX, left_ms * ANSWER_SHARE)
        commit = self._new_commit(request, deadline_ms)
        commit.attempts.in_doubt = lost is not None
        commit.is_counted = is_counted
        if locked_after_ms is not None and not request.shared_shards and not request.ticket:
            commit.waits.note_lock(locked_after_ms)  # the others have a withdrawal or a reservation to end first
        if fingerprinted is not None:
            commit.attempts.fingerprinted = fingerprinted
        try:
            self._routing.admit((request.ctx.tenant_id, request.ctx.principal))
            if not self._can_attempt(request):
                return await commit.withdraw()
            lost_attempt = None if lost is None else pb.Attempt.FromString(lost.value)
            run = commit.run_shared if request.shared_shards else commit.run
            return await run(lost_attempt, self._attempts, client)
        except (RequestFailed, ServiceError) as error:
            if not commit.attempts.in_doubt or (isinstance(error, RequestFailed) and _is_recorded(error.failure)):
                raise
            failure = error.failure if isinstance(error, RequestFailed) else failure_of_error(error)
            text = f"the transaction may have committed: {failure.message}"
            raise RequestFailed(Failure(Fate.LOST, KvCode.TIMEOUT, text, shard_id=failure.shard_id)) from error
        finally:
            commit.turn.leave()
            commit.counter_turn.leave()
            commit.reservations.release()

    def _new_commit(self, request: CrossShardRequest, deadline_ms: float) -> _Commit:
        return _Commit(
            self._routing,
            self._scanner,
            self._jitter,
            self._fences,
            self._writers,
            self._counters,
            request,
            deadline_ms,
        )

    def _can_attempt(self, request: CrossShardRequest) -> bool:
        """Validate a request. False: a shared commit is in doubt, and has a value above this gateway's limit. A refusal
        would leave all its transactions in doubt."""
        try:
            check_request(request, self._limits)
        except PayloadTooLarge:
            if not (request.shared_shards and request.retry_table_id):
                raise
            check_request(request, RequestLimits())
            return False
        return True

    async def reserve(self, request: CrossShardRequest, deadline_ms: float) -> CrossShardResponse:
        """Reserve the keys of a request for its ticket, or release them."""
        self._routing.admit((request.ctx.tenant_id, request.ctx.principal))
        check_request(request, self._limits)
        if not request.ticket or not any(table.txn.success for table in request.tables):
            raise InvalidArgument("a reservation needs a ticket, and a step that writes")
        commit = self._new_commit(request, deadline_ms)
        try:
            return await commit.reserve()
        finally:
            commit.reservations.release()


class _Commit:
    """The two-phase commit of one request, over all its attempts."""

    def __init__(
        self,
        routing: Routing,
        scanner: Scanner,
        jitter: Callable[[], float],
        fences: dict[int, int],
        writers: RunningWriters,
        counters: CounterQueues,
        request: CrossShardRequest,
        deadline_ms: float,
    ) -> None:
        self._routing = routing
        self._permissions = routing.dispatcher.permissions
        self._jitter = jitter
        self._request = request
        self._deadline_ms = deadline_ms
        self._request_id = ""  # a request without writes can do no harm twice
        if request.answer or any(table.txn.success for table in request.tables):
            own_id = f"flotta:{routing.clock.wall_ms()}:g{self._random().hex()}"
            self._request_id = request.ctx.request_id or own_id
        self._home_table_id = request.retry_table_id
        self.is_counted = False
        self._sender = PartSender(routing, request, deadline_ms)
        self._breaker = CircuitBreaker(routing.dispatcher, self._sender)
        self.attempts = AttemptDriver(
            routing, self._sender, self._breaker, self._random, fences, request, self._request_id
        )
        self.reservations = Reservations(routing, self._sender, request, deadline_ms)
        self.turn = RangeTurn(writers, request)
        self.counter_turn = CounterTurn(counters)
        self.waits = LockWaits(
            routing, scanner, self._sender, self.reservations, self.turn, jitter, request, deadline_ms
        )

    def _random(self) -> bytes:
        return b"".join(int(self._jitter() * (1 << 32)).to_bytes(4, "big") for _ in range(2))

    async def run(self, lost: pb.Attempt | None, attempts: AdmissionQueue, client: str) -> CrossShardResponse:
        for retries in itertools.count():
            parts, map_version = await self._divide()
            if lost is not None:
                committed = await self.attempts.end_lost(lost, parts)
                if committed is not None:
                    return self._response(committed, parts)
                lost = None
            self._check_sharing(parts)
            needs_locks = not needs_no_locks(self._request)
            if needs_locks and not await self._wait_until_ready(parts):
                continue
            step = await self.waits.wait(parts, retries)
            if step is NextStep.RESTART:
                self.counter_turn.leave()
                continue
            if step is NextStep.ATTEMPT:
                self.reservations.adopt(parts)
            began_ms = self._routing.clock.monotonic_ms()
            if step is NextStep.CONFLICT:
                verdict = await self._attempt(parts[:1], map_version, is_outdated=True)
            elif needs_locks:
                async with self._admission(attempts, client, parts):
                    began_ms = self._routing.clock.monotonic_ms()
                    if not self.reservations.ticket and not await self._breaker.wait_until_up(parts):
                        continue
                    verdict = await self._attempt(parts, map_version)
            else:
                verdict = await self._confirm(parts)
            if verdict.kind != Verdict.STALE:
                return await self._conclude(verdict, parts)
            self.reservations.release()
            self._check_retry(verdict)
            if verdict.is_held:
                self._sender.note_held()
            if verdict.is_locked:
                self.reservations.ticket = 0  # it is released, so the next attempt waits for admission
                self.waits.note_lock(int(self._routing.clock.monotonic_ms() - began_ms))
            elif retries or not verdict.fence or verdict.is_held:  # a raised fence alone needs no pause
                self.counter_turn.leave()
                await self._routing.pause(min(retries // 4, 3), self._deadline_ms, _CHANGING)
        raise AssertionError("only a verdict or an error ends the retries")

    async def _wait_until_ready(self, parts: Sequence[ShardPart]) -> bool:
        """Wait for the turn at the counters, unless others wait for this commit's reservations, and then for suspect
        shards. Returns False if the request must be divided again."""
        if not self.reservations.ticket and not self._breaker.has_suspect(parts):
            left_ms = self._deadline_ms - self._routing.clock.monotonic_ms()
            if await self.counter_turn.wait(parts, left_ms / 2):
                self.waits.note_turn()
        if self._breaker.has_suspect(parts):
            self.counter_turn.leave()
        return await self._breaker.wait_until_up(parts)

    def _check_retry(self, stale: Verdict) -> None:
        is_refused = stale.HasField("refusal")  # perhaps not for all rows: a full disk still takes deletes
        if self._request.shared_shards and (is_refused or stale.is_locked or stale.is_held):
            raise _MustWithdraw
        if is_refused:
            raise RequestFailed(failure_of_status(stale.refusal))

    def _check_sharing(self, parts: Sequence[ShardPart]) -> None:
        if not self._request.shared_shards:
            return
        if obstacle := sharing_obstacle(self._request, len(parts), self._routing.maps.current):
            raise _MustWithdraw if self._may_have_committed() else PreconditionFailed(obstacle)

    def _may_have_committed(self) -> bool:
        return self.attempts.in_doubt or bool(self._request.retry_table_id)

    async def run_shared(self, lost: pb.Attempt | None, attempts: AdmissionQueue, client: str) -> CrossShardResponse:
        try:
            return await self.run(lost, attempts, client)
        except _MustWithdraw:
            return await self.withdraw()
        except RequestFailed as error:
            if not may_concern_one_row(error.failure):
                raise
            return await self.withdraw()

    async def withdraw(self) -> CrossShardResponse:
        """Have the home record a conflict, unless an attempt has committed. No lock or limit stops that decide."""
        for retries in itertools.count():
            parts, map_version = await self._divide()
            home = replace(parts[0], txn=Txn(compares=[Compare(key=parts[0].key)]))  # an empty part would be declined
            try:
                verdict = await self._attempt([home], map_version, is_outdated=True)
            except RequestFailed as error:
                if not error.failure.decided:
                    raise
                verdict = Verdict(kind=Verdict.CONFLICT)  # the home has recorded a refusal
            if verdict.kind != Verdict.STALE:
                return self._response(verdict, parts)
            if verdict.HasField("refusal"):
                raise RequestFailed(failure_of_status(verdict.refusal))
            if verdict.is_held and not self._may_have_committed():  # a commit within one shard is not held
                raise Unavailable(_CHANGING)
            if retries:
                await self._routing.pause(min(retries // 4, 3), self._deadline_ms, _CHANGING)
        raise AssertionError("only a verdict or an error ends the retries")

    def _admission(
        self, attempts: AdmissionQueue, client: str, parts: Sequence[ShardPart]
    ) -> AbstractAsyncContextManager[None]:
        """A request that has reserved its keys does not wait again, because others wait for it."""
        if self.reservations.ticket:
            return nullcontext()
        groups = frozenset(part.group for part in parts)
        return attempts.permit(Flow(client, groups, ATTEMPTS_MAX), self._deadline_ms)

    async def _conclude(self, verdict: Verdict, parts: Sequence[ShardPart]) -> CrossShardResponse:
        """Respond with a commit or a conflict."""
        self.turn.leave(has_committed=verdict.kind == Verdict.COMMITTED)
        if self._request_id:
            self.reservations.disown()  # prepares and decides have ended the reservations
        if verdict.kind == Verdict.CONFLICT:
            await self._raise_duplicate(parts[0])
        return self._response(verdict, parts)

    async def _raise_duplicate(self, home: ShardPart) -> None:
        """A duplicate at a prepare is decided as a conflict, so the home recognises a retry of a committed request. It
        remains a conflict if the home's compares fail, because the value may then come from a stale read."""
        if self.attempts.duplicate is None:
            return
        reads = replace(home, txn=Txn(compares=home.txn.compares))
        if home.queries:
            is_current = await self.attempts.confirm_queries(reads, self.reservations.ticket)
        else:
            verdict = await self._confirm([reads] if home.txn.compares else [])
            is_current = verdict.kind != Verdict.CONFLICT
        if is_current:
            raise RequestFailed(self.attempts.duplicate)

    async def reserve(self) -> CrossShardResponse:
        retries = 0
        while True:
            parts, _ = await self._divide()
            if not self._request.hold_ms:
                self.reservations.adopt(parts)  # `release` ends them
                break
            rounds = self.reservations.rounds(parts)
            if await self._breaker.wait_until_up(parts) and await self.reservations.queue(rounds, retries):
                self.reservations.disown()  # they are the client's now
                break
            retries += 1
        return self._response(Verdict(kind=Verdict.COMMITTED), parts)

    async def _divide(self) -> tuple[list[ShardPart], int]:
        """Check the tables, and divide the request by the newest map. Returns the parts and the map's version."""
        routing = self._routing
        if not self.is_counted:
            for table in self._request.tables:
                await routing.shards(table.name, self._deadline_ms)
        pauses = 0
        while True:
            current = routing.maps.current
            table_ids = self._check_tables(current)
            if not self.is_counted:
                self.is_counted = True
                self._count(table_ids)
            try:
                return divide(self._request, current, routing.dispatcher.router), current.version
            except NoRoute as lacking:
                await routing.pause(pauses, self._deadline_ms, str(lacking))
                pauses += 1

    def _check_tables(self, current: ShardMap) -> list[str]:
        """Return the ids of the tables. Runs before each attempt, so that a refused transaction locks nothing."""
        caller = self._permissions.caller()
        table_ids: list[str] = []
        for table in self._request.tables:
            routes = current.table(table.name)
            writes = writes_to(self._request, table)
            if routes is None:
                raise self._permissions.missing_table(caller, table.name)
            caller.require(Right.WRITE if writes else Right.READ, routes.table_id, table.name)
            check_table(table.name, routes, writes=writes)
            if self._request_id and not table_ids:
                self._check_home(table.name, routes)
            table_ids.append(routes.table_id)
        return table_ids

    def _check_home(self, name: str, routes: TableRoutes) -> None:
        """Refuse a table that lacks the request ids of earlier attempts. A planned move brings them along."""
        self._home_table_id = self._home_table_id or routes.table_id
        moved_from = routes.options.takeover.table_id if routes.options else None
        if self._home_table_id not in (routes.table_id, moved_from):
            self.attempts.in_doubt |= bool(self._request.retry_table_id)
            raise Unavailable(f"table {name} was dropped and created again", ErrorInfo(ErrorReason.OUTDATED))

    def _count(self, table_ids: Sequence[str]) -> None:
        """Count all tables against the caller's limits at once. If the steps were counted, the prepares of a large
        transaction would always have its decide refused."""
        amounts = []
        for table_id, table in zip(table_ids, self._request.tables, strict=True):
            txn = table.txn.SerializeToString()
            usage = RequestRules.usage(not table.txn.success, len(txn), txn, len(table.queries))
            amounts.append(Usage(table_id, *usage))
        self._permissions.spend_together(amounts, self._routing.clock.monotonic_ms())

    def _response(self, verdict: Verdict, parts: Sequence[ShardPart]) -> CrossShardResponse:
        routes = {part.table: part.route for part in parts}
        response = CrossShardResponse(status=Status(code=Status.OK), time_ms=self.attempts.time_ms)
        response.succeeded = verdict.kind == Verdict.COMMITTED
        response.queued = self.reservations.has_queued or self.waits.locks_met > 0
        response.answer = verdict.answer
        for table in self._request.tables:
            route = routes[table.name]
            response.tables.add(table_id=table_of(route.shard_id), shard_count=route.shard_count)
        return response

    async def _confirm(self, parts: Sequence[ShardPart]) -> Verdict:
        """Have each shard compare behind a read barrier, without a log entry."""
        answers = await self._sender.ask(READ_TXN, [(part, part.txn) for part in parts])
        for answer in answers:
            if isinstance(answer, Reply) and not CommitResponse.FromString(answer.value).succeeded:
                return Verdict(kind=Verdict.CONFLICT)
        for part, answer in zip(parts, answers, strict=True):
            if isinstance(answer, Failure):
                # The request was checked, so its keys are what is wrong: the shard has split.
                if answer.code is KvCode.INVALID_ARGUMENT or self._sender.is_gone(part):
                    return Verdict(kind=Verdict.STALE)
                raise RequestFailed(not_written(answer))
        return Verdict(kind=Verdict.COMMITTED)

    async def _attempt(self, parts: Sequence[ShardPart], map_version: int, *, is_outdated: bool = False) -> Verdict:
        return await self.attempts.run(parts, map_version, self.reservations.ticket, is_outdated=is_outdated)
