"""The reads and writes that a `transact` function can call. Writes are buffered in its run (`function_runs`).

Invariant: the run records every value that a read returns, so that its commit can compare it.
"""

from __future__ import annotations

import copy
import time
from collections.abc import Awaitable, Callable, Iterable
from functools import cache
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.bound_types import bound_types_of
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.handles import AsyncTableHandle, TableOrName, calls_of_view, name_of_index
from flotta._async.indexes.class_checks import check_class, is_check_due
from flotta._async.observed_methods import many_rows, observed, on_cluster, one_row
from flotta._async.open_calls import tracked, tracked_read
from flotta._async.primitives import returned_by
from flotta._async.ranges.bound_checks import AsyncBoundCheck
from flotta._async.ranges.typed_scans import filtered
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.table_gets import T1, T2, T3, T4, T5, T6, TableGet, checked_gets, get_all
from flotta._async.transactions.function_runs import AsyncFunctionRun, CommitState
from flotta._core import arguments
from flotta._core.entry_drafts import with_value
from flotta._core.key_ranges import RANGE_RULES, checked_range
from flotta._core.messages import entry_of, get_request, scan_request
from flotta._core.omitted import OMITTED
from flotta._core.paging.queue_filter import queue_filter_for
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.kept_results import encode_result
from flotta._core.transactions.running_functions import OpenTransaction, RunningFunction
from flotta._core.transactions.txn_accesses import put_step, written_entry
from flotta._core.transactions.txn_fields import KeyErrors, describe, incremented
from flotta._core.transactions.txn_scans import ScannedRange, merge_scan, range_check, rows_needed
from flotta._observers.running_calls import note_keys
from flotta.errors import AlreadyExistsError, InvalidArgumentError
from flotta.models import Codec, Data, Duration, Entry, IndexInfo, TableInfo, V

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from flotta._async.indexes.indexes import AsyncIndex
    from flotta._async.queues.jobs import AsyncJob
    from flotta._async.queues.queues import AsyncQueue
    from flotta._async.transactions.txn_indexes import AsyncTransactionIndex
    from flotta._async.transactions.txn_jobs import AsyncTxnJobs

R = TypeVar("R")
T = TypeVar("T")
_RETURNED = "its function had returned"


class AsyncTransaction(Generic[V]):
    """The transaction that `transact` passes to its function. Writes are buffered until the function returns.

    If the function raises an exception, `transact` first validates its reads, and runs it again if any row has changed.
    These are raised without that check:

    - UnavailableError, OutcomeUnknownError, RateLimitedError and InternalError;
    - cancellations, TimeoutError, exceptions from signal handlers, and anything raised while handling those.

    If the validation itself fails, `transact` raises that error, with the function's exception as its `__cause__`. But
    if no gateway is reachable and the function read only one key, its exception is raised unvalidated, with a note.

    InvalidArgumentError is raised for a generator function, and for any use of the transaction after the function has
    returned. It is also raised, and nothing is written, if a call of the transaction was not awaited or is still
    running, or if an `increment` or `update` was cancelled. You may cancel a read.
    """

    def __init__(self, calls: AsyncCalls, run: AsyncFunctionRun) -> None:
        # Reads stay bytes, so that a change to a value changes no later read.
        self._calls = calls.plain()
        self._typed_calls = calls
        self._values = calls.values
        self._run = run
        self._lock = run.lock
        self._open_calls = run.open_calls
        self._table = calls.table or DEFAULT_TABLE
        mine = run.table(self._table)
        self._read = mine.read
        self._accesses = mine
        self._written = mine.written
        self._decoded_rows = {} if self._values is None else mine.decoded.setdefault(self._values.json, {})

    @overload
    def table(self, name: AsyncTableHandle[T]) -> AsyncTransaction[T]: ...

    @overload
    def table(self, name: str | TableInfo) -> AsyncTransaction[bytes]: ...

    @overload
    def table(self, name: str | TableInfo, values: type[T], *, by_alias: bool = False) -> AsyncTransaction[T]: ...

    @overload
    def table(self, name: str | TableInfo, values: Codec[T], *, by_alias: bool = False) -> AsyncTransaction[T]: ...

    @overload
    def table(self, name: str | TableInfo, values: TypeForm[T], *, by_alias: bool = False) -> AsyncTransaction[T]: ...

    @overload
    def table(self, name: str | TableInfo, values: Any, *, by_alias: bool = False) -> AsyncTransaction[Any]: ...

    def table(self, name: TableOrName, values: Any = bytes, *, by_alias: bool = False) -> AsyncTransaction[Any]:
        """Return a view of this transaction that reads and writes the table called `name`. All views commit together.
        The arguments are as in `AsyncClient.table`. A table handle of the same client can replace them all."""
        calls = calls_of_view(self._calls, name, values, by_alias)
        with self._lock:
            self._run.check_open()
            return AsyncTransaction(calls, self._run)

    @tracked_read
    @observed("t.get", rows=one_row)
    async def get(self, key: Data) -> Entry[V] | None:
        """Return the entry for `key`, or None. An entry written by this transaction has version 0."""
        with KeyErrors(self._table, key) as name:
            keys = [name]
        return (await self._get_all(keys))[0]

    @tracked_read
    @observed("t.get_many", rows=many_rows)
    async def get_many(self, keys: Iterable[Data]) -> list[Entry[V] | None]:
        """Return the entry, or None, for each key, in the order given."""
        try:
            names = arguments.keys(keys)
        except InvalidArgumentError as error:
            raise InvalidArgumentError(f"{error} (table {self._table})") from None
        note_keys(names)
        return await self._get_all(names)

    @overload
    async def get_all(
        self, get1: tuple[AsyncTableHandle[T1], Data], get2: tuple[AsyncTableHandle[T2], Data], /
    ) -> tuple[Entry[T1] | None, Entry[T2] | None]: ...

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTableHandle[T1], Data],
        get2: tuple[AsyncTableHandle[T2], Data],
        get3: tuple[AsyncTableHandle[T3], Data],
        /,
    ) -> tuple[Entry[T1] | None, Entry[T2] | None, Entry[T3] | None]: ...

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTableHandle[T1], Data],
        get2: tuple[AsyncTableHandle[T2], Data],
        get3: tuple[AsyncTableHandle[T3], Data],
        get4: tuple[AsyncTableHandle[T4], Data],
        /,
    ) -> tuple[Entry[T1] | None, Entry[T2] | None, Entry[T3] | None, Entry[T4] | None]: ...

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTableHandle[T1], Data],
        get2: tuple[AsyncTableHandle[T2], Data],
        get3: tuple[AsyncTableHandle[T3], Data],
        get4: tuple[AsyncTableHandle[T4], Data],
        get5: tuple[AsyncTableHandle[T5], Data],
        /,
    ) -> tuple[Entry[T1] | None, Entry[T2] | None, Entry[T3] | None, Entry[T4] | None, Entry[T5] | None]: ...

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTableHandle[T1], Data],
        get2: tuple[AsyncTableHandle[T2], Data],
        get3: tuple[AsyncTableHandle[T3], Data],
        get4: tuple[AsyncTableHandle[T4], Data],
        get5: tuple[AsyncTableHandle[T5], Data],
        get6: tuple[AsyncTableHandle[T6], Data],
        /,
    ) -> tuple[
        Entry[T1] | None, Entry[T2] | None, Entry[T3] | None, Entry[T4] | None, Entry[T5] | None, Entry[T6] | None
    ]: ...

    @overload
    async def get_all(self, *gets: tuple[TableOrName, Data]) -> tuple[Entry[Any] | None, ...]: ...

    @tracked_read
    @observed("t.get_all", on_cluster, rows=many_rows)
    async def get_all(self, *gets: tuple[TableOrName, Data]) -> tuple[Entry[Any] | None, ...]:
        """Like `AsyncClient.get_all`, as reads of this transaction. They include its earlier writes."""
        wanted = checked_gets(self._calls, gets)
        note_keys(get.key for get in wanted)
        with self._lock:
            self._run.check_open()
            reads = [(AsyncTransaction[Any](get.calls, self._run), get.key) for get in wanted]
            for view, key in reads:
                view._accesses.read_range_rows((key,))
        if not self._run.contention.snapshot.is_consistent:
            await self._read_together(reads)
        return tuple([(await view._get_all([key]))[0] for view, key in reads])

    async def _read_together(self, reads: list[tuple[AsyncTransaction[Any], bytes]]) -> None:
        """Read the keys that this run does not know yet, so that `_get_all` finds them."""
        cluster = self._run.cluster
        readers: dict[str, AsyncTransaction[Any]] = {}  # one for each table
        for view, key in reads:
            readers.setdefault(view._table, view)
            if (cluster.permit_queues or cluster.hot_keys) and key not in view._read:
                await view._wait_for_permit([key])
        with self._lock:
            unknown = [(view._table, key) for view, key in reads if key not in view._read and key not in view._written]
        missing = [TableGet(readers[table]._calls, key) for table, key in dict.fromkeys(unknown)]
        if len(missing) < 2:  # `_get_all` needs no more round trips
            return
        with nothing_written():
            entries = await get_all(missing, self._calls.attempts(self._left_ms()))
        with self._lock:
            self._run.check_open()
            for get, entry in zip(missing, entries, strict=True):
                readers[get.table]._read.setdefault(get.key, entry)

    async def _get_all(
        self, keys: list[bytes], *, own_writes: bool = True, decode: bool = True
    ) -> list[Entry[Any] | None]:
        if self._accesses.range_rows:
            with self._lock:
                self._run.check_open()
                self._accesses.read_range_rows(keys)
        cluster = self._run.cluster
        if cluster.permit_queues or cluster.hot_keys:
            await self._wait_for_permit(keys)
        by_key: dict[bytes, Entry | None] = {}
        missing = self._find_known(keys, by_key, own_writes=own_writes)
        entries = None
        if self._run.reads_snapshot():
            entries = await self._run.contention.snapshot.get(self._calls, missing)
        with nothing_written():
            if entries is None and len(missing) == 1:
                entries = [entry_of(await self._calls.send(get_request(missing[0]), "", self._left_ms()), None)]
            elif entries is None:
                entries = await self._calls.get_many(missing, self._left_ms)
        with self._lock:
            self._run.check_open()
            for key, entry in zip(missing, entries, strict=True):
                by_key[key] = self._read.setdefault(key, entry)  # concurrent reads of a key all return the first answer
        entries = list(map(by_key.__getitem__, keys))
        return self._all_decoded(entries) if decode and self._values is not None else entries

    def _find_known(self, keys: list[bytes], by_key: dict[bytes, Entry | None], *, own_writes: bool) -> list[bytes]:
        """Add to `found` what this run has written or read. Returns the other keys, each once."""
        missing = []
        with self._lock:
            self._run.check_open()
            for key in dict.fromkeys(keys):
                if own_writes and key in self._written:
                    by_key[key] = written_entry(self._written[key])
                elif key in self._read:
                    by_key[key] = self._read[key]
                else:
                    missing.append(key)
        return missing

    def _all_decoded(self, entries: list[Entry | None]) -> list[Entry[Any] | None]:
        return [None if entry is None else self._decoded(entry) for entry in entries]

    async def _wait_for_permit(self, keys: list[bytes]) -> None:
        began_s = time.monotonic()
        unread = [key for key in keys if key not in self._read]
        entry = await self._run.contention.before_read(self._table, unread)
        with self._lock:
            self._run.took_s -= time.monotonic() - began_s
            if entry is not None:
                self._run.check_open()
                self._read.setdefault(entry.key, entry)

    def _decoded(self, entry: Entry) -> Entry[Any]:
        if self._values is None:
            return entry
        value = self._values.decode(entry.key, entry.value)
        self._decoded_rows[entry.key] = entry.value
        return with_value(entry, value)

    def _left_ms(self) -> float:
        self._run.check_time()
        return self._run.attempts.left_s() * 1000

    @tracked_read
    @observed("t.scan", rows=len)
    async def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        limit: int | None = None,
        reverse: bool = False,
        offset: int | None = 0,
    ) -> list[Entry[V]]:
        """Scan the entries whose keys start with `prefix` and lie in [start, end), in key order. The scan includes this
        transaction's earlier writes. The rows that `offset` skips count as read."""
        needed = rows_needed(limit, offset)
        keys = checked_range(prefix, start, end)
        request = scan_request(*keys, reverse=reverse)
        bounds = ScannedRange(*keys.bounds())
        with self._lock:
            self._run.check_open()
            written = {key: step for key, step in self._written.items() if bounds.has(key)}
        if bounds.is_empty():
            return []
        queues = queue_filter_for(request, self._values)
        pager = filtered(AsyncPager(self._calls, attempts=self._run.new_attempts()), queues)
        deletes = sum(step.HasField("delete") for step in written.values())
        rows_max = needed + deletes if needed else 0
        if (stored := await self._run.contention.snapshot.scan(self._calls, request, rows_max, queues=queues)) is None:
            with nothing_written():
                pages = AsyncScan[bytes](pager, request, rows_max, 0).pages()
                stored = [entry async for page in pages for entry in page.entries]
        if (types := bound_types_of(keys, RANGE_RULES)) is not None:
            with nothing_written():
                await AsyncBoundCheck(pager, types).check_result([entry.key for entry in stored[:1] + stored[-1:]])
        omits_queues = queues is not None and queues.has_tags
        merged = merge_scan(bounds, stored, written, needed, reverse=request.reverse, omits_queues=omits_queues)
        with self._lock:
            self._run.check_open()
            for covered, entries in merged.covered.items():
                compare, rows = range_check(covered, entries)
                self._accesses.ranges.append(compare)
                self._run.scanned.append(rows)
                self._accesses.keep_range_rows(entries)
        return [self._decoded(entry) for entry in merged.entries[offset:]]

    def index(self, name: str | IndexInfo | AsyncIndex[Any]) -> AsyncTransactionIndex[V]:
        """Return a secondary index of the table, whose queries are part of this transaction."""
        from flotta._async.transactions.txn_indexes import AsyncTransactionIndex, QueryingRun  # most programs have none

        name = name_of_index(self._calls, name)
        run = QueryingRun(
            table=self._table,
            accesses=self._run,
            lock=self._lock,
            snapshot=self._run.contention.snapshot,
            open_calls=self._open_calls,
            check_open=self._run.check_open,
            new_attempts=self._run.new_attempts,
            decoded=self._decoded,
        )
        return AsyncTransactionIndex(run, self._calls.of_table(self._calls.table, self._values), name)

    @overload
    def put(self, key: Data, value: V, *, ttl_ms: Duration | None = None, if_absent: bool = False) -> None: ...

    @overload
    def put(
        self: AsyncTransaction[bytes],
        key: Data,
        value: Data,
        *,
        ttl_ms: Duration | None = None,
        if_absent: bool = False,
    ) -> None: ...

    def put(self, key: Data, value: V | Data, *, ttl_ms: Duration | None = None, if_absent: bool = False) -> None:
        """Store `value` under `key` when the transaction commits. With `if_absent`, if the key exists, the commit
        raises AlreadyExistsError and writes nothing.

        If the transaction has read the row with this type, the row keeps its unknown and unchanged fields as in
        `update`. To replace it whole, delete it first.
        """
        with KeyErrors(self._table, key) as name:
            if name in self._decoded_rows and not if_absent:
                data = self._encode_read_row(name, value)
            else:
                data = self._typed_calls.encode(name, value)
            step = put_step(name, data, arguments.ttl_ms(ttl_ms))
        with self._lock:
            earlier = self._written.get(name)
            self._write(name, step)
            self._note_writer()
            if if_absent and (earlier is None or earlier.HasField("put")):
                self._run.tables[self._table].absent[name] = earlier is None

    def _encode_read_row(self, key: bytes, value: object) -> bytes:
        own = self._written.get(key)
        if self._values is None or (own is not None and own.HasField("delete")):
            return self._typed_calls.encode(key, value)
        return self._values.encode_over(key, value, self._decoded_rows[key] if own is None else own.put.value)

    def delete(self, key: Data) -> None:
        """Delete `key` when the transaction commits."""
        with KeyErrors(self._table, key) as name:
            step = pb.Step(delete=pb.DeleteStep(key=name))
        self._write(name, step)

    @tracked
    @observed("t.increment", rows=one_row)
    async def increment(self, key: Data, by: int = 1, *, ttl_ms: Duration | None = None) -> int:
        """Like `AsyncTable.increment`, as a read and a write of this transaction. An existing key keeps its expiry
        time."""
        return await self._increment(key, by, ttl_ms)

    async def _increment(self, key: Data, by: int, ttl_ms: Duration | None) -> int:
        with KeyErrors(self._table, key) as name:
            by, ttl = arguments.number("by", by), arguments.ttl_ms(ttl_ms)
        (entry,) = await self._get_all([name], decode=False)
        with self._lock:
            self._run.check_open()
            if (own := self._written.get(name)) is not None:  # perhaps by another task, during the read
                entry = written_entry(own)
            number = incremented(self._table, name, b"0" if entry is None else entry.value, by)
            if self._values is not None and not self._values.holds_any_sum:
                self._values.check_sum(name, number)
            if entry is None:
                self._accesses.write(name, put_step(name, b"%d" % number, ttl))
            else:
                self._accesses.rewrite(entry, b"%d" % number)
        return number

    @overload
    async def update(
        self: AsyncTransaction[bytes],
        key: Data,
        function: Callable[[bytes], Data],
        *,
        default: bytes,
        ttl_ms: Duration | None = None,
        persist: bool = False,
    ) -> bytes: ...

    @overload
    async def update(
        self: AsyncTransaction[bytes],
        key: Data,
        function: Callable[[bytes], Data],
        *,
        default: bytes | None = None,
        ttl_ms: Duration | None = None,
        persist: bool = False,
    ) -> bytes | None: ...

    @overload
    async def update(
        self,
        key: Data,
        function: Callable[[V], V],
        *,
        default: V,
        ttl_ms: Duration | None = None,
        persist: bool = False,
    ) -> V: ...

    @overload
    async def update(
        self,
        key: Data,
        function: Callable[[V], V],
        *,
        default: V | None = None,
        ttl_ms: Duration | None = None,
        persist: bool = False,
    ) -> V | None: ...

    @tracked
    @observed("t.update", rows=one_row)
    async def update(
        self,
        key: Data,
        function: Callable[[Any], Any],
        *,
        default: Any = None,
        ttl_ms: Duration | None = None,
        persist: bool = False,
    ) -> Any:
        """Like `AsyncTable.update`, as a read and a write of this transaction. Unlike `put`, it keeps the TTL."""
        return await self._update(key, function, default, ttl_ms, persist)

    async def _update(
        self, key: Data, function: Callable[[Any], Any], default: Any, ttl_ms: Duration | None, persist: bool
    ) -> Any:
        with KeyErrors(self._table, key) as name:
            ttl = arguments.updated_ttl_ms(ttl_ms, persist)
            arguments.callback("function", function, "that takes the value and returns a new one")
        while True:
            own = self._written.get(name)
            (entry,) = await self._get_all([name], decode=False)
            if entry is None and default is None:
                return None
            if entry is not None and self._values is not None:
                value, data = self._values.update(name, entry.value, function)
                self._decoded_rows[name] = entry.value
            else:
                old = copy.deepcopy(default) if entry is None else entry.value
                value = arguments.new_value(function, old)
                data = self._typed_calls.encode(name, value)
            with self._lock:
                if self._written.get(name) is own:  # otherwise another task has written the key since the read
                    self._run.check_open()
                    self._note_writer()
                    if ttl is None and entry is not None:
                        self._accesses.rewrite(entry, data)
                    else:
                        self._accesses.write(name, put_step(name, data, ttl or 0))
                    return cast("V", data if self._values is None else value)
            self._run.check_time()

    @overload
    def enqueue(
        self,
        queue: AsyncQueue[T],
        value: T,
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        dedup: Data = "",
        dedup_ms: Duration | None = None,
        group: str = "",
        any_client: bool = False,
    ) -> str: ...

    @overload
    def enqueue(
        self,
        queue: AsyncQueue[bytes],
        value: Data,
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        dedup: Data = "",
        dedup_ms: Duration | None = None,
        group: str = "",
        any_client: bool = False,
    ) -> str: ...

    def enqueue(
        self,
        queue: AsyncQueue[T],
        value: T | Data,
        *,
        delay_ms: Duration = 0,
        priority: int = 0,
        dedup: Data = "",
        dedup_ms: Duration | None = None,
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
            return self._jobs().enqueue(self._run, queue, value, group, delay_ms, priority, dedup, dedup_ms)

    def ack(self, job: AsyncJob[Any]) -> None:
        """Acknowledge `job` when the transaction commits, so that its writes happen once however often the job runs.
        If the job is no longer held, `transact` raises LeaseLostError and writes nothing."""
        with self._lock:
            self._jobs().ack(self._run, job)

    def _own_handle(self, queue: AsyncQueue[T]) -> AsyncQueue[T]:
        from flotta._async.queues.queues import AsyncQueue, spec_of

        if not isinstance(queue, AsyncQueue):
            raise InvalidArgumentError("queue must be a result of a client's queue()")
        return AsyncQueue(self._calls.of_table(queue.table), spec_of(queue))

    def _jobs(self) -> AsyncTxnJobs:
        self._run.check_open()
        self._run.jobs = self._run.jobs or _jobs_class()(self._calls)
        return self._run.jobs

    async def _prepare(self) -> None:
        """Make the last reads before the commit. Raises AlreadyExistsError if a key put with `if_absent` exists."""
        for writer in list(self._run.writers):
            if not self._run.closed_by and is_check_due(writer):
                await check_class(writer, self._left_ms())
        if self._run.jobs is not None and not self._run.closed_by and self._run.jobs.needs_requests():
            duplicates = await self._run.jobs.prepare(
                self._run.new_attempts(), may_delegate=self._run.may_delegate_dedup()
            )
            with self._lock:
                self._run.check_open()
                self._run.jobs.place_in_groups(self._run)
                for name, row in duplicates:
                    self._run.jobs.drop(self._run, name, row)
        for name, table in list(self._run.tables.items()):
            for check in () if self._run.closed_by else table.write_checks:
                check(table.indexed_writes().values())
            if table.absent and not self._run.closed_by:
                keys = list(table.absent)
                for key, entry in zip(keys, await self._get_stored(name, keys), strict=True):
                    if entry is not None or not table.absent[key]:
                        raise AlreadyExistsError(f"if_absent was set, and the key exists ({describe(name, key)})")

    async def _get_stored(self, table: str, keys: list[bytes]) -> list[Entry | None]:
        return await self.table(table)._get_all(keys, own_writes=False)

    def _note_writer(self) -> None:
        if self._values is not None:
            self._run.writers.add(self._typed_calls)

    def _write(self, key: bytes, step: pb.Step) -> None:
        with self._lock:
            self._run.check_open()
            self._accesses.write(key, step)

    @tracked
    @observed("t.commit")
    async def commit(self, *, write: bool = True) -> bool:
        """Commit now and end the transaction. This is optional: `transact` commits when the function returns.

        Returns False on a conflict: something that was read has changed, nothing is written, and the function will be
        retried. With `write=False`, only the reads are validated and the transaction stays open.
        """
        if not write:
            return await self._run.validate()
        await self._prepare()
        self._run.close_for_commit()
        return await self._run.commit()


@cache
def _jobs_class() -> type[AsyncTxnJobs]:
    from flotta._async.transactions.txn_jobs import AsyncTxnJobs  # most programs have no queues

    return AsyncTxnJobs


async def call_function(function: Callable[[AsyncTransaction[V]], Awaitable[R]], run: AsyncFunctionRun) -> R:
    """The result of the function. Calls that are still in flight afterwards raise an error."""
    transaction: AsyncTransaction[V] = AsyncTransaction(run.calls, run)
    began_s = time.monotonic()
    running = RunningFunction(OpenTransaction(transaction, run, run.calls.connections), run.attempts)
    try:
        result = arguments.finished(await returned_by(function, transaction), transaction)
        running.note_return()
        run.check_complete()
        await transaction._prepare()
        if run.request_id and run.commit_state is CommitState.NOT_BEGUN:
            run.kept_result = encode_result(result)
        with run.lock:
            run.check_complete()  # another task may have begun a call meanwhile
            run.closed_by = run.closed_by or _RETURNED
        return result
    finally:
        running.end()
        run.took_s = max(0.0, run.took_s + time.monotonic() - began_s)
        with run.lock:
            run.closed_by = run.closed_by or _RETURNED
