"""Transactions, from the request to the reply.

A transaction without writing steps and without a request id reads the state after a read barrier that began after the
request had arrived, as STRONG reads do. It is logged only if a row has just expired (`read_txns.py` says why).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

from flotta_cluster.errors import InvalidArgument, PayloadTooLarge
from flotta_cluster.requests.queue_checks import only_consumes
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_consensus.api import Committed, Outcome, ReadOutcome, ReadReady, StateCorrupt
from flotta_native import RequestRules
from flotta_proto.flotta.storage_pb2 import Operation, Reply
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.api import FrozenView
from flotta_runtime.checks.requests import check_label, check_txn
from google.protobuf.message import DecodeError

from flotta_storage.core import keys
from flotta_storage.core.limits import Refusal, check_request_id
from flotta_storage.core.locking.key_locks import Footprint, footprint_of
from flotta_storage.replicas.read_gate import open_view
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import Admitted
from flotta_storage.requests.connection import Answer
from flotta_storage.requests.locked_requests import LockedRequests
from flotta_storage.requests.lost_rows import needs_lost_row
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.txns.read_txns import Overdue, read_txn
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome, owns_all
from flotta_storage.txns.txn_replies import txn_reply
from flotta_storage.waiting.parking import blocking_vote

ANSWER_BYTES: Final = 16 << 10
"""Bytes that a transaction takes of the budget for its reply, whose size is not known yet."""

REPLY_BATCH_BYTES: Final = 1 << 20
"""Replies to reading transactions are collected up to this size, and then sent."""

_ByShard = dict[tuple[int, int, int], tuple[Replica, list[Admitted]]]
"""Transactions by group, timeout and default TTL."""


class _AdmittedTxn(NamedTuple):
    """A transaction that has passed the checks at its leader."""

    replica: Replica
    has_entry: bool  # in the log
    default_ttl_ms: int  # of its table


class Transactions:
    """Handles the requests for transactions within one shard."""

    def __init__(self, shards: ShardAccess, locked: LockedRequests) -> None:
        self._shards = shards
        self._locked = locked

    def take(self, requests: Sequence[Operation], answer: Answer) -> None:
        """Propose or read the valid transactions, those of a shard with about the same deadline together, and answer
        all others."""
        shards = self._shards
        refused: list[Reply] = []
        writes: _ByShard = {}
        reads: _ByShard = {}
        for request in requests:
            size = len(request.key) + len(request.value) + ANSWER_BYTES
            checked = self._checked(request)
            if not isinstance(checked, Reply) and not shards.budget.take(size):
                checked = replies.rate_limited(request)
            if isinstance(checked, Reply):
                refused.append(checked)
                continue
            replica, has_entry, default_ttl_ms = checked
            by_shard = writes if has_entry else reads
            batch = (replica.group, shards.deadlines.bucket(request), default_ttl_ms)
            by_shard.setdefault(batch, (replica, []))[1].append((request, size))
        if refused:
            answer(refused, 0)
        for (_, timeout_ms, _), (replica, admitted) in reads.items():
            replica.reads += len(admitted)
            done = partial(self._read, replica, admitted, answer, timeout_ms)
            shards.groups.read_barrier_with(replica.group, done, timeout_ms)
        if writes:
            now_ms = shards.stamps.now_ms()
            for (_, timeout_ms, default_ttl_ms), (replica, admitted) in writes.items():
                self._propose(replica, admitted, answer, timeout_ms, now_ms, default_ttl_ms)

    def _propose(
        self,
        replica: Replica,
        admitted: Sequence[Admitted],
        answer: Answer,
        timeout_ms: int,
        now_ms: int,
        default_ttl_ms: int = 0,
    ) -> None:
        shards = self._shards
        stamp_ms = shards.stamps.of(replica, now_ms)
        payloads = [
            RequestRules.txn_entry(
                stamp_ms, request.epoch, request.key, request.request_id, request.value, default_ttl_ms
            )
            for request, _ in admitted
        ]
        done = partial(self._done, admitted, answer, replica, now_ms)
        shards.groups.propose_many_with(replica.group, payloads, done, timeout_ms)

    def _read(
        self, replica: Replica, admitted: Sequence[Admitted], answer: Answer, timeout_ms: int, outcome: ReadOutcome
    ) -> None:
        """Answer reading transactions from the present state, after their barrier. Replies can be long, so while too
        many wait to be sent, transactions are refused."""
        shards = self._shards
        if not isinstance(outcome, ReadReady):
            reply_batch = [replies.without_result(request, outcome, shards.hints) for request, _ in admitted]
            answer(reply_batch, sum(size for _, size in admitted))
            return
        now_ms = shards.stamps.now_ms()
        try:
            view = replica.machine.freeze_below(keys.DATA_END)
        except KeyError:  # the replica was removed meanwhile
            answer([replies.moved(request, shards.hints) for request, _ in admitted], sum(size for _, size in admitted))
            return
        reply_batch = list[Reply]()
        taken = 0
        batch_bytes = 0
        locked: list[tuple[Operation, int, Footprint]] = []
        overdue: list[Admitted] = []
        with closing(view):
            for request, size in admitted:
                try:
                    if shards.budget.full:
                        reply = replies.rate_limited(request)
                    elif (wanted := _if_locked(replica, request)) is not None:
                        locked.append((request, size, wanted))
                        continue
                    else:
                        reply = self._read_one(replica, view, request, now_ms)
                except StateCorrupt:
                    reply = replies.unreadable(request, replica)
                except Overdue:
                    overdue.append((request, size))
                    continue
                reply_batch.append(reply)
                taken, batch_bytes = taken + size, batch_bytes + len(reply.value)
                if batch_bytes >= REPLY_BATCH_BYTES:
                    answer(reply_batch, taken)
                    reply_batch = []
                    taken = 0
                    batch_bytes = 0
        if reply_batch:
            answer(reply_batch, taken)
        for request, size, wanted in locked:
            self._locked.park(replica, request, size, answer, wanted)
        if overdue:
            self._propose(replica, overdue, answer, timeout_ms, now_ms)

    def _read_one(self, replica: Replica, view: FrozenView, request: Operation, now_ms: int) -> Reply:
        shards = self._shards
        shard = open_view(replica, request.epoch)
        if shard is None or not shard.state.admits(request.epoch, request.key):
            return replies.moved(request, shards.hints)
        wall_ms = shards.stamps.of(replica, now_ms)
        outcome = read_txn(view, shard.state, Txn.FromString(request.value), shard.revision, shard.group_ms, wall_ms)
        return self._reply(request, outcome, now_ms, shard.group_ms)

    def _checked(self, request: Operation) -> Reply | _AdmittedTxn:
        """The replica that may do the transaction, and whether it needs an entry in the log; otherwise the reply that
        refuses it. Fields that this release does not know are removed from the request, so that none gets into the
        log."""
        admitted = self._shards.admit(request)
        if isinstance(admitted, Reply):
            return admitted
        replica, state, gate = admitted
        try:
            txn = Txn.FromString(request.value)
            effects = check_txn(txn, RequestLimits(gate.limits.value_bytes_max))
            check_label(request.kind, effects)
        except DecodeError:
            return replies.refused(request, Refusal("txn", "txn is malformed"))
        except (InvalidArgument, PayloadTooLarge) as error:
            return replies.refused(request, Refusal.of_error("txn", error))
        refusal = check_request_id(request.request_id)
        refusal = refusal or (gate.read_only if effects.writes else None)
        # The log decides about a transaction with a request id: it may have been done while the shard had all its keys.
        if refusal is None and not request.request_id and not owns_all(state, txn):
            return self._reply(request, TxnOutcome(TxnKind.SPREAD, 0), 0, 0)
        if refusal is not None:
            return replies.refused(request, refusal)
        if gate.no_space and effects.makes_rows and not only_consumes(txn):
            return replies.refused(request, gate.no_space)
        if feature := gate.missing_feature(txn, effects.version):
            return self._shards.refuse_feature(request, feature)
        if needs_lost_row(replica, txn):
            return replies.unreadable(request, replica)
        request.value = effects.serialised
        return _AdmittedTxn(replica, effects.writes or bool(request.request_id), gate.rule.default_ttl_ms)

    def _reply(self, request: Operation, outcome: TxnOutcome, now_ms: int, group_ms: int) -> Reply:
        """A gateway sends no epoch if its map is stale. It would add its old number of shards to a refusal of spread
        keys, and the SDK would not see that it has to commit across shards."""
        if outcome.kind is TxnKind.SPREAD and not request.epoch:
            return replies.moved(request, self._shards.hints)
        return txn_reply(request, outcome, self._shards.hints, now_ms, group_ms)

    def _done(
        self, proposed: Sequence[Admitted], answer: Answer, replica: Replica, now_ms: int, outcomes: list[Outcome]
    ) -> None:
        shards = self._shards
        group_ms = replica.machine.group_time_ms()
        answers = list[Reply]()
        taken = 0
        for (request, size), outcome in zip(proposed, outcomes, strict=True):
            if not isinstance(outcome, Committed):
                answers.append(replies.without_result(request, outcome, shards.hints))
            elif outcome.result.kind is TxnKind.LOCKED:
                wanted = footprint_of(Txn.FromString(request.value))
                self._locked.park(replica, request, size, answer, wanted, outcome.result.vote)
                continue
            else:
                answers.append(self._reply(request, outcome.result, now_ms, group_ms))
            taken += size
        if answers:
            answer(answers, taken)


def _if_locked(replica: Replica, request: Operation) -> Footprint | None:
    """The footprint of a transaction that has to wait for a lock."""
    wanted = footprint_of(Txn.FromString(request.value)) if replica.ledger().parts else None
    return wanted if wanted is not None and blocking_vote(replica, wanted) else None
