"""Chooses the moves of the next `kv.take` entry from the leader's rows. Pure.

Only the leader scans, and the log has the result, so these rules and limits may change between releases.

Later jobs overtake a due job only if so many fall due at once, such as tens of thousands, that the shard needs over 3 s
to make them ready. They overtake a job that a transaction across shards has locked after 250 ms.

Invariants:
- The work for one plan does not grow with the number of jobs.
- A plan that may have left a due or abandoned job unmoved says so (`is_behind`), and has upkeep.
- A row that cannot be delivered becomes a dead letter, so it blocks no other job.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from heapq import merge
from itertools import chain
from typing import Final, NamedTuple

from flotta_cluster.queue_rows import (
    BODY_BYTES_MAX,
    JOB_ID_CHARS,
    LEASE_ENDED,
    RANKS_END,
    TAKE_BYTES,
    TAKE_JOBS_MAX,
    QueueKeys,
    decode_marker,
    job_id_of,
    new_job_id,
)
from flotta_cluster.queues.round_robin import take_position
from flotta_cluster.ranges import after_prefix
from flotta_proto.flotta.queues_pb2 import Marker, TakeResponse
from flotta_proto.flotta.take_entry_pb2 import MarkerMove, TakeEntry
from flotta_replica.api import Row, View

from flotta_storage.core.keys import DATA_PREFIX, data_bounds, data_key
from flotta_storage.core.ledger import Ledger
from flotta_storage.core.locking.key_locks import Footprint, blocker
from flotta_storage.core.rows import HEADER_BYTES, header_of, value_of
from flotta_storage.queues.delay_backlog import DelayBacklog
from flotta_storage.queues.group_checks import GroupChecks
from flotta_storage.queues.group_plan import GroupPlan
from flotta_storage.queues.next_rank import next_rank
from flotta_storage.queues.ready_markers import ReadyMarkers
from flotta_storage.queues.take_command import move_footprint
from flotta_storage.queues.take_moves import WRITTEN_BY_ENTRY, SeenRow, move_job, recover_job

UPKEEP_MOVES_MAX: Final = 256  # in one entry, for each of: held, due, newly delayed and undeliverable markers
SKIPPED_MAX: Final = 2_000  # locked or expired markers that one scan passes
READ_BYTES_MAX: Final = 4 << 20  # of the markers of one scan, and of the bodies of one plan; the last may exceed it


@dataclass(slots=True)
class QueueAlarms:
    """The group times before which a plan need not read a range. Whoever sees it change must lower them."""

    waiting_ms: float = 0
    held_ms: float = 0
    backlog: DelayBacklog | None = None  # while there are more newly delayed jobs than one plan moves
    groups: GroupChecks = field(default_factory=GroupChecks)
    ready: ReadyMarkers = field(default_factory=ReadyMarkers)
    ranked: ReadyMarkers = field(default_factory=ReadyMarkers)


class _ReadyJob(NamedTuple):
    """A job that a plan may grant."""

    job_id: str
    row: SeenRow
    marker: Marker
    body_bytes: int


def live_row(view: View, key: bytes, now_ms: int) -> bytes | None:
    row = view.get(data_key(key))
    return None if row is None or header_of(row).expired(now_ms) else row


def held_jobs(view: View, keys: QueueKeys, consumer: str, job_ids: bytes, token: int) -> TakeResponse:
    """Those of the granted jobs that the consumer still holds under this token."""
    response = TakeResponse()
    size = 0
    for start in range(0, len(job_ids), JOB_ID_CHARS):
        job_id = job_ids[start : start + JOB_ID_CHARS].decode("latin-1")
        held, body = view.multi_get([data_key(keys.held(consumer, job_id)), data_key(keys.body(job_id))])
        if held is None or body is None or header_of(held).version != token:
            continue
        size += len(held) + len(body)
        if size > BODY_BYTES_MAX + 2 * TAKE_BYTES:  # bodies were replaced by larger ones
            break
        marker = decode_marker(value_of(held))
        time_ms = header_of(body).create_ms
        response.jobs.add(id=job_id, token=token, marker=marker, body=value_of(body), enqueue_time_ms=time_ms)
    return response


class TakePlan:
    """The plan of one log entry that moves a queue's markers and grants its jobs.

    Plans the upkeep at once, and then one `grant` after the other. The entry must be stamped with `now_ms`, so that
    group time has reached the due times of its jobs.
    """

    def __init__(self, view: View, ledger: Ledger, keys: QueueKeys, alarms: QueueAlarms, now_ms: int) -> None:
        self._view = view
        self._ledger = ledger
        self._keys = keys
        self._alarms = alarms
        self._now_ms = now_ms
        self._released: list[SeenRow] = []  # ready markers that the upkeep writes
        self._new_ranks: list[SeenRow] = []  # the same for jobs that have a rank
        self._reads_ranks = now_ms >= RANKS_END  # with a clock that was never set, their range has real due times
        self._skipped = 0
        self._jobs = 0
        self._body_bytes = 0
        self._is_scan_cut = False  # whether the last scan that ended has left rows unread
        self.entry = TakeEntry(prefix=keys.prefix)
        self.is_behind = False  # a job that precedes the ready ones may still be waiting or held
        self.locked_dedup = b""  # a deduplication row whose lock has kept a job from being granted
        self.pending_marker: bytes | None = None  # the caller sets it; no job after it is granted
        if alarms.held_ms <= now_ms:
            self._recover_held()
        if alarms.waiting_ms <= now_ms:
            self._release_waiting()
        self._groups = self._promote_in_groups()
        self._ready = self._ready_jobs()
        self._next = next(self._ready, None)

    @property
    def has_skipped(self) -> bool:
        """Whether a later plan may find more, even if no row of the queue is written."""
        return self._skipped > 0 or self._alarms.groups.waits_for_lock

    @property
    def is_overtaking(self) -> bool:
        """Whether the next job comes after `pending_marker`."""
        if self.pending_marker is None or self._next is None:
            return False
        return self._keys.ready() + self._position(self._next.row) > self.pending_marker

    @property
    def has_jobs(self) -> bool:
        if self.is_overtaking:
            return False
        return self._next is not None and self._jobs < TAKE_JOBS_MAX and self._body_bytes < READ_BYTES_MAX

    def grant(self, consumer: str, request_id: bytes, jobs_max: int) -> bool:
        """Give a consumer the next jobs. Returns whether the entry now has a grant for it."""
        lease = self._keys.lease(consumer)
        if self._skips(Footprint([lease])):
            return False
        if (lease_row := live_row(self._view, lease, self._now_ms)) is None:
            self.entry.grants.add(lease=lease, request_id=request_id)  # only group time can end a lease
            return True
        self._watch_lease(lease_row)
        moves = list[MarkerMove]()
        size = 0
        while self._next is not None and len(moves) < jobs_max and size < TAKE_BYTES and not self.is_overtaking:
            job_id, row, marker, body_bytes = self._next
            if marker.recovered and moves:
                break
            self._next = next(self._ready, None)
            marker.attempts += 1
            move = move_job(self._keys, job_id, row, self._keys.held(consumer, job_id), marker, frees_dedup=True)
            if self._ledger.parts and self._skips(move_footprint(move)):
                if move.dedup_to_free and self._skips(Footprint(writes=[move.dedup_to_free])):
                    self.locked_dedup = self.locked_dedup or move.dedup_to_free
                continue
            moves.append(move)
            size += body_bytes + len(row.value)
            if marker.recovered:  # it may have killed its last consumer
                break
        if moves:
            self.entry.grants.add(lease=lease, request_id=request_id, moves=moves)
            self._jobs += len(moves)
            self._body_bytes += size
        return bool(moves)

    def close(self) -> None:
        """The suspended scan and the plan refer to each other, and would keep a body until a garbage collection."""
        self._ready.close()

    def _recover_held(self) -> None:
        """Take jobs back from consumers without a lease. Reads only one marker of each other consumer."""
        keys = self._keys
        self._alarms.held_ms = math.inf
        start = keys.held()
        end = after_prefix(keys.held())
        while start and len(self.entry.upkeep) < UPKEEP_MOVES_MAX:
            rows = self._scan(start, end)
            start = b""
            for row in rows:
                consumer = keys.consumer_of(row.key)
                if consumer and (lease_row := live_row(self._view, keys.lease(consumer), self._now_ms)):
                    self._watch_lease(lease_row)
                    start = after_prefix(keys.held(consumer))
                    break
                job_id = job_id_of(row.key) if consumer else ""
                if (marker := self._decode(row, job_id)) is not None:
                    marker.recovered = True
                    marker.error = LEASE_ENDED
                    self._add_upkeep(job_id, recover_job(keys, job_id, row, marker, consumer))
        if self.entry.upkeep:
            self._alarms.held_ms = 0
            self.is_behind = self._is_scan_cut or bool(start)

    def _release_waiting(self) -> None:
        keys = self._keys
        moves_before = len(self.entry.upkeep)
        self._alarms.waiting_ms = math.inf
        first_timed = keys.waiting(due_ms=RANKS_END if self._reads_ranks else 1)
        has_moved = self._move_waiting(self._scan(first_timed, after_prefix(keys.waiting())))
        self.is_behind |= has_moved and self._is_scan_cut
        has_moved = self._move_waiting(self._scan(keys.waiting(), keys.waiting(due_ms=1)))
        if has_moved and self._is_scan_cut:
            self._release_from_backlog()
        else:
            self._alarms.backlog = None
        if len(self.entry.upkeep) > moves_before:
            self._alarms.waiting_ms = 0

    def _release_from_backlog(self) -> None:
        """Move due jobs ahead of the newly delayed ones that precede them by id."""
        if self._alarms.backlog is None:
            self._alarms.backlog = DelayBacklog(self._keys)
        backlog = self._alarms.backlog
        backlog.survey(self._view, self._now_ms)
        moved = {move.source for move in self.entry.upkeep}
        due_keys = [key for key in backlog.due_keys(self._now_ms) if key not in moved]
        rows = []
        for key in due_keys[:UPKEEP_MOVES_MAX]:
            if (row := live_row(self._view, key, self._now_ms)) is None:
                backlog.row_changed(key, None)
            else:
                rows.append(SeenRow(key, header_of(row), value_of(row)))
        self._move_waiting(rows)
        self.is_behind |= len(due_keys) > UPKEEP_MOVES_MAX or not backlog.lists_all_due(self._now_ms)

    def _move_waiting(self, rows: Iterable[SeenRow]) -> bool:
        """Make due jobs ready, and give new ones their due time. Returns whether any marker moves."""
        keys = self._keys
        moves_before = len(self.entry.upkeep)
        for row in rows:
            due_ms = keys.due_ms_of(row.key)
            if due_ms is not None and due_ms > self._now_ms:
                self._alarms.waiting_ms = min(self._alarms.waiting_ms, due_ms)
                break
            job_id = "" if due_ms is None else job_id_of(row.key)
            if (marker := self._decode(row, job_id)) is not None:
                due_ms = due_ms or row.header.update_ms + marker.delay_ms
                target = keys.ready(job_id) if due_ms <= self._now_ms else keys.waiting(job_id, due_ms)
                self._move(job_id, row, target, marker)
        return len(self.entry.upkeep) > moves_before

    def _promote_in_groups(self) -> GroupPlan | None:
        """None if the queue has no groups."""
        checks = self._alarms.groups
        names = checks.begin_plan(self._view, self._ledger, self._keys)
        if not checks.has_groups:
            return None
        groups = GroupPlan(self._view, self._ledger, self._keys, checks, self._now_ms)
        groups.run(names)
        self.entry.upkeep.extend(groups.moves)
        successors = list[SeenRow]()
        for move in groups.moves:
            if move.target.startswith(self._keys.ready()):
                needs_rank = self._reads_ranks and move.job_id.decode() in groups.successors
                rows = successors if needs_rank else self._released
                rows.append(SeenRow(move.target, WRITTEN_BY_ENTRY, move.marker))
        if successors:
            self._give_ranks(successors)
        for row in groups.malformed:
            self._bury_malformed(row, job_id_of(row.key))
        return groups

    def _give_ranks(self, successors: list[SeenRow]) -> None:
        """Move jobs that have just been promoted behind those that are ready."""
        alarms = self._alarms
        released = [row.key for row in self._released]
        rank = next_rank(self._view, self._keys, alarms.ready, alarms.ranked, released, self._now_ms)
        for row in sorted(successors):
            job_id = job_id_of(row.key)
            if job_id > rank.last_id:
                self._released.append(row)
                continue
            marker = Marker.FromString(row.value)
            marker.behind = rank.behind
            target = self._keys.waiting(job_id, rank.number)
            self._move(job_id, row, target, marker)
            self._new_ranks.append(SeenRow(target, WRITTEN_BY_ENTRY, marker.SerializeToString()))

    def _may_run(self, job_id: str, row: SeenRow, marker: Marker) -> bool:
        """Sets the marker's group. An older client's redrive makes a job ready too early, so it is blocked again."""
        membership = None if self._groups is None else self._groups.membership(job_id)
        if membership is None:
            return True
        if not membership.is_owner:
            self._move(job_id, row, membership.blocked_key, marker)
            return False
        marker.group = membership.group
        marker.behind = ""
        return True

    def _ready_rows(self) -> Iterable[SeenRow]:
        """In the order of takes."""
        keys = self._keys
        alarms = self._alarms
        stored = self._live_rows(alarms.ready.scan(self._view, keys.ready(), after_prefix(keys.ready())))
        by_id = merge(sorted(self._released), stored) if self._released else stored
        if not self._reads_ranks or (alarms.ranked.is_known_empty and not self._new_ranks):
            return by_id
        ranked = self._live_rows(alarms.ranked.scan(self._view, keys.waiting(due_ms=1), keys.waiting(due_ms=RANKS_END)))
        return merge(by_id, chain(ranked, self._new_ranks), key=self._position)

    def _position(self, row: SeenRow) -> bytes:
        return take_position(self._keys, row.key, row.value)

    def _ready_jobs(self) -> Generator[_ReadyJob]:
        keys = self._keys
        for row in self._ready_rows():
            job_id = job_id_of(row.key)
            marker = self._decode(row, job_id if row.key == keys.ready(job_id) or keys.due_ms_of(row.key) else "")
            if marker is None or (self._ledger.parts and self._skips(Footprint(writes=[row.key]))):
                continue
            if not self._may_run(job_id, row, marker):
                continue
            body = live_row(self._view, keys.body(job_id), self._now_ms)
            if body is None:
                marker.error = "its body is missing"
            elif (size := len(body) - HEADER_BYTES) > BODY_BYTES_MAX:
                marker.error = f"its body has {size} bytes; the limit is {BODY_BYTES_MAX}"
            elif marker.attempts >= marker.attempts_max:
                marker.error = marker.error or "it has no attempts left"
            else:
                yield _ReadyJob(job_id, row, marker, size)
                continue
            self._move(job_id, row, keys.dead(job_id), marker)
            if body is not None and len(body) > READ_BYTES_MAX:
                return

    def _scan(self, start: bytes, end: bytes) -> Iterator[SeenRow]:
        return self._live_rows(self._view.scan(*data_bounds(start, end)))

    def _live_rows(self, stored: Iterable[Row]) -> Iterator[SeenRow]:
        """Ends when the caller has moved, skipped or read enough for one entry."""
        moves_max = len(self.entry.upkeep) + UPKEEP_MOVES_MAX
        skipped_max = self._skipped + SKIPPED_MAX
        size = 0
        self._is_scan_cut = False
        for row_key, row in stored:
            if (header := header_of(row)).expired(self._now_ms):
                self._skipped += 1
            else:
                yield SeenRow(row_key[len(DATA_PREFIX) :], header, value_of(row))
            size += len(row)
            if len(self.entry.upkeep) >= moves_max or self._skipped >= skipped_max or size >= READ_BYTES_MAX:
                self._is_scan_cut = True
                return

    def _decode(self, row: SeenRow, job_id: str) -> Marker | None:
        """The row's marker, or None after making it a dead letter. `job_id` is empty if its key is malformed."""
        marker = decode_marker(row.value) if job_id else None
        if marker is None:
            self._bury_malformed(row, job_id)
        return marker

    def _bury_malformed(self, row: SeenRow, job_id: str) -> None:
        job_id = job_id or new_job_id(0, self._now_ms, 0, blake2b(row.key, digest_size=7).hexdigest())
        error = f"its marker is malformed: {row.key[len(self._keys.prefix) :][:200]!r} was {row.value[:200]!r}"
        self._move(job_id, row, self._keys.dead(job_id), Marker(attempts_max=1, error=error))

    def _move(self, job_id: str, row: SeenRow, target: bytes, marker: Marker) -> None:
        is_dead = target == self._keys.dead(job_id)
        self._add_upkeep(job_id, move_job(self._keys, job_id, row, target, marker, frees_dedup=is_dead))

    def _add_upkeep(self, job_id: str, move: MarkerMove) -> None:
        if self._ledger.parts and self._skips(move_footprint(move)):
            return
        self.entry.upkeep.append(move)
        if move.target == self._keys.ready(job_id):
            self._released.append(SeenRow(move.target, WRITTEN_BY_ENTRY, move.marker))

    def _skips(self, wanted: Footprint) -> bool:
        is_locked = blocker(self._view, self._ledger, wanted, self._now_ms) != 0
        self._skipped += is_locked
        return is_locked

    def _watch_lease(self, lease_row: bytes) -> None:
        self._alarms.held_ms = min(self._alarms.held_ms, header_of(lease_row).expire_ms or math.inf)
