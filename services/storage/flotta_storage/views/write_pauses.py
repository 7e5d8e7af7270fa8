"""Write pauses: a leader proposes no writes between a strict view and its confirmation.

Pauses serve progress only, since the confirmation checks that nothing has changed. Prepares and decides are declined
instead of delayed (`replicas/holds.py`), because another shard's view may be waiting for their locks.

Invariant: overlapping views share one pause, and their limits count from its start. So a write waits for one pause.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from flotta_proto.flotta.storage_pb2 import CLEAR, DELETE, PUT, TXN, Operation

from flotta_storage.replicas.holds import WritePause
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import OVERHEAD_BYTES
from flotta_storage.requests.connection import NOT_CHARGED, Answer, Resubmit
from flotta_storage.requests.shard_access import ShardAccess

_DELAYED: Final = (PUT, DELETE, TXN, CLEAR)  # functions wait after they have run


class WritePauses:
    """A node's write pauses, and the writes that they delay."""

    def __init__(self, shards: ShardAccess, resubmit: Resubmit) -> None:
        self._shards = shards
        self._resubmit = resubmit
        self._delayed: dict[Replica, list[tuple[Operation, Answer, int, int]]] = {}  # with size and deadline

    def begin(self, replica: Replica, view: int, limit_ms: int) -> None:
        now_ms = self._shards.groups.now_ms()
        if replica.holds.pause is None:
            replica.holds.pause = WritePause(now_ms, lambda view: self._end_after(0, replica, view))
            self._delayed[replica] = []
            self._shards.replicas.gate_changed(replica)
        replica.holds.pause.views.add(view)
        self._end_after(max(0, replica.holds.pause.began_ms + limit_ms - now_ms), replica, view)

    def divert(self, requests: Sequence[Operation], answer: Answer) -> Sequence[Operation]:
        """Take the writes to paused shards. Returns the other requests."""
        return [request for request in requests if not self._delays(request, answer)] if self._delayed else requests

    def _delays(self, request: Operation, answer: Answer) -> bool:
        shards = self._shards
        replica = shards.replicas.of_shard(request.shard_id)
        if replica is None or replica not in self._delayed or request.kind not in _DELAYED:
            return False
        if shards.budget.take(size := len(request.key) + len(request.value) + OVERHEAD_BYTES):
            deadline_ms = shards.groups.now_ms() + shards.deadlines.of(request)
            self._delayed[replica].append((request, answer, size, deadline_ms))
        else:
            answer([replies.rate_limited(request)], NOT_CHARGED)
        return True

    def _end_after(self, delay_ms: int, replica: Replica, view: int) -> None:
        asyncio.get_running_loop().call_later(delay_ms / 1000, self._end, replica, view)

    def _end(self, replica: Replica, view: int) -> None:
        if (pause := replica.holds.pause) is not None:
            pause.views.discard(view)
        if pause is None or pause.views:
            return
        replica.holds.pause = None
        pause.over.set()
        batches: dict[Answer, list[Operation]] = {}
        for request, answer, size, deadline_ms in self._delayed.pop(replica):
            self._shards.budget.answered(1, size)
            request.deadline_ms = max(1, deadline_ms - self._shards.groups.now_ms())
            batches.setdefault(answer, []).append(request)
        for answer, requests in batches.items():
            self._resubmit(requests, answer)
