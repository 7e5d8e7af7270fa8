"""Sends the requests of a commit's attempts, and turns their failures into verdicts or errors.

The protocol is `flotta_native.CommitAttempt`, which the router drives too. This module has the policies: renewals,
the doubt that retries cause, duplicates in unique indexes, refused adds, and the wording.

Invariants:
- A decide is retried only at the Raft group that the parts name.
- Parts are prepared only for a home that has logged a decide before, so all its replicas can log `kv.fence`.
- Only the home refuses an add, under the request id. A prepare may have met the sum of this very request, from an
  earlier attempt, and the add may have been computed from a stale read in another shard.
- An attempt that is cancelled or out of time still releases its locks.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Sequence
from typing import Final, cast

from flotta_cluster.errors import KvCode
from flotta_cluster.retry import Failure, status_of
from flotta_native import CommitAttempt
from flotta_proto.flotta import cross_shard_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.storage_pb2 import FINISH, RENEW_PART, Operation, OperationKind, Reply
from flotta_proto.flotta.txn_pb2 import CrossShardRequest
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_gateway.cross_shard.circuit_breaker import CircuitBreaker
from flotta_gateway.cross_shard.part_calls import (
    NO_LEADER,
    PREPARES,
    UNREACHED,
    PartCall,
    in_table,
    is_duplicate,
    is_refused_add,
    not_written,
)
from flotta_gateway.cross_shard.part_sender import FINISH_MS, PartRequest, PartSender
from flotta_gateway.cross_shard.parts import ShardPart
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.routing import Routing

RENEW_EVERY_MS: Final = 250
FENCES_MAX: Final = 10_000
_REFUSALS: Final = (KvCode.INVALID_ARGUMENT, KvCode.PRECONDITION_FAILED)  # a retry of the decide would get the same
_UNKNOWN: Final = Reply(code=Status.TIMEOUT).SerializeToString()
_CONFLICT: Final = Reply(code=Status.OK, value=Verdict(kind=Verdict.CONFLICT).SerializeToString()).SerializeToString()


class Outcome(enum.IntEnum):
    """The values of `CommitAttempt.result`."""

    COMMITTED = 0
    CONFLICT = 1
    ABORTED = 2
    UNKNOWN = 3


class _Attempt:
    """A native attempt, with the parts that its requests go to. Without `request`, it has no id and records nothing."""

    def __init__(
        self,
        identity: pb.Attempt,
        parts: Sequence[ShardPart],
        request: bytes = b"",
        request_id: str = "",
        *,
        has_conflict: bool = False,
    ) -> None:
        self.identity = identity
        self.home = parts[0]
        self.has_conflict = has_conflict  # then its decide cannot commit
        self.refused_add: Failure | None = None  # of a prepare, if no compare has failed
        self._parts = {part.route.shard_id.encode(): part for part in parts}
        encoded = [part.encode() for part in parts]
        self.native = CommitAttempt(identity.SerializeToString(), request, request_id, encoded, has_conflict)

    def requests(self) -> list[PartRequest]:
        requests = []
        for shard_id, number, request_id, value in self.native.requests():
            part = self._parts[shard_id]
            kind = cast("OperationKind.ValueType", number)
            if self.refused_add is not None and self.native.result() is None:  # this is the decide
                refusal = pb.Decide(refusal=status_of(self.refused_add).SerializeToString())
                value += refusal.SerializeToString()
            requests.append((part, Operation(kind=kind, key=part.key, value=value, request_id=request_id)))
        return requests


class AttemptDriver:
    """Makes the attempts of one checked request. `fences` has that of each home by its group, for all requests."""

    def __init__(
        self,
        routing: Routing,
        sender: PartSender,
        breaker: CircuitBreaker,
        random_bytes: Callable[[], bytes],
        fences: dict[int, int],
        request: CrossShardRequest,
        request_id: str,
    ) -> None:
        self._routing = routing
        self._sender = sender
        self._breaker = breaker
        self._random = random_bytes
        self._fences = fences
        self.fingerprinted = request  # what the home knows retries by; it also has the idempotency key and answer
        self._request_id = request_id
        self._renewal: asyncio.TimerHandle | None = None
        self._renewing: set[tuple[bytes, int]] = set()  # the attempt and group of each unanswered renewal
        self.in_doubt = False  # an attempt may have committed
        self.time_ms = 0  # of the home's last verdict
        self.duplicate: Failure | None = None  # set if only a unique index kept the last attempt from being prepared

    async def run(
        self, parts: Sequence[ShardPart], map_version: int, ticket: int, *, is_outdated: bool = False
    ) -> Verdict:
        """Make one attempt to commit the parts, and return its verdict.

        `is_outdated`: the request must not commit, so it needs no part but the home's.
        """
        self.duplicate = None
        home, *others = parts
        identity = self._new_identity(home, map_version)
        if others and home.group not in self._fences:
            first = await self._ask_home(_Attempt(identity, [home]), names_request=False)
            return self._undecided(home, first, writes=False) if isinstance(first, Failure) else first
        attempt = _Attempt(identity, parts, self._encode_request(), self._request_id, has_conflict=is_outdated)
        try:
            self._renew(identity.id, parts, is_due=self._sender.grace_ms >= RENEW_EVERY_MS)
            verdicts = await self._prepare(attempt, ticket) if others else []
            if attempt.native.result() == Outcome.ABORTED:
                return max((verdict for verdict in verdicts if verdict.kind == Verdict.STALE), key=_severity)
            if attempt.native.result() == Outcome.CONFLICT:
                return Verdict(kind=Verdict.CONFLICT)
            return await self._decide(attempt, ticket)
        finally:
            if self._renewal is not None:
                self._renewal.cancel()
            self._release(attempt)

    async def end_lost(self, identity: pb.Attempt, parts: Sequence[ShardPart]) -> Verdict | None:
        """End the router's attempt, whose decide is in doubt. Returns the verdict if it has committed."""
        if parts[0].group != identity.home_group:
            return None
        attempt = _Attempt(identity, parts, self._encode_request(), self._request_id)
        verdict = await self._end(attempt, names_request=True)
        self._finish(_finishes_of(attempt))
        return verdict

    async def confirm_queries(self, part: ShardPart, ticket: int) -> bool:
        """Whether the home finds that the queries and compares of a part without steps hold."""
        attempt = _Attempt(self._new_identity(part, self._routing.maps.current.version), [part])
        await self._ask(attempt, ticket=ticket)
        return attempt.native.result() == Outcome.COMMITTED

    def _encode_request(self) -> bytes:
        return self.fingerprinted.SerializeToString(deterministic=True)

    def _new_identity(self, home: ShardPart, map_version: int) -> pb.Attempt:
        attempt_id = self._routing.clock.wall_ms().to_bytes(8, "big") + self._random()
        fence = self._fences.get(home.group, 0)
        return pb.Attempt(id=attempt_id, home_group=home.group, fence=fence, map_version=map_version)

    def _renew(self, attempt_id: bytes, parts: Sequence[ShardPart], is_due: bool = True) -> None:
        """Keep the shards from recovering a running attempt, unless it waits for a suspect."""
        if is_due and not self._breaker.has_suspect(parts):
            for part in parts[1:]:
                self._renew_part(attempt_id, part)
        self._renewal = asyncio.get_running_loop().call_later(RENEW_EVERY_MS / 1000, self._renew, attempt_id, parts)

    def _renew_part(self, attempt_id: bytes, part: ShardPart) -> None:
        """A part has one renewal under way. More would only lengthen the queue that delays the attempt."""
        renewal = attempt_id, part.group
        if renewal in self._renewing:
            return
        self._renewing.add(renewal)
        request = Operation(kind=RENEW_PART, value=attempt_id, ttl_ms=self._sender.grace_ms)
        self._sender.send_each([(part, request)], lambda _: self._renewing.discard(renewal))

    async def _ask(
        self, attempt: _Attempt, until_ms: float = 0, *, holds_locks: bool = False, ticket: int = 0
    ) -> list[Reply | Failure]:
        """Send the requests of the attempt's stage, and advance it by their answers, also if this is cancelled."""
        sender = self._sender
        requests = attempt.requests()
        try:
            answers = await sender.ask_each(requests, until_ms, holds_locks=holds_locks, ticket=ticket)
        except BaseException:
            attempt.native.replied([_fate_of(call, None) for call in sender.last_calls], False)
            raise
        attempt.native.replied(list(map(_fate_of, sender.last_calls, answers)), True)
        if requests[0][1].request_id and not attempt.has_conflict:
            # A sealed home answers a retry with STALE, even if the first one has committed.
            self.in_doubt |= any(call.history.in_doubt for call in sender.last_calls)
        return answers

    async def _prepare(self, attempt: _Attempt, ticket: int) -> list[Verdict]:
        answers = await self._ask(attempt, holds_locks=True, ticket=ticket)
        verdicts: list[Verdict] = []
        duplicates: list[Failure] = []
        refused_adds: list[Failure] = []
        for call, answer in zip(self._sender.last_calls, answers, strict=True):
            if isinstance(answer, Reply):
                verdicts.append(Verdict.FromString(answer.value))
            elif is_duplicate(answer):
                duplicates.append(answer)
                verdicts.append(Verdict(kind=Verdict.CONFLICT))
            elif is_refused_add(answer):
                refused_adds.append(in_table(answer, call.part.table))
                verdicts.append(Verdict(kind=Verdict.CONFLICT))
            elif self._sender.is_gone(call.part) or (answer.code in UNREACHED and self._sender.has_time()):
                verdicts.append(Verdict(kind=Verdict.STALE))
            else:
                raise RequestFailed(not_written(answer, has_queries=bool(call.part.queries)))
        conflicts = sum(verdict.kind == Verdict.CONFLICT for verdict in verdicts)
        attempt.has_conflict |= conflicts > 0
        self.duplicate = duplicates[0] if 0 < len(duplicates) == conflicts else None
        if refused_adds and len(refused_adds) + len(duplicates) == conflicts:
            attempt.refused_add = refused_adds[0]
        return verdicts

    async def _decide(self, attempt: _Attempt, ticket: int) -> Verdict:
        holds_locks = attempt.native.may_hold_locks()
        (answer,) = await self._ask(attempt, holds_locks=holds_locks, ticket=ticket)
        if isinstance(answer, Reply):
            return self._decided(attempt.home, answer)
        if is_refused_add(answer):
            raise RequestFailed(in_table(answer, attempt.home.table))
        if attempt.native.result() == Outcome.UNKNOWN and holds_locks and answer.code in _REFUSALS:
            committed = await self._end(attempt, names_request=False)
            if committed is not None:  # by a late duplicate of the decide
                return committed
        return self._undecided(attempt.home, answer, writes=bool(self._request_id) and not attempt.has_conflict)

    async def _end(self, attempt: _Attempt, *, names_request: bool) -> Verdict | None:
        """End an attempt without a verdict, whose locks would block the retry until their shards ask the home. Returns
        the verdict if the attempt has committed."""
        until_ms = min(self._sender.deadline_ms, self._routing.clock.monotonic_ms() + FINISH_MS)
        verdict = await self._ask_home(attempt, until_ms, names_request=names_request)
        return verdict if isinstance(verdict, Verdict) and verdict.kind == Verdict.COMMITTED else None

    async def _ask_home(self, attempt: _Attempt, until_ms: float = 0, *, names_request: bool) -> Verdict | Failure:
        """Have the home end the attempt, and report its fence."""
        attempt.native.ask_home(names_request)
        (answer,) = await self._ask(attempt, until_ms)
        if isinstance(answer, Failure):
            return answer
        verdict = self._decided(attempt.home, answer)
        verdict.ClearField("refusal")  # of a decide without a part
        return verdict

    def _decided(self, home: ShardPart, reply: Reply) -> Verdict:
        verdict = Verdict.FromString(reply.value)
        if len(self._fences) >= FENCES_MAX:
            self._fences.clear()
        self._fences[home.group] = verdict.fence
        self.time_ms = reply.time_ms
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

    def _release(self, attempt: _Attempt) -> None:
        """Release the attempt's locks, without waiting: the call may be cancelled, or out of time."""
        native = attempt.native
        if native.result() is None:  # it was interrupted between two stages
            native.replied([None] * len(native.requests()), False)
        if not native.may_hold_locks():
            return

        def answered(answer: Reply | Failure) -> None:
            if isinstance(answer, Reply):
                self._decided(attempt.home, answer)
                native.replied([answer.SerializeToString()], False)
                self._finish(_finishes_of(attempt))

        if finishes := _finishes_of(attempt):
            self._finish(finishes)
        else:
            self._sender.send_each(attempt.requests(), answered)

    def _finish(self, finishes: Sequence[PartRequest]) -> None:
        self._sender.send_each(finishes)


def _finishes_of(attempt: _Attempt) -> list[PartRequest]:
    """None while only the home knows how the parts end."""
    return [(part, request) for part, request in attempt.requests() if request.kind == FINISH]


def _severity(stale: Verdict) -> tuple[bool, ...]:
    return stale.HasField("refusal"), stale.is_locked, stale.is_held


def _fate_of(call: PartCall, answer: Reply | Failure | None) -> bytes | None:
    """The answer to a step as `CommitAttempt.replied` takes it. The dispatcher may have sent the step twice."""
    is_prepare = call.kind in PREPARES
    if isinstance(answer, Reply):
        may_lock_later = is_prepare and call.history.in_doubt and Verdict.FromString(answer.value).kind == Verdict.STALE
        return _UNKNOWN if may_lock_later else answer.SerializeToString()
    if answer is not None and is_prepare and is_duplicate(answer):
        return _CONFLICT  # the home then recognises a retry of a committed request
    if answer is not None and is_refused_add(answer):
        return _CONFLICT  # at the home, that is the outcome of every copy of the decide
    return _UNKNOWN if call.may_be_logged or call.history.in_doubt else None
