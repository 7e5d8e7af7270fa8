"""The read gate of a shard: the one decision on whether a replica's state may answer a read. Pure.

Invariants:
- A view has the epoch by which the read was routed. A read with a barrier asks for one only after `meets_barrier`, or
  after it has waited for the barrier's entry.
- Its fields and its rows are of one state. A live view is valid until the replica applies another entry, so a read that
  takes longer continues in a frozen copy.
- An open part does not close the gate. A read waits only for the locks that it covers (`scans/read_locks.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from flotta_native import BlockCounts, IndexEncoder
from flotta_replica.api import FrozenView, LiveView

from flotta_storage.core.index_catalog import IndexCatalog, IndexPhase, IndexSpec, encoder_of
from flotta_storage.core.invalid_rows import count_invalid_rows, has_queue_entries
from flotta_storage.core.ledger import Ledger
from flotta_storage.core.locking.key_locks import writers_of
from flotta_storage.core.shard_state import ShardState, Stage
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.replicas.stamps import StampSource

ANY_EPOCH: Final = 0  # of a sender that knows none, so the keys that the shard owns decide
_SEALED: Final = Stage.SEALED


class OpenIndex(NamedTuple):
    """An index that has all its entries in a view."""

    spec: IndexSpec
    encoder: IndexEncoder
    skips_queues: bool
    has_invalid_rows: bool


class ShardView:
    """The live state of a shard, as one kind of read sees it. It looks up little in advance.

    The native code uses what `_ShardView` in `flotta_native.pyi` declares."""

    __slots__ = (
        "_stamp_ms",
        "_wall_ms",
        "checks_locks",
        "group_ms",
        "indexes",
        "live_rows",
        "replica",
        "revision",
        "rows",
        "state",
    )
    is_live = True

    def __init__(self, replica: Replica, state: ShardState, stamp_ms: StampSource | None, checks_locks: bool) -> None:
        machine = replica.machine
        self.replica = replica
        self.state = state
        rows = machine.view()
        self.rows: LiveView | FrozenView = rows
        self.live_rows: LiveView | None = rows  # None in a frozen copy
        self.revision = machine.revision(machine.applied_index())
        self.group_ms = machine.group_time_ms()
        self.checks_locks = checks_locks  # the state has open parts, and the read may not pass their locks
        self._stamp_ms = stamp_ms
        self._wall_ms = 0
        self.indexes: dict[int, OpenIndex] = {}  # those that `index` has opened

    def wall_ms(self) -> int:
        """The time of a STRONG read, or 0. A row that has expired by it, but not by group time, may not be read yet."""
        if self._stamp_ms is not None and not self._wall_ms:
            self._wall_ms = self._stamp_ms(self.replica)
        return self._wall_ms

    def may_have_expired_rows(self) -> bool:
        """False only if that is known without a search."""
        return True

    def writers_of(self, keys: Sequence[bytes]) -> list[int]:
        """For each key, the vote of a part whose lock blocks reads, or 0."""
        return writers_of(self.rows, keys, self.group_ms)

    def index(self, index_id: int) -> OpenIndex | None:
        """The index with this id; None if the state may lack some of its entries."""
        if index_id not in self.indexes:
            index = self._catalog().by_id.get(index_id)
            if index is None or index.phase is IndexPhase.FILLING:
                return None
            spec = index.spec
            skips_queues = has_queue_entries(spec, self.state.table)
            self.indexes[index_id] = OpenIndex(spec, encoder_of(spec), skips_queues, self._has_invalid_rows(spec))
        return self.indexes[index_id]

    def ledger(self) -> Ledger:
        return self.replica.ledger()

    def block_counts(self) -> tuple[BlockCounts, int]:
        """The replica's counts of blocks, and their version of this state."""
        counts = self.replica.machine.block_counts
        return counts, counts.version_for(self.state.shard_count)

    def with_rows(self, frozen: FrozenView) -> ShardView:
        """A copy that stays valid. Make it and `frozen` while this view is."""
        return _FrozenShardView(self, frozen)

    def _catalog(self) -> IndexCatalog:
        return self.replica.indexes()

    def _has_invalid_rows(self, spec: IndexSpec) -> bool:
        return self.replica.has_invalid_rows(spec, self.state.table)


class _FrozenShardView(ShardView):
    """A view that stays valid, because it keeps all that a live one would look up in its replica."""

    __slots__ = ("_block_counts", "_kept_catalog", "_kept_ledger")
    is_live = False

    def __init__(self, live: ShardView, frozen: FrozenView) -> None:
        super().__init__(live.replica, live.state, live._stamp_ms, live.checks_locks)
        self.rows = frozen
        self.live_rows = None
        self.revision = live.revision
        self.group_ms = live.group_ms
        self._wall_ms = live._wall_ms
        self._kept_catalog = live._catalog()
        self._kept_ledger = live.ledger()
        self._block_counts = live.block_counts()

    def block_counts(self) -> tuple[BlockCounts, int]:
        return self._block_counts

    def ledger(self) -> Ledger:
        return self._kept_ledger

    def _catalog(self) -> IndexCatalog:
        return self._kept_catalog

    def _has_invalid_rows(self, spec: IndexSpec) -> bool:
        return bool(count_invalid_rows(self.rows, spec, self.state.table, limit=1))


def meets_barrier(replica: Replica, index: int) -> bool:
    """Whether the replica serves its shard, and has applied the entry that a read barrier requires."""
    return index <= replica.machine.applied_index() and open_view(replica, ANY_EPOCH) is not None


def open_view(
    replica: Replica, epoch: int, stamp_ms: StampSource | None = None, *, passes_locks: bool = False
) -> ShardView | None:
    """A live view of the replica; None if that is empty or sealed, or has another epoch. `stamp_ms` is the clock of a
    STRONG read."""
    state = replica.state()
    if state is None or state.stage is _SEALED or (epoch and epoch != state.epoch):
        return None
    checks_locks = state.has_ledger and not passes_locks and bool(replica.ledger().parts)
    return ShardView(replica, state, stamp_ms, checks_locks)
