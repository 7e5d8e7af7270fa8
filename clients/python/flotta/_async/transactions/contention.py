"""The contention policy: what a `transact` call does so that its next run wins.

- Callers of one client that race wait for a permit (`permit_queues`). Those that keep losing reserve what they use.
- After a conflict at a key that they write, callers run one at a time.
- Callers may also race if they make the same index queries and write to a queried table. `FIRST_WIDTH` of them commit
  at once, and one after a conflict. The limit is lifted once two commits have seen the same results, or a run has
  written nothing. A function that calls `t.commit` itself does not wait.
- A function that only reads runs again on a snapshot, and so waits for no writer.

All of this serves progress only: `function_runs` validates every run.
"""

from __future__ import annotations

from collections.abc import Sequence

from flotta._async.calls import AsyncCalls
from flotta._async.commits.reservations import AsyncReservation
from flotta._async.connections import Cluster
from flotta._async.scheduling.permit_queues import AsyncPermit, PermitQueue
from flotta._async.transactions.snapshot_reads import AsyncSnapshotReads
from flotta._core.function_inspection import identity_of
from flotta._core.requests.attempts import Attempts
from flotta._core.transactions.txn_accesses import Place, RunAccesses
from flotta._observers.running_calls import CallCounts
from flotta.errors import UnavailableError
from flotta.models import Entry

CONFLICTS_AT_ONCE = 3  # conflicts after which a function runs again without a pause
CONFLICTS_TO_RESERVE = 2
FIRST_WIDTH = 4  # callers with the same queries that commit at once, until they are known to race or not to race
WIDTH_MAX = 256


class AsyncContention:
    """Decides what a `transact` call does so that its next run wins against conflicts.

    Shared by all runs of a call. `end` must be called.
    """

    hot_key: Place | None = None  # of `_key_permit`
    _key_permit: AsyncPermit | None = None
    _query_permit: AsyncPermit | None = None

    def __init__(self, calls: AsyncCalls, cluster: Cluster, attempts: Attempts, function: object) -> None:
        self._cluster = cluster
        self._attempts = attempts
        self._code = identity_of(function)
        self.snapshot = AsyncSnapshotReads(calls, attempts)
        self.reservation = AsyncReservation(cluster, attempts, self._code)

    async def before_read(self, table: str, keys: Sequence[bytes]) -> Entry | None:
        """Wait if the function has had to queue for one of the keys. Returns that key's entry, if the caller before
        this one has just committed it."""
        if self.snapshot.is_consistent or self.reservation.ticket:
            return None
        for key in keys:
            queue = self._cluster.permit_queues.get((table, key))
            if queue is not None and self._code in queue.writers:
                await self._wait_at_key((table, key), queue)
        await self.reservation.take_if_hot(table, keys)
        if self._key_permit is None or self.hot_key not in [(table, key) for key in keys]:
            return None
        return self._take_entry(self._key_permit.queue)

    def _take_entry(self, queue: PermitQueue) -> Entry | None:
        """With a reservation, another client has probably written the key since."""
        entry = queue.entry
        queue.entry = None
        return None if self.reservation.ticket else entry

    async def _wait_at_key(self, place: Place, queue: PermitQueue) -> None:
        if self._key_permit is None:  # a wait at a second key could deadlock
            self._key_permit = AsyncPermit(self._cluster.permit_queues, place, queue)
            self._key_permit.queue.writers.add(self._code)
            self.hot_key = place
            await self._key_permit.wait(self._attempts.deadline_s)

    async def may_commit(self, run: RunAccesses) -> bool:
        """False: the run's queries are probably outdated, so it runs again without a commit. A lost race for a range
        costs several requests in every shard, so callers with the same queries queue before their first commit."""
        if self._query_permit is not None:
            queue = self._query_permit.queue
            if (reads := run.queries()) != queue.newest_reads:
                queue.newest_reads = reads
                queue.width = 1
            return True
        if self._key_permit is not None or self.reservation.ticket:  # others wait for this one
            return True
        if not any(table.queries and table.written for table in run.tables.values()):
            return True
        place = frozenset((name, frozenset(table.query_places)) for name, table in run.tables.items())
        self._query_permit = AsyncPermit(self._cluster.permit_queues, place, PermitQueue(FIRST_WIDTH, run.took_s))
        has_waited = await self._query_permit.wait(self._attempts.deadline_s)
        return not has_waited or self._query_permit.queue.newest_reads in (None, run.queries())

    async def release(self) -> None:
        await self.reservation.release()
        await self.snapshot.close()

    async def before_rerun(self, lost: RunAccesses, before: RunAccesses, conflicts: int) -> None:
        """A queue at the commit shows contention at once. But those who have lost a race for an empty range mostly
        write nothing in their next run, and reservations in all shards of a query are slow."""
        with CallCounts():  # this backoff precedes a rerun, so it must not count as a retry
            if conflicts > CONFLICTS_AT_ONCE and not await self._cluster.backoff(self._attempts):
                raise UnavailableError("nothing was done")
        for place in lost.contended(before)[:1]:
            await self._wait_at_key(place, PermitQueue(1, lost.took_s))
        if lost.only_reads():
            await self.snapshot.open(name for name, table in lost.tables.items() if table.has_reads())
        elif conflicts >= CONFLICTS_TO_RESERVE or (self.reservation.has_queued and not lost.queries()):
            await self.reservation.take(lost, before)

    async def end(self, run: RunAccesses, hot_entry: Entry | None, *, is_committed: bool) -> None:
        """Give back the permits of the `transact` call after its last run.

        `hot_entry`: the hot key as the last run has committed it, if that is known.
        """
        if self._key_permit is not None:
            self._leave_key(self._key_permit, run, hot_entry)
        if self._query_permit is not None:
            _leave_queries(self._query_permit, run, is_committed=is_committed)
        await self.release()

    def _leave_key(self, permit: AsyncPermit, run: RunAccesses, hot_entry: Entry | None) -> None:
        permit.queue.entry = hot_entry
        if self.hot_key is not None and self.hot_key[1] in run.written_in(self.hot_key):
            permit.leave(0)  # a run beside such a holder would lose, so the others keep no time for one
        else:
            permit.queue.writers.discard(self._code)
            permit.leave(run.took_s)


def _leave_queries(permit: AsyncPermit, run: RunAccesses, *, is_committed: bool) -> None:
    queue = permit.queue
    reads = run.queries()
    if reads and run.only_reads():  # the race is probably over, as when a quota is full
        queue.newest_reads = reads
        queue.width = WIDTH_MAX
    elif is_committed:
        if reads == queue.committed_reads:  # these writes are outside of the queried ranges
            queue.width = WIDTH_MAX
        queue.committed_reads = reads
    permit.leave(run.took_s)
