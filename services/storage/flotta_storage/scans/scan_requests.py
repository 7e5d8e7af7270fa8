"""Scans, a few rows in each pass of the event loop, so that other requests are not blocked.

Each request asks one shard for one chunk of a scan. Invariants:
- A STRONG chunk comes from a state that was frozen after a read barrier, which began after the request had arrived. It
  has no row that had expired by then, by the clocks as this node knows them.
- In that state, no key of the chunk is locked exclusively. Session and bounded scans wait only for the parts that are
  open when they first meet a lock, because a follower cannot keep new ones away.
- Other requests wait for the rows of one full step at most, besides `fast_path_scans.py` and `merged_scans.py`.
- A lookup of a few keys in a snapshot is served at once, like gets, and ends after one step.
- After half of the time that its sender waits, a chunk ends with its next step, and has the rows found by then.
- The numbers of frozen views and of waiting scans are bounded.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from flotta_consensus.api import Committed, Outcome, ReadOutcome, ReadReady, Rejected, StateCorrupt, Unknown
from flotta_proto.flotta.storage_pb2 import (
    ANY,
    SCAN_EXTENDED,
    SCAN_EXTENDED_VIEW,
    SCAN_INDEX,
    SCAN_INDEX_VIEW,
    Operation,
    Reply,
)
from flotta_replica.api import FrozenView

from flotta_storage.core.key_locks import Footprint, first_unreadable
from flotta_storage.core.keys import NAMED_END
from flotta_storage.core.limits import Refusal
from flotta_storage.core.shard_state import Stage
from flotta_storage.cross_shard.waiters import Blocked
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.indexes.catalog import read_catalog
from flotta_storage.indexes.entry_cursor import IndexState, open_index_cursor
from flotta_storage.indexes.index_cursor import readable_index
from flotta_storage.indexes.invalid_rows import count_invalid_rows
from flotta_storage.indexes.ranges_cursor import entries_end
from flotta_storage.reads.guarantees import STRONG, Demand, ReadConsistency
from flotta_storage.reads.turn_reads import Later, demand_of
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import Admitted
from flotta_storage.requests.connection import Answer
from flotta_storage.requests.replies import NOT_SERVING
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.scans.merged_scans import MergedScans
from flotta_storage.scans.scan_cursor import STEP_ROWS, Cursor, StreamCursor, end_of
from flotta_storage.views.client_view import ClientView, KeyFilter

RUNNING_MAX: Final = 4  # each holds a frozen view
WAITING_MAX: Final = 1_024
LOOKUP_KEYS_MAX: Final = 32
STEP_COST_MIN: Final = 8  # in rows
PASS_MS: Final = 4  # no further step begins after this time, because even a few rows can be large or hard to find


@dataclass(slots=True, eq=False)
class _Scan:
    """One piece of a scan, where its reply goes, and the bytes that it took of the budget."""

    replica: Replica
    request: Operation
    demand: Demand
    answer: Answer
    size: int
    stop_ms: int  # when it is to end, on the host's clock
    wall_ms: int | None = None
    view: FrozenView | None = None
    cursor: Cursor | None = None
    kept: ClientView | None = None  # the view that a client has opened, if this reads one
    locked: bytes | None = None  # the first key of the range that is locked in the view
    has_waited: bool = False  # for a lock


class ShardScanner:
    """Takes checked scans. `later` runs a function in the next pass of the event loop."""

    def __init__(self, shards: ShardAccess, later: Later) -> None:
        self._shards = shards
        self._groups = shards.groups
        self._later = later
        self.merged = MergedScans(shards, later)
        self._running: deque[_Scan] = deque()
        self._waiting: deque[_Scan] = deque()
        self._scheduled = False
        self._closed = False

    def add(self, replica: Replica, scans: Sequence[Admitted], answer: Answer, read_index: int = 0) -> None:
        """Begin scans. Each has taken room in the budget for its request. `read_index`: the result of a
        read barrier that began after they had arrived; 0: there was none."""
        now_ms = self._groups.now_ms()
        demands = [demand_of(request) for request, _ in scans]
        if replica.machine.applied_index() < read_index or any(wanted is not STRONG for wanted in demands):
            self._groups.catch_up(replica.group)
        has_barrier = 0 < read_index <= replica.machine.applied_index()
        for (request, size), wanted in zip(scans, demands, strict=True):
            timeout_ms = self._shards.deadlines.of(request)
            scan = _Scan(replica, request, wanted, answer, size, now_ms + timeout_ms // 2)
            if scan.demand.met_locally(replica.applied_revision(), self._groups.last_barrier_ms(replica.group), now_ms):
                self._queue(scan)
            elif has_barrier:
                self._begin(scan)
            elif wanted is not STRONG and (refusal := self._shards.refuse_if_behind(request, replica)):
                self._answer(scan, refusal)
            else:
                self._groups.read_barrier_with(replica.group, partial(self._after_barrier, scan), timeout_ms)

    def add_kept(self, view: ClientView, request: Operation, size: int, answer: Answer) -> None:
        """Begin a scan of a view that a client has opened. The reply ends this use of the view."""
        scan = _Scan(view.replica, request, demand_of(request), answer, size, self._groups.now_ms(), kept=view)
        if 0 < len(request.keys) <= LOOKUP_KEYS_MAX and not self._closed:
            self._advance(scan)  # it has no time for a second step
        else:
            scan.stop_ms += self._shards.deadlines.of(request) // 2
            self._queue(scan)

    def close(self) -> None:
        """Refuse all scans that are not done, and all later ones."""
        self._closed = True
        self.merged.close()
        for scan in (*self._running, *self._waiting):
            self._answer(scan, replies.unavailable(scan.request, NOT_SERVING))
        self._running.clear()
        self._waiting.clear()

    def _after_barrier(self, scan: _Scan, outcome: ReadOutcome) -> None:
        if isinstance(outcome, ReadReady):
            self._begin(scan)
        else:
            self._refuse(scan, outcome)

    def _begin(self, scan: _Scan) -> None:
        """Queue a scan whose read barrier is done."""
        if scan.demand.guarantee is ReadConsistency.LINEARIZABLE:
            scan.wall_ms = self._shards.stamps.of(scan.replica)
        self._queue(scan)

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
            self._later(self._turn)

    def _turn(self) -> None:
        """Short steps share a pass. A small page takes one in each shard, and more in a shard that still has the
        rows of its children. With a pass for each, it would take as long as dozens of requests on a busy node."""
        self._scheduled = False
        until_ms = self._groups.now_ms() + PASS_MS
        rows_left = STEP_ROWS
        try:
            while (scan := self._next_scan()) is not None and (cost := _step_cost(scan)) <= rows_left:
                rows_left -= cost
                self._advance(self._running.popleft())
                if self._groups.now_ms() >= until_ms:
                    break
        finally:
            if self._running or self._waiting:
                self._schedule()

    def _next_scan(self) -> _Scan | None:
        while self._waiting and len(self._running) < RUNNING_MAX:
            self._running.append(self._waiting.popleft())
        if not self._running:
            return None
        self._synchronize_counts()
        return self._running[0]

    def _synchronize_counts(self) -> None:
        """A count that has time gives its turn to one of the same range that is behind it. They then advance together,
        and all but the first find the rows in the CPU's cache."""
        first = self._running[0]
        if not isinstance(first.cursor, StreamCursor) or self._groups.now_ms() >= first.stop_ms:
            return
        for place, other in enumerate(self._running):
            is_behind = other.cursor is not None and other.cursor.part.count + STEP_ROWS < first.cursor.part.count
            if is_behind and other.replica is first.replica and other.request.scan == first.request.scan:
                self._running[0] = other
                self._running[place] = first
                return

    def _advance(self, scan: _Scan) -> None:
        try:
            if self._step(scan):
                self._running.append(scan)
        except StateCorrupt:
            self._answer(scan, replies.unreadable(scan.request, scan.replica))
        except Exception as error:  # the node's own error: the sender gets a reply, and other scans continue
            self._answer(scan, replies.failed(scan.request, f"the storage node failed: {type(error).__name__}"))
            raise

    def _step(self, scan: _Scan) -> bool:
        """Take one step; False when the scan has its answer or waits for the log."""
        if scan.cursor is None and not self._shards.budget.has_room_for_rows(scan.size):
            self._answer(scan, replies.rate_limited(scan.request))
            return False
        cursor = scan.cursor or self._open_cursor(scan)
        if cursor is None:
            return False
        cursor.step()
        if cursor.overdue:
            _release_view(scan)
            self._expire(scan)
            return False
        if self._groups.now_ms() >= scan.stop_ms:
            cursor.stop()
        if not cursor.ended:
            arrived_ms = scan.stop_ms - self._shards.deadlines.of(scan.request) // 2
            self.merged.note_shard_scan(scan.request, self._groups.now_ms() - arrived_ms, cursor.part.count)
            return True
        if (locked := _locked_footprint(scan, cursor)) is not None:
            if scan.kept is not None:
                refusal = Refusal("view", "an undecided transaction had locked a row of the snapshot", unmet=True)
                self._answer(scan, replies.refused(scan.request, refusal))
                return False
            _release_view(scan)
            self._wait(scan, locked)
            return False
        part = cursor.part
        reply = replies.done(scan.request, cursor.serialised(), revision=part.revision, guarantee=part.guarantee)
        self._answer(scan, reply)
        return False

    def _open_cursor(self, scan: _Scan) -> Cursor | None:
        """A cursor over the present state; None: the scan got its reply, because this state cannot answer it."""
        replica = scan.replica
        request = scan.request
        kept = scan.kept
        if kept is not None and _reads_index(request):
            return self._open_kept_index(scan, kept)
        if kept is not None:
            rows = KeyFilter(kept.frozen, request.keys) if request.keys else kept.frozen
            if kept.strict_ledger is not None:
                start = request.scan.start
                end = request.scan.end
                reverse = request.scan.reverse
                scan.locked = first_unreadable(rows, kept.strict_ledger, start, end, kept.time_ms, reverse=reverse)
            cursor = scan.cursor = Cursor(rows, kept.state, request.scan, kept.time_ms)
            cursor.part.revision = kept.revision
            cursor.part.guarantee = ANY
            return cursor
        try:
            view = scan.view = replica.machine.freeze_below(_view_end(scan))
        except KeyError:  # the replica was removed meanwhile
            self._answer(scan, replies.moved(request, self._shards.hints))
            return None
        state = replica.state()
        if state is None or state.sealed or (request.epoch and request.epoch != state.epoch):
            self._answer(scan, replies.moved(request, self._shards.hints))
            return None
        revision = replica.applied_revision()
        if revision < scan.demand.session_revision:
            self._answer(scan, replies.unreached(request, revision))
            return None
        guarantee = scan.demand.guarantee
        wanted = request.scan
        scan.locked = None
        live = replica.machine.view()
        ledger = replica.ledger()
        now_ms = replica.machine.group_time_ms()
        may_pass = guarantee is ReadConsistency.EVENTUAL or scan.has_waited
        checks_locks = bool(ledger.parts) and (guarantee is ReadConsistency.LINEARIZABLE or not may_pass)
        if not _reads_index(request):
            if checks_locks:
                scan.locked = first_unreadable(live, ledger, wanted.start, wanted.end, now_ms, reverse=wanted.reverse)
            if wanted.count_only and state.stage is Stage.SERVES and replica.open_split() is None:
                cursor = StreamCursor(live, state, wanted, now_ms, scan.wall_ms)
            else:
                cursor = Cursor(view, state, wanted, now_ms, scan.wall_ms)
        elif spec := readable_index(replica.indexes(), wanted):
            cursor = open_index_cursor(IndexState(view, live, state, spec, now_ms, scan.wall_ms, checks_locks), wanted)
            cursor.part.has_invalid_rows = replica.has_invalid_rows(spec, state.table)
        else:
            self._answer(scan, replies.unavailable(request, f"the index is not built yet in {replica.shard_id}"))
            return None
        scan.cursor = cursor
        cursor.part.revision = revision
        cursor.part.guarantee = replies.GUARANTEES[scan.demand.guarantee]
        return cursor

    def _open_kept_index(self, scan: _Scan, kept: ClientView) -> Cursor | None:
        wanted = scan.request.scan
        has_locks = bool(kept.strict_ledger and kept.strict_ledger.parts)
        if (spec := readable_index(read_catalog(kept.frozen), wanted)) is None:
            refusal = Refusal("view", "the index was not built yet when the snapshot was taken", unmet=True)
            self._answer(scan, replies.refused(scan.request, refusal))
            return None
        index = IndexState(kept.frozen, kept.frozen, kept.state, spec, kept.time_ms, None, has_locks)
        cursor = scan.cursor = open_index_cursor(index, wanted)
        cursor.part.has_invalid_rows = bool(count_invalid_rows(kept.frozen, spec, kept.state.table, limit=1))
        cursor.part.revision = kept.revision
        cursor.part.guarantee = ANY
        return cursor

    def _wait(self, scan: _Scan, wanted: Footprint) -> None:
        """Start again when the keys are unlocked."""

        def done(blocked: Blocked | None) -> None:
            if blocked is not None:
                self._answer(scan, self._shards.locked(scan.request, scan.replica, blocked))
            else:
                scan.has_waited = True
                self._queue(scan)

        until_ms = scan.stop_ms + self._shards.deadlines.of(scan.request) // 4
        if scan.demand.guarantee is ReadConsistency.LINEARIZABLE:
            self._shards.parking.until_unlocked(scan.replica, wanted, until_ms, done)
        else:
            self._shards.parking.until_settled(scan.replica, until_ms, done)

    def _expire(self, scan: _Scan) -> None:
        """Move group time past the expiry of the rows that were found, as for other reads (`reads/turn_reads.py`), and
        start again."""

        def done(outcomes: list[Outcome]) -> None:
            (outcome,) = outcomes
            if isinstance(outcome, Committed):
                scan.wall_ms = None
                self._queue(scan)
            else:
                self._refuse(scan, outcome)

        payload = expire_payload(scan.wall_ms or 0, 0)
        timeout_ms = self._shards.deadlines.of(scan.request)
        self._groups.propose_many_with(scan.replica.group, [payload], done, timeout_ms)

    def _refuse(self, scan: _Scan, outcome: Rejected | Unknown) -> None:
        self._answer(scan, replies.without_result(scan.request, outcome, self._shards.hints))

    def _answer(self, scan: _Scan, reply: Reply) -> None:
        _release_view(scan)
        scan.answer([reply], scan.size)


def _step_cost(scan: _Scan) -> int:
    """About the most rows that the scan's next step reads."""
    request = scan.request
    rows = request.scan.rows_max if scan.cursor is None else scan.cursor.rows_wanted()
    if scan.kept is not None and request.keys:
        rows = min(rows, len(request.keys))
    return min(STEP_ROWS, max(STEP_COST_MIN, rows))


def _reads_index(request: Operation) -> bool:
    if request.kind in (SCAN_EXTENDED, SCAN_EXTENDED_VIEW):
        return bool(request.scan.index_id)
    return request.kind in (SCAN_INDEX, SCAN_INDEX_VIEW)


def _view_end(scan: _Scan) -> bytes:
    """The key below which the scan finds all that it reads."""
    wanted = scan.request.scan
    if not _reads_index(scan.request):
        return end_of(wanted)
    return NAMED_END if scan.replica.ledger().parts else entries_end(wanted)


def _locked_footprint(scan: _Scan, cursor: Cursor) -> Footprint | None:
    """The keys that an ended chunk has to wait for, if it has met a lock."""
    if scan.locked is not None and cursor.has_passed(scan.locked):
        return Footprint(scans=[cursor.covered()])
    if not (locked := cursor.locked_keys()):
        return None
    # Any key can move into a range of an index, so only a claim on all keys keeps new parts from starving the query.
    is_starving = scan.has_waited and not scan.replica.holds.is_stuck
    return Footprint(scans=[(b"", b"")]) if is_starving else Footprint(reads=set(locked))


def _release_view(scan: _Scan) -> None:
    view, scan.view, scan.cursor = scan.view, None, None
    if view is not None:
        view.close()
    if scan.kept is not None:
        scan.kept.give_back()
