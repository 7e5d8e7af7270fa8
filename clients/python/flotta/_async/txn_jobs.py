"""The jobs that one run of a `transact` function enqueues and acknowledges.

Their writes join the transaction at once, each with its condition, so an acknowledgement needs no read.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from flotta_cluster.queue_txns import FINISHED, move_txn
from flotta_proto.flotta.txn_pb2 import Txn

from flotta._async.calls import AsyncCalls
from flotta._async.jobs import AsyncJob
from flotta._async.queue_calls import ensure_table, unchanged, with_table
from flotta._async.queues import AsyncQueue
from flotta._core.attempts import Attempts
from flotta._core.txn_accesses import RunAccesses
from flotta.errors import InternalError, InvalidArgumentError, OutcomeUnknownError


class AsyncTxnJobs:
    """`enqueue` and `ack` need the transaction's lock."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls
        self._tables: dict[str, bool] = {}  # of new jobs: whether this run has checked that the table exists
        self._deduplicated: dict[str, dict[bytes, Txn]] = {}  # by table and deduplication row
        self._acknowledged: list[AsyncJob[Any]] = []

    def enqueue(self, run: RunAccesses, queue: object, value: object, *options: Any) -> str:
        if not isinstance(queue, AsyncQueue) or queue._calls.connections is not self._calls.connections:
            raise InvalidArgumentError("queue must be a result of this client's queue()")
        (job_id,), txn = queue._enqueue_txn([value], *options)
        self._tables.setdefault(queue.table, False)
        if txn.compares and self._deduplicated.setdefault(queue.table, {}).setdefault(txn.compares[0].key, txn) != txn:
            return job_id
        run.add(queue.table, txn)
        return job_id

    def ack(self, run: RunAccesses, job: object) -> None:
        if not isinstance(job, AsyncJob) or job._keeper.calls.connections is not self._calls.connections:
            raise InvalidArgumentError("job must be one that a consumer of this client has taken")
        hold, queue = job._hold, job._keeper.queue
        if hold.decision is not None or job._keeper.is_inherited:
            raise job._lost_error()
        run.add(job._keeper.calls.table, move_txn(queue.keys, [(hold.key, hold.version, FINISHED)]))
        self._acknowledged.append(job)

    async def prepare(
        self, read: Callable[[str, list[bytes]], Awaitable[Any]], attempts: Attempts
    ) -> list[tuple[str, Txn]]:
        """Create missing tables, and return the duplicates. The transaction has to `read` their keys, so that the
        earlier job is still waiting at the commit, and will see its writes."""
        for name in list(self._tables):
            if not self._calls.cluster.job_queues.was_just_checked(name, time.monotonic()):
                await ensure_table(self._calls.of_table(name), attempts)
                self._tables[name] = True
        duplicates = []
        for name, txns in list(self._deduplicated.items()):
            entries = await with_table(self._calls.of_table(name), attempts, partial(read, name, list(txns)))
            duplicates += [(name, txns[entry.key]) for entry in entries if entry is not None]
        return duplicates

    def forget_tables(self) -> bool:
        """After a NoTableError: whether it may be about a queue's table, which another run would create."""
        self._calls.cluster.job_queues.checked_tables.difference_update(self._tables)
        return not all(self._tables.values())

    def note_outcome(self, committed: object) -> None:
        for job in self._acknowledged:
            with job._keeper.lock:
                if committed is True:
                    job._keeper.ledger.remove(job._hold, is_lost=False)
                elif isinstance(committed, OutcomeUnknownError | InternalError):
                    job._hold.is_in_doubt = True

    async def check_held(self, attempts: Attempts) -> None:
        """After a conflict: raise LeaseLostError if another run cannot succeed either."""
        for keeper in dict.fromkeys(job._keeper for job in self._acknowledged):
            jobs = [job for job in self._acknowledged if job._keeper is keeper]
            held = set(await unchanged(keeper.calls, [job._hold for job in jobs], attempts))
            if lost := [job for job in jobs if job._hold not in held]:
                with keeper.lock:
                    for job in lost:
                        keeper.ledger.remove(job._hold, is_lost=True)
                raise lost[0]._lost_error()
