"""`transact` and `update`: optimistic concurrency control for a user function.

The function's writes are buffered, and committed together with a comparison of everything that it has read.

Invariants:
- Every value that a read returns is compared at the commit. So the result is as if the function had run alone at that
  moment, however many tasks or threads it uses. The same comparison precedes an error that the data may have caused.
  Only a run that writes nothing and reads a strict snapshot needs none (`snapshot_reads`).
- The writes of one run are committed at most once, and only if all of its calls have finished.
"""

from __future__ import annotations

import copy
import os
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.ranges import bounds_of
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.requests.txn_checks import SCANNED_ROWS_MAX, STEPS_MAX
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.commits import cross_shard, transactions
from flotta._async.commits.reservations import AsyncReservation
from flotta._async.open_calls import OpenCalls, tracked, tracked_read
from flotta._async.primitives import cancellations, returned_by
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.tables import AsyncTable
from flotta._async.transactions.snapshot_reads import AsyncSnapshotReads
from flotta._async.transactions.turn_queues import AsyncTurn
from flotta._core import arguments
from flotta._core.attempts import Attempts
from flotta._core.messages import entry_in, get_request, raise_unless_ok, scan_request, sizes
from flotta._core.retries import CLUSTER_FAILURES, nothing_written
from flotta._core.transactions.kept_results import NO_RESULT, AlreadyCommitted, decode_result, encode_result
from flotta._core.transactions.running_functions import RunningFunction
from flotta._core.transactions.txn_accesses import RunAccesses, TableAccesses, put_step, step_count, written_entry
from flotta._core.transactions.txn_fields import KeyErrors, describe, incremented, name_large_value
from flotta._core.values import values_of
from flotta._interruptions import is_interruption
from flotta.errors import (
    AlreadyExistsError,
    FlottaError,
    InvalidArgumentError,
    NoTableError,
    OutcomeUnknownError,
    UnavailableError,
)
from flotta.models import Codec, Consistency, Data, Duration, Entry, Get, V

if TYPE_CHECKING:
    from flotta._async.queues.jobs import AsyncJob
    from flotta._async.queues.queues import AsyncQueue
    from flotta._async.transactions.txn_indexes import AsyncTransactionIndex
    from flotta._async.transactions.txn_jobs import AsyncTxnJobs

R = TypeVar("R")
T = TypeVar("T")
CONFLICTS_AT_ONCE = 3  # conflicts after which a function runs again without a pause
CONFLICTS_TO_RESERVE = 2
REQUEST_ID_BYTES_MAX = 256
_NOT_WRITTEN = "nothing was written"
_RETURNED = "its function had returned"
_IN_DOUBT = "what the function wrote may have been committed"

REMEMBERED_KEYS = 1_000
DRIFT_MS_MAX = 50
PROBES_MAX = 2


class _RunState(RunAccesses):
    """One run of the function. The views of a transaction for each of its tables share it."""

    jobs: AsyncTxnJobs | None = None

    def __init__(
        self, calls: AsyncCalls, request_id: str, snapshot: AsyncSnapshotReads, reservation: AsyncReservation
    ) -> None:
        super().__init__()
        self.calls, self.request_id = calls, request_id  # the id belongs to the table of these calls
        self.snapshot = snapshot
        self.reservation = reservation
        self.kept_result = NO_RESULT if request_id else b""
        self.scanned: list[pb.CrossShardRequest.Rows] = []
        self.took_s = 0.0  # without the commit
        self.passed_on: Entry | None = None  # the key of the turn after the commit
        self.open_calls: OpenCalls = {}
        self.lock = threading.RLock()  # for `tables` and all below; never held during a request
        self.closed_by = ""  # once this is set, the reads and writes no longer change
        self.committed: bool | FlottaError | None = None  # None: no commit has begun; False: there was a conflict

    async def merge_duplicates(self, attempts: Attempts) -> None:
        """Not after a commit that was interrupted, or got no answer."""
        if self.jobs is not None and not isinstance(self.committed, OutcomeUnknownError):
            await self.jobs.merge_duplicates(attempts)

    def listed_rows(self) -> list[pb.CrossShardRequest.Rows]:
        """What a gateway needs to validate scans of several shards. Without it, it refuses only those."""
        return self.scanned if sum(len(rows.keys) for rows in self.scanned) <= SCANNED_ROWS_MAX else []


class AsyncTransaction(Generic[V]):
    """The transaction that `transact` passes to its function. Writes are buffered until the function returns."""

    def __init__(self, calls: AsyncCalls, attempts: Attempts, turn: AsyncTurn, state: _RunState) -> None:
        self._calls = calls.of_table(calls.table)  # reads stay bytes, so that a change to a value changes no later read
        self._encode = calls.encode
        self._values = calls.values
        self._turn = turn
        self._attempts = attempts
        self._state = state
        self._lock = state.lock
        self._open_calls = state.open_calls
        self._table = calls.table or DEFAULT_TABLE
        mine = state.tables.setdefault(self._table, TableAccesses())
        self._read = mine.read
        self._ranges = mine.ranges
        self._written = mine.written

    @overload
    def table(self, name: AsyncTable[T]) -> AsyncTransaction[T]: ...

    @overload
    def table(self, name: str) -> AsyncTransaction[bytes]: ...

    @overload
    def table(self, name: str, values: type[T]) -> AsyncTransaction[T]: ...

    @overload
    def table(self, name: str, values: Codec[T]) -> AsyncTransaction[T]: ...

    @overload
    def table(self, name: str, values: Any) -> AsyncTransaction[Any]: ...

    def table(self, name: str | AsyncTable[Any], values: Any = bytes) -> AsyncTransaction[Any]:
        """Return a view of this transaction that reads and writes the table called `name`. All views commit together.
        `values` is as in `AsyncClient.table`. A table handle of the same client can replace both arguments."""
        if not isinstance(name, AsyncTable):
            calls = self._calls.of_table(arguments.table(name), values_of(values))
        elif (calls := name._calls).connections is not self._calls.connections or values is not bytes:
            raise InvalidArgumentError(f"the handle of table {calls.table} must be of this client, without `values`")
        with self._lock:
            self._check_open()
            return AsyncTransaction(calls, self._attempts, self._turn, self._state)

    @tracked_read
    async def get(self, key: Data) -> Entry[V] | None:
        """Return the entry for `key`, or None. An entry written by this transaction has version 0."""
        with KeyErrors(self._table, key) as name:
            keys = [name]
        return (await self._get_all(keys))[0]

    @tracked_read
    async def get_many(self, keys: Iterable[Data]) -> list[Entry[V] | None]:
        """Return the entry, or None, for each key, in the order given."""
        try:
            names = arguments.keys(keys)
        except InvalidArgumentError as error:
            raise InvalidArgumentError(f"{error} (table {self._table})") from None
        return await self._get_all(names)

    async def _get_all(
        self, keys: list[bytes], *, own_writes: bool = True, decode: bool = True
    ) -> list[Entry[Any] | None]:
        snapshot = self._state.snapshot
        cluster = self._calls.cluster
        if (cluster.queues or cluster.hot_keys) and not snapshot.is_consistent and not self._state.reservation.ticket:
            await self._take_turn([key for key in keys if key not in self._read])
        with self._lock:
            self._check_open()
            found = {key: written_entry(self._written[key]) for key in keys if own_writes and key in self._written}
            missing = [key for key in dict.fromkeys(keys) if key not in found and key not in self._read]
        entries = await snapshot.get(self._calls, missing) if snapshot.is_consistent else None
        with nothing_written():
            if entries is None and len(missing) == 1:
                entries = [await self._calls.get(get_request(missing[0]), self._left_ms())]
            elif entries is None:
                entries = await self._calls.each([Get(key) for key in missing], self._left_ms)
        with self._lock:
            self._check_open()
            for key, entry in zip(missing, entries, strict=True):
                self._read.setdefault(key, entry)  # concurrent reads of a key all return the first answer
            stored = [found[key] if key in found else self._read[key] for key in keys]
        return [self._decoded(entry) if decode and entry is not None else entry for entry in stored]

    async def _take_turn(self, keys: list[bytes]) -> None:
        """Wait if transactions queue at one of the keys. If all of them are of this client, take over what the last one
        has committed."""
        turn = self._turn
        reservation = self._state.reservation
        for key in keys:
            await turn.take((self._table, key), self._attempts.deadline_s, only_if_queued=True)
        await reservation.take_if_hot(self._table, keys)
        if turn.place is not None and turn.place[0] == self._table and (key := turn.place[1]) in keys:
            entry, turn.queue.entry = turn.queue.entry, None
            if entry is not None and not reservation.ticket:
                with self._lock:
                    self._check_open()
                    self._read.setdefault(key, entry)

    def _decoded(self, entry: Entry) -> Entry[Any]:
        return entry if self._values is None else replace(entry, value=self._values.decode(entry.key, entry.value))

    def _left_ms(self) -> float:
        return self._new_attempts().left_s() * 1000

    @tracked_read
    async def scan(
        self, prefix: Data = b"", *, start: Data = b"", end: Data = b"", limit: int = 0, reverse: bool = False
    ) -> list[Entry[V]]:
        """Scan the entries whose keys start with `prefix` and lie in [start, end), in key order. The scan includes this
        transaction's earlier writes."""
        limit, _ = sizes(limit, 0)
        request = scan_request(prefix, start, end, reverse=reverse, consistency=Consistency.STRONG)
        low, high = bounds_of(request.prefix, request.start, request.end)
        with self._lock:
            self._check_open()
            written = {key: step for key, step in self._written.items() if _is_within(key, low, high)}
        if high and low >= high:
            return []
        pager = AsyncPager(self._calls, attempts=self._new_attempts())
        rows_max = limit + len(written) if limit else 0  # rows that this transaction has deleted do not count
        if (stored := await self._state.snapshot.scan(self._calls, request, rows_max)) is None:
            with nothing_written():
                pages = AsyncScan[bytes](pager, request, rows_max, 0).pages()
                stored = [entry async for page in pages for entry in page.entries]
        if rows_max and len(stored) == rows_max:
            low, high = (stored[-1].key, high) if reverse else (low, stored[-1].key + b"\x00")
        versions = dict(sorted((entry.key, entry.version) for entry in stored))
        digest = digest_of_rows(versions.items())
        with self._lock:
            self._check_open()
            self._ranges.append(pb.Compare(key=low, range_end=high, target=pb.Compare.ROWS, value=digest))
            self._state.scanned.append(pb.CrossShardRequest.Rows(keys=list(versions), versions=versions.values()))
        merged: dict[bytes, Entry | None] = {entry.key: entry for entry in stored}
        merged.update((key, written_entry(step)) for key, step in written.items() if _is_within(key, low, high))
        ordered = [entry for key in sorted(merged, reverse=reverse) if (entry := merged[key]) is not None]
        return [self._decoded(entry) for entry in (ordered[:limit] if limit else ordered)]

    def index(self, name: str) -> AsyncTransactionIndex[V]:
        """Return a secondary index of the table, whose queries are part of this transaction."""
        from flotta._async.transactions.txn_indexes import AsyncTransactionIndex, QueryingRun  # most programs have none

        run = QueryingRun(
            table=self._table,
            accesses=self._state,
            lock=self._lock,
            snapshot=self._state.snapshot,
            open_calls=self._open_calls,
            check_open=self._check_open,
            new_attempts=self._new_attempts,
            decoded=self._decoded,
        )
        return AsyncTransactionIndex(run, self._calls.of_table(self._calls.table, self._values), name)

    def put(self, key: Data, value: V | Data, *, ttl_ms: Duration = 0, if_absent: bool = False) -> None:
        """Store `value` under `key` when the transaction commits. With `if_absent`, if the key exists, the commit
        raises AlreadyExistsError and writes nothing."""
        with KeyErrors(self._table, key) as name:
            step = put_step(name, self._encode(name, value), arguments.ttl_ms(ttl_ms))
        with self._lock:
            earlier = self._written.get(name)
            self._write(name, step)
            if if_absent and (earlier is None or earlier.HasField("put")):
                self._state.tables[self._table].absent[name] = earlier is None

    def delete(self, key: Data) -> None:
        """Delete `key` when the transaction commits."""
        with KeyErrors(self._table, key) as name:
            step = pb.Step(delete=pb.DeleteStep(key=name))
        self._write(name, step)

    @tracked
    async def increment(self, key: Data, by: int = 1, *, ttl_ms: Duration = 0) -> int:
        """Like `AsyncTable.increment`, as a read and a write of this transaction. An existing key keeps its TTL, to
        within a few milliseconds."""
        with KeyErrors(self._table, key) as name:
            by, ttl = arguments.number("by", by), arguments.ttl_ms(ttl_ms)
        entry = await self.table(self._table).get(name)
        left_ms = 0 if entry is None else await _ttl_left_ms(self._calls, self, entry)
        with self._lock:
            if (own := self._written.get(name)) is not None:  # perhaps by another task, during the read
                entry = written_entry(own)
                left_ms = own.put.ttl_ms
            number = incremented(self._table, name, b"0" if entry is None else entry.value, by)
            self.table(self._table).put(name, b"%d" % number, ttl_ms=ttl if entry is None else left_ms)
        return number

    @tracked
    async def update(
        self, key: Data, function: Callable[[V], V | Data], *, default: V | None = None, ttl_ms: Duration | None = None
    ) -> V | None:
        """Like `AsyncTable.update`, as a read and a write of this transaction. Unlike `get` and `put`, it keeps the TTL
        and the stored fields that the table's type does not know."""
        with KeyErrors(self._table, key) as name:
            ttl = None if ttl_ms is None else arguments.ttl_ms(ttl_ms)
            arguments.callback("function", function, "that takes the value and returns a new one")
        while True:
            own = self._written.get(name)
            (entry,) = await self._get_all([name], decode=False)
            if entry is None and default is None:
                return None
            if entry is not None and self._values is not None:
                value, data = self._values.update(name, entry.value, function)
            else:
                value = function(copy.deepcopy(cast("V", default)) if entry is None else entry.value)
                data = self._encode(name, value)
            left_ms = ttl or 0
            if ttl is None and entry is not None:
                left_ms = await _ttl_left_ms(self._calls, self, entry) if own is None else own.put.ttl_ms
            with self._lock:
                if self._written.get(name) is own:  # otherwise another task has written the key since the read
                    self._write(name, put_step(name, data, left_ms))
                    return cast("V", data if self._values is None else value)
            self._new_attempts()  # raises after the deadline

    def enqueue(
        self,
        queue: AsyncQueue[T],
        value: T | Data,
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        dedup: Data = "",
        dedup_ms: Duration = 0,
        group: str = "",
        any_client: bool = False,
    ) -> str:
        """Like `AsyncQueue.put`, when the transaction commits. Returns the job's id, which differs in each run. A
        duplicate is dropped, and the rest of the transaction still commits.

        `queue` must be a handle of this transaction's client. `any_client` lifts that rule, for libraries that have a
        client of their own: the job then goes to the queue of the same name and table in this transaction's cluster.
        """
        if arguments.flag("any_client", any_client):
            queue = self._own_handle(queue)
        with self._lock:
            return self._jobs().enqueue(self._state, queue, value, group, delay_ms, priority, dedup, dedup_ms)

    def ack(self, job: AsyncJob[Any]) -> None:
        """Acknowledge `job` when the transaction commits, so that its writes happen once however often the job runs.
        If the job is no longer held, `transact` raises LeaseLostError and writes nothing."""
        with self._lock:
            self._jobs().ack(self._state, job)

    def _own_handle(self, queue: AsyncQueue[T]) -> AsyncQueue[T]:
        from flotta._async.queues.queues import AsyncQueue

        if not isinstance(queue, AsyncQueue):
            raise InvalidArgumentError("queue must be a result of a client's queue()")
        return AsyncQueue(self._calls.of_table(queue.table), queue._spec)

    def _jobs(self) -> AsyncTxnJobs:
        from flotta._async.transactions.txn_jobs import AsyncTxnJobs  # most programs have no queues

        self._check_open()
        self._state.jobs = self._state.jobs or AsyncTxnJobs(self._calls)
        return self._state.jobs

    async def _prepare(self) -> None:
        """Make the last reads before the commit. Raises AlreadyExistsError if a key put with `if_absent` exists."""
        if self._state.jobs is not None and not self._state.closed_by:
            duplicates = await self._state.jobs.prepare(self._new_attempts())
            with self._lock:
                self._check_open()
                self._state.jobs.place_in_groups(self._state)
                for name, row in duplicates:
                    self._state.jobs.drop(self._state, name, row)
        for name, table in list(self._state.tables.items()):
            if not self._state.closed_by and (keys := list(table.absent)):
                for key, entry in zip(keys, await self._get_stored(name, keys), strict=True):
                    if entry is not None or not table.absent[key]:
                        raise AlreadyExistsError(f"if_absent was set, and the key exists ({describe(name, key)})")

    async def _get_stored(self, table: str, keys: list[bytes]) -> list[Entry | None]:
        return await self.table(table)._get_all(keys, own_writes=False)

    def _write(self, key: bytes, step: pb.Step) -> None:
        with self._lock:
            self._check_open()
            self._written[key] = step

    @tracked
    async def commit(self, *, write: bool = True) -> bool:
        """Commit now and end the transaction. This is optional: `transact` commits when the function returns.

        Returns False on a conflict: something that was read has changed, nothing is written, and the function will be
        retried. With `write=False`, only the reads are validated and the transaction stays open.
        """
        if write:
            await self._prepare()
        with self._lock:
            self._check_open()
            if write:
                self._check_calls_finished(own_call="commit")
                self._state.closed_by = "its commit"
                self._state.committed = OutcomeUnknownError(_IN_DOUBT)
        return await self._commit() if write else await self._send(self._txns(write=False))

    def _check_open(self) -> None:
        """InvalidArgumentError if the transaction has ended. It stays open while the caller holds the lock."""
        if self._state.closed_by:
            outcome = "what the function wrote was committed before" if self._state.committed is True else _NOT_WRITTEN
            if isinstance(self._state.committed, FlottaError):
                outcome = _IN_DOUBT
            raise InvalidArgumentError(f"a transaction was used after {self._state.closed_by}; {outcome}")

    def _check_calls_finished(self, *, own_call: str = "") -> None:
        names = list(self._open_calls.values())
        if own_call:
            names.remove(own_call)
        if names and not self._state.closed_by:
            problem = f"the transaction's call of {names[0]}() was not awaited, is still running or was cancelled"
            raise InvalidArgumentError(f"{problem}; {_NOT_WRITTEN}")

    def _new_attempts(self) -> Attempts:
        """For one request. Requests run concurrently, so they share only the deadline."""
        if self._attempts.is_over():
            raise UnavailableError("nothing was done: the transaction timed out before it could commit")
        return self._attempts.__copy__()

    async def _run(self, function: Callable[[AsyncTransaction[Any]], Awaitable[R]]) -> R:
        """The result of the function. Calls that are still in flight afterwards raise an error."""
        began_s = time.monotonic()
        running = RunningFunction()
        try:
            result = arguments.finished(await returned_by(function, self), self)
            self._check_calls_finished()
            await self._prepare()
            if self._state.request_id and self._state.committed is None:
                self._state.kept_result = encode_result(result)
            with self._lock:
                self._check_calls_finished()  # another task may have begun one meanwhile
                self._state.closed_by = self._state.closed_by or _RETURNED
            return result
        finally:
            running.is_running = False
            self._state.took_s = time.monotonic() - began_s
            with self._lock:
                self._state.closed_by = self._state.closed_by or _RETURNED

    async def _confirm_result(self) -> bool:
        """Commit, unless the function has. False: there was a conflict."""
        if self._state.committed is None:
            return await self._commit()
        if isinstance(self._state.committed, FlottaError):
            raise self._state.committed
        return self._state.committed

    async def _confirm_error(self, error: Exception) -> bool:
        """Whether the function raised `error` on current data, and not on stale rows or rows of different moments. If
        that cannot be checked, the failure of the check is raised."""
        if self._state.committed is not None:
            return self._state.committed is not False
        try:
            txns = {} if self._state.snapshot.is_consistent else self._txns(write=False)
            return not (txns or self._state.request_id) or await self._check_reads(txns, error)
        except FlottaError as failure:
            failure.add_note(f"{_NOT_WRITTEN}; the function raised {type(error).__name__}, perhaps on outdated rows")
            raise failure from error

    async def _check_reads(self, txns: dict[str, pb.Txn], error: Exception) -> bool:
        attempts = self._new_attempts()
        with nothing_written():
            try:
                response = await self._exchange(txns, attempts)
            except UnavailableError as unreached:
                has_ranges = self._state.scanned or self._state.queries()
                if step_count(txns) > 1 or has_ranges or self._state.request_id:
                    raise
                # No gateway is left to ask, and a single get shows one moment.
                unknown = "it is unknown whether other clients changed what the function read"
                error.add_note(f"{_NOT_WRITTEN}; {unknown}: {unreached}")
                return True
            raise_unless_ok(response.status)
        return response.succeeded

    async def _commit(self) -> bool:
        """Write everything if all that was read is still the same. Returns whether it was."""
        txns: dict[str, pb.Txn] = {}
        try:
            if not (self._state.snapshot.is_consistent and self._state.only_reads()):
                txns = self._txns(write=True)
            if self._state.jobs is not None:
                txns = self._state.jobs.begin_commit(txns)
            self._state.committed = OutcomeUnknownError(_IN_DOUBT)  # stays if the commit is interrupted
            self._state.committed = succeeded = await self._send(txns, self._state.kept_result)
        except FlottaError as error:
            if isinstance(error, NoTableError) and self._state.jobs and self._state.jobs.forget_tables():
                self._state.committed = False
                return False
            name_large_value(error, txns)
            self._state.committed = error
            raise
        finally:
            if self._state.jobs is not None:
                self._state.jobs.note_outcome(self._state.committed)
        return succeeded

    def _txns(self, *, write: bool) -> dict[str, pb.Txn]:
        """The compares and steps of each table that has any, or a query."""
        with self._lock:
            txns = {name: table.txn(write=write) for name, table in self._state.tables.items()}
        if (count := step_count(txns)) > STEPS_MAX:
            raise InvalidArgumentError(
                f"the function reads and writes {count} keys and ranges; the limit is {STEPS_MAX}"
            )
        return {
            name: txn for name, txn in txns.items() if txn.compares or txn.success or self._state.tables[name].queries
        }

    async def _send(self, txns: dict[str, pb.Txn], kept_result: bytes = b"") -> bool:
        if not txns and not kept_result:
            return True
        writes = any(txn.success for txn in txns.values())
        place = self._turn.place
        put: pb.PutStep | None = None  # of the key that is passed on
        if writes and place is not None and step_count(txns) < STEPS_MAX:
            step = self._state.written_in(place).get(place[1])
            if step is not None and step.HasField("put"):
                put = step.put
                txns[place[0]].success.add(get=pb.GetStep(key=put.key, keys_only=True))
        with nullcontext() if writes or kept_result else nothing_written():
            response = await self._exchange(txns, self._new_attempts(), kept_result)
            raise_unless_ok(response.status)
        if writes:
            self._state.reservation.note_commit(txns, response)
        results = response.results if isinstance(response, pb.CommitResponse) else ()
        if put is not None and response.succeeded and results and results[-1].rows:
            self._state.passed_on = replace(entry_in(results[-1].rows[0], None), value=put.value)
        return response.succeeded

    async def _exchange(
        self, txns: dict[str, pb.Txn], attempts: Attempts, kept_result: bytes = b""
    ) -> pb.CommitResponse | pb.CrossShardResponse:
        state = self._state
        options = pb.CrossShardRequest(scanned=state.listed_rows()) if state.scanned else pb.CrossShardRequest()
        options.ticket = state.reservation.ticket  # a check across shards locks too, and must not wait for its own turn
        options.idempotency_key = state.request_id
        options.answer = kept_result
        ordered = state.reservation.with_hot_key_first(txns)
        queries = state.queries_by_table() if txns else {}
        response = await cross_shard.answer_to(state.calls, ordered, attempts, options, queries)
        if response.answer:
            earlier = AlreadyCommitted("a transaction with this request_id has already committed")
            earlier.kept_result = response.answer
            raise earlier
        return response


def _is_within(key: bytes, low: bytes, high: bytes) -> bool:
    return low <= key and (not high or key < high)


def _needs_reservation(lost: _RunState, conflicts: int) -> bool:
    """A queue at the commit shows contention at once. But those who have lost a race for an empty range mostly write
    nothing in their next run, and turns in all shards of a query are slow."""
    return conflicts >= CONFLICTS_TO_RESERVE or (lost.reservation.has_queued and not lost.queries())


async def transact(
    calls: AsyncCalls,
    function: Callable[[AsyncTransaction[Any]], Awaitable[R]],
    timeout_ms: Duration | None,
    request_id: str = "",
) -> R:
    """The result of the run that was committed."""
    arguments.function(function)
    if (size := len(arguments.text("request_id", request_id).encode())) > REQUEST_ID_BYTES_MAX:
        raise InvalidArgumentError(f"request_id is {size} bytes long; the limit is {REQUEST_ID_BYTES_MAX}")
    attempts = calls.attempts(timeout_ms)
    handled = sys.exception()
    turn = AsyncTurn(calls.cluster.queues, function)
    snapshot = AsyncSnapshotReads(calls, attempts)
    reservation = AsyncReservation(calls, attempts, turn.code)
    state = _RunState(calls, request_id, snapshot, reservation)
    conflicts = 0
    losses = ""
    try:
        while True:
            before = state
            cancellations_before = cancellations()
            state = _RunState(calls, request_id, snapshot, reservation) if conflicts else state
            transaction: AsyncTransaction[Any] = AsyncTransaction(calls, attempts, turn, state)
            try:
                result = await transaction._run(function)
            except CLUSTER_FAILURES:
                raise
            except Exception as error:
                must_stop = is_interruption(error, handled, is_cancelled=cancellations() > cancellations_before)
                if must_stop or await transaction._confirm_error(error):
                    raise
            else:
                if await transaction._confirm_result():
                    if conflicts:
                        reservation.remember(state.contended(before))
                    return result
            conflicts += 1
            losses = state.describe_conflicts(before, conflicts)
            await snapshot.close()
            await reservation.release()
            if state.jobs is not None:
                await state.jobs.check_held(transaction._new_attempts())
                await state.jobs.note_conflict(state, transaction._new_attempts())
            if conflicts > CONFLICTS_AT_ONCE and not await calls.cluster.rest(attempts):
                raise UnavailableError("nothing was done")
            for place in state.contended(before)[:1]:
                await turn.take(place, attempts.deadline_s, only_if_queued=False)
            if state.only_reads():
                await snapshot.open(name for name, table in state.tables.items() if table.has_reads())
            elif _needs_reservation(state, conflicts):
                await reservation.take(
                    transaction._txns(write=True), state.listed_rows(), state.queries_by_table(), state.took_s
                )
    except AlreadyCommitted as earlier:
        return cast("R", decode_result(earlier.kept_result))
    except UnavailableError as error:
        error.args = (f"{error}: {losses}",) if losses else error.args
        raise
    finally:
        turn.leave(state.passed_on, state.written_in(turn.place))
        await reservation.release()
        await snapshot.close()
        await state.merge_duplicates(attempts)


async def update(
    calls: AsyncCalls,
    key: Data,
    function: Callable[[Any], Any],
    default: Any,
    ttl_ms: Duration | None,
    timeout_ms: Duration | None,
) -> Any:
    """Read, change and write one key atomically, and keep its TTL.

    A write can only set a TTL, not an expiry time. So the remaining time is computed from the shard's clock, which is
    exact to within the difference of two requests' latencies. A process remembers the expiry time that it aimed at, so
    that this error does not accumulate over its updates of one key.
    """

    async def change(t: AsyncTransaction[Any]) -> Any:
        return await t.update(key, function, default=default, ttl_ms=ttl_ms)

    return await transact(calls, change, timeout_ms)


async def _ttl_left_ms(calls: AsyncCalls, t: AsyncTransaction[Any], entry: Entry[Any]) -> int:
    """The TTL with which a write keeps the entry's expiry time."""
    if not entry.expire_time_ms:
        return 0
    row = calls.table, entry.key, entry.create_time_ms
    expiry_ms = _aimed_expiry_ms(calls.cluster.expiries, row, entry.expire_time_ms)
    return max(1, expiry_ms - await _shard_time_ms(calls, t, entry.key))


def _aimed_expiry_ms(expiries: dict[object, int], row: object, stored_ms: int) -> int:
    """The expiry time that this process first saw, unless the row has been given another TTL since."""
    if abs((aimed_ms := expiries.get(row, 0)) - stored_ms) <= DRIFT_MS_MAX:
        return aimed_ms
    if len(expiries) >= REMEMBERED_KEYS:
        expiries.clear()
    expiries[row] = stored_ms
    return stored_ms


async def _shard_time_ms(calls: AsyncCalls, t: AsyncTransaction[Any], key: bytes) -> int:
    """The shard's time when a request that is sent now will arrive. A shard reports it only to requests with an id."""
    request = pb.CommitRequest(
        table=calls.table, txn=pb.Txn(success=[pb.Step(get=pb.GetStep(key=key, keys_only=True))])
    )
    for _ in range(PROBES_MAX):  # after a slow answer it is not known when the shard looked at its clock
        request.ctx.request_id = os.urandom(12).hex()
        sent_s = time.monotonic()
        with nothing_written():
            response = await transactions.until_known(
                calls, transactions.COMMIT, request, t._new_attempts(), writes=False
            )
        raise_unless_ok(response.status)
        if (took_ms := round((time.monotonic() - sent_s) * 1000)) <= DRIFT_MS_MAX:
            break
    return int(response.time_ms) + min(took_ms, DRIFT_MS_MAX)
