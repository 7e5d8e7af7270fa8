"""Reads of single keys, except most plain gets (`serving/fast_path_reads.py`). Those of a shard in one turn that need a
read barrier share one.

Invariants:
- A STRONG read is answered from a state that was read after a barrier, which began after the request had arrived.
- A STRONG read never returns a row that has expired by the clocks, as this node knows them: group time is moved past
  the expiry first.
- A read of a session is answered from a state that has the session's revision. A shard that lacks the revision after a
  barrier never had it, and refuses the read.
- Every read but a plain EVENTUAL one waits for the part that has locked its key exclusively, since that may have
  committed. It ignores later parts, which were prepared after the read had arrived, unless it finds no row: that may
  have expired since such a part has read it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby, islice
from typing import Final

from flotta_consensus.api import Committed, Outcome, ReadOutcome, ReadReady, Rejected, StateCorrupt, Unknown
from flotta_proto.flotta.storage_pb2 import Operation, Reply

from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.reads.row_reads import Miss, read_many
from flotta_storage.replicas.read_gate import meets_barrier, open_view
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.requests import replies
from flotta_storage.requests.budget import Admitted
from flotta_storage.requests.connection import Answer, Outbox
from flotta_storage.requests.guarantees import STRONG, Demand, ReadConsistency, demand
from flotta_storage.requests.shard_access import ShardAccess
from flotta_storage.waiting.waiters import Blocked

Later = Callable[[Callable[[], None]], object]
"""Runs a function later: at the end of the turn, or in the next pass of the event loop."""

SLICE_READS: Final = 32


@dataclass(slots=True, eq=False)
class _Read:
    """An admitted read, where its reply goes, and the bytes that it took of the budget."""

    request: Operation
    demand: Demand
    answer: Answer
    size: int
    waits_until_ms: int = 0  # for locks; 0: it has met none
    has_awaited_commit: bool = False  # of a reservation that was handed over


def demand_of(request: Operation) -> Demand:
    return demand(request.consistency, request.read_mode, request.max_staleness_ms, request.session_revision)


class TurnReads:
    """Collects the reads of a turn. `later` decides when a turn ends."""

    def __init__(self, shards: ShardAccess, later: Later) -> None:
        self._shards = shards
        self._groups = shards.groups
        self._later = later
        self._waiting: dict[int, tuple[Replica, list[_Read]]] = {}

    def add(self, replica: Replica, reads: Sequence[Admitted], answer: Answer, index: int | None = None) -> None:
        """Answer reads at once if the state as it is gives the guarantee that they ask for. All others wait for the
        barrier of the turn.

        With an `index`, the reads are STRONG and have had their barrier, which requires that entry in the state.
        """
        if index is not None:
            if replica.machine.applied_index() < index:
                self._groups.catch_up(replica.group)
            if meets_barrier(replica, index):
                confirmed = [_Read(request, STRONG, answer, size) for request, size in reads]
                self._read(replica, confirmed, self._shards.stamps.of(replica))
                return
        local: list[_Read] = []
        for_barrier: list[_Read] = []
        demands = [demand_of(request) for request, _ in reads]
        if any(wanted is not STRONG for wanted in demands):
            self._groups.catch_up(replica.group)
        applied = replica.applied_revision()
        last_barrier_ms = self._groups.last_barrier_ms(replica.group)
        now_ms = self._groups.now_ms()
        for (request, size), wanted in zip(reads, demands, strict=True):
            met = wanted is not STRONG and wanted.met_locally(applied, last_barrier_ms, now_ms)
            if not met and wanted is not STRONG and (refusal := self._shards.refuse_if_behind(request, replica)):
                answer([refusal], size)
            else:
                (local if met else for_barrier).append(_Read(request, wanted, answer, size))
        if for_barrier:
            if not self._waiting:
                self._later(self._flush)
            self._waiting.setdefault(replica.group, (replica, []))[1].extend(for_barrier)
        if local:
            self._read(replica, local, None)

    def _flush(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for replica, reads in waiting.values():
            buckets: dict[int, list[_Read]] = {}
            for read in reads:
                buckets.setdefault(self._shards.deadlines.bucket(read.request), []).append(read)
            for timeout_ms, ours in buckets.items():
                self._groups.read_barrier_with(replica.group, self._after_barrier(replica, ours), timeout_ms)

    def _after_barrier(self, replica: Replica, reads: list[_Read]) -> Callable[[ReadOutcome], None]:
        def done(outcome: ReadOutcome) -> None:
            if not isinstance(outcome, ReadReady):
                self._refuse(reads, outcome)
                return
            strong = [read for read in reads if read.demand.guarantee is ReadConsistency.LINEARIZABLE]
            self._read(replica, strong, self._shards.stamps.of(replica))
            if len(strong) < len(reads):
                others = [read for read in reads if read.demand.guarantee is not ReadConsistency.LINEARIZABLE]
                self._read(replica, others, None)

        return done

    def _read(self, replica: Replica, reads: list[_Read], wall_ms: int | None) -> None:
        """Read in slices, so that many large values never lie in memory together. `wall_ms`: if rows have expired by
        this clock, group time is moved past their expiry before they are read; None: group time alone decides."""
        overdue: list[_Read] = []
        for some in _slices(reads):
            if self._shards.budget.full:
                _answer([(read, replies.rate_limited(read.request)) for read in some])
            else:
                overdue += self._read_slice(replica, some, wall_ms)
        if overdue:
            self._expire(replica, overdue, wall_ms or 0)

    def _read_slice(self, replica: Replica, reads: list[_Read], wall_ms: int | None) -> list[_Read]:
        """Answer reads that have one epoch, and return those whose rows have to be expired first."""
        epoch = reads[0].request.epoch
        if (view := open_view(replica, epoch)) is None:
            _answer([(read, replies.moved(read.request, self._shards.hints)) for read in reads])
            return []
        wanted = [read.request.key for read in reads]
        try:
            rows = read_many(view.rows, wanted, view.group_ms, wall_ms or 0, None if epoch else view.state)
            writers = view.writers_of(wanted) if view.checks_locks else None
        except StateCorrupt:
            if len(reads) > 1:  # probably only one of the rows is corrupt
                return [overdue for read in reads for overdue in self._read_slice(replica, [read], wall_ms)]
            _answer([(reads[0], replies.unreadable(reads[0].request, replica))])
            return []
        revision = view.revision
        overdue: list[_Read] = []
        answered: list[tuple[_Read, Reply]] = []
        for place, (read, row) in enumerate(zip(reads, rows, strict=True)):
            guarantee = read.demand.guarantee
            if row is not Miss.MOVED and revision < read.demand.session_revision:
                answered.append((read, replies.unreached(read.request, revision)))
            elif writers and writers[place] and _must_wait(read, row):
                read.waits_until_ms = read.waits_until_ms or self._shards.wait_until_ms(read.request)
                done = partial(self._unlocked, replica, read, wall_ms)
                self._shards.parking.until_finished(replica, writers[place], read.waits_until_ms, done)
            elif replica.holds.committing and _awaits_commit(read, replica):
                read.has_awaited_commit, until_ms = True, self._shards.wait_until_ms(read.request)
                done = partial(self._after_commit, replica, read, wall_ms)
                self._shards.parking.until_committed(replica, read.request.key, until_ms, done)
            elif isinstance(row, bytes):
                answered.append((read, replies.got(read.request, row, revision, guarantee)))
            elif row is Miss.OVERDUE:
                overdue.append(read)
            elif row is Miss.MOVED:
                answered.append((read, replies.moved(read.request, self._shards.hints)))
            else:
                answered.append((read, replies.got(read.request, None, revision, guarantee)))
        _answer(answered)
        return overdue

    def _unlocked(self, replica: Replica, read: _Read, wall_ms: int | None, blocked: Blocked | None) -> None:
        if blocked is not None:
            _answer([(read, self._shards.locked(read.request, replica, blocked))])
        else:
            self._read(replica, [read], wall_ms)

    def _after_commit(self, replica: Replica, read: _Read, wall_ms: int | None, _blocked: Blocked | None) -> None:
        """The wait only saves the reader a conflict, so the read is also served if the write is still pending."""
        if self._shards.replicas.of_group(replica.group) is replica:
            self._read(replica, [read], wall_ms)
        else:
            _answer([(read, replies.moved(read.request, self._shards.hints))])

    def _expire(self, replica: Replica, reads: list[_Read], wall_ms: int) -> None:
        """Move group time past the expiry of these rows by an entry in the log, which only the leader can write, and
        read again."""

        def done(outcomes: list[Outcome]) -> None:
            (outcome,) = outcomes
            if isinstance(outcome, Committed):
                self._read(replica, reads, None)
            else:
                self._refuse(reads, outcome)

        timeout_ms = max(self._shards.deadlines.of(read.request) for read in reads)
        self._groups.propose_many_with(replica.group, [expire_payload(wall_ms, 0)], done, timeout_ms)

    def _refuse(self, reads: list[_Read], outcome: Rejected | Unknown) -> None:
        _answer([(read, replies.without_result(read.request, outcome, self._shards.hints)) for read in reads])


def _slices(reads: list[_Read]) -> Iterator[list[_Read]]:
    """The reads of a slice have the same epoch."""
    for _, alike in groupby(reads, lambda read: read.request.epoch):
        while some := list(islice(alike, SLICE_READS)):  # each slice continues the group
            yield some


def _must_wait(read: _Read, row: bytes | Miss) -> bool:
    """Whether a read waits at a key that is locked exclusively."""
    if read.demand.guarantee is ReadConsistency.EVENTUAL or row is Miss.MOVED:
        return False
    return not read.waits_until_ms or not isinstance(row, bytes)


def _awaits_commit(read: _Read, replica: Replica) -> bool:
    return read.demand is STRONG and not read.has_awaited_commit and bool(replica.holds.committers_of(read.request.key))


def _answer(answered: Sequence[tuple[_Read, Reply]]) -> None:
    outbox = Outbox()
    for read, reply in answered:
        outbox.put(read.answer, reply, read.size)
    outbox.send()
