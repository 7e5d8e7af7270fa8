"""The reservations of one request, with which it queues for contended keys. Other writers of those keys then wait.

Invariants:
- Keys are reserved shard by shard, in the order of their Raft groups, so there are no deadlocks. Only
  `reservation_rounds` departs from that order, and a cycle that it causes ends when a reservation expires.
- A request that begins to queue holds no reservation.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from flotta_cluster.requests.txn_checks import HOLD_MS_MAX, HOLD_MS_MIN, RESERVE_MARGIN_MS
from flotta_proto.flotta.storage_pb2 import RESERVE, Operation, Reply
from flotta_proto.flotta.txn_pb2 import CrossShardRequest

from flotta_gateway.cross_shard.part_calls import not_written
from flotta_gateway.cross_shard.part_sender import PartSender
from flotta_gateway.cross_shard.parts import ShardPart, reservation_rounds, reserved_txn
from flotta_gateway.dispatch.node_call import RequestFailed
from flotta_gateway.routing import Routing

_TICKETS: Final = 1 << 53  # the bits of one random float


class Reservations:
    """The reservations with which one request queues for contended keys. Its owner calls `release` at the end."""

    def __init__(self, routing: Routing, sender: PartSender, request: CrossShardRequest, deadline_ms: float) -> None:
        self._routing = routing
        self._sender = sender
        self._request = request
        self._deadline_ms = deadline_ms
        self.has_queued = False
        self.ticket = request.ticket  # 0: none
        self._hold_ms = request.hold_ms
        self._reserved: Sequence[ShardPart] = ()  # where the ticket may have a reservation that is ours to end

    def adopt(self, parts: Sequence[ShardPart]) -> None:
        """Have `release` end the ticket's reservations in these parts, including those that the client has made."""
        self._reserved = parts if self.ticket else ()

    def disown(self) -> None:
        """Leave nothing for `release` to end."""
        self._reserved = ()

    def renew_ticket(self, jitter: Callable[[], float], attempt_ms: int) -> None:
        """Prepare to queue, for a longer lease than last time. `attempt_ms`: how long the last attempt took."""
        assert not self._reserved, "the reservations of the last ticket would never be released"
        needed_ms = HOLD_MS_MIN + 2 * attempt_ms
        self._hold_ms = min(max(needed_ms, 2 * self._hold_ms), HOLD_MS_MAX)
        self.ticket = int(jitter() * _TICKETS) | 1

    def rounds(self, parts: Sequence[ShardPart]) -> list[list[ShardPart]]:
        """The order in which to reserve the parts."""
        assert not self._reserved, "a request must not queue out of order"
        return reservation_rounds(self._request, sorted(parts, key=lambda part: part.group))

    async def queue(self, rounds: Sequence[Sequence[ShardPart]], retries: int, *, is_last: bool = True) -> bool:
        """Reserve the keys of these `rounds`. Returns False, after a backoff, if all rounds have to begin again.
        `is_last`: no further rounds follow."""
        assert self.ticket, "a reservation needs a ticket"
        for together in rounds:
            self._reserved = [*self._reserved, *together]
            asked = [(part, reserved_txn(self._request, part, self.ticket)) for part in together]
            # A lease that ended while its request queues at a later shard would let in a rival, who then queues too.
            hold_ms = self._hold_ms if is_last and together is rounds[-1] else HOLD_MS_MAX
            answers = await self._sender.ask(RESERVE, asked, ticket=self.ticket, hold_ms=hold_ms)
            for part, answer in zip(together, answers, strict=True):
                if isinstance(answer, Reply):
                    self.has_queued |= bool(answer.value)
                else:
                    self.release()
                    if not answer.locked and not self._sender.is_gone(part):
                        raise RequestFailed(not_written(answer))
                    until_ms = self._deadline_ms - RESERVE_MARGIN_MS
                    await self._routing.pause(retries, until_ms, f"nothing was written: {answer.message}")
                    return False
        return True

    def release(self) -> None:
        parts = self._reserved
        self._reserved = ()
        if parts:
            self._sender.send(parts, Operation(kind=RESERVE, ticket=self.ticket))
