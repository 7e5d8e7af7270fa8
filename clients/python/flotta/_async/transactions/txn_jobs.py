"""The jobs that one run of a `transact` function enqueues and acknowledges.

Their writes join the transaction at once, each with its condition, so an acknowledgement needs no read.

A deduplication key is normally read, and compared at the commit. Transactions that share one would then lose to each
other and to every take. So after a conflict, the client leaves that key out for a while, and merges its jobs after
their commits (`job_merges.py`).

That is not possible for a job with a group, or for a key with a TTL, which allows no duplicate. Yet a TTL that is
shorter than a read and a commit would let only one transaction win in each of its periods. So after a conflict, such a
key is *delegated*: the shard looks at it during the commit, and skips a duplicate's puts.

Jobs with a group get their position after the function's last read. So they follow the jobs of every transaction whose
writes it has seen.

Transactions with a `request_id` or an index query must commit one at a time to delegate a key, so they do it only after
their second conflict.
"""

from __future__ import annotations

import copy
import logging
import time
from dataclasses import dataclass
from functools import partial

from flotta_cluster.queues.queue_txns import (
    FINISHED,
    UnmergedJob,
    drop_traceparents,
    duplicate_txn,
    grouped_txn,
    move_txn,
    postpone_dedup,
    with_optional_jobs,
    without_traceparent,
)
from flotta_proto.flotta.txn_pb2 import Txn

from flotta._async.calls import AsyncCalls
from flotta._async.queues.group_positions import read_position
from flotta._async.queues.job_keeper import AsyncJobKeeper
from flotta._async.queues.job_merges import merge_jobs
from flotta._async.queues.jobs import AsyncJob, hold_of, keeper_of
from flotta._async.queues.queue_calls import ensure_table, read_rows, unchanged, with_table
from flotta._async.queues.queues import AsyncQueue, calls_of, new_job, spec_of
from flotta._core.queues.job_lease import JobHold
from flotta._core.queues.queue_spec import QueueSpec, checked_group
from flotta._core.requests.attempts import Attempts
from flotta._core.transactions.txn_accesses import Place, RunAccesses
from flotta._observers.observed_jobs import observe_enqueue
from flotta.errors import FlottaError, InvalidArgumentError
from flotta.models import Data, Duration

_LOG = logging.getLogger("flotta")


@dataclass(slots=True)
class _GroupedJob:
    """A job that a transaction enqueues in a group."""

    table: str
    queue: QueueSpec
    group: str
    enqueue: Txn  # as for a job without a group
    position: int = 0  # until it has been read


@dataclass(slots=True)
class _Ack:
    """A job that a transaction acknowledges."""

    keeper: AsyncJobKeeper
    hold: JobHold
    job: object  # kept alive, because a job that is garbage-collected is retried


class AsyncTxnJobs:
    """The queue operations of one transaction run.

    `enqueue`, `place_in_groups`, `drop` and `ack` need the transaction's lock.
    """

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls
        self._cluster = calls.cluster
        self._shared = self._cluster.job_queues
        self._contended = self._shared.contended
        self._tables: dict[str, bool] = {}  # of new jobs: whether this run has checked that the table exists
        self._deduplicated: dict[str, dict[bytes, Txn]] = {}  # by table and deduplication row
        self._versions: dict[Place, int] = {}  # of those rows, as they were read; 0: absent
        self._delegable: list[Place] = []
        self.delegated: dict[str, list[bytes]] = {}  # deduplication rows, by table
        self._unmerged: dict[Place, UnmergedJob] = {}
        self._to_merge: list[tuple[Place, list[UnmergedJob]]] = []  # also jobs of other transactions
        self._joined: list[Place] = []
        self._acknowledged: list[_Ack] = []
        self._unplaced: list[_GroupedJob] = []
        self._placed_count = 0

    def enqueue(
        self,
        run: RunAccesses,
        queue: object,
        value: object,
        group: str,
        delay_ms: Duration,
        priority: int,
        dedup: Data,
        dedup_ms: Duration | None,
    ) -> str:
        if not isinstance(queue, AsyncQueue) or calls_of(queue).connections is not self._calls.connections:
            raise InvalidArgumentError("queue must be a result of this client's queue()")
        with observe_enqueue(queue):
            group = checked_group(group, priority)
            job_id, txn = new_job(queue, value, delay_ms, priority, dedup, dedup_ms)
        self._tables.setdefault(queue.table, False)
        if txn.compares:
            dedup_row = txn.compares[0].key
            if dedup_row in self._deduplicated.get(queue.table, ()) or (queue.table, dedup_row) in self._unmerged:
                return job_id
            may_postpone = not group and not _has_ttl(txn)
            is_contended = self._contended.is_contended((queue.table, dedup_row), time.monotonic())
            if is_contended and may_postpone:
                txn, job = postpone_dedup(spec_of(queue).keys, txn)
                self._unmerged[queue.table, dedup_row] = job
            else:
                self._deduplicated.setdefault(queue.table, {})[dedup_row] = txn
                if is_contended:
                    self._delegable.append((queue.table, dedup_row))
        if group:
            self._unplaced.append(_GroupedJob(queue.table, spec_of(queue), group, txn))
        run.add(queue.table, txn)
        return job_id

    def ack(self, run: RunAccesses, job: object) -> None:
        if not isinstance(job, AsyncJob) or keeper_of(job).calls.connections is not self._calls.connections:
            raise InvalidArgumentError("job must be one that a consumer of this client has taken")
        keeper = keeper_of(job)
        hold = hold_of(job)
        if hold.decision is not None or keeper.is_inherited:
            raise keeper.lost_error(hold)
        run.add(keeper.calls.table, move_txn(keeper.queue.keys, [(hold.key, hold.version, FINISHED)]))
        self._acknowledged.append(_Ack(keeper, hold, job))

    def are_plain(self) -> bool:
        """Whether no job has a group or a deduplication key."""
        return not (self._placed_count or self._deduplicated or self._unmerged)

    def needs_requests(self) -> bool:
        """Whether `prepare` has anything to do."""
        return bool(self._unplaced or self._deduplicated or self._tables_to_check())

    def _tables_to_check(self) -> list[str]:
        now_s = time.monotonic()
        return [name for name in list(self._tables) if not self._shared.was_just_checked(name, now_s)]

    async def prepare(self, attempts: Attempts, *, may_delegate: bool) -> list[Place]:
        """Create missing tables, and read positions. Returns the deduplication rows that the caller has to `drop`."""
        for name in self._tables_to_check():
            await self._cluster.table_checks.share(name, partial(self._check_table, name, attempts), attempts)
        await self._read_positions(attempts)
        while may_delegate and self._delegable:
            name, row = self._delegable.pop()
            if (name, row) not in self._versions:
                self.delegated.setdefault(name, []).append(row)
                self._versions[name, row] = 0  # the shard decides, so it is not read
        duplicates = []
        for name, txns in list(self._deduplicated.items()):
            calls = self._calls.of_table(name)
            unread = [row for row in txns if (name, row) not in self._versions]
            if not unread:
                continue
            stored = await with_table(calls, attempts, partial(read_rows, calls, unread, attempts))
            for row in unread:
                self._versions[name, row] = stored[row].version if row in stored else 0
            duplicates += [(name, row) for row in stored]
        return duplicates

    async def _check_table(self, name: str, attempts: Attempts) -> bool:
        """Create the table if necessary, and check that it has tags. The answer to a commit also shows that, so a busy
        client rarely needs a check."""
        await ensure_table(self._calls.of_table(name), attempts)
        self._tables[name] = True
        return True

    async def _read_positions(self, attempts: Attempts) -> None:
        positions: dict[tuple[str, str], int] = {}  # by table and queue
        for job in list(self._unplaced):
            if (job.table, job.queue.name) not in positions:
                calls = self._calls.of_table(job.table)
                read = partial(read_position, calls, job.queue.name, attempts)
                positions[job.table, job.queue.name] = await with_table(calls, attempts, read)
            job.position = positions[job.table, job.queue.name]

    def place_in_groups(self, run: RunAccesses) -> None:
        """After `prepare`. A job that another task has enqueued meanwhile stays unplaced."""
        for job in self._unplaced:
            if not job.position:
                continue
            table = job.table
            txn = grouped_txn(job.queue.keys, job.enqueue, job.group, job.position, self._placed_count)
            self._placed_count += 1
            run.remove(table, job.enqueue)
            run.add(table, txn)
            if txn.compares:
                self._deduplicated[table][txn.compares[0].key] = txn
        self._unplaced = [job for job in self._unplaced if not job.position]

    def drop(self, run: RunAccesses, name: str, dedup_row: bytes) -> None:
        """The key must still be there at the commit, so that a job that is taken later sees the writes."""
        enqueue = self._deduplicated[name][dedup_row]
        run.remove(name, enqueue)
        run.add(name, duplicate_txn(enqueue))

    def forget_tables(self) -> bool:
        """After a NoTableError: whether it may be about a queue's table, which another run would create."""
        self._shared.checked_tables.difference_update(self._tables)
        return not all(self._tables.values())

    def begin_commit(self, txns: dict[str, Txn]) -> dict[str, Txn]:
        """Returns the tables in the best order. The first decides and takes no locks, so it should have the key for
        which transactions may race. `note_outcome` must follow."""
        if self._unplaced:
            raise InvalidArgumentError("a job with a group was enqueued after the commit began; nothing was written")
        for place in self._unmerged:
            self._contended.join(place)
            self._joined.append(place)
        if not self._deduplicated:
            return txns
        compared = [name for name, txn in txns.items() if txn.compares]
        if len(compared) == 1 and compared[0] in self._deduplicated:
            return {compared[0]: txns[compared[0]], **txns}
        return txns

    def shorten_markers(self, txns: dict[str, Txn]) -> bool:
        """After a PayloadTooLargeError: remove the trace contexts from a commit. Returns whether it had any."""
        for place, job in self._unmerged.items():
            self._unmerged[place] = job._replace(marker=without_traceparent(job.marker))
        return sum(map(drop_traceparents, txns.values())) > 0

    def with_delegated(self, txns: dict[str, Txn]) -> dict[str, Txn]:
        """Without the compares of delegated keys, and with their tables first."""
        changed = {}
        for name, rows in self.delegated.items():
            changed[name] = with_optional_jobs(txns[name], [self._deduplicated[name][row] for row in rows])
        return changed | {name: txn for name, txn in txns.items() if name not in changed}

    def note_outcome(self, *, is_committed: bool, is_in_doubt: bool) -> None:
        for place in self._joined:
            if jobs := self._contended.leave(place, self._unmerged[place] if is_committed else None):
                self._to_merge.append((place, jobs))
        for ack in self._acknowledged:
            with ack.keeper.lock:
                if is_committed:
                    ack.keeper.ledger.remove(ack.hold, is_lost=False)
                elif is_in_doubt:
                    ack.hold.is_in_doubt = True

    async def merge_duplicates(self, attempts: Attempts) -> None:
        """After a commit, whose outcome a failure here must not hide."""
        while self._to_merge:
            place, jobs = self._to_merge.pop()
            try:
                had_duplicates = await merge_jobs(self._calls.of_table(place[0]), jobs, copy.copy(attempts))
            except FlottaError as error:
                _LOG.warning("%d committed jobs may run although they are duplicates: %s", len(jobs), error)
                continue
            if had_duplicates:
                self._contended.note_contention(place, time.monotonic())

    async def note_conflict(self, run: RunAccesses, attempts: Attempts) -> None:
        """Remember the deduplication keys that may have caused it, and remove all from `run`, so that the transaction
        does not queue for them."""
        await self.merge_duplicates(attempts)
        for name, txns in self._deduplicated.items():
            stored = await read_rows(self._calls.of_table(name), txns, attempts)
            for dedup_row, txn in txns.items():
                run.remove(name, txn)
                is_unchanged = dedup_row in stored and stored[dedup_row].version == self._versions.get(
                    (name, dedup_row)
                )
                if not is_unchanged:
                    self._contended.note_contention((name, dedup_row), time.monotonic())

    async def check_held(self, attempts: Attempts) -> None:
        """After a conflict: raise LeaseLostError if another run cannot succeed either."""
        for keeper in dict.fromkeys(ack.keeper for ack in self._acknowledged):
            holds = [ack.hold for ack in self._acknowledged if ack.keeper is keeper]
            held = set(await unchanged(keeper.calls, holds, attempts))
            if lost := [hold for hold in holds if hold not in held]:
                with keeper.lock:
                    for hold in lost:
                        keeper.ledger.remove(hold, is_lost=True)
                raise keeper.lost_error(lost[0])


def _has_ttl(enqueue: Txn) -> bool:
    return any(step.put.ttl_ms for step in enqueue.success)
