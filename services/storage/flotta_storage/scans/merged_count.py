"""Counts the entries of an index in several shards of one table, one shard after the other.

Invariants: each shard is counted to the end, in one state, under the epoch by which it was routed. Whatever needs a
wait, a log entry, the rows or another chunk raises `MergeDeclined`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack, closing

from flotta_proto.flotta.storage_pb2 import ANY, LINEARIZABLE, ReadGuarantee, ScanPart, ScanRange

from flotta_storage.cluster.stamps import StampSource
from flotta_storage.core.keys import NAMED_END
from flotta_storage.indexes.entry_cursor import STEP_ENTRIES, EntryCursor, IndexState, open_index_cursor
from flotta_storage.indexes.index_cursor import readable_index
from flotta_storage.indexes.ranges_cursor import entries_end
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.scans.merged_cursor import MergeDeclined


class MergedCount:
    """Is used like a `MergedCursor`, and must be closed."""

    blocks: Sequence[bytes] = ()

    def __init__(
        self,
        replicas: Sequence[Replica],
        epochs: Sequence[int],
        scan: ScanRange,
        guarantee: ReadGuarantee.ValueType,
        stamp_ms: StampSource,
    ) -> None:
        first = replicas[0].state()
        if first is None:
            raise MergeDeclined("a replica is empty")
        self._table = first.table
        self._uncounted = deque(zip(replicas, epochs, strict=True))
        self._scan = scan
        self._stamp_ms = stamp_ms
        self._cursor: EntryCursor | None = None
        self._view = ExitStack()
        self.part = ScanPart(shard_count=first.shard_count, guarantee=guarantee)

    def step(self, *, is_last: bool = False) -> bool:
        """Count some entries, and return whether all shards are done."""
        part = self.part
        pause_at = part.count + STEP_ENTRIES
        while self._uncounted and part.count < pause_at:
            cursor = self._cursor = self._cursor or self._open_cursor(*self._uncounted[0])
            cursor.step()
            if not cursor.ended:
                break
            if cursor.overdue or cursor.part.rest or cursor.locked_keys():
                raise MergeDeclined("a shard has too many rows, or one that is locked or has just expired")
            part.count += cursor.part.count
            self._uncounted.popleft()
            self.close()
        if part.count > self._scan.rows_max or (is_last and self._uncounted):
            raise MergeDeclined("the count is too long")
        return not self._uncounted

    def close(self) -> None:
        self._cursor = None
        self._view.close()

    def _open_cursor(self, replica: Replica, epoch: int) -> EntryCursor:
        part = self.part
        machine = replica.machine
        checks_locks = part.guarantee != ANY and bool(replica.ledger().parts)
        try:
            frozen = machine.freeze_below(NAMED_END if checks_locks else entries_end(self._scan))
        except KeyError:
            raise MergeDeclined("a replica was removed") from None
        self._view.enter_context(closing(frozen))
        state = replica.state()
        if state is None or (state.epoch, state.table, state.shard_count) != (epoch, self._table, part.shard_count):
            raise MergeDeclined("a shard is moving, splitting or merging")
        spec = readable_index(replica.indexes(), self._scan)
        if spec is None:
            raise MergeDeclined("a shard lacks the index")
        wall_ms = self._stamp_ms(replica) if part.guarantee == LINEARIZABLE else None
        index = IndexState(frozen, machine.view(), state, spec, machine.group_time_ms(), wall_ms, checks_locks)
        cursor = open_index_cursor(index, self._scan)
        if not isinstance(cursor, EntryCursor):
            raise MergeDeclined("the rows have to be read")
        part.revisions.append(replica.applied_revision())
        part.has_invalid_rows |= replica.has_invalid_rows(spec, state.table)
        return cursor
