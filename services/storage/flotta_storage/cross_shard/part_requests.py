"""Prepares, decides and finishes, from the request to the reply. Those of simple parts mostly take their shard's lane
instead (`serving/fast_path_lanes.py`), so a new check here must also close that, in `core/write_gate.py`.

Invariant: only the log gives a verdict on a decide, because the request may repeat one that has committed. A leader
that cannot take a decide logs it as declined, or answers `locked`, which says nothing about its duplicates.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache, partial
from typing import Final, NamedTuple

from flotta_cluster.errors import InvalidArgument, PayloadTooLarge
from flotta_cluster.features import Feature
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.requests.txn_checks import KEYED_ANSWER_BYTES_MAX
from flotta_consensus.api import Committed, Outcome
from flotta_native import RequestRules
from flotta_proto.flotta.cross_shard_pb2 import Decide, Finish, Prepare, Verdict
from flotta_proto.flotta.storage_pb2 import (
    DECIDE,
    DECIDE_KEYED,
    DECIDE_QUERIED,
    FINISH,
    PREPARE,
    PREPARE_QUERIED,
    RENEW_PART,
    Operation,
    Reply,
)
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.checks.requests import CheckedTxn, check_part
from google.protobuf.message import DecodeError

from flotta_storage.core.ledger import ATTEMPT_ID_BYTES
from flotta_storage.core.limits import Refusal, check_compares, check_step
from flotta_storage.core.locking.key_locks import Footprint, footprint_of
from flotta_storage.core.write_gate import WriteGate
from flotta_storage.cross_shard.home_commands import decide_payloads
from flotta_storage.cross_shard.part_commands import PARTS_MAX, finish_payload, prepare_payloads
from flotta_storage.cross_shard.rivals import WAIT_MS, wait_for_younger
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import StampSource, upkeep_stamp_ms
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES
from flotta_storage.requests.connection import Answer
from flotta_storage.requests.lost_rows import needs_lost_row
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome
from flotta_storage.txns.txn_replies import txn_reply
from flotta_storage.waiting.index_claims import with_entries
from flotta_storage.waiting.waiters import Blocked

_MESSAGES: Final[dict[int, type[Prepare | Decide | Finish]]] = {
    PREPARE: Prepare,
    DECIDE: Decide,
    DECIDE_KEYED: Decide,
    PREPARE_QUERIED: Prepare,
    DECIDE_QUERIED: Decide,
    FINISH: Finish,
}
_STATUS_BYTES_MAX: Final = 64 << 10


class _Entry(NamedTuple):
    """A step of a two-phase commit that is about to be proposed."""

    request: Operation
    payload: bytes
    declined: Verdict | None = None  # what to add to a STALE verdict
    may_wait: bool = False  # at a lock (`rivals.py`)

    @property
    def size(self) -> int:
        return len(self.payload) + OVERHEAD_BYTES


class PartRequests:
    """Handles the prepare, decide and finish requests of transactions across shards."""

    def __init__(self, shards: ShardAccess) -> None:
        self._shards = shards

    def take(self, requests: Sequence[Operation], answer: Answer, *, has_waited: bool = False) -> None:
        """Propose the entries of each shard together, in the order in which they came."""
        shards = self._shards
        at_once = list[Reply]()
        by_shard: dict[Replica, list[_Entry]] = {}
        gates: dict[Replica, WriteGate] = {}
        stamp_of = cache(shards.stamps.of)
        for request in requests:
            admitted = shards.admit(request, has_key=False, any_epoch=True, gates=gates)
            if isinstance(admitted, Reply):
                at_once.append(admitted)
                continue
            replica, _, gate = admitted
            entry = self._entry(request, replica, gate, stamp_of, has_waited=has_waited)
            if isinstance(entry, Reply):
                at_once.append(entry)
            elif shards.budget.take(entry.size):
                by_shard.setdefault(replica, []).append(entry)
            else:
                at_once.append(replies.rate_limited(request))
        if at_once:
            answer(at_once, 0)
        for replica, entries in by_shard.items():
            timeout_ms = max(shards.deadlines.bucket(entry.request) for entry in entries)
            done = partial(self._done, replica, entries, answer)
            shards.groups.propose_many_with(replica.group, [entry.payload for entry in entries], done, timeout_ms)

    def _entry(
        self, request: Operation, replica: Replica, gate: WriteGate, stamp_of: StampSource, *, has_waited: bool
    ) -> _Entry | Reply:
        if request.kind == RENEW_PART:
            return self._renew(request, replica)
        try:
            asked = _MESSAGES[request.kind].FromString(request.value)
        except DecodeError:
            return replies.refused(request, Refusal("value", "the part of the transaction is malformed"))
        asked.DiscardUnknownFields()
        if isinstance(asked, Finish):
            return _Entry(request, finish_payload(upkeep_stamp_ms(stamp_of, replica), asked.SerializeToString()))
        if refusal := _malformed(request, asked):
            return replies.refused(request, refusal)
        checked = self._check_part(request, replica, gate, asked)
        declined = _refusal(checked) if isinstance(checked, Reply) else None
        if declined is None and gate.is_held and not self._passes_holds(request, replica):
            declined = Verdict(kind=Verdict.STALE, is_held=True)
        if isinstance(asked, Decide) and not gate.knows(Feature.BOUNDED_ADDS):
            asked.ClearField("refusal")  # the request ends as a conflict
        version = _version_of(asked, 1 if isinstance(checked, Reply) else checked.version)
        parking = self._shards.parking
        may_yield = declined is None and not has_waited and parking.has_claims(replica)
        yields = may_yield and parking.is_claimed(replica, _claim_of(asked, replica), request.ticket)
        if isinstance(asked, Decide):
            if asked.attempt.home_group != replica.group:  # the home has merged, and a later shard has its name
                return replies.moved(request, self._shards.hints)
            if yields and not asked.has_conflict:
                return replies.locked(request)
            asked.is_declined = declined is not None
            if asked.is_declined:
                asked.ClearField("txn")  # it may have steps that a replica does not know
            stamp_ms = stamp_of(replica) if asked.request_id else upkeep_stamp_ms(stamp_of, replica)
            may_wait = bool(asked.queries and asked.votes) and not has_waited
            return _Entry(request, decide_payloads[version](stamp_ms, _for_log(asked, gate)), declined, may_wait)
        if asked.group != replica.group:
            declined = Verdict(kind=Verdict.STALE)
        elif yields:
            declined = Verdict(kind=Verdict.STALE, is_locked=True)
        if declined is not None:
            return replies.done(request, declined.SerializeToString())
        stamp_ms = stamp_of(replica) if asked.txn.success else upkeep_stamp_ms(stamp_of, replica)
        return _Entry(request, prepare_payloads[version](stamp_ms, _for_log(asked, gate)))

    def _check_part(
        self, request: Operation, replica: Replica, gate: WriteGate, asked: Prepare | Decide
    ) -> CheckedTxn | Reply:
        """A refusal if the shard takes no part in the attempt. Gateways end an attempt with an empty `txn`."""
        try:
            effects = check_part(asked.txn, RequestLimits(gate.limits.value_bytes_max), has_queries=bool(asked.queries))
        except (InvalidArgument, PayloadTooLarge) as error:
            return replies.refused(request, Refusal.of_error("txn", error))
        if asked.queries and (refusal := check_compares(request.kind, asked.SerializeToString())):
            return replies.refused(request, refusal)
        # A queried table may decide without being written. Once it moves, the new cluster would lack the request id.
        would_lose_id = gate.rule.moved and isinstance(asked, Decide) and bool(asked.queries and asked.request_id)
        if gate.read_only is not None and (effects.writes or gate.rule.is_copying or would_lose_id):
            return replies.refused(request, gate.read_only)
        if gate.no_space is not None and effects.makes_rows:
            return replies.refused(request, gate.no_space)
        if feature := gate.missing_feature(asked.txn, effects.version):
            return self._shards.refuse_feature(request, feature)
        if needs_lost_row(replica, asked.txn):
            return replies.unreadable(request, replica)
        return effects

    def _passes_holds(self, request: Operation, replica: Replica) -> bool:
        if not request.waited_ms or self._shards.hints.is_sealing(replica.group):
            return False
        return replica.holds.yields_to(request.waited_ms, self._shards.groups.now_ms())

    def _renew(self, request: Operation, replica: Replica) -> Reply:
        """Postpone the recovery of a part, whose prepare may not be applied yet."""
        if len(request.value) != ATTEMPT_ID_BYTES:
            return replies.refused(request, Refusal("value", f"an attempt id has {ATTEMPT_ID_BYTES} bytes"))
        renewed = replica.renewed_ms
        extra_ms = min(request.ttl_ms, self._shards.deadlines.longest_ms)
        renewed[request.value] = self._shards.groups.now_ms() + extra_ms
        if len(renewed) > PARTS_MAX:
            del renewed[next(iter(renewed))]
        return replies.done(request, b"")

    def _done(self, replica: Replica, entries: Sequence[_Entry], answer: Answer, outcomes: list[Outcome]) -> None:
        hints = self._shards.hints
        now_ms = self._shards.stamps.now_ms()
        answers = []
        size = 0
        for entry, outcome in zip(entries, outcomes, strict=True):
            request = entry.request
            declined = entry.declined
            if entry.may_wait and _has_met_lock(outcome):
                self._wait_at_lock(replica, entry, answer)
                continue
            size += entry.size
            if not isinstance(outcome, Committed):
                answers.append(replies.without_result(request, outcome, hints))
            elif isinstance(result := outcome.result, TxnOutcome):
                answers.append(txn_reply(request, result, hints, now_ms, replica.machine.group_time_ms()))
            else:
                value = b"" if result is None else result.SerializeToString()
                if declined is not None and result.kind == Verdict.STALE:
                    value += declined.SerializeToString()
                answers.append(replies.done(request, value, time_ms=now_ms))
        if answers:
            answer(answers, size)

    def _wait_at_lock(self, replica: Replica, entry: _Entry, answer: Answer) -> None:
        """Propose a decide once more if only younger attempts were in its way. It is ahead of their reservations."""
        shards = self._shards
        request = entry.request
        asked = Decide.FromString(request.value)
        footprint = footprint_of(asked.txn)._replace(queries=asked.queries)
        wanted = with_entries(footprint, asked.txn, replica)
        until_ms = min(shards.groups.now_ms() + WAIT_MS, shards.wait_until_ms(request))

        def done(blocked: Blocked | None) -> None:
            if blocked is None:
                shards.budget.answered(1, entry.size)
                self.take([request], answer, has_waited=True)
            else:
                answer([replies.locked(request)], entry.size)

        wait_for_younger(shards.parking, replica, asked.attempt.id, wanted, until_ms, done)


def _has_met_lock(outcome: Outcome) -> bool:
    result = outcome.result if isinstance(outcome, Committed) else None
    return isinstance(result, TxnOutcome) and result.kind is TxnKind.LOCKED


def _for_log(asked: Prepare | Decide, gate: WriteGate) -> bytes:
    return RequestRules.resolve_part(asked.SerializeToString(), gate.rule.default_ttl_ms)


def _version_of(asked: Prepare | Decide, txn_version: int) -> int:
    if txn_version == 3 or (isinstance(asked, Decide) and asked.refusal):
        return 5
    if txn_version == 2 or (isinstance(asked, Prepare) and asked.queries):
        return 4
    return 3 if asked.queries else 2


def _claim_of(asked: Prepare | Decide, replica: Replica) -> Footprint:
    """The queries of a decide lock nothing, so they delay no waiting write."""
    footprint = footprint_of(asked.txn)._replace(queries=asked.queries)
    claim = with_entries(footprint, asked.txn, replica)
    return claim if isinstance(asked, Prepare) else claim._replace(queries=())


def _refusal(reply: Reply) -> Verdict:
    status = Status(
        code=reply.code,
        message=reply.message,
        retry_after_ms=reply.retry_after_ms,
        duplicate_index=reply.duplicate_index,
        info=reply.info if reply.HasField("info") else None,
    )
    return Verdict(kind=Verdict.STALE, refusal=status)


def _is_status(encoded: bytes) -> bool:
    try:
        Status.FromString(encoded)
    except DecodeError:
        return False
    return len(encoded) <= _STATUS_BYTES_MAX


def _malformed(request: Operation, asked: Prepare | Decide) -> Refusal | None:
    """Refuse fields with which the entry could not be applied."""
    if refusal := check_step(request.kind, asked.SerializeToString()):
        return refusal
    if isinstance(asked, Prepare):
        return None
    if asked.refusal and not (asked.has_conflict and _is_status(asked.refusal)):
        return Refusal(
            "refusal", f"refusal needs has_conflict, and must be a Status of at most {_STATUS_BYTES_MAX} bytes"
        )
    has_right_kind = request.kind == DECIDE_QUERIED or asked.is_keyed == (request.kind == DECIDE_KEYED)
    if not has_right_kind or len(asked.answer) > KEYED_ANSWER_BYTES_MAX * asked.is_keyed:
        return Refusal(
            "answer", f"only a DECIDE_KEYED has is_keyed, and up to {KEYED_ANSWER_BYTES_MAX} bytes of answer"
        )
    return None
