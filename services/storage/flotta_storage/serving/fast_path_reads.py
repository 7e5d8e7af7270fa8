"""Python's side of direct reads: the gets, pages and counts that the native code answers without a turn
(`native/src/py/direct_reads.rs`). `_ReadOwner` in `flotta_native.pyi` declares what that code uses here.

A read that has to wait or to be refused is left to the request handler.

Invariant: no lane outlives its replica's place in the table or a restore, because it would keep their files on disk.
"""

from __future__ import annotations

from functools import partial

from flotta_consensus.api import StateCorrupt
from flotta_native import DirectReads
from flotta_runtime.links import Interceptor

from flotta_storage.replicas.read_gate import ANY_EPOCH, open_view
from flotta_storage.replicas.read_lane import ReadLane
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests.connection import UNCOUNTED_BYTES, Connection
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.chunks import ChunkRefused
from flotta_storage.scans.scan_requests import ARRIVAL_LIMITS, ShardScanner


class FastPathReads:
    """The owner of a node's direct reads. It leaves all reads to the request handler before `attach` and after
    `detach`, and with `has_spans` traced ones."""

    refusals = (ChunkRefused, StateCorrupt, ValueError)  # the request handler meets these again, and reports them

    def __init__(self, shards: ShardAccess, *, has_spans: bool = False) -> None:
        self._shards = shards
        self.native = DirectReads(has_spans=has_spans, uncounted_bytes=UNCOUNTED_BYTES)
        self.budget = shards.budget
        self.limits = ARRIVAL_LIMITS
        self.scanner: ShardScanner | None = None
        self.connections: dict[int, Connection] = {}  # by link, of the gateways that check credentials
        self.lanes: dict[str, ReadLane] = {}  # by shard; some are outdated
        shards.replicas.gate_watchers.append(self._gate_changed)
        shards.replicas.ledger_watchers.append(self._close_lane)  # also called for a new replica, and after a restore

    def attach(self, scanner: ShardScanner) -> None:
        self.scanner = scanner

    def detach(self) -> None:
        self.scanner = None
        self.lanes.clear()

    def interceptor(self) -> Interceptor:
        """The function that polls the node's links, and answers their reads without running Python code."""
        return partial(self.native.poll, self)

    def take(self, frame: bytes, connection: Connection) -> bytes:
        """Take the reads of a frame that has not come from a hub, and return the requests that are left."""
        return self.native.take(self, frame, connection)

    def open_lane(self, shard_id: str) -> ReadLane | None:
        self.lanes.pop(shard_id, None)
        replica = self._shards.replicas.of_shard(shard_id)
        if replica is None or (view := open_view(replica, ANY_EPOCH)) is None:
            return None
        lane = self.lanes[shard_id] = ReadLane(view, self._shards.stamps.of)
        return lane

    def catch_up(self, *groups: int) -> None:
        self._shards.groups.catch_up(*groups)

    def staleness_ms(self, group: int) -> int | None:
        """The time since the group's newest completed read barrier began."""
        barrier_ms = self._shards.groups.last_barrier_ms(group)
        return None if barrier_ms is None else self.now_ms() - barrier_ms

    def now_ms(self) -> int:
        return self._shards.groups.now_ms()

    def _gate_changed(self, replica: Replica | None) -> None:
        if replica is None:
            self.lanes.clear()

    def _close_lane(self, replica: Replica) -> None:
        self.lanes.pop(replica.shard_id, None)
