"""The two-phase commit of one request: all shards but the home prepare, the home decides, and the others finish.

The gateway keeps nothing that matters. If it stops at any step, the shards end the attempt by themselves
(`flotta_storage/cross_shard/recovery.py`). The native router makes the first attempt at most simple requests
(`native/src/fast_path/commit_attempt.rs`), and they come here only if that has no result.

Invariants:
- Only the home says "committed" or "conflict". A failed prepare may have met the rows of this very request, committed
  in an earlier attempt, so the home is asked even then.
- Parts are aborted only if no copy of the decide can reach the home's log, or after a verdict of that log.
- No attempt begins while one of its shards seems to be down (`circuit_breaker.py`).
- An attempt that meets a lock is aborted, and the request then waits without one (`lock_waits.py`). Only a home lets
  the older of two rivals wait briefly (`flotta_storage/cross_shard/rivals.py`).
- A shared commit never reserves. It is *withdrawn* instead: the home records a conflict under its request id.
- A decide is retried only at the Raft group that the parts name.
- All attempts have their home in the same table. A new table of that name would not know the request id.
- Parts are prepared only for a home that has logged a decide before, so all its replicas can log `kv.fence`.
"""

from __future__ import annotations

import asyncio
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
from flotta_proto.flotta import cross_shard_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    FINISH,
    PREPARE,
    READ_TXN,
    RENEW_PART,
    Operation,
    Reply,
)
from flotta_proto.flotta.txn_pb2 import CommitResponse, Compare, CrossShardRequest, CrossShardResponse, Txn
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_gateway.core.shared_commits import may_concern_one_row, sharing_obstacle
from flotta_gateway.cross_shard.circuit_breaker import CircuitBreaker
from flotta_gateway.cross_shard.lock_waits import LockWaits, NextStep
from flotta_gateway.cross_shard.part_calls import (
    NO_LEADER,
    UNREACHED,
    failure_of_status,
    finish_of,
    is_duplicate,
    not_written,
    operation_of,
    ordered_abort,
)
from flotta_gateway.cross_shard.part_sender import FINISH_MS, PartSender
from flotta_gateway.cross_shard.parts import (
    NoRoute,
    ShardPart,
    check_request,
    check_table,
    divide,
    fingerprint_of,
    item_count,
    needs_no_locks,
    writes_to,
)
from flotta_gateway.cross_shard.reservations import Reservations
from flotta_gateway.dispatch.admission import AdmissionQueue, Flow
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.dispatch.permissions import Usage
from flotta_gateway.routing import Routing
from flotta_gateway.scans.scanner import Scanner

RENEW_EVERY_MS: Final = 250
ATTEMPTS_MAX: Final = 32  # of one connection at the same shards; the renewals of many more would crowd out their steps
# A commit gives up this long before its deadline. A client that misses the answer cannot know that nothing was written.
ANSWER_MS_MAX: Final = 100
ANSWER_SHARE: Final = 0.05  # of the time left, if that is less
FENCES_MAX: Final = 10_000
_REFUSALS: Final = (KvCode.INVALID_ARGUMENT, KvCode.PRECONDITION_FAILED)  # a retry of the decide would get the same
_CHANGING: Final = "nothing was written: the shards of the transaction are being changed, or wait for another shard"


class _MustWithdraw(Exception):
    """The transactions of a shared commit have to continue separately."""


class CrossShardCommits:
    """Runs the gateway's two-phase commits. It remembers the fence of each home, which saves a round trip."""

    def __init__(self, routing: Routing, scanner: Scanner, jitter: Callable[[], float], value_bytes_max: int) -> None:
        self._routing = routing
        self._scanner = scanner
        self._jitter = jitter
        self._limits = RequestLimits(value_bytes_max=value_bytes_max)
        self._fences: dict[int, int] = {}  # by group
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
    ) -> CrossShardResponse:
        """Commit, or raise a ServiceError or RequestFailed. Only TIMEOUT and INTERNAL leave the outcome open.
        `lost`: the router's attempt and its home, if that attempt may have committed. `is_counted`: the router has
        counted the request against the limits of its credential."""
        if lost is not None:
            request.retry_table_id = table_of(lost.shard_id)
        left_ms = max(0, deadline_ms - self._routing.clock.monotonic_ms())
        deadline_ms -= min(ANSWER_MS_MAX, left_ms * ANSWER_SHARE)
        commit = _Commit(self._routing, self._scanner, self._jitter, self._fences, request, deadline_ms)
        commit.in_doubt = lost is not None
        commit.is_counted = is_counted
        try:
            self._routing.admit((request.ctx.tenant_id, request.ctx.principal))
            if not self._can_attempt(request):
                return await commit.withdraw()
            lost_attempt = None if lost is None else pb.Attempt.FromString(lost.value)
            run = commit.run_shared if request.shared_shards else commit.run
            return await run(lost_attempt, self._attempts, client)
        except (RequestFailed, ServiceError) as error:
            if not commit.in_doubt or (isinstance(error, RequestFailed) and is_duplicate(error.failure)):
                raise
            failure = error.failure if isinstance(error, RequestFailed) else failure_of_error(error)
            text = f"the transaction may have committed: {failure.message}"
            raise RequestFailed(Failure(Fate.LOST, KvCode.TIMEOUT, text, shard_id=failure.shard_id)) from error
        finally:
            commit.reservations.release()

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
        commit = _Commit(self._routing, self._scanner, self._jitter, self._fences, request, deadline_ms)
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
        request: CrossShardRequest,
        deadline_ms: float,
    ) -> None:
        self._routing = routing
        self._permissions = routing.dispatcher.permissions
        self._jitter = jitter
        self._fences = fences
        self._request = request
        self._deadline_ms = deadline_ms
        self._request_id = ""  # a request without writes can do no harm twice
        if request.answer or any(table.txn.success for table in request.tables):
            own_id = f"flotta:{routing.clock.wall_ms()}:g{self._random().hex()}"
            self._request_id = request.ctx.request_id or own_id
        self._time_ms = 0
        self._home_table_id = request.retry_table_id
        self.in_doubt = False  # an attempt may have committed
        self._renewal: asyncio.TimerHandle | None = None
        self.is_counted = False
        self._duplicate: Failure | None = None  # set if only a unique index kept the last attempt from being prepared
        self._sender = PartSender(routing, request, deadline_ms)
        self._breaker = CircuitBreaker(routing.dispatcher, self._sender)
        self.reservations = Reservations(routing, self._sender, request, deadline_ms)
        self._waits = LockWaits(routing, scanner, self._sender, self.reservations, jitter, request, deadline_ms)

    def _random(self) -> bytes:
        return b"".join(int(self._jitter() * (1 << 32)).to_bytes(4, "big") for _ in range(2))

    async def run(self, lost: pb.Attempt | None, attempts: AdmissionQueue, client: str) -> CrossShardResponse:
        for retries in itertools.count():
            parts, map_version = await self._divide()
            if lost is not None:
                committed = await self._end(lost, parts[0], parts[1:], is_query=True)
                if committed is not None:
                    return self._response(committed, parts)
                lost = None
            self._check_sharing(parts)
            needs_locks = not needs_no_locks(self._request)
            if needs_locks and not await self._breaker.wait_until_up(parts):
                continue
            step = await self._waits.wait(parts, retries)
            if step is NextStep.RESTART:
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
                self._waits.note_lock(int(self._routing.clock.monotonic_ms() - began_ms))
            elif retries or not verdict.fence or verdict.is_held:  # a raised fence alone needs no pause
                await self._routing.pause(min(retries // 4, 3), self._deadline_ms, _CHANGING)
        raise AssertionError("only a verdict or an error ends the retries")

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
        return self.in_doubt or bool(self._request.retry_table_id)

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
        if self._request_id:
            self.reservations.disown()  # prepares and decides have ended the reservations
        if verdict.kind == Verdict.CONFLICT:
            await self._raise_duplicate(parts[0])
        return self._response(verdict, parts)

    async def _raise_duplicate(self, home: ShardPart) -> None:
        """A duplicate at a prepare is decided as a conflict, so the home recognises a retry of a committed request. It
        remains a conflict if the home's compares fail, because the value may then come from a stale read."""
        if self._duplicate is None:
            return
        reads = replace(home, txn=Txn(compares=home.txn.compares))
        if home.queries:
            is_current = await self._confirm_queries(reads)
        else:
            verdict = await self._confirm([reads] if home.txn.compares else [])
            is_current = verdict.kind != Verdict.CONFLICT
        if is_current:
            raise RequestFailed(self._duplicate)

    async def _confirm_queries(self, part: ShardPart) -> bool:
        """Whether the home finds that the queries and compares of a part without steps hold."""
        attempt = self._new_attempt(part, self._routing.maps.current.version)
        decide = pb.Decide(attempt=attempt, epoch=part.route.epoch, txn=part.txn, queries=part.queries)
        answer = await self._decide(part, decide)
        return isinstance(answer, Reply) and Verdict.FromString(answer.value).kind == Verdict.COMMITTED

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
                return divide(self._request, current), current.version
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
            self.in_doubt |= bool(self._request.retry_table_id)
            raise Unavailable(f"table {name} was dropped and created again", ErrorInfo(ErrorReason.OUTDATED))

    def _count(self, table_ids: Sequence[str]) -> None:
        """Count all tables against the caller's limits at once. If the steps were counted, the prepares of a large
        transaction would always have its decide refused."""
        amounts = [
            Usage(table_id, 1, table.txn.ByteSize() if table.txn.success else 0, item_count(table))
            for table_id, table in zip(table_ids, self._request.tables, strict=True)
        ]
        self._permissions.spend_together(amounts, self._routing.clock.monotonic_ms())

    def _response(self, verdict: Verdict, parts: Sequence[ShardPart]) -> CrossShardResponse:
        routes = {part.table: part.route for part in parts}
        response = CrossShardResponse(status=Status(code=Status.OK), time_ms=self._time_ms)
        response.succeeded = verdict.kind == Verdict.COMMITTED
        response.queued = self.reservations.has_queued or self._waits.locks_met > 0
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

    def _new_attempt(self, home: ShardPart, map_version: int) -> pb.Attempt:
        attempt_id = self._routing.clock.wall_ms().to_bytes(8, "big") + self._random()
        fence = self._fences.get(home.group, 0)
        return pb.Attempt(id=attempt_id, home_group=home.group, fence=fence, map_version=map_version)

    async def _attempt(self, parts: Sequence[ShardPart], map_version: int, *, is_outdated: bool = False) -> Verdict:
        """Make one attempt to commit the parts, and return its verdict.

        `is_outdated`: the request must not commit, so it needs no part but the home's.
        """
        home, *others = parts
        attempt = self._new_attempt(home, map_version)
        attempt_id = attempt.id
        if others and home.group not in self._fences:
            first = await self._decline(home, attempt)
            if isinstance(first, Failure):
                return self._undecided(home, first, writes=False)
            return first
        finish: pb.Finish | None = ordered_abort(attempt_id)  # None: only the home knows how the parts end
        try:
            self._renew(attempt_id, parts, is_due=self._sender.grace_ms >= RENEW_EVERY_MS)
            verdicts = await self._prepare(attempt, others)
            if stale := [verdict for verdict in verdicts if verdict.kind == Verdict.STALE]:
                others = self._abort_prepared(attempt_id, others, verdicts)
                return max(stale, key=lambda verdict: (verdict.HasField("refusal"), verdict.is_locked, verdict.is_held))
            finish = pb.Finish(attempt_id=attempt_id)
            others = [part for part, verdict in zip(others, verdicts, strict=True) if verdict.HasField("vote")]
            has_conflict = is_outdated or len(others) < len(verdicts)
            if has_conflict and not self._request_id:
                return Verdict(kind=Verdict.CONFLICT)
            decide = pb.Decide(
                attempt=attempt,
                key=home.key,
                epoch=home.route.epoch,
                txn=home.txn,
                queries=home.queries,
                request_id=self._request_id.encode(),
                fingerprint=fingerprint_of(self._request),
                votes=[verdict.vote for verdict in verdicts if verdict.HasField("vote")],
                has_conflict=has_conflict,
                is_keyed=bool(self._request.idempotency_key),
                answer=self._request.answer,
            )
            try:
                answer = await self._decide(home, decide, holds_locks=bool(others))
            finally:  # also if the call is cancelled
                may_commit = any(call.may_be_logged or call.history.in_doubt for call in self._sender.last_calls)
                if may_commit and self._request_id:  # without writes, a commit and an abort are the same
                    finish = None
            if isinstance(answer, Reply):
                verdict = self._decided(home, answer)
                finish = finish_of(attempt, verdict)
                return verdict
            if finish is None and others and answer.code in _REFUSALS:
                ended = await self._end(attempt, home, others)
                if ended is not None:  # a late duplicate of the decide has committed
                    return ended
            return self._undecided(home, answer, writes=bool(self._request_id) and not has_conflict)
        finally:
            if self._renewal is not None:
                self._renewal.cancel()
            if finish is not None:
                self._finish(others, finish)
            elif others:
                self._abandon(attempt, home, others)

    def _abort_prepared(
        self, attempt_id: bytes, parts: Sequence[ShardPart], verdicts: Sequence[Verdict]
    ) -> list[ShardPart]:
        """Abort the parts that have voted, and return the others. The next attempt's prepare could overtake an
        `ordered_abort`, and would then queue for the locks of its own request."""
        answered = list(zip(parts, verdicts, strict=True))
        self._finish([part for part, verdict in answered if verdict.HasField("vote")], pb.Finish(attempt_id=attempt_id))
        return [part for part, verdict in answered if not verdict.HasField("vote")]

    def _renew(self, attempt_id: bytes, parts: Sequence[ShardPart], is_due: bool = True) -> None:
        """Keep the shards from recovering a running attempt, unless it waits for a suspect."""
        if is_due and not self._breaker.has_suspect(parts):
            self._sender.send(parts[1:], Operation(kind=RENEW_PART, value=attempt_id, ttl_ms=self._sender.grace_ms))
        self._renewal = asyncio.get_running_loop().call_later(RENEW_EVERY_MS / 1000, self._renew, attempt_id, parts)

    def _abandon(self, attempt: pb.Attempt, home: ShardPart, others: Sequence[ShardPart]) -> None:
        """End an attempt whose decide is in doubt, without waiting: the call may be cancelled, or out of time."""

        def answered(answer: Reply | Failure) -> None:
            if isinstance(answer, Reply):
                self._finish(others, finish_of(attempt, self._decided(home, answer)))

        self._sender.send([home], operation_of(DECIDE, home, self._query(home, attempt)), answered)

    def _query(self, home: ShardPart, attempt: pb.Attempt) -> pb.Decide:
        """A decide without its part, which cannot commit. It gets the verdict recorded under the request id. Only if
        there is none does it raise the fence, which makes all running attempts of that home stale."""
        query = pb.Decide(attempt=attempt, key=home.key, epoch=home.route.epoch)
        query.request_id = self._request_id.encode()
        query.fingerprint = fingerprint_of(self._request)
        return query

    async def _prepare(self, attempt: pb.Attempt, parts: Sequence[ShardPart]) -> list[Verdict]:
        asked = [
            (
                part,
                pb.Prepare(
                    attempt=attempt, group=part.group, epoch=part.route.epoch, txn=part.txn, queries=part.queries
                ),
            )
            for part in parts
        ]
        answers = await self._sender.ask(PREPARE, asked, holds_locks=True, ticket=self.reservations.ticket)
        verdicts: list[Verdict] = []
        duplicates: list[Failure] = []
        for part, answer in zip(parts, answers, strict=True):
            if isinstance(answer, Reply):
                verdicts.append(Verdict.FromString(answer.value))
            elif is_duplicate(answer):
                duplicates.append(answer)
                verdicts.append(Verdict(kind=Verdict.CONFLICT))
            elif self._sender.is_gone(part) or (answer.code in UNREACHED and self._sender.has_time()):
                verdicts.append(Verdict(kind=Verdict.STALE))
            else:
                raise RequestFailed(not_written(answer, has_queries=bool(part.queries)))
        conflicts = sum(verdict.kind == Verdict.CONFLICT for verdict in verdicts)
        self._duplicate = duplicates[0] if 0 < len(duplicates) == conflicts else None
        return verdicts

    async def _end(
        self, attempt: pb.Attempt, home: ShardPart, others: Sequence[ShardPart], *, is_query: bool = False
    ) -> Verdict | None:
        """End an attempt without a verdict, whose locks would block the retry until their shards ask the home. Returns
        the verdict if the attempt has committed."""
        until_ms = min(self._deadline_ms, self._routing.clock.monotonic_ms() + FINISH_MS)
        if home.group != attempt.home_group:
            return None
        verdict = await self._decline(home, attempt, until_ms, is_query=is_query)
        if not isinstance(verdict, Verdict):
            return None
        self._finish(others, finish_of(attempt, verdict))
        return verdict if verdict.kind == Verdict.COMMITTED else None

    async def _decline(
        self, home: ShardPart, attempt: pb.Attempt, until_ms: float = 0, *, is_query: bool = False
    ) -> Verdict | Failure:
        """Have the home end the attempt, and report its fence. Leaders log a decide without a part as declined."""
        decide = self._query(home, attempt) if is_query else pb.Decide(attempt=attempt, epoch=home.route.epoch)
        answer = await self._decide(home, decide, until_ms)
        if isinstance(answer, Failure):
            return answer
        verdict = self._decided(home, answer)
        verdict.ClearField("refusal")
        return verdict

    def _decided(self, home: ShardPart, reply: Reply) -> Verdict:
        verdict = Verdict.FromString(reply.value)
        if len(self._fences) >= FENCES_MAX:
            self._fences.clear()
        self._fences[home.group] = verdict.fence
        self._time_ms = reply.time_ms
        self._routing.dispatcher.share_fence(home.group, verdict.fence, self._random())
        return verdict

    def _undecided(self, home: ShardPart, failure: Failure, *, writes: bool) -> Verdict:
        """Handle a decide that has no verdict. If its shard has merged, the request id has moved with the keys."""
        self.in_doubt |= writes and failure.code in (KvCode.TIMEOUT, KvCode.INTERNAL)
        if failure.locked:
            return Verdict(kind=Verdict.STALE, is_locked=True)
        retryable_codes = NO_LEADER if writes else UNREACHED
        if self._sender.is_gone(home) or (failure.code in retryable_codes and self._sender.has_time()):
            return Verdict(kind=Verdict.STALE)
        raise RequestFailed(failure if self.in_doubt else not_written(failure, has_queries=bool(home.queries)))

    async def _decide(
        self, home: ShardPart, decide: pb.Decide, until_ms: float = 0, *, holds_locks: bool = False
    ) -> Reply | Failure:
        ticket = self.reservations.ticket if decide.HasField("txn") else 0
        (answer,) = await self._sender.ask(DECIDE, [(home, decide)], until_ms, holds_locks=holds_locks, ticket=ticket)
        if decide.request_id and not decide.has_conflict:
            # A sealed home answers a retry with STALE, even if the first one has committed.
            self.in_doubt |= any(call.history.in_doubt for call in self._sender.last_calls)
        return answer

    def _finish(self, parts: Sequence[ShardPart], finish: pb.Finish) -> None:
        self._sender.send(parts, Operation(kind=FINISH, value=finish.SerializeToString()))
