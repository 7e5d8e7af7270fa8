"""A cursor over several shards of one table: a k-way merge, which reads one row more from each shard than it uses.

It handles only the common case, and `scan_cursor.py` defines the right rows. Invariants:
- Each shard is read in the state that it had when the cursor was made, under the epoch by which it was routed.
- Whatever needs a wait or a log entry raises `MergeDeclined`: a locked key, or a row that only the clock has expired.
- In the order of an index, only the entries are frozen. So it also declines an open part, and a write between steps.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from flotta_cluster.hashing import hashed_parts
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_native import RowMerge, key_hashes, take_rows
from flotta_proto.flotta.storage_pb2 import ANY, LINEARIZABLE, ReadGuarantee, ScanPart, ScanRange
from flotta_replica.view import Row

from flotta_storage.cluster.stamps import StampSource
from flotta_storage.core.key_locks import first_unreadable
from flotta_storage.core.keys import DATA_PREFIX
from flotta_storage.core.rows import READ_AT_ONCE, header_of
from flotta_storage.core.shard_state import Stage
from flotta_storage.indexes.catalog import IndexSpec, encoder_of
from flotta_storage.indexes.index_cursor import entry_bounds, readable_index
from flotta_storage.indexes.invalid_rows import has_queue_entries
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.scans.scan_cursor import SCAN_BYTES_MAX, STEP_BYTES, STEP_ROWS, end_of

COUNTED_ROWS_MAX: Final = 1_024  # of one shard; beyond that, a request for each shard adds little to the cost
_KEY_AT: Final = len(DATA_PREFIX)
_SERVES: Final = Stage.SERVES
_END_OF_TIME_MS: Final = (1 << 64) - 1


class MergeDeclined(Exception):
    """Each shard has to be scanned by itself. The text says why."""


class MergeLocked(MergeDeclined):
    """A transaction across shards has locked a key of the chunk."""


class MergedCursor:
    """`part` describes the rows found so far, and `blocks` has them as serialised fields of a `ScanPart`."""

    def __init__(
        self,
        replicas: Sequence[Replica],
        epochs: Sequence[int],
        scan: ScanRange,
        guarantee: ReadGuarantee.ValueType,
        stamp_ms: StampSource,
    ) -> None:
        if scan.heads or scan.positions_only:
            raise MergeDeclined("the scan needs another cursor")
        self._scan = scan
        self._stamp_ms = stamp_ms
        self._bytes_left = scan.bytes_max
        self._shards: dict[int, tuple[Replica, int]] = {}  # by shard index, with the group time
        self._walls_ms: dict[int, int] = {}
        self._locked: list[bytes] = []
        self.blocks: list[bytes] = []
        low = DATA_PREFIX + scan.start
        high = end_of(scan)
        reverse = scan.reverse
        self._positions: list[bytes] = []  # in the order of an index: of the rows of the present step
        self._applied: dict[Replica, int] = {}
        spec = self._admit_index(replicas, guarantee) if scan.index_id else None
        if spec is not None:
            low, high = entry_bounds(spec.id, scan.start, scan.end)
        self._spec = spec
        self._merge = RowMerge(reverse)
        self._is_merged_count = scan.count_only and len(replicas) > 1
        first = replicas[0].state()
        held_bytes = 0
        if first is None:
            raise MergeDeclined("a replica is empty")
        for replica, epoch in zip(replicas, epochs, strict=True):
            machine = replica.machine
            state = replica.state()
            # A shard that passes has no foreign keys, so no key needs to be hashed.
            if state is None or state.epoch != epoch or state.stage is not _SERVES or replica.open_split() is not None:
                raise MergeDeclined("a shard is moving, splitting or merging")
            if state.shard_count != first.shard_count or state.table != first.table:
                raise MergeDeclined("the shards differ in their table or shard count")
            view = machine.view()
            group_ms = machine.group_time_ms()
            self._shards[state.shard_index] = replica, group_ms
            if state.has_ledger and guarantee != ANY:
                locked = first_unreadable(view, replica.ledger(), scan.start, scan.end, group_ms, reverse=reverse)
                self._locked += () if locked is None else (locked,)
            stream = view.stream(low, high, reverse=reverse)
            if self._is_merged_count:
                stream = _limit_count(stream)
            held_bytes += self._merge.add(stream)  # this freezes the state
            if held_bytes > SCAN_BYTES_MAX:
                raise MergeDeclined("the rows are too large")
        self.first = first
        self.part = ScanPart(shard_count=first.shard_count, guarantee=guarantee)
        if spec is not None:
            self.part.has_invalid_rows = any(replica.has_invalid_rows(spec, first.table) for replica in replicas)

    def step(self, *, is_last: bool = False) -> bool:
        """Read some rows, and return whether the chunk has ended."""
        scan = self._scan
        part = self.part
        for replica, index in self._applied.items():
            if replica.machine.applied_index() != index:
                raise MergeDeclined("a shard has changed")
        rows_left = scan.rows_max - part.count
        wanted = min(STEP_ROWS, rows_left + 1)
        if self._spec is None:
            rows, size = self._merge.take(wanted, STEP_BYTES)
        else:
            rows, size = self._take_indexed_rows(self._spec, wanted)
        limits = rows_left, self._bytes_left, not part.count, scan.keys_only, scan.count_only, self._positions
        # Most rows never expire, so their shards and clocks are looked up only if one may.
        block, count, taken_bytes, end, has_ttl = take_rows(rows, _KEY_AT, (), 0, _END_OF_TIME_MS, *limits)
        if has_ttl:
            block, count, taken_bytes, end, _ = take_rows(rows, _KEY_AT, self._are_live(rows), 0, None, *limits)
        self.blocks.append(block)
        part.count += count
        self._bytes_left -= taken_bytes
        rest = b""
        if end < len(rows):
            rest = self._position(rows, end) + (b"\x00" if scan.reverse else b"")
        elif len(rows) == wanted or size > STEP_BYTES:
            if not is_last:
                return False
            rest = self._position(rows, -1) + (b"" if scan.reverse else b"\x00")
        if rest and self._is_merged_count:
            raise MergeDeclined("the count is too long")
        for key in self._locked:
            if not rest or (rest <= key if scan.reverse else key < rest):
                raise MergeLocked
        part.rest = rest
        return True

    def _position(self, rows: list[Row], place: int) -> bytes:
        return self._positions[place] if self._positions else rows[place][0][_KEY_AT:]

    def _take_indexed_rows(self, spec: IndexSpec, wanted: int) -> tuple[list[Row], int]:
        """Like `RowMerge.take`, for the rows of the next entries. Also sets `_positions`."""
        encoder = encoder_of(spec)
        may_meet_jobs = has_queue_entries(spec, self.first.table)
        self._positions = []
        rows: list[Row] = []
        size = 0
        while len(rows) < wanted and size <= STEP_BYTES:
            entry_rows, _ = self._merge.take(min(READ_AT_ONCE, wanted - len(rows)), STEP_BYTES)
            if not entry_rows:
                break
            row_keys = encoder.row_keys_of(entry_rows)
            if may_meet_jobs and any(row_key.startswith(QUEUE_PREFIX, _KEY_AT) for row_key in row_keys):
                raise MergeDeclined("the rows of a queue have to be skipped")
            matched = encoder.match_rows(entry_rows, row_keys, self._read_rows(row_keys))
            if matched is None:
                raise MergeDeclined("an entry is stale")
            batch_rows, positions, batch_bytes = matched
            rows += batch_rows
            self._positions += positions
            size += batch_bytes
        return rows, size

    def _read_rows(self, row_keys: list[bytes]) -> Sequence[bytes | None]:
        """Reads each stored key from the shard that owns it."""
        first = self.first
        if len(self._shards) == 1:
            replica, _ = self._shards[first.shard_index]
            return replica.machine.view().multi_get(row_keys)
        hashes = key_hashes(hashed_parts(first.table, [row_key[_KEY_AT:] for row_key in row_keys]))
        rows = []
        for row_key, key_hash in zip(row_keys, hashes, strict=True):
            shard = self._shards.get(key_hash % first.shard_count)
            rows.append(None if shard is None else shard[0].machine.view().get(row_key))
        return rows

    def _admit_index(self, replicas: Sequence[Replica], guarantee: ReadGuarantee.ValueType) -> IndexSpec | None:
        for replica in replicas:
            spec = readable_index(replica.indexes(), self._scan)
            if spec is None or (guarantee != ANY and replica.ledger().parts):
                raise MergeDeclined("a shard lacks the index, or has an open transaction")
            self._applied[replica] = replica.machine.applied_index()
        return spec

    def _are_live(self, rows: list[Row]) -> list[bool]:
        hashes = key_hashes(hashed_parts(self.first.table, [key[_KEY_AT:] for key, _ in rows]))
        are_live = []
        is_strong = self.part.guarantee == LINEARIZABLE
        for key_hash, (_, row) in zip(hashes, rows, strict=True):
            replica, group_ms = self._shards[index := key_hash % self.first.shard_count]
            expire_ms = header_of(row).expire_ms
            if is_strong and expire_ms > group_ms:
                if index not in self._walls_ms:
                    self._walls_ms[index] = self._stamp_ms(replica)
                if expire_ms <= self._walls_ms[index]:
                    raise MergeDeclined("a row has just expired")
            are_live.append(not 0 < expire_ms <= group_ms)
        return are_live


def _limit_count(stream: Iterator[Row]) -> Iterator[Row]:
    yield from islice(stream, COUNTED_ROWS_MAX)
    if next(stream, None) is not None:
        raise MergeDeclined("the count is too long")
