"""The keeper of a namespace's locks: the leader of its shard. It logs each lock, and who has it. Locks in use are in
its memory, with the claims that wait for them. Any other lock is read from its row when a request needs it.

The changes of requests that arrive together become one `kv.txn`, or several if there are more than `ROWS_A_TXN` rows.
So the first part of these changes can be committed without the rest. The requests are answered when all of them are
committed. If nothing changes, they are answered after a read barrier. A `listen` may be answered at once, since it
reports earlier changes.

Each entry names the one before it, so all entries after a failed one fail, too. Then this keeper ends. The next one
logs a first entry, which comes after all that may still be in the log, and then reads the held locks from their rows.

Invariants: no change is reported before it is durable. After a failed entry or read barrier, the keeper refuses all
later requests. Once the table has moved to another cluster, the keeper neither renews a lock nor logs a change. The
rows of the holders stay, so the keeper of the other cluster waits until their leases have run out.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from flotta_cluster.hashing import table_of
from flotta_cluster.tables import namespace_rows
from flotta_consensus.api import Committed, Outcome, ReadOutcome, ReadReady, Rejected, StateCorrupt, Unknown
from flotta_native import RequestRules
from flotta_proto.flotta.locks_pb2 import LockAnswer, LockRequest
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_proto.flotta.txn_pb2 import CommitResponse, Compare, DeleteStep, PutStep, Step, Txn

from flotta_storage.core import keys
from flotta_storage.core.rows import value_of
from flotta_storage.locks.held_locks import HeldLock, held_locks
from flotta_storage.locks.lock_gateways import LOADED, LockGateway, LockGateways
from flotta_storage.locks.lock_table import Claim, LockTable, Name, in_chunks
from flotta_storage.locks.released_claims import ReleasedClaims, ttl_ms_of
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.connection import Answer
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.txns.txn_command import TxnKind
from flotta_storage.views.view_requests import Timer

LOG_MS: Final = 5_000
LISTEN_MS: Final = 1_000
LOOK_MS: Final = 1_000  # how often a keeper with claims checks that it still leads, and that its gateways are alive
ROWS_A_TXN: Final = 2_000
SHOWN_MAX: Final = 100  # holders that the description of a lock names
_OVER: Final = "another leader manages the locks now"


@dataclass(slots=True, eq=False)
class OpenLockRequest:
    """An unanswered lock request, the bytes that it took of the budget, and where its reply goes."""

    request: Operation
    size: int
    to: Answer
    is_answered: bool = False

    def answer(self, reply: Reply) -> None:
        """Later replies are ignored."""
        if not self.is_answered:
            self.is_answered = True
            self.to([reply], self.size)


@dataclass(slots=True)
class _Batch:
    """Requests that are handled together. Batches are answered in the order of the log. `entry`: the number of the
    batch's last entry. A batch without changes has the number of the last entry before it."""

    entry: int = 0
    keys: Collection[bytes] = ()  # of the rows that it changes
    answers: list[tuple[OpenLockRequest, LockAnswer]] = field(default_factory=list)
    granted: list[Claim] = field(default_factory=list)
    refused: list[tuple[LockGateway, str]] = field(default_factory=list)  # claims that get no lock
    is_done: bool = False


class LockKeeper:
    """Serves the lock requests of one namespace, at the leader of its shard.

    `over` is called once, when this keeper has ended.
    """

    def __init__(self, shards: ShardAccess, replica: Replica, later: Timer, over: Callable[[LockKeeper], None]) -> None:
        self._shards = shards
        self._replica = replica
        self._later = later
        self._over = over
        self._name = secrets.token_hex(8)
        self._promoted_ms = replica.promoted_ms()
        self._entries = 0
        self._table = LockTable(self._row)
        self._released = ReleasedClaims(self._row)
        self._gateways = LockGateways()
        # By gateway: when its request is answered at the latest, and the request.
        self._listening: dict[LockGateway, tuple[int, OpenLockRequest]] = {}
        self._batches: deque[_Batch] = deque()
        # Requests before the rows are read; None: they are.
        self._early: list[tuple[OpenLockRequest, LockRequest]] | None = []
        self._wakes_ms = 0  # when the next check is due; 0: none is planned
        self.is_over = False
        self._begin()

    # --- how it begins and ends

    def _begin(self) -> None:
        """Log a first entry. Once it is applied, so is everything that other keepers have logged, and none of their
        later entries can take effect."""
        txn = Txn(success=[self._next_mark()])
        self._propose([txn], self._opened)

    def _opened(self, outcomes: Sequence[Outcome]) -> None:
        if not _all_succeeded(outcomes):
            self._fail([caller for caller, _ in self._early or ()], outcomes)
            return
        low, high = (keys.data_key(bound) for bound in namespace_rows.HELD_BOUNDS)
        try:
            rows = self._replica.machine.view().scan(low, high)
            held = [(key[len(keys.DATA_PREFIX) :], value_of(raw)) for key, raw in rows]
        except StateCorrupt:
            self._fail([caller for caller, _ in self._early or ()], ())
            return
        now_ms = self._shards.groups.now_ms()
        self._table.load(held, now_ms)
        loaded = self._gateways.heard(LOADED, now_ms)
        for claim_id in self._table.claims:
            self._gateways.named(loaded, claim_id, 0)
        early, self._early = self._early or [], None
        self.take(early)

    def close(self) -> None:
        """End this keeper. Gateways that listen turn to the next one."""
        if self.is_over:
            return
        self.is_over = True
        for _, caller in self._listening.values():
            caller.answer(replies.unavailable(caller.request, _OVER))
        self._listening.clear()
        self._over(self)

    def _fail(self, callers: Sequence[OpenLockRequest], outcomes: Sequence[Outcome | ReadOutcome]) -> None:
        failure = next((outcome for outcome in outcomes if isinstance(outcome, Rejected | Unknown)), None)
        for caller in callers:
            if failure is not None:
                caller.answer(replies.without_result(caller.request, failure, self._shards.hints))
            else:
                caller.answer(replies.unavailable(caller.request, _OVER))
        self.close()

    def _cannot_read(self, requests: Sequence[OpenLockRequest] = ()) -> None:
        """The rows of the locks are corrupt here, so another node should lead. Refuse all open requests; gateways send
        them again. `requests`: of the batch that has found the corruption."""
        waiting = [caller for batch in self._batches for caller, _ in batch.answers]
        self._batches.clear()
        self._fail([*waiting, *requests], ())

    @property
    def table_id(self) -> str:
        return table_of(self._replica.shard_id)

    def held_locks(self) -> list[HeldLock]:
        """The locks that have been held for long while others want them."""
        claims = self._table.claims
        return held_locks(claims.values(), *self._times()) if claims else []

    # --- requests

    def take(self, requests: Sequence[tuple[OpenLockRequest, LockRequest]]) -> None:
        if self.is_over or self._has_left():
            self._fail([caller for caller, _ in requests], ())
            return
        if self._early is not None:
            self._early += requests
            return
        now_ms, time_ms = self._times()
        batch = _Batch()
        try:
            for caller, request in requests:
                gateway = self._gateways.heard(request.gateway, now_ms)
                if request.WhichOneof("what") == "listen":
                    self._listen(caller, request, gateway, batch)
                else:
                    batch.answers.append((caller, self._do(request, gateway, now_ms, time_ms)))
        except StateCorrupt:
            self._cannot_read([caller for caller, _ in requests])
            return
        self._log(batch)

    def _times(self) -> tuple[int, int]:
        """The monotonic time of this node, and the shard's time."""
        return self._shards.groups.now_ms(), self._shards.stamps.of(self._replica)

    def _do(self, request: LockRequest, gateway: LockGateway, now_ms: int, time_ms: int) -> LockAnswer:
        table = self._table
        name = Name(request.lock, request.read_write)
        what = request.WhichOneof("what")
        claim_id = request.claim
        if what == "create":
            return LockAnswer(ttl_ms=table.create(name, request.create.ttl_ms).ttl_ms)
        if what == "renew":
            renew = request.renew
            lost = [claim_id for claim_id in renew.claims if not table.renew(claim_id, now_ms)]
            lost += [claim_id for claim_id in renew.others if not table.holds(claim_id)]
            for renewed_id in {*renew.claims, *renew.others}.difference(lost):
                self._gateways.named(gateway, renewed_id, request.number)
            return LockAnswer(lost=lost)
        if what == "give_up":
            if not gateway.has_named_after(claim_id, request.number) and self._gateways.given_up(gateway, claim_id):
                self._drop([claim_id], now_ms, time_ms)
            return LockAnswer()
        if what == "acquire":
            return self._acquire(request, gateway, now_ms, time_ms)
        if what == "release" and claim_id:
            table.changes.update(self._released.add(request))
        lock = table.find(name)
        if lock is None:
            is_retry = what == "release" and table.was_released(name, request.release.id)  # of a retired lock
            return LockAnswer(code=LockAnswer.DONE if is_retry else LockAnswer.NO_LOCK)
        if what == "release":
            return LockAnswer(code=table.release(lock, claim_id, request.session, request.release.id, now_ms, time_ms))
        if what == "force":
            return LockAnswer(holders=table.force(lock, request.force.id, now_ms, time_ms))
        return LockAnswer(
            ttl_ms=lock.ttl_ms,
            token=lock.token,
            holders=len(lock.holders),
            waiting=len(lock.waiting),
            sessions=[claim.session for claim in islice(lock.holders.values(), SHOWN_MAX)],
        )

    def _acquire(self, request: LockRequest, gateway: LockGateway, now_ms: int, time_ms: int) -> LockAnswer:
        if self._released.has(request):
            return LockAnswer(code=LockAnswer.RELEASED)
        wanted = request.acquire
        name = Name(request.lock, request.read_write)
        lock = self._table.find_or_open(name) if wanted.transient else self._table.find(name)
        if lock is None:
            return LockAnswer(code=LockAnswer.NO_LOCK)
        code, claim = self._table.acquire(
            *(lock, request.claim, request.session, now_ms, time_ms),
            reads=wanted.reads,
            waits=wanted.waits,
            place=wanted.place,
            ttl_ms=wanted.ttl_ms,
        )
        if claim is None:
            return LockAnswer(code=code)
        self._gateways.named(gateway, claim.claim_id, request.number)
        return LockAnswer(code=code, token=claim.token, place=claim.place, ttl_ms=claim.ttl_ms)

    def _drop(self, claim_ids: Sequence[str], now_ms: int, time_ms: int) -> None:
        for claim_id in claim_ids:
            claim = self._table.claims.get(claim_id)
            if claim is not None:
                self._table.drop(claim, now_ms, time_ms)

    # --- what gateways hear

    def _listen(self, caller: OpenLockRequest, request: LockRequest, gateway: LockGateway, batch: _Batch) -> None:
        listen = request.listen
        table = self._table
        (now_ms, time_ms) = self._times()
        lost: list[str] = []
        if listen.keeper == self._name:
            gateway.has_heard(listen.heard)
        elif not listen.all:
            # The gateway learns who the keeper is, and then names all of its claims.
            self._reply_with_grants(caller, gateway)
            return
        if listen.all:
            named = {*listen.claims, *(waiter.claim for waiter in listen.waiting)}
            self._drop(self._gateways.left_out(gateway, named, request.number), now_ms, time_ms)
            for claim_id in listen.claims:
                if claim_id in table.claims:
                    self._gateways.named(gateway, claim_id, request.number)
                else:
                    lost.append(claim_id)
            for waiting_claim in listen.waiting:
                self._wait_again(waiting_claim, gateway, batch, now_ms, time_ms)
        before = self._listening.pop(gateway, None)
        if before is not None:
            self._reply_with_grants(before[1], gateway)
        if lost:  # answered once it is durable, like all else
            batch.answers.append((caller, LockAnswer(keeper=self._name, lost=lost)))
        elif gateway.grants:
            self._reply_with_grants(caller, gateway)
        else:
            # Well before the gateway asks again.
            self._listening[gateway] = (now_ms + min(LISTEN_MS, caller.request.deadline_ms // 2 or LISTEN_MS), caller)

    def _wait_again(self, request: LockRequest, gateway: LockGateway, batch: _Batch, now_ms: int, time_ms: int) -> None:
        """Renew a claim that has waited at another leader, or that has its lock and was not notified."""
        code = self._acquire(request, gateway, now_ms, time_ms).code
        if code == LockAnswer.DONE:
            batch.granted.append(self._table.claims[request.claim])
        elif code != LockAnswer.WAITS:
            batch.refused.append((gateway, request.claim))

    def _reply_with_grants(self, caller: OpenLockRequest, gateway: LockGateway) -> None:
        answer = LockAnswer(keeper=self._name, grants=gateway.grants)
        caller.answer(replies.done(caller.request, answer.SerializeToString()))

    # --- the log

    def _log(self, batch: _Batch) -> None:
        """Log the changes of a batch; its answers follow once they are durable."""
        table = self._table
        changes, table.changes = table.changes, {}
        batch.granted += table.granted
        table.granted = []
        if table.ended:
            self._gateways.forget(table.ended)
            table.ended = []
        if changes:
            batch.keys = changes.keys()
            self._batches.append(batch)
            txns = [self._txn(rows) for rows in in_chunks(changes, ROWS_A_TXN)]
            batch.entry = self._entries
            self._propose(txns, lambda outcomes: self._settle(batch, outcomes))
        elif batch.answers or batch.granted or batch.refused:
            batch.entry = self._entries
            self._batches.append(batch)
            self._shards.groups.read_barrier_with(
                self._replica.group, lambda outcome: self._settle(batch, [outcome]), LOG_MS
            )
        self._plan_check()

    def _txn(self, rows: Sequence[tuple[bytes, bytes | None]]) -> Txn:
        before = Compare(key=namespace_rows.LOCK_COUNTER_KEY, target=Compare.VALUE, value=self._mark())
        steps = [_step_of(key, value) for key, value in rows]
        return Txn(compares=[before], success=[self._next_mark(), *steps])

    def _next_mark(self) -> Step:
        self._entries += 1
        return Step(put=PutStep(key=namespace_rows.LOCK_COUNTER_KEY, value=self._mark()))

    def _mark(self) -> bytes:
        """The value that the last entry leaves in the keeper's row."""
        return f"{self._name}/{self._entries}".encode()

    def _propose(self, txns: Sequence[Txn], done: Callable[[list[Outcome]], None]) -> None:
        replica = self._replica
        state = self._replica.state()
        epoch = state.epoch if state is not None else 0
        stamp_ms = self._shards.stamps.of(replica)
        payloads = [
            RequestRules.txn_entry(stamp_ms, epoch, namespace_rows.LOCK_COUNTER_KEY, "", txn.SerializeToString(), 0)
            for txn in txns
        ]
        self._shards.groups.propose_many_with(replica.group, payloads, done, LOG_MS)

    def _settle(self, batch: _Batch, outcomes: Sequence[Outcome | ReadOutcome]) -> None:
        if _all_succeeded(outcomes):
            batch.is_done = True
        else:
            self._give_up(batch, outcomes)
        self._answer_batches()

    def _answer_batches(self) -> None:
        """Answer batches, up to the first one that is not durable."""
        while self._batches and self._batches[0].is_done:
            batch = self._batches[0]
            try:
                applied = self._applied()
            except StateCorrupt:
                self._cannot_read()
                return
            if applied < batch.entry:
                self._give_up(batch, ())
                continue
            self._batches.popleft()
            self._released.note_stored(batch.keys)
            for caller, answer in batch.answers:
                caller.answer(replies.done(caller.request, answer.SerializeToString()))
            self._deliver_outcomes(batch)

    def _applied(self) -> int:
        """The number of this keeper's last entry in the rows, which has all earlier ones before it. 0: another keeper
        has taken over since."""
        name, _, entry = (self._row(namespace_rows.LOCK_COUNTER_KEY) or b"").decode().partition("/")
        return int(entry) if name == self._name else 0

    def _row(self, key: bytes) -> bytes | None:
        row = self._replica.machine.view().get(keys.data_key(key))
        return None if row is None else value_of(row)

    def _give_up(self, batch: _Batch, outcomes: Sequence[Outcome | ReadOutcome]) -> None:
        self._batches.remove(batch)
        self._fail([caller for caller, _ in batch.answers], outcomes)

    def _deliver_outcomes(self, batch: _Batch) -> None:
        to_notify: dict[LockGateway, None] = {}
        for claim in batch.granted:
            for gateway in self._gateways.of(claim.claim_id):
                self._gateways.queue_grant(gateway, claim.claim_id, claim.token, claim.ttl_ms)
                to_notify[gateway] = None
        for gateway, claim_id in batch.refused:
            self._gateways.queue_grant(gateway, claim_id, 0, 0)
            to_notify[gateway] = None
        for gateway in to_notify:
            listening = self._listening.pop(gateway, None)
            if listening is not None:
                self._reply_with_grants(listening[1], gateway)

    # --- time

    def _plan_check(self) -> None:
        """Plan the next check for the time when something is due."""
        if self.is_over:
            return
        now_ms = self._shards.groups.now_ms()
        table = self._table
        due = [next_ms] if (next_ms := table.next_ms()) is not None else []
        due += [until_ms for until_ms, _ in self._listening.values()]
        if table.claims:
            due.append(now_ms + LOOK_MS)
        at_ms = max(min(due, default=0), now_ms + 1)
        if due and (not self._wakes_ms or at_ms < self._wakes_ms):
            self._wakes_ms = at_ms
            self._later((at_ms - now_ms) / 1000, lambda: self._check(at_ms))

    def _has_left(self) -> bool:
        """Whether the locks are in another cluster, or have been there since this keeper read their rows."""
        replica = self._replica
        rule = self._shards.hints.rules.get(table_of(replica.shard_id))
        return replica.promoted_ms() != self._promoted_ms or (rule is not None and (rule.moved or rule.mirror_copy > 0))

    def _check(self, at_ms: int) -> None:
        if self.is_over or at_ms != self._wakes_ms:
            return  # an earlier check was planned since
        self._wakes_ms = 0
        if not self._shards.groups.is_leader(self._replica.group) or self._has_left():
            self.close()
            return
        now_ms, time_ms = self._times()
        for gateway, (until_ms, caller) in list(self._listening.items()):
            if now_ms >= until_ms:
                del self._listening[gateway]
                self._reply_with_grants(caller, gateway)
        try:
            self._drop(self._gateways.silent(now_ms), now_ms, time_ms)
            self._table.expire(now_ms, time_ms)
            if not self._batches and not self._table.changes:
                self._table.trim()
        except StateCorrupt:
            self._cannot_read()
            return
        self._log(_Batch())


def _step_of(key: bytes, value: bytes | None) -> Step:
    if value is None:
        return Step(delete=DeleteStep(key=key))
    return Step(put=PutStep(key=key, value=value, ttl_ms=ttl_ms_of(key)))


def _all_succeeded(outcomes: Sequence[Outcome | ReadOutcome]) -> bool:
    """Whether all entries were committed and did what they should, and all read barriers are done."""
    return all(
        outcome.result.kind is TxnKind.DONE and CommitResponse.FromString(outcome.result.encoded).succeeded
        if isinstance(outcome, Committed)
        else isinstance(outcome, ReadReady)
        for outcome in outcomes
    )
