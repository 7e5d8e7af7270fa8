"""Represents a gateway's clients at the node that keeps the locks of a namespace (the *keeper*).

While clients hold locks or wait for them, one long poll at the keeper fetches updates for all. If another node becomes
the keeper, it is sent all claims, and the places in the queue of those with an open request.

A lock with a `ttl_ms` expires at the keeper unless its client renews it (`HolderService.KeepAlive`). The broker never
renews one.

Invariants: the keeper forgets a claim whose client has gone, even if the message about it is lost, because it is sent
all claims periodically; a waiting request is answered once, even if the keeper resends an update. A client that may
have been told here that it has its lock keeps it for all of `SILENT_MS`, on which it relies.

When the namespace moves to another cluster, waiting requests fail. The broker keeps the claims of holders for as long
as their clients are there: the move may be cancelled before they have learned of it.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any, Final

from flotta_cluster.errors import KvCode
from flotta_cluster.retry import Failure
from flotta_cluster.tables.namespace_rows import LOCK_COUNTER_KEY
from flotta_proto.flotta.locks_pb2 import LockAnswer, LockRequest
from flotta_proto.flotta.storage_pb2 import LOCK, Operation, Reply
from flotta_runtime.clock import Clock
from flotta_runtime.security.credentials import ALL_ALLOWED

from flotta_gateway.dispatch.dispatcher import Dispatcher
from flotta_gateway.dispatch.node_call import NodeCall, RequestFailed, reply_to
from flotta_gateway.faces.primatomic.lock_clients import ClientPresence, LockClient

LISTEN_MS: Final = 5_000  # time limit of the gateway's own requests; the keeper answers after a second or two
SEND_ALL_MS: Final = 10_000
PERMISSION_TTL_MS: Final = 1_000
PAUSE_S: Final = 0.1
MOVED_PAUSE_S: Final = 1.0
LOOK_MS: Final = 1_000
LOST: Final = -1
_CODES: Final = {0: LockAnswer.TAKEN, LOST: LockAnswer.NO_LOCK}


class ClientClaim:
    """The lock of one client, or its place in the queue. `request` is the request to acquire it."""

    __slots__ = ("may_be_confirmed", "outcome", "place", "presence", "request", "token", "ttl_ms")

    def __init__(self, request: LockRequest, presence: ClientPresence) -> None:
        self.request = request
        self.presence = presence
        self.token = self.ttl_ms = self.place = 0
        self.may_be_confirmed = False  # whether a reply of this gateway may tell the client that it has the lock
        # While a request waits. The result is a token, 0 when its time is up, LOST, or the keeper's refusal.
        self.outcome: asyncio.Future[int | Failure] | None = None

    def settle(self, token: int, ttl_ms: int = 0) -> None:
        """The client has its lock, or will never have it."""
        self.token = max(token, 0)
        self.ttl_ms = ttl_ms
        if self.outcome is not None and not self.outcome.done():
            self.outcome.set_result(token)

    @property
    def waits(self) -> bool:
        """Whether the claim is in the keeper's queue."""
        return self.place > 0 and not self.token


class LockBroker:
    """Holds the lock claims of this gateway's clients in one namespace, and sends them to the keeper.

    `idle` is called when no client needs this broker any more.
    """

    def __init__(self, dispatcher: Dispatcher, table: str, clock: Clock, idle: Callable[[LockBroker], object]) -> None:
        self._dispatcher = dispatcher
        self.table = table
        self._clock = clock
        self._idle = idle
        self._gateway = secrets.token_hex(8)
        self._numbers = count(1)
        self._claims: dict[str, ClientClaim] = {}
        self._keeper = ""
        self._newest_grant = 0
        self._must_notify_waiting = True  # the keeper does not know the waiting claims
        self._sent_all_ms = 0  # when the keeper was last sent all claims
        self._checked_clients_ms = 0  # when this last looked for clients that have gone
        self._is_listening = False

    def __len__(self) -> int:
        return len(self._claims)

    async def ask(self, deadline_ms: float, lock: str = "", *, read_write: bool = False, **fields: Any) -> LockAnswer:
        """Send a request to the keeper until it is answered. Retries are safe. Raises `RequestFailed` at the deadline,
        or at once for a refused request."""
        request = self._request(lock=lock, read_write=read_write, **fields)
        try:
            return await self._sent(request, deadline_ms)
        finally:
            if not self._claims and not self._is_listening:
                self._idle(self)

    async def acquire(
        self, client: LockClient, request: LockRequest, deadline_ms: float, wait_ms: int | None
    ) -> tuple[LockAnswer.Code.ValueType, ClientClaim]:
        """Acquire a lock. Returns DONE with a claim that has its token, or the reason why there is none. `wait_ms`
        None: wait as long as the client does."""
        claim_id = client.claim or secrets.token_hex(8)
        request.MergeFrom(self._request(session=client.session, claim=claim_id))
        request.acquire.waits = wait_ms != 0
        claim = self._claims.get(claim_id)
        if claim is None:
            claim = self._claims[claim_id] = ClientClaim(request, ClientPresence(self._clock, client.connection))
        elif _subject(claim.request) != _subject(request):
            return LockAnswer.CLAIMED, claim
        request.acquire.place = claim.place
        claim.token = 0  # a grant since the client's last request may have expired; the keeper's answer decides
        claim.presence.seen()
        if claim.outcome is not None:
            _settle(claim.outcome, LOST)  # the client has sent the request again: the new one gets the answer
            claim.may_be_confirmed = True  # by the earlier request, if the keeper has yet to answer that
        outcome = claim.outcome = asyncio.get_running_loop().create_future()
        keeps_place = False
        timer = None
        try:
            answer = await self._sent(request, deadline_ms)
            code = answer.code
            if code == LockAnswer.DONE:
                claim.settle(answer.token, answer.ttl_ms)
            elif code == LockAnswer.WAITS:
                claim.place = answer.place
                if client.park is not None:
                    client.park()
                self._listen()
                if wait_ms is not None:
                    timer = asyncio.get_running_loop().call_later(wait_ms / 1000, _settle, outcome, 0)
                began_ms = self._clock.monotonic_ms()
                result = await outcome
                if isinstance(result, Failure):
                    raise RequestFailed(result)
                code = _CODES.get(result, LockAnswer.DONE)
                if code == LockAnswer.DONE and self._clock.monotonic_ms() - began_ms >= PERMISSION_TTL_MS:
                    # The credential may have lost its permissions meanwhile. Then this request is refused.
                    await self.ask(self._clock.monotonic_ms() + LISTEN_MS, renew=LockRequest.Renew(others=[claim_id]))
                keeps_place = bool(client.claim) and code == LockAnswer.TAKEN
        except BaseException as error:
            if claim.outcome is outcome:
                self._end_failed_request(
                    client, claim_id, claim, has_broken_off=isinstance(error, asyncio.CancelledError)
                )
            raise
        finally:
            if timer is not None:
                timer.cancel()
        claim.may_be_confirmed |= code == LockAnswer.DONE
        if claim.outcome is outcome:
            claim.outcome = None
            claim.presence.seen()
            if code != LockAnswer.DONE and not keeps_place:
                self._give_up(claim_id, claim)
        self._listen()
        return code, claim

    def _end_failed_request(
        self, client: LockClient, claim_id: str, claim: ClientClaim, *, has_broken_off: bool
    ) -> None:
        """A client that has named its claim may retry the request, here or at another gateway."""
        claim.outcome = None
        claim.presence.seen()
        if not client.claim or (claim.token and not has_broken_off):
            self._give_up(claim_id, claim)
        elif has_broken_off and not claim.may_be_confirmed:
            claim.presence.expect_retry()
        self._listen()

    def forget(self, session: str, claim_id: str, lock: str, *, read_write: bool) -> None:
        """The client has released a lock."""
        if claim_id:
            self._claims.pop(claim_id, None)
            return
        for held_id, claim in list(self._claims.items()):
            request = claim.request
            if claim.token and (request.session, request.lock, request.read_write) == (session, lock, read_write):
                del self._claims[held_id]

    def keep(self, session: str, claim_id: str, lock: str, *, read_write: bool) -> None:
        """The client is there, and says that it holds this lock."""
        claim = self._claims.get(claim_id)
        if claim is None:
            request = self._request(lock=lock, read_write=read_write, session=session, claim=claim_id)
            claim = self._claims[claim_id] = ClientClaim(request, ClientPresence(self._clock, None))
            claim.token = 1  # any token: its value does not matter here
            self._listen()
        claim.may_be_confirmed = True
        claim.presence.seen()

    def lose(self, claim_ids: list[str]) -> None:
        """The keeper does not have these claims. Those with a lock have lost it. The keeper is notified again of
        clients that still wait here."""
        for claim_id in claim_ids:
            claim = self._claims.get(claim_id)
            if claim is None:
                continue
            if claim.token or (claim.waits and claim.outcome is None):
                del self._claims[claim_id]
            elif claim.waits:
                self._must_notify_waiting = True  # the keeper is notified again, with the place in the queue

    # --- requests

    def _request(self, **fields: Any) -> LockRequest:
        return LockRequest(gateway=self._gateway, number=next(self._numbers), **fields)

    async def _sent(self, request: LockRequest, deadline_ms: float) -> LockAnswer:
        reply = await reply_to(self._dispatcher, self.table, _operation(request), deadline_ms)
        return LockAnswer.FromString(reply.value)

    def _submit(self, request: LockRequest, done: Callable[[Reply | Failure], None]) -> None:
        """Send a request of the gateway itself, for no client."""
        call = NodeCall(_operation(request), self._clock.monotonic_ms() + LISTEN_MS, done)
        call.presented = ALL_ALLOWED
        self._dispatcher.submit((call,), self.table)

    def _give_up(self, claim_id: str, claim: ClientClaim) -> None:
        """Forget a claim, and notify the keeper. If this message is lost, the next list of all claims corrects it."""
        if self._claims.get(claim_id) is claim:
            del self._claims[claim_id]
            request = claim.request
            given_up = self._request(
                lock=request.lock, read_write=request.read_write, claim=claim_id, give_up=LockRequest.GiveUp()
            )
            self._submit(given_up, lambda _: None)

    # --- listening

    def _listen(self) -> None:
        """Ask the keeper for news, unless such a request is open. Claims whose clients have gone are given up first."""
        if self._is_listening:
            return
        now_ms = self._clock.monotonic_ms()
        has_dropped = self._drop_absent_clients(now_ms)
        if not self._claims and not has_dropped:
            self._idle(self)
            return
        self._is_listening = True
        listen = LockRequest.Listen(keeper=self._keeper, heard=self._newest_grant)
        sends_all = has_dropped or self._must_notify_waiting or now_ms - self._sent_all_ms >= SEND_ALL_MS
        settled: set[str] = set()
        if sends_all:
            # The keeper may not know the other claims yet: their requests may arrive after this one.
            settled = {claim_id for claim_id, claim in self._claims.items() if claim.token or claim.place}
            waiting = list(self._waiting()) if self._must_notify_waiting else []
            listen.all = True
            listen.waiting.extend(waiting)
            listen.claims.extend(self._claims.keys() - {waiter.claim for waiter in waiting})
        request = self._request(listen=listen)

        def answered(reply: Reply | Failure) -> None:
            self._is_listening = False
            if isinstance(reply, Failure):
                self._missed(reply)
                return
            if sends_all:
                self._sent_all_ms = now_ms
                self._must_notify_waiting = False
            self._take(LockAnswer.FromString(reply.value), settled)
            self._listen()

        self._submit(request, answered)

    def _drop_absent_clients(self, now_ms: int) -> bool:
        """Forget the claims of clients that have gone. Returns whether there were any.

        The keeper learns of that from a list of all claims. Unlike a message that gives one up, a list that arrives
        late does not end a claim whose client has come back.
        """
        if now_ms - self._checked_clients_ms < LOOK_MS:
            return False
        self._checked_clients_ms = now_ms
        absent = [claim_id for claim_id, claim in self._claims.items() if claim.outcome is None and not claim.presence]
        for claim_id in absent:
            del self._claims[claim_id]
        return bool(absent)

    def _waiting(self) -> Iterator[LockRequest]:
        """The requests of the clients that wait here now."""
        for claim in self._claims.values():
            if claim.waits and claim.outcome is not None:
                claim.request.acquire.place = claim.place
                claim.request.acquire.waits = True
                yield claim.request

    def _missed(self, failure: Failure) -> None:
        if failure.code == KvCode.NO_TABLE:
            claims, self._claims = self._claims, {}
            for claim in claims.values():
                claim.settle(LOST)
        elif has_moved(failure):
            for claim in self._claims.values():
                if claim.waits and claim.outcome is not None and not claim.outcome.done():
                    claim.outcome.set_result(failure)
        asyncio.get_running_loop().call_later(MOVED_PAUSE_S if has_moved(failure) else PAUSE_S, self._listen)

    def _take(self, answer: LockAnswer, settled: set[str]) -> None:
        if answer.keeper != self._keeper:
            self._must_notify_waiting = self._must_notify_waiting or bool(self._keeper)
            self._keeper = answer.keeper
            self._newest_grant = 0
        for grant in answer.grants:
            self._newest_grant = max(self._newest_grant, grant.number)
            claim = self._claims.get(grant.claim)
            if claim is not None and not claim.token:
                claim.settle(grant.token or LOST, grant.ttl_ms)
        self.lose([claim_id for claim_id in answer.lost if claim_id in settled])


def has_moved(failure: Failure) -> bool:
    """Whether a request that a read-only table allows was refused because the namespace moves to another cluster."""
    return failure.code == KvCode.PRECONDITION_FAILED and not failure.mirrored


def _subject(request: LockRequest) -> tuple[str, str, bool]:
    """The session and the lock that a request is about."""
    return request.session, request.lock, request.read_write


def _settle(outcome: asyncio.Future[int | Failure], token: int) -> None:
    if not outcome.done():
        outcome.set_result(token)


def _operation(request: LockRequest) -> Operation:
    return Operation(kind=LOCK, key=LOCK_COUNTER_KEY, value=request.SerializeToString())
