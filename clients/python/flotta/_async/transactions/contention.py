"""The contention policy: what a `transact` call does so that its next run wins.

- After a conflict, the next run waits for a permit (`permit_queues`) for the keys that the lost run has updated. New
  calls of the same function then also wait before they read such a key.
- A call that loses again has rivals in other clients, and also reserves what it uses (`reservations`).
- A run waits once, before its first read. That read shows whether the function has picked other keys this time, and
  the time that the function spends before it delays no other call.
- Callers may also race if they make the same index queries and write to a queried table. `FIRST_WIDTH` of them commit
  at once, and one after a conflict. The limit is lifted once two commits have seen the same results, or a run has
  written nothing. A function that calls `t.commit` itself does not wait.
- A function that only reads runs again on a snapshot, and so waits for no writer.

All of this serves progress only: `function_runs` validates every run.

Invariant: a call waits for a permit only while it holds no reservation, and no transaction around it holds a permit or
a reservation. So nested transactions cannot deadlock.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import NamedTuple

from flotta._async.calls import AsyncCalls
from flotta._async.commits.reservations import AsyncReservation
from flotta._async.connections import Cluster
from flotta._async.primitives import Lock
from flotta._async.scheduling.permit_queues import AsyncPermit, PermitQueue, PermitState
from flotta._async.transactions.snapshot_reads import AsyncSnapshotReads
from flotta._core.function_inspection import identity_of
from flotta._core.requests.attempts import Attempts
from flotta._core.transactions.running_functions import innermost_function
from flotta._core.transactions.txn_accesses import Place, RunAccesses
from flotta._observers.running_calls import CallCounts
from flotta.errors import UnavailableError
from flotta.models import Entry

CONFLICTS_AT_ONCE = 3  # conflicts after which a function runs again without a pause
CONFLICTS_TO_RESERVE = 2
FIRST_WIDTH = 4  # callers with the same queries that commit at once, until they are known to race or not to race
WIDTH_MAX = 256


class _Loss(NamedTuple):
    """A conflict, for which the next run has yet to wait."""

    run: RunAccesses
    before: RunAccesses  # the run before it; the same after the first conflict
    must_reserve: bool


class AsyncContention:
    """Decides what a `transact` call does so that its next run wins against conflicts.

    Shared by all runs of a call. `end` must be called.
    """

    hot_key: Place | None = None  # of the permit's keys, the one whose row the commit passes on
    _keys: Collection[Place] = ()  # of the permit
    _queries: Hashable | None = None  # the permit's place for queries
    _loss: _Loss | None = None

    def __init__(self, calls: AsyncCalls, cluster: Cluster, attempts: Attempts, function: object) -> None:
        self._cluster = cluster
        self._attempts = attempts
        self._code = identity_of(function)
        self._permit = AsyncPermit(cluster.permit_queues, attempts, self._code)
        self._waiting = Lock()  # concurrent reads of a run all begin after its wait
        self.snapshot = AsyncSnapshotReads(calls, attempts)
        self.reservation = AsyncReservation(cluster, attempts, self._code)

    async def before_read(self, run: RunAccesses, table: str, keys: Sequence[bytes]) -> Entry | None:
        """Wait if the last run has lost, or if the function has had to queue for one of the keys. Returns the entry of
        one of them, if the caller before this one has just committed it."""
        if self.snapshot.is_consistent:
            return None
        places = [(table, key) for key in keys]
        async with self._waiting:
            if run.closed_by:  # a read that the function has left behind
                return None
            if self._loss is not None:
                await self._wait_after_loss(run, self._loss, places)
            elif not (run.has_priority or self.reservation.ticket) and (hot := list(filter(self._is_hot, places))):
                await self._wait_at_keys(run, hot, 0)
            if not run.closed_by:
                await self.reservation.take_if_hot(table, keys)
        if self.reservation.ticket:  # another client has probably written the keys since
            run.has_priority = True
            return None
        return self._take_entry(places)

    def _is_hot(self, place: Place) -> bool:
        queue = self._cluster.permit_queues.get(place)
        return queue is not None and self._code in queue.writers

    def _take_entry(self, places: Sequence[Place]) -> Entry | None:
        for queue in filter(None, map(self._permit.queues.get, places)):
            if (entry := queue.entry) is not None:
                queue.entry = None
                return entry
        return None

    async def before_rerun(self, run: RunAccesses, lost: RunAccesses, before: RunAccesses, conflicts: int) -> None:
        """Prepare `run`. Only gets call `before_read`, so a function with other reads waits here."""
        with CallCounts():  # this backoff precedes a rerun, so it must not count as a retry
            if conflicts > CONFLICTS_AT_ONCE and not await self._cluster.backoff(self._attempts):
                raise UnavailableError("nothing was done")
        self._loss = None
        if lost.only_reads():
            await self.snapshot.open(name for name, table in lost.tables.items() if table.has_reads())
            run.has_priority = self._permit.state is PermitState.HOLDING
            return
        self._loss = _Loss(lost, before, conflicts >= CONFLICTS_TO_RESERVE or self.reservation.was_taken)
        if lost.scanned or lost.queries() or not lost.single_reads():
            async with self._waiting:
                await self._wait_after_loss(run, self._loss, ())

    async def _wait_after_loss(self, run: RunAccesses, loss: _Loss, first_reads: Sequence[Place]) -> None:
        self._loss = None
        lost = loss.run
        new_keys = [place for place in first_reads if not lost.has_read(place)]
        queue = self._permit.queues.get(self._queries)
        if queue is not None and queue.newest_reads is None:
            queue.width = 1
        if updated := lost.updated_keys():
            await self._wait_at_keys(run, [*updated, *new_keys], lost.function_s())
        elif queue is not None and self._permit.state is PermitState.HOLDING:
            await self._wait_for_permit(run, {self._queries: FIRST_WIDTH}, lost.function_s())
        if loss.must_reserve and not run.closed_by:
            await self.reservation.take(lost, loss.before, first_reads)
        run.has_priority = self._permit.state is PermitState.HOLDING or bool(self.reservation.ticket)

    async def _wait_at_keys(self, run: RunAccesses, keys: Sequence[Place], run_s: float) -> None:
        self._keys = keys
        widths: dict[Hashable, int] = dict.fromkeys(keys, 1)
        if self._queries is not None:
            widths[self._queries] = FIRST_WIDTH
        await self._wait_for_permit(run, widths, run_s)
        self.hot_key = max(keys, key=self._waiters_at)

    def _waiters_at(self, place: Place) -> int:
        queue = self._permit.queues.get(place)
        return 0 if queue is None else len(queue.waiters)

    async def _wait_for_permit(self, run: RunAccesses, widths: Mapping[Hashable, int], run_s: float) -> bool:
        """Returns whether there was a wait."""
        assert not self.reservation.ticket, "the holder of a permit may be waiting for this reservation"
        if _is_within_priority(run):
            return False
        run.has_priority = True
        return await self._permit.wait(widths, run_s)

    async def may_commit(self, run: RunAccesses) -> bool:
        """False: the run's queries are probably outdated, so it runs again without a commit. A lost race for a range
        costs several requests in every shard, so callers with the same queries queue before their first commit."""
        if (queue := self._permit.queues.get(self._queries)) is not None:
            if (reads := run.queries()) != queue.newest_reads:
                queue.newest_reads = reads
                queue.width = 1
            return True
        if run.has_priority or self.reservation.ticket:  # others wait for this one
            return True
        if not any(table.queries and table.written for table in run.tables.values()):
            return True
        self._queries = frozenset((name, frozenset(table.query_places)) for name, table in run.tables.items())
        has_waited = await self._wait_for_permit(run, {self._queries: FIRST_WIDTH}, run.took_s)
        return not has_waited or self._permit.queues[self._queries].newest_reads in (None, run.queries())

    async def release(self) -> None:
        await self.reservation.release()
        await self.snapshot.close()

    async def end(self, run: RunAccesses, hot_entry: Entry | None, *, is_committed: bool) -> None:
        """Give back the permit of the `transact` call after its last run.

        `hot_entry`: the hot key as the last run has committed it, if that is known.
        """
        self._loss = None  # its runs refer to this object
        queues = self._permit.queues
        if self._permit.state is PermitState.HOLDING:
            for place in self._keys:
                if place in queues:
                    queues[place].entry = hot_entry if place == self.hot_key else None
                    self._note_use_of_key(queues[place], place, run)
            if self._queries in queues:
                _note_use_of_queries(queues[self._queries], run, is_committed=is_committed)
        if queues:
            self._permit.leave()
        await self.release()

    def _note_use_of_key(self, queue: PermitQueue, place: Place, run: RunAccesses) -> None:
        if place[1] in run.written_in(place):
            queue.run_s = 0  # a run beside such a holder would lose, so the others keep no time for one
        elif run.has_read(place) and not self._attempts.is_over():
            queue.writers.discard(self._code)
            queue.run_s = run.took_s


def _is_within_priority(run: RunAccesses) -> bool:
    """Whether the caller is in the function of another transaction, for which others may be waiting."""
    function = innermost_function()
    while function is not None:
        if (outer := function.run) is not None and outer is not run and outer.has_priority:
            return True
        function = function.outer
    return False


def _note_use_of_queries(queue: PermitQueue, run: RunAccesses, *, is_committed: bool) -> None:
    queue.run_s = run.took_s
    reads = run.queries()
    if reads and run.only_reads():  # the race is probably over, as when a quota is full
        queue.newest_reads = reads
        queue.width = WIDTH_MAX
    elif is_committed:
        if reads == queue.committed_reads:  # these writes are outside of the queried ranges
            queue.width = WIDTH_MAX
        queue.committed_reads = reads
