"""SCAN_SHARDS: one chunk of a scan from several shards of this node. After any refusal, the gateway asks each shard by
itself (`scan_requests.py`).

Invariants:
- A STRONG chunk reads each shard after a read barrier that began after the request had arrived.
- A frame makes other requests wait for `RUNNING_MAX` steps at most, and each later pass of the event loop for one.
- At most `RUNNING_MAX` scans hold iterators. New scans are refused while `WAITING_MAX` wait.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from flotta_consensus.api import ReadOutcome, ReadReady, StateCorrupt
from flotta_proto.flotta.storage_pb2 import Operation, Reply

from flotta_storage.cluster.stamps import FrameStamps
from flotta_storage.core.limits import Refusal, check_read
from flotta_storage.reads.guarantees import STRONG
from flotta_storage.reads.turn_reads import Later, demand_of
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import scan_bytes
from flotta_storage.requests.connection import Answer
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.merged_count import MergedCount
from flotta_storage.scans.merged_cursor import COUNTED_ROWS_MAX, MergedCursor, MergeDeclined, MergeLocked
from flotta_storage.scans.scan_cursor import check_scan

MERGED_SHARDS_MAX: Final = 32  # the first step seeks in all of them
RUNNING_MAX: Final = 4
WAITING_MAX: Final = 1_024
LONG_COUNT_MS: Final = 50
DECLINE_COUNTS_MS: Final = 1_000


@dataclass(slots=True, eq=False)
class _MergedScan:
    request: Operation
    replicas: list[Replica]
    answer: Answer
    size: int  # taken from the budget
    stop_ms: int
    barriers_left: int = 0  # negative once one has failed
    cursor: MergedCursor | MergedCount | None = None

    def finish(self, reply: Reply) -> None:
        if isinstance(self.cursor, MergedCount):
            self.cursor.close()
        self.cursor = None
        self.answer([reply], self.size)


class MergedScans:
    """`later` runs a function in the next pass of the event loop."""

    def __init__(self, shards: ShardAccess, later: Later) -> None:
        self._shards = shards
        self._later = later
        self._queue: deque[_MergedScan] = deque()  # the first `RUNNING_MAX` take turns
        self._is_closed = False
        # By shard or range: until when its merged counts are declined. The earliest is first.
        self._long_counts: OrderedDict[Hashable, int] = OrderedDict()

    def note_shard_scan(self, request: Operation, took_ms: int, rows: int) -> None:
        """The gateway discards a merged count that any node has not finished, and asks each shard. It may then refuse
        the call, so under overload the nodes would mostly count in vain. They decline at once those that would probably
        fail: all beside slow counts of single shards, and those of a range that is known to have too many rows."""
        if not _counts_rows(request):
            return
        if took_ms > LONG_COUNT_MS:
            self._decline_counts(request.shard_id)
        if rows > COUNTED_ROWS_MAX:
            self._decline_counts(_range_of(request.shard_id, request))

    def take(
        self,
        requests: Sequence[Operation],
        answer: Answer,
        read_indexes: Mapping[int, int],
        open_lane: Callable[[Replica], None] | None,
    ) -> None:
        """`read_indexes`: by group, the results of read barriers that began after the requests had arrived."""
        shards = self._shards
        groups = self._shards.groups
        for place, request in enumerate(requests):
            if isinstance(replicas := self._admit(request), Reply):
                answer([replicas], 0)
                continue
            now_ms = groups.now_ms()
            timeout_ms = shards.deadlines.of(request)
            demand = demand_of(request)
            scan = _MergedScan(request, replicas, answer, scan_bytes(request), now_ms + timeout_ms // 2)
            if stale := _behind(replicas, read_indexes):
                groups.catch_up(*[replica.group for replica in stale])
                stale = [
                    replica
                    for replica in _behind(stale, read_indexes)
                    if not demand.met_locally(0, groups.last_barrier_ms(replica.group), now_ms)
                ]
            if not stale:
                self._start(scan, at_once=place < RUNNING_MAX)
            elif demand is not STRONG and any(shards.refuse_if_behind(request, replica) for replica in stale):
                scan.finish(replies.unavailable(request, "a replica is behind"))
            else:
                scan.barriers_left = len(stale)
                for replica in stale:
                    if open_lane is not None and groups.is_leader(replica.group):
                        open_lane(replica)
                    groups.read_barrier_with(replica.group, partial(self._after_barrier, scan), timeout_ms)

    def close(self) -> None:
        """Refuse all scans that are not done, and all later ones."""
        self._is_closed = True
        while self._queue:
            self._step(self._queue.popleft())

    def _decline_counts(self, scope: Hashable) -> None:
        now_ms = self._shards.groups.now_ms()
        self._long_counts[scope] = now_ms + DECLINE_COUNTS_MS
        self._long_counts.move_to_end(scope)
        while next(iter(self._long_counts.values())) <= now_ms:
            self._long_counts.popitem(last=False)

    def _is_long_count(self, request: Operation) -> bool:
        if not self._long_counts or not _counts_rows(request):
            return False
        now_ms = self._shards.groups.now_ms()
        return any(
            now_ms < self._long_counts.get(scope, 0)
            for shard_id in (request.shard_id, *request.more_shard_ids)
            for scope in (shard_id, _range_of(shard_id, request))
        )

    def _admit(self, request: Operation) -> list[Replica] | Reply:
        shard_ids = {request.shard_id: None, **dict.fromkeys(request.more_shard_ids)}
        refusal = check_scan(request.scan) or check_read(request.consistency, request.read_mode)
        if not len(shard_ids) == 1 + len(request.more_epochs) <= MERGED_SHARDS_MAX:
            text = f"more_shard_ids must name fewer than {MERGED_SHARDS_MAX} other shards, each with an epoch"
            refusal = Refusal("more_shard_ids", text)
        elif request.session_revision or not request.scan.bytes_max:
            refusal = Refusal("scan", "a scan of several shards needs scan.bytes_max, and takes no session_revision")
        if refusal is not None:
            return replies.refused(request, refusal)
        replicas = list(filter(None, map(self._shards.replicas.of_shard, shard_ids)))
        if len(replicas) < len(shard_ids):
            return replies.moved(request, self._shards.hints)
        has_room = len(self._queue) < WAITING_MAX and self._shards.budget.take_of_half(scan_bytes(request))
        return replicas if has_room else replies.rate_limited(request)

    def _after_barrier(self, scan: _MergedScan, outcome: ReadOutcome) -> None:
        scan.barriers_left -= 1
        if not isinstance(outcome, ReadReady) and scan.barriers_left >= 0:
            scan.barriers_left = -1
            scan.finish(replies.without_result(scan.request, outcome, self._shards.hints))
        elif not scan.barriers_left:
            self._start(scan, at_once=False)

    def _start(self, scan: _MergedScan, *, at_once: bool) -> None:
        if self._queue:
            self._queue.append(scan)
        elif not at_once or self._step(scan):
            self._queue.append(scan)
            self._later(self._turn)

    def _turn(self) -> None:
        try:
            if self._queue and self._step(scan := self._queue.popleft()):
                self._queue.insert(RUNNING_MAX - 1, scan)
        finally:
            if self._queue:
                self._later(self._turn)

    def _step(self, scan: _MergedScan) -> bool:
        """Take one step; False when the scan has its answer."""
        request = scan.request
        if scan.cursor is None and not self._shards.budget.has_room_for_rows(scan.size):
            scan.finish(replies.rate_limited(request))
            return False
        try:
            if self._is_closed:
                raise MergeDeclined(replies.NOT_SERVING)
            if self._is_long_count(request):
                raise MergeDeclined("a shard is busy with long counts")
            cursor = scan.cursor = scan.cursor or self._open_cursor(scan)
            if not cursor.step(is_last=self._shards.groups.now_ms() >= scan.stop_ms):
                return True
        except MergeLocked:
            scan.finish(replies.locked(request))
        except (MergeDeclined, StateCorrupt) as reason:
            scan.finish(replies.unavailable(request, str(reason)))
        except Exception as error:  # the node's own error: the sender gets a reply, and other scans continue
            scan.finish(replies.failed(request, f"the storage node failed: {type(error).__name__}"))
            raise
        else:
            scan.finish(replies.done(request, b"".join((*cursor.blocks, cursor.part.SerializeToString()))))
        return False

    def _open_cursor(self, scan: _MergedScan) -> MergedCursor | MergedCount:
        request = scan.request
        stamps = FrameStamps(self._shards.stamps)

        def stamp_ms(replica: Replica) -> int:
            stamps.next_shard()
            return stamps.ms(replica)

        guarantee = replies.GUARANTEES[demand_of(request).guarantee]
        epochs = [request.epoch, *request.more_epochs]
        for replica in scan.replicas:
            replica.reads += 1
        if request.scan.index_id and request.scan.count_only:
            return MergedCount(scan.replicas, epochs, request.scan, guarantee, stamp_ms)
        cursor = MergedCursor(scan.replicas, epochs, request.scan, guarantee, stamp_ms)
        cursor.part.revisions.extend([replica.applied_revision() for replica in scan.replicas])
        return cursor


def _counts_rows(request: Operation) -> bool:
    return request.scan.count_only and not request.scan.index_id


def _range_of(shard_id: str, request: Operation) -> tuple[str, bytes, bytes]:
    return shard_id, request.scan.start, request.scan.end


def _behind(replicas: list[Replica], read_indexes: Mapping[int, int]) -> list[Replica]:
    """The replicas that have no barrier, or have not applied its entry."""
    return [
        replica for replica in replicas if not 0 < read_indexes.get(replica.group, 0) <= replica.machine.applied_index()
    ]
