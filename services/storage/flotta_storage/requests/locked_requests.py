"""Requests that wait for a lock or a reservation, and are then routed again."""

from __future__ import annotations

from flotta_proto.flotta.storage_pb2 import Operation

from flotta_storage.core.locking.key_locks import Footprint
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.connection import Answer, Resubmit
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.waiting.index_claims import claim_of
from flotta_storage.waiting.waiters import Blocked


class LockedRequests:
    """Parks requests that meet a lock or a reservation, and routes them again afterwards."""

    def __init__(self, shards: ShardAccess, resubmit: Resubmit) -> None:
        self._shards = shards
        self._resubmit = resubmit

    def park(
        self, replica: Replica, request: Operation, size: int, answer: Answer, wanted: Footprint, after_vote: int = 0
    ) -> None:
        """Start an admitted request again when no lock or earlier reservation blocks it any more."""
        shards = self._shards
        shards.parking.release(replica, request.ticket)
        if after_vote:  # it may be the lock of a query
            wanted = claim_of(request, replica) or wanted
        end_ms = shards.groups.now_ms() + shards.deadlines.of(request)

        def done(blocked: Blocked | None) -> None:
            if blocked is not None:
                answer([shards.locked(request, replica, blocked)], size)
                return
            shards.budget.answered(1, size)
            request.deadline_ms = max(1, end_ms - shards.groups.now_ms())
            self._resubmit([request], answer)

        shards.parking.until_unlocked(replica, wanted, shards.wait_until_ms(request), done, after_vote)
