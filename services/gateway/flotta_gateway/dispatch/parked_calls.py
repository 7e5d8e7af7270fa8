"""Keeps a call that waits for a shard from holding a place that a healthy call needs.

A client's request is *parked* when one of its calls backs off, or goes to a shard without a quorum. It then no longer
counts against its connection's share of the port, its pipeline, or its SDK's admission window. Those limits also bound
memory, so parked calls have limits of their own:

- They take at most half of the gateway's open requests and bytes. Further calls are refused instead of waiting.
- At most `PROBES_MAX` of them have an attempt at a shard without a quorum, whose remaining replicas hold reads until
  they time out. The others back off without one.
- A large reply to a parked read needs capacity in `ReplyMemory`, since all reads of a shard succeed when it returns.

Invariant: a write in doubt is never refused here, because only its shard knows the outcome.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.errors import KvCode, RateLimited
from flotta_cluster.requests.request_kinds import KINDS
from flotta_cluster.retry import Failure, Fate, failure_of_error
from flotta_cluster.shard_map import ShardMap
from flotta_proto.flotta.storage_pb2 import Reply
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta_gateway.core.routing import shards_without_quorum
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.reply_memory import RETRY_AFTER_MS, ReplyMemory

PROBES_MAX: Final = 32
_ANSWERS: Final = (Status.OK, Status.NOT_FOUND)


class ParkedCalls:
    """The calls whose requests are parked. `calls_max` and `bytes_max` are the limits for all open calls."""

    def __init__(self, calls_max: int, bytes_max: int, memory: ReplyMemory) -> None:
        self._calls_max = max(1, calls_max // 2)
        self._bytes_max = bytes_max // 2
        self._memory = memory
        self.calls: dict[GatewayCall, int] = {}  # with the bytes of each
        self._bytes = 0
        self.probes: dict[str, list[GatewayCall]] = {}  # for each shard without a quorum, by its id

    def map_changed(self, current: ShardMap) -> None:
        self.probes = {shard_id: self.probes.get(shard_id, []) for shard_id in shards_without_quorum(current)}

    def park(self, call: GatewayCall, cause: Failure) -> Failure | None:
        """Park the request of a call that has to wait. Returns the call's final failure if there is no capacity."""
        if call.park is None or self._try_park(call) or call.history.in_doubt:
            return None
        text = f"too many requests are waiting for unavailable shards at this gateway; this one failed: {cause.message}"
        return failure_of_error(RateLimited(text, retry_after_ms=RETRY_AFTER_MS))

    def _try_park(self, call: GatewayCall) -> bool:
        was_parked = call in self.calls
        self.discard(call)  # a batch may hold more results by now
        size = call.held_bytes()
        if len(self.calls) >= self._calls_max or (self._bytes and self._bytes + size > self._bytes_max):
            return False
        self.calls[call] = size
        self._bytes += size
        if not was_parked and call.park is not None:
            call.park()
        return True

    def discard(self, call: GatewayCall) -> None:
        self._bytes -= self.calls.pop(call, 0)

    def hold_back(self, call: GatewayCall, shard_id: str, address: str) -> Failure | None:
        """The failure of an attempt that is not sent, because its shard has enough probes. None: it may be sent."""
        probes = self.probes.get(shard_id)
        if probes is None or call.park is None or call.any_replica:
            return None
        probes[:] = [probe for probe in probes if probe.attempt is not None and probe is not call]
        if len(probes) < PROBES_MAX and self._try_park(call):
            probes.append(call)
            return None
        text = f"{shard_id} has no quorum, because most of its nodes are down; see `flotta status`"
        return Failure(Fate.NOT_SENT, KvCode.UNAVAILABLE, text, address, shard_id)

    def admit_reply(self, call: GatewayCall, reply: Reply) -> Failure | None:
        """Take the reply to a parked call. Returns the call's final failure if there is no memory for the reply."""
        if reply.code in _ANSWERS and not call.any_replica:
            self.probes.pop(reply.shard_id, None)  # only the coordinators miss its nodes, or they are back
        if KINDS[call.kind].is_write:
            return None
        size = len(reply.value)
        try:
            self._memory.require(size)
        except RateLimited as error:
            return failure_of_error(error)
        self._memory.sent(size)
        return None
