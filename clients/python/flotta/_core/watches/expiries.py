"""Finds the rows of a live copy that have expired, before the watch delivers their deletion. Pure."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Sequence
from typing import Final

from flotta_cluster.hashing import table_key_hash
from flotta_proto.flotta.watch_pb2 import ShardProof

from flotta.changes import Change

OUTDATED_MIN: Final = 64  # the heap is rebuilt when it has this many more outdated entries than current ones


class Expiries:
    """The expiry times of a copy's rows. `expired` has the keys that readers must not see."""

    def __init__(self) -> None:
        self.expired: set[bytes] = set()
        self._times_ms: dict[bytes, int] = {}  # of the other rows that have one
        self._heap: list[tuple[int, bytes]] = []

    def note(self, change: Change, cleared_keys: Iterable[bytes]) -> None:
        """Follow a change that was applied. `cleared_keys`: the keys that its ranges have deleted."""
        for key in (*cleared_keys, *(key for key, _ in change.rows)):
            self._times_ms.pop(key, None)
            self.expired.discard(key)
        for entry in change.entries:
            if entry.expire_time_ms:
                self._times_ms[entry.key] = entry.expire_time_ms
                heapq.heappush(self._heap, (entry.expire_time_ms, entry.key))
        if len(self._heap) > 2 * len(self._times_ms) + OUTDATED_MIN:
            self._heap = sorted((time_ms, key) for key, time_ms in self._times_ms.items())

    def expire(self, table_id: str, shards: Sequence[ShardProof]) -> None:
        """Find the rows that are due, each by the time of its own shard."""
        latest_ms = max((shard.time_ms for shard in shards), default=0)
        not_due = []
        while self._heap and self._heap[0][0] <= latest_ms:
            time_ms, key = heapq.heappop(self._heap)
            if self._times_ms.get(key) != time_ms:
                continue
            key_hash = table_key_hash(table_id, key)
            if any(key_hash % shard.shard_count == shard.shard_index and time_ms <= shard.time_ms for shard in shards):
                del self._times_ms[key]
                self.expired.add(key)
            else:
                not_due.append((time_ms, key))
        for item in not_due:
            heapq.heappush(self._heap, item)
