"""Reservations let a contended transaction go first: other writers of its keys wait until it has committed.

A reservation is a short lease in the leader's memory, and serves progress only. Every commit still checks its compares
and the locks, so one that expires or is lost in a failover costs only a retry. `waiting/parking.py` has the queue.

A write within one shard waits for reservations for at most 1 s, or three quarters of its timeout if that is less. Then
it goes ahead, and can cause a conflict for their holders. A commit across shards waits for its turn. Server-side
functions do not wait. Nor do reads, except that a STRONG get waits up to 250 ms for a holder's commit to take effect.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from flotta_cluster.hashing import table_of
from flotta_cluster.requests.txn_checks import HOLD_MS_MAX, RESERVE_MARGIN_MS
from flotta_consensus.api import Outcome
from flotta_proto.flotta.storage_pb2 import PREPARE, PREPARE_QUERIED, RESERVE, Operation, Reply

from flotta_storage.core.limits import Refusal
from flotta_storage.core.locking.key_locks import Footprint
from flotta_storage.cross_shard.contention import Contention
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import upkeep_stamp_ms
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES
from flotta_storage.requests.connection import NOT_CHARGED, Answer, Resubmit, is_disconnected
from flotta_storage.requests.locked_requests import LockedRequests
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.waiting.index_claims import claim_of
from flotta_storage.waiting.waiters import Blocked

QUEUED: Final = b"queued"
_PREPARES: Final = (PREPARE, PREPARE_QUERIED)


class Reservations:
    """Handles the reservations that let a contended transaction go first."""

    def __init__(self, shards: ShardAccess, locked: LockedRequests, resubmit: Resubmit) -> None:
        self._shards = shards
        self._locked = locked
        self._resubmit = resubmit
        self._parking = shards.parking
        self.contention = Contention()

    def divert(self, requests: Sequence[Operation], answer: Answer) -> Sequence[Operation]:
        """Take the writes that wait for a reservation, or end their own. Returns the other requests."""
        if not self._parking.reservations:
            return requests
        return [request for request in requests if request.kind == RESERVE or not self._diverts(request, answer)]

    def _diverts(self, request: Operation, answer: Answer) -> bool:
        shards = self._shards
        parking = self._parking
        replica = shards.replicas.of_shard(request.shard_id)
        if replica is None or not parking.has_reservations(replica):
            return False
        if (own := parking.reservation(replica, request.ticket)) is not None:
            own.until_ms = shards.groups.now_ms() + HOLD_MS_MAX
            self._resubmit([request], partial(self._release_and_answer, replica, request.ticket, answer))
            if request.kind not in _PREPARES and replica.holds.pause is None:  # otherwise, its rows are not logged yet
                parking.hand_over(replica, request.ticket)
            return True
        wanted = claim_of(request, replica)
        size = _size(request)
        if wanted is None or parking.is_full(replica) or not parking.is_reserved(replica, wanted):
            return False
        if is_admitted := shards.budget.take(size):
            self._locked.park(replica, request, size, answer, wanted)
        return is_admitted

    def _release_and_answer(
        self, replica: Replica, ticket: int, answer: Answer, answers: list[Reply], size: int
    ) -> None:
        self._parking.release(replica, ticket)
        answer(answers, size)

    def take(self, requests: Sequence[Operation], answer: Answer) -> None:
        for request in requests:
            admitted = self._shards.admit(request, has_key=False, any_epoch=True)
            if isinstance(admitted, Reply):
                answer([admitted], NOT_CHARGED)
                continue
            wanted = claim_of(request, admitted.replica)
            if wanted is None or not request.ticket or request.hold_ms > HOLD_MS_MAX:
                text = f"a reservation needs a txn, a ticket, and a hold_ms of at most {HOLD_MS_MAX}"
                answer([replies.refused(request, Refusal("ticket", text))], NOT_CHARGED)
            elif not request.hold_ms:
                self._release_and_answer(admitted.replica, request.ticket, answer, [replies.done(request)], NOT_CHARGED)
            elif self._shards.budget.take(_size(request)):
                self._reserve(admitted.replica, request, wanted, answer)
            else:
                answer([replies.rate_limited(request)], NOT_CHARGED)

    def _reserve(self, replica: Replica, request: Operation, wanted: Footprint, answer: Answer) -> None:
        """Writes that were proposed before the grant would beat the holder, so an empty entry flushes them. That is
        not needed if the keys come straight from another reservation."""
        shards = self._shards
        parking = self._parking
        ticket = request.ticket
        left_ms = shards.deadlines.of(request)
        until_ms = shards.groups.now_ms() + max(left_ms // 2, left_ms - RESERVE_MARGIN_MS)
        queued = QUEUED if parking.is_claimed(replica, wanted, ticket) else b""
        if queued:
            self.contention.add_queued(table_of(replica.shard_id), shards.groups.now_ms())

        def granted(blocked: Blocked | None, *, is_flushed: bool = False) -> None:
            own = parking.reservation(replica, ticket)
            if blocked is not None or own is None:
                answer([shards.locked(request, replica, blocked or Blocked())], _size(request))
            elif is_disconnected(answer):  # a dead gateway's reservations must not expire one after the other
                self._release_and_answer(replica, ticket, answer, [replies.locked(request)], _size(request))
            elif isinstance(refusal := shards.admit(request, has_key=False, any_epoch=True), Reply):
                self._release_and_answer(replica, ticket, answer, [refusal], _size(request))
            elif is_flushed or own.follows_reservation:
                answer([replies.done(request, queued)], _size(request))
            else:
                own.until_ms += HOLD_MS_MAX
                payload = expire_payload(upkeep_stamp_ms(shards.stamps.of, replica), 0)
                shards.groups.propose_many_with(replica.group, [payload], flushed, HOLD_MS_MAX)

        def flushed(_: list[Outcome]) -> None:
            if parking.reservation(replica, ticket) is None:
                granted(Blocked())
            else:  # a flushed prepare may have locked a key
                parking.reserve(replica, ticket, wanted, request.hold_ms, until_ms, partial(granted, is_flushed=True))

        parking.reserve(replica, ticket, wanted, request.hold_ms, until_ms, granted)


def _size(request: Operation) -> int:
    query_bytes = sum(query.ByteSize() for query in request.queries)
    return len(request.key) + len(request.value) + query_bytes + OVERHEAD_BYTES
