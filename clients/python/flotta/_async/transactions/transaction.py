"""The `t` of a `transact` function: its writes, which are buffered in its run (`function_runs`), and its end."""

from __future__ import annotations

import copy
import time
from collections.abc import Awaitable, Callable
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.handles import AsyncTableHandle, TableOrName, calls_of_view
from flotta._async.indexes.class_checks import check_class, is_check_due
from flotta._async.observed_methods import observed, one_row
from flotta._async.open_calls import tracked
from flotta._async.primitives import returned_by
from flotta._async.transactions.function_runs import AsyncFunctionRun, CommitState
from flotta._async.transactions.txn_reads import AsyncTransactionReads
from flotta._core import arguments
from flotta._core.expiry import Expiry, updated_expiry
from flotta._core.transactions.counters import add_step, sum_of
from flotta._core.transactions.kept_results import encode_result
from flotta._core.transactions.running_functions import OpenTransaction, RunningFunction
from flotta._core.transactions.txn_fields import KeyErrors, describe
from flotta.errors import AlreadyExistsError, InvalidArgumentError
from flotta.models import Codec, Data, Duration, Entry, Instant, TableInfo, V

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from flotta._async.queues.jobs import AsyncJob
    from flotta._async.queues.queues import AsyncQueue
    from flotta._async.transactions.txn_jobs import AsyncTxnJobs

R = TypeVar("R")
T = TypeVar("T")
_RETURNED = "its function had returned"


class AsyncTransaction(AsyncTransactionReads[V]):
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

    @overload
    def put(
        self,
        key: Data,
        value: V,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_absent: bool = False,
    ) -> None: ...

    @overload
    def put(
        self: AsyncTransaction[bytes],
        key: Data,
        value: Data,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_absent: bool = False,
    ) -> None: ...

    def put(
        self,
        key: Data,
        value: V | Data,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_absent: bool = False,
    ) -> None:
        """Store `value` under `key` when the transaction commits. With `if_absent`, if the key exists, the commit
        raises AlreadyExistsError and writes nothing. The key expires as in `AsyncTable.put`.

        If the transaction has read the row with this type, the row keeps its unknown and unchanged fields as in
        `update`. To replace it whole, delete it first.
        """
        with KeyErrors(self._table, key) as name:
            if name in self._decoded_rows and not if_absent:
                data = self._encode_read_row(name, value)
            else:
                data = self._typed_calls.encode(name, value)
            expiry = self._calls.expiry(ttl_ms, expire_at, keep_expiry, persist)
        with self._lock:
            earlier = self._written.get(name)
            self._run.check_open()
            self._accesses.put(name, data, expiry)
            self._note_writer()
            if if_absent and (earlier is None or earlier.HasField("put")):
                self._run.tables[self._table].absent[name] = earlier is None and name not in self._accesses.adds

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

    def add(
        self,
        key: Data,
        by: int = 1,
        *,
        min: int | None = None,
        max: int | None = None,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        persist: bool = False,
    ) -> None:
        """Add `by` to the integer under `key` when the transaction commits. It does not read the key, so concurrent
        adds never conflict. A missing key counts as 0, and then expires as in `put`; an existing one keeps its TTL.

        If the sum would be below `min` or above `max`, `transact` raises BoundError and writes nothing. Several adds to
        one key are checked in order. The table's type must be `bytes`, `str` or `int`.

        If the transaction also reads the key, or queries an index of its table, the add works like `increment`: reads
        see the sum, other writers cause conflicts, and the add or the read may raise the error.
        """
        with KeyErrors(self._table, key) as name:
            step = add_step(name, by, min, max, self._calls.expiry(ttl_ms, expire_at, persist=persist))
            if self._values is not None and not self._values.holds_any_sum:
                raise InvalidArgumentError(
                    f"t.add cannot check its sum against {self._values.name}: use t.increment, or a table of int"
                )
        with self._lock:
            self._run.check_open()
            self._accesses.add(self._table, step)

    @tracked
    @observed("t.increment", rows=one_row)
    async def increment(
        self,
        key: Data,
        by: int = 1,
        *,
        min: int | None = None,
        max: int | None = None,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        persist: bool = False,
    ) -> int:
        """Like `AsyncTable.increment`, as a read and a write of this transaction. An existing key keeps its expiry
        time. If you do not need the sum, `add` avoids conflicts."""
        with KeyErrors(self._table, key) as name:
            step = add_step(name, by, min, max, self._calls.expiry(ttl_ms, expire_at, persist=persist))
        return await self._increment(step)

    async def _increment(self, step: pb.Step) -> int:
        add = step.bounded_add
        await self._get_all([add.key], decode=False)
        with self._lock:
            self._run.check_open()
            entry = self._accesses.known_entry(add.key)  # another task may have written it during the read
            number = sum_of(self._table, add, None if entry is None else entry.value)
            if self._values is not None and not self._values.holds_any_sum:
                self._values.check_sum(add.key, number)
            self._accesses.write_sum(add, number)
        return number

    @overload
    async def update(
        self: AsyncTransaction[bytes],
        key: Data,
        function: Callable[[bytes], Data],
        *,
        default: bytes,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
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
        expire_at: Instant | None = None,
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
        expire_at: Instant | None = None,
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
        expire_at: Instant | None = None,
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
        expire_at: Instant | None = None,
        persist: bool = False,
    ) -> Any:
        """Like `AsyncTable.update`, as a read and a write of this transaction. Unlike `put`, it keeps the TTL."""
        with KeyErrors(self._table, key):
            expiry = updated_expiry(ttl_ms, expire_at, persist, self._calls.connections.omitted_expiry)
        return await self._update(key, function, default, expiry)

    async def _update(self, key: Data, function: Callable[[Any], Any], default: Any, expiry: Expiry) -> Any:
        with KeyErrors(self._table, key) as name:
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
                    if expiry.keeps and entry is not None:
                        self._accesses.rewrite(entry, data)
                    else:
                        self._accesses.put(name, data, expiry._replace(keeps=False))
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
