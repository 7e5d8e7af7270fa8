"""Deletions of key ranges, from the request to the reply.

While a shard splits or merges, it deletes nothing. The reply is OK then, too, but says `Cleared.changing`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_consensus.api import Committed, Outcome
from flotta_proto.flotta.storage_pb2 import Cleared, Operation, Reply

from flotta_storage.clears.clear_command import ClearKind, clear_payload
from flotta_storage.core.key_locks import Footprint
from flotta_storage.core.limits import Refusal, check_writable
from flotta_storage.core.shard_state import ShardState
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES
from flotta_storage.requests.connection import Answer
from flotta_storage.requests.shard_access import ShardAccess

BOUND_BYTES_MAX: Final = KEY_BYTES_MAX + 1  # the successor of the longest key has one byte more


class Clears:
    def __init__(self, shards: ShardAccess) -> None:
        self._shards = shards

    def take(self, requests: Sequence[Operation], answer: Answer, no_puts: str) -> None:
        """Propose the deletions that are valid, and answer all others. Deletions are also taken while the disk is
        nearly full."""
        for request in requests:
            found = self._checked(request)
            if not isinstance(found, Reply) and not self._shards.budget.take(OVERHEAD_BYTES):
                found = replies.rate_limited(request)
            if isinstance(found, Reply):
                answer([found], 0)
                continue
            replica, state = found
            payload = clear_payload(self._shards.stamps.of(replica), state.epoch, request.scan.start, request.scan.end)
            done = partial(self._done, request, replica, state, answer)
            self._shards.groups.propose_many_with(replica.group, [payload], done, self._shards.deadlines.of(request))

    def _checked(self, request: Operation) -> Reply | tuple[Replica, ShardState]:
        for name, size in (("start", len(request.scan.start)), ("end", len(request.scan.end))):
            if size > BOUND_BYTES_MAX:
                text = f"{name} has {size} bytes; the limit is {BOUND_BYTES_MAX}"
                return replies.refused(request, Refusal(name, text))
        found = self._shards.admit(request, has_key=False)
        if isinstance(found, Reply):
            return found
        replica, state, limits = found
        refusal = check_writable(limits)
        return replies.refused(request, refusal) if refusal is not None else (replica, state)

    def _done(
        self, request: Operation, replica: Replica, state: ShardState, answer: Answer, outcomes: list[Outcome]
    ) -> None:
        (outcome,) = outcomes
        if not isinstance(outcome, Committed):
            reply = replies.without_result(request, outcome, self._shards.hints)
        elif outcome.result.kind is ClearKind.SHARD_MOVED:
            reply = replies.moved(request, self._shards.hints)
        elif outcome.result.kind is ClearKind.LOCKED:
            wanted = Footprint(clears=[(request.scan.start, request.scan.end)])
            self._shards.park(replica, request, OVERHEAD_BYTES, answer, wanted)
            return
        else:
            is_changing = outcome.result.kind is ClearKind.CHANGING
            cleared = Cleared(shard_index=state.shard_index, shard_count=state.shard_count, changing=is_changing)
            reply = replies.done(request, cleared.SerializeToString(), revision=outcome.result.revision)
        answer([reply], OVERHEAD_BYTES)
