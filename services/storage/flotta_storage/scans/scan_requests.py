"""The node's one queue of scans. They take a step at a time, so that other requests are not blocked.

Each request asks for one chunk, of one shard or merged from several. Invariants:
- A STRONG chunk reads each shard after a read barrier, which began after the request had arrived. It has no row that
  had expired by then, by the clocks as this node knows them.
- In the states that it has read, no key of the chunk is locked exclusively. Session and bounded scans wait only for the
  parts that are open when they first meet a lock, because a follower cannot keep new ones away.
- A chunk waits for the locks of only one shard, because all its shards may never be free at once. It reports a lock in
  a second shard, and the gateway then asks each by itself. With `fails_if_stuck`, it waits for no stuck part.
- A pass of the event loop begins no queued step after the work of one, and of one more for each `PASS_MS` that other
  work took before it. A wake-up begins no arriving scan after the work of `ARRIVAL_STEPS`.
- A lookup of a few keys in a snapshot is served at once, like gets, and ends after one step.
- After half of the time that its sender waits, a chunk ends with its next step, and has the rows found by then. A part
  of a merged count is useless, so such a count does not begin then, and gets more time if it has begun.
- The numbers of open chunks and of waiting scans are bounded.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from flotta_cluster.features import Feature
from flotta_cluster.hashing import table_of
from flotta_consensus.api import Committed, Outcome, ReadOutcome, ReadReady, StateCorrupt
from flotta_native import NodeScan
from flotta_proto.flotta.storage_pb2 import ANY, LINEARIZABLE, Operation, Reply
from flotta_runtime.checks.requests import known_bytes

from flotta_storage.core.limits import Refusal, check_read, check_shard_id
from flotta_storage.core.locking.key_locks import ALL_KEYS, Footprint
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.reads.turn_reads import Later, demand_of
from flotta_storage.replicas.read_gate import ANY_EPOCH, ShardView, meets_barrier, open_view
from flotta_storage.replicas.read_lane import ReadLane
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import scan_bytes
from flotta_storage.requests.connection import NOT_CHARGED, Answer, Connection
from flotta_storage.requests.guarantees import STRONG, Demand, ReadConsistency
from flotta_storage.requests.replies import NOT_SERVING
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.chunks import Chunk, ChunkRefused
from flotta_storage.scans.client_view import ClientView
from flotta_storage.scans.scan_checks import MERGED_KINDS, parse_scan
from flotta_storage.scans.scan_load import ScanLoad
from flotta_storage.waiting.parking import blocking_vote
from flotta_storage.waiting.waiters import Blocked

RUNNING_MAX: Final = 4  # each has an open chunk
WAITING_MAX: Final = 1_024
LOOKUP_KEYS_MAX: Final = 32
ARRIVAL_STEPS: Final = 8
STEP_COST_MIN: Final = 1 / 16
PASS_MS: Final = 4  # no further step begins after this time, because even a few rows can be large or hard to find
STEPS_PER_PASS_MAX: Final = 16


class ArrivalLimits(NamedTuple):
    """The work of scans that take their first step when they arrive (`serving/fast_path_reads.py`)."""

    steps_max: float  # in one wake-up
    time_ms: int  # for the scans of one frame


ARRIVAL_LIMITS: Final = ArrivalLimits(ARRIVAL_STEPS, PASS_MS)


class FirstStep(NamedTuple):
    """How the first step of an arriving scan has ended. A scan without a reply or a place is left to `take`."""

    cost: float  # in steps
    reply_frame: bytes | None = None
    is_queued: bool = False


@dataclass(slots=True, eq=False)
class _Scan:
    """One request, where its reply goes, and the bytes that it took of the budget."""

    request: Operation
    epochs: dict[Replica, int]  # its shards, in the order of the request
    demand: Demand
    answer: Answer
    size: int
    stop_ms: int  # when it is to end, on the host's clock
    last_ms: int  # when it gives up
    barriers_left: int = 0  # negative once one has failed
    chunk: Chunk | None = None
    kept: ClientView | None = None  # the view that a client has opened, if this reads one
    waited_in: Replica | None = None  # for a lock
    expired: Replica | None = None  # its group time has been moved on for this scan

    @property
    def is_merged_count(self) -> bool:
        return self.request.scan.count_only and self.request.kind in MERGED_KINDS


class ShardScanner:
    """The node's queue of scans. `later` runs a function in the next pass of the event loop."""

    def __init__(self, shards: ShardAccess, later: Later) -> None:
        self._shards = shards
        self._groups = shards.groups
        self._later = later
        self._running: deque[_Scan] = deque()
        self._waiting: deque[_Scan] = deque()
        self._scheduled = False
        self._closed = False
        self.load = ScanLoad()

    def take(
        self,
        requests: Sequence[Operation],
        answer: Answer,
        read_indexes: Mapping[int, int],
        open_lane: Callable[[Replica], None] | None,
    ) -> None:
        """Admit scans, and queue each once its shards are new enough. `read_indexes` has, by group, the results of read
        barriers that began after the requests had arrived."""
        for request in requests:
            if isinstance(epochs := self._admit(request), Reply):
                answer([epochs], NOT_CHARGED)
                continue
            scan = self._new_scan(request, epochs, answer, scan_bytes(request))
            behind = self._needing_barriers(scan, read_indexes)
            if not behind:
                self._queue(scan)
            elif scan.demand is not STRONG and (refusal := self._refuse_if_behind(request, behind)):
                self._answer(scan, refusal)
            else:
                scan.barriers_left = len(behind)
                timeout_ms = self._shards.deadlines.of(request)
                for replica in behind:
                    if open_lane is not None and self._groups.is_leader(replica.group):
                        open_lane(replica)
                    self._groups.read_barrier_with(replica.group, partial(self._after_barrier, scan), timeout_ms)

    def begin_at_once(
        self, request: NodeScan, lanes: Sequence[ReadLane], guarantee: int, operation: bytes, connection: Connection
    ) -> FirstStep:
        """Take the first step of an arriving scan, whose lanes have its epochs and give its guarantee. Raises
        ChunkRefused or StateCorrupt."""
        if request.has_totals and not self._knows_sums():
            raise ChunkRefused("the upgrade is not finished")
        if guarantee != LINEARIZABLE:
            lanes = [lane.for_weak_reads(passes_locks=guarantee == ANY) for lane in lanes]
        chunk = Chunk(request, lanes, guarantee)
        is_queued = False
        try:
            # Without a free place, an unfinished step is discarded.
            cost = max(chunk.step(is_short=not self._has_free_place()), STEP_COST_MIN)
            if not chunk.reader.ended:
                is_queued = self.adopt(operation, chunk, connection)
            elif chunk.overdue_view() is None and chunk.blocker() is None:
                return FirstStep(cost, chunk.reader.serialised(as_frame=True))
            return FirstStep(cost, is_queued=is_queued)
        finally:
            if not is_queued:
                chunk.close()

    def adopt(self, operation: bytes, chunk: Chunk, connection: Connection) -> bool:
        """Let a chunk that has begun at once take its further steps in the queue. False: there is no capacity."""
        request = Operation.FromString(operation)
        size = scan_bytes(request)
        if not self._has_free_place() or not self._shards.budget.take_of_half(size):
            return False
        epochs = {view.replica: view.state.epoch for view in chunk.views}
        scan = self._new_scan(request, epochs, connection.answer, size)
        chunk.freeze()
        scan.chunk = chunk
        self._running.append(scan)
        self._schedule()
        return True

    def add_kept(self, view: ClientView, request: Operation, size: int, answer: Answer) -> None:
        """Begin a checked scan of a view that a client has opened. The reply ends this use of the view."""
        scan = self._new_scan(request, {view.replica: ANY_EPOCH}, answer, size)
        scan.kept = view
        if 0 < len(request.keys) <= LOOKUP_KEYS_MAX and not self._closed:
            scan.stop_ms = self._groups.now_ms()  # it has no time for a second step
            self._advance(scan)
        else:
            self._queue(scan)

    def close(self) -> None:
        """Refuse all scans that are not done, and all later ones."""
        self._closed = True
        for scan in (*self._running, *self._waiting):
            self._answer(scan, replies.unavailable(scan.request, NOT_SERVING))
        self._running.clear()
        self._waiting.clear()

    def _admit(self, request: Operation) -> dict[Replica, int] | Reply:
        """The shards of a valid request with their epochs, or its refusal. Takes room in the budget."""
        shards = self._shards
        parsed = parse_scan(request)
        if isinstance(parsed, Refusal):
            return replies.refused(request, parsed)
        if refusal := check_shard_id(request.shard_id) or check_read(request.consistency, request.read_mode):
            return replies.refused(request, refusal)
        epochs = {}
        for shard_id, epoch in parsed.shards:
            replica = shards.replicas.of_shard(shard_id)
            if replica is None or open_view(replica, epoch) is None:
                return replies.moved(request, shards.hints)
            epochs[replica] = epoch
        if not shards.budget.take_of_half(scan_bytes(request)):
            return replies.rate_limited(request)
        for replica in epochs:
            replica.reads += 1
        return epochs

    def _new_scan(self, request: Operation, epochs: dict[Replica, int], answer: Answer, size: int) -> _Scan:
        stop_ms = self._groups.now_ms() + self._shards.deadlines.of(request) // 2
        return _Scan(request, epochs, demand_of(request), answer, size, stop_ms, self._shards.wait_until_ms(request))

    def _needing_barriers(self, scan: _Scan, read_indexes: Mapping[int, int]) -> list[Replica]:
        groups = self._groups
        behind = []
        for replica in scan.epochs:
            index = read_indexes.get(replica.group)
            if scan.demand is not STRONG or (index is not None and replica.machine.applied_index() < index):
                groups.catch_up(replica.group)
            last_barrier_ms = groups.last_barrier_ms(replica.group)
            if scan.demand.met_locally(replica.applied_revision(), last_barrier_ms, groups.now_ms()):
                continue
            if index is None or not meets_barrier(replica, index):
                behind.append(replica)
        return behind

    def _refuse_if_behind(self, request: Operation, replicas: list[Replica]) -> Reply | None:
        refusals = (self._shards.refuse_if_behind(request, replica) for replica in replicas)
        return next((refusal for refusal in refusals if refusal is not None), None)

    def _after_barrier(self, scan: _Scan, outcome: ReadOutcome) -> None:
        scan.barriers_left -= 1
        if not isinstance(outcome, ReadReady) and scan.barriers_left >= 0:
            scan.barriers_left = -1
            self._answer(scan, replies.without_result(scan.request, outcome, self._shards.hints))
        elif not scan.barriers_left:
            self._queue(scan)

    def _knows_sums(self) -> bool:
        return self._shards.levels(()) >= Feature.SUMS.level

    def _has_free_place(self) -> bool:
        return len(self._running) + len(self._waiting) < RUNNING_MAX

    def _queue(self, scan: _Scan) -> None:
        if self._closed:
            self._answer(scan, replies.unavailable(scan.request, NOT_SERVING))
        elif len(self._waiting) >= WAITING_MAX:
            self._answer(scan, replies.rate_limited(scan.request))
        else:
            self._waiting.append(scan)
            self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._later(partial(self._run_pass, self._groups.now_ms()))

    def _run_pass(self, scheduled_ms: int) -> None:
        """Short steps share a pass, and a pass grows with the time that other work took. Other requests are all served
        in each pass, so with a fixed amount of work only the scans of a busy node would time out."""
        self._scheduled = False
        now_ms = self._groups.now_ms()
        steps_max = min(1 + (now_ms - scheduled_ms) // PASS_MS, STEPS_PER_PASS_MAX)
        until_ms = now_ms + steps_max * PASS_MS
        steps = 0.0
        try:
            while (self._running or self._waiting) and steps < steps_max and self._groups.now_ms() < until_ms:
                while self._waiting and len(self._running) < RUNNING_MAX:
                    self._running.append(self._waiting.popleft())
                steps += max(STEP_COST_MIN, self._advance(self._running.popleft()))
        finally:
            if self._running or self._waiting:
                self._schedule()

    def _advance(self, scan: _Scan) -> float:
        """Take one step, and return how much of a full one it was."""
        request = scan.request
        try:
            chunk = scan.chunk or self._open_chunk(scan)
            if isinstance(chunk, Reply):
                self._answer(scan, chunk)
                return 0
            scan.chunk = chunk
            began_ms = self._groups.now_ms()
            share = chunk.step()
            now_ms = self._groups.now_ms()
            self.load.add_step(table_of(request.shard_id), share, began_ms, now_ms)
            if now_ms >= (scan.last_ms if scan.is_merged_count else scan.stop_ms):
                chunk.reader.stop()
            if chunk.reader.ended:
                self._end(scan, chunk)
            else:
                chunk.freeze()
                self._running.append(scan)
            return share
        except StateCorrupt:
            self._answer(scan, replies.unreadable(request, next(iter(scan.epochs))))
            return 1
        except Exception as error:  # the node's own error: the sender gets a reply, and other scans continue
            self._answer(scan, replies.failed(request, f"the storage node failed: {type(error).__name__}"))
            raise

    def _open_chunk(self, scan: _Scan) -> Chunk | Reply:
        """A chunk of the present states, or the reply that refuses the scan."""
        request = scan.request
        is_late = scan.is_merged_count and self._groups.now_ms() >= scan.stop_ms
        if is_late or not self._shards.budget.has_room_for_rows(scan.size):
            return replies.rate_limited(request)
        if (request.scan.sum_field or request.scan.group_field) and not self._knows_sums():
            return replies.needs_finish(request, Feature.SUMS.label)
        try:
            if scan.kept is not None:
                parsed = NodeScan.of(known_bytes(request))
                looked_up = request.keys if parsed.index_id is None else ()
                return Chunk(parsed, [scan.kept.shard], ANY, looked_up=looked_up)
            if isinstance(views := self._open_views(scan), Reply):
                return views
            return Chunk(NodeScan.of(known_bytes(request)), views, replies.GUARANTEES[scan.demand.guarantee])
        except ChunkRefused as reason:
            if scan.kept is None:
                return replies.unavailable(request, str(reason))
            text = "the index was not built yet when the snapshot was taken"
            return replies.refused(request, Refusal("view", text, unmet=True))

    def _open_views(self, scan: _Scan) -> list[ShardView] | Reply:
        shards = self._shards
        is_strong = scan.demand.guarantee is ReadConsistency.LINEARIZABLE
        is_eventual = scan.demand.guarantee is ReadConsistency.EVENTUAL
        views = []
        for replica, epoch in scan.epochs.items():
            passes_locks = is_eventual or (replica is scan.waited_in and not is_strong)
            stamp_ms = shards.stamps.of if is_strong and replica is not scan.expired else None
            view = open_view(replica, epoch, stamp_ms, passes_locks=passes_locks)
            if view is None or shards.replicas.of_group(replica.group) is not replica:
                return replies.moved(scan.request, shards.hints)
            if view.revision < scan.demand.session_revision:
                return replies.unreached(scan.request, view.revision)
            views.append(view)
        return views

    def _end(self, scan: _Scan, chunk: Chunk) -> None:
        request = scan.request
        overdue = chunk.overdue_view()
        if overdue is not None and scan.expired is not None:
            # Each further shard would cost a commit and a restart. The gateway asks all shards in parallel instead.
            self._answer(scan, replies.unavailable(request, "rows have just expired in several shards"))
        elif overdue is not None:
            _close_chunk(scan)
            self._expire(scan, overdue.replica, overdue.wall_ms())
        elif (blocker := chunk.blocker()) is None:
            guarantee = replies.GUARANTEES[scan.demand.guarantee] if scan.kept is None else ANY
            revision = chunk.views[0].revision
            self._answer(scan, replies.done(request, chunk.reader.serialised(), revision=revision, guarantee=guarantee))
        elif scan.kept is not None:
            refusal = Refusal("view", "an undecided transaction had locked a row of the snapshot", unmet=True)
            self._answer(scan, replies.refused(request, refusal))
        elif scan.is_merged_count and chunk.reader.rest:
            self._answer(scan, replies.locked(request))  # it cannot tell whether the counted rows are locked
        else:
            view, locked = blocker
            _close_chunk(scan)
            self._wait(scan, view.replica, locked)

    def _wait(self, scan: _Scan, replica: Replica, locked: Footprint) -> None:
        """Start again when the keys are unlocked."""

        def done(blocked: Blocked | None) -> None:
            if blocked is not None:
                self._answer(scan, self._shards.locked(scan.request, replica, blocked))
            else:
                scan.waited_in = replica
                self._queue(scan)

        if scan.waited_in not in (None, replica):
            done(Blocked())
        elif scan.request.scan.fails_if_stuck and (vote := _stuck_vote(scan, replica, locked)):
            done(Blocked(vote))
        elif scan.demand.guarantee is not ReadConsistency.LINEARIZABLE:
            self._shards.parking.until_settled(replica, scan.last_ms, done)
        else:
            # Any key can move into a range of an index, so only a claim on all keys keeps new parts from starving it.
            is_starving = scan.waited_in is replica and not locked.scans and not replica.holds.is_stuck
            wanted = Footprint(scans=[ALL_KEYS]) if is_starving else locked
            self._shards.parking.until_unlocked(replica, wanted, scan.last_ms, done)

    def _expire(self, scan: _Scan, replica: Replica, wall_ms: int) -> None:
        """Move group time past the expiry of the rows that were found, as for other reads (`reads/turn_reads.py`), and
        start again."""

        def done(outcomes: list[Outcome]) -> None:
            (outcome,) = outcomes
            if isinstance(outcome, Committed):
                scan.expired = replica
                self._queue(scan)
            else:
                self._answer(scan, replies.without_result(scan.request, outcome, self._shards.hints))

        timeout_ms = self._shards.deadlines.of(scan.request)
        self._groups.propose_many_with(replica.group, [expire_payload(wall_ms, 0)], done, timeout_ms)

    def _answer(self, scan: _Scan, reply: Reply) -> None:
        _close_chunk(scan)
        if scan.kept is not None:
            scan.kept.give_back()
        scan.answer([reply], scan.size)


def _stuck_vote(scan: _Scan, replica: Replica, locked: Footprint) -> int:
    """The vote of a stuck part that the scan would wait for, or 0."""
    stuck_vote = replica.holds.stuck_vote
    if not stuck_vote:
        return 0
    if scan.demand.guarantee is ReadConsistency.LINEARIZABLE:
        vote = blocking_vote(replica, locked)
    else:
        vote = replica.ledger().oldest_until(replica.applied_revision())
    return vote if vote <= stuck_vote else 0


def _close_chunk(scan: _Scan) -> None:
    if scan.chunk is not None:
        scan.chunk.close()
        scan.chunk = None
