"""The reads that a `transact` function can call.

Invariant: the run records every value that a read returns, so that its commit can compare it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Generic, overload

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.bound_types import bound_types_of
from flotta_cluster.requests.omitted import OMITTED

from flotta._async.calls import AsyncCalls
from flotta._async.handles import AsyncTableHandle, TableOrName, name_of_index
from flotta._async.observed_methods import many_rows, observed, on_cluster, one_row
from flotta._async.open_calls import tracked_read
from flotta._async.ranges.bound_checks import AsyncBoundCheck
from flotta._async.ranges.typed_scans import filtered
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.table_gets import T1, T2, T3, T4, T5, T6, TableGet, checked_gets, get_all
from flotta._async.transactions.function_runs import AsyncFunctionRun
from flotta._core import arguments
from flotta._core.entry_drafts import with_value
from flotta._core.key_ranges import RANGE_RULES, checked_range
from flotta._core.messages import entry_of, get_request, scan_request
from flotta._core.paging.queue_filter import queue_filter_for
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.txn_accesses import written_entry
from flotta._core.transactions.txn_fields import KeyErrors
from flotta._core.transactions.txn_scans import ScannedRange, merge_scan, range_check, rows_needed
from flotta._observers.running_calls import note_keys
from flotta.errors import InvalidArgumentError
from flotta.models import Data, Entry, IndexInfo, V

if TYPE_CHECKING:
    from flotta._async.indexes.indexes import AsyncIndex
    from flotta._async.transactions.txn_indexes import AsyncTransactionIndex

_ALL_KEYS = ScannedRange(b"", b"")


class AsyncTransactionReads(Generic[V]):
    """The reads of a transaction in one table. They include its earlier writes."""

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
        keys: dict[AsyncCalls, list[bytes]] = {}  # by table and type
        for get in wanted:
            keys.setdefault(get.calls, []).append(get.key)
        with self._lock:
            self._run.check_open()
            views = {calls: AsyncTransactionReads[Any](calls, self._run) for calls in keys}
            for calls, view in views.items():
                view._accesses.read_range_rows(keys[calls])
        if not self._run.contention.snapshot.is_consistent:
            await self._read_together([(views[get.calls], get.key) for get in wanted])
        entries = {calls: iter(await view._get_all(keys[calls])) for calls, view in views.items()}
        return tuple([next(entries[get.calls]) for get in wanted])

    async def _read_together(self, reads: list[tuple[AsyncTransactionReads[Any], bytes]]) -> None:
        """Read the keys that this run does not know yet, so that `_get_all` finds them."""
        readers: dict[str, AsyncTransactionReads[Any]] = {}  # one for each table
        for view, key in reads:
            readers.setdefault(view._table, view)
            if self._run.may_have_to_wait() and key not in view._read:
                await view._wait_for_permit([key])
        with self._lock:
            unknown = [(view._table, key) for view, key in reads if key not in view._read and key not in view._written]
        missing = [TableGet(readers[table]._calls, key) for table, key in dict.fromkeys(unknown)]
        if len(missing) < 2:  # `_get_all` needs no more round trips
            return
        began_s = time.monotonic()
        with nothing_written():
            entries = await get_all(missing, self._calls.attempts(self._left_ms()))
        with self._lock:
            self._run.check_open()
            self._run.note_get(began_s, time.monotonic())
            for get, entry in zip(missing, entries, strict=True):
                readers[get.table]._read.setdefault(get.key, entry)

    async def _get_all(
        self, keys: list[bytes], *, own_writes: bool = True, decode: bool = True
    ) -> list[Entry[Any] | None]:
        if self._accesses.range_rows:
            with self._lock:
                self._run.check_open()
                self._accesses.read_range_rows(keys)
        if self._run.may_have_to_wait():
            await self._wait_for_permit(keys)
        by_key: dict[bytes, Entry | None] = {}
        missing = self._find_known(keys, by_key, own_writes=own_writes)
        entries = None
        began_s = time.monotonic()
        if self._run.reads_snapshot():
            entries = await self._run.contention.snapshot.get(self._calls, missing)
        with nothing_written():
            if entries is None and len(missing) == 1:
                entries = [entry_of(await self._calls.send(get_request(missing[0]), "", self._left_ms()), None)]
            elif entries is None:
                entries = await self._calls.get_many(missing, self._left_ms)
        with self._lock:
            self._run.check_open()
            self._run.note_get(began_s, time.monotonic())
            for key, entry in zip(missing, entries, strict=True):
                by_key[key] = self._read.setdefault(key, entry)  # concurrent reads of a key all return the first answer
            if own_writes and self._accesses.adds:
                self._include_adds(by_key)
        entries = list(map(by_key.__getitem__, keys))
        return self._all_decoded(entries) if decode and self._values is not None else entries

    def _include_adds(self, by_key: dict[bytes, Entry | None]) -> None:
        for key in by_key:
            if key in self._accesses.adds:
                self._accesses.apply_adds(self._table, key)
                by_key[key] = self._accesses.known_entry(key)

    async def _read_counters(self, bounds: ScannedRange = _ALL_KEYS) -> None:
        """Read the rows that this run has added to, so that a scan or a query can merge their sums."""
        with self._lock:
            keys = [key for key in self._accesses.unread_counters() if bounds.has(key)]
        if keys:
            await self._get_all(keys, decode=False)

    def _find_known(self, keys: list[bytes], by_key: dict[bytes, Entry | None], *, own_writes: bool) -> list[bytes]:
        """Add to `by_key` what this run has written or read. Returns the other keys, each once."""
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
        entry = await self._run.contention.before_read(self._run, self._table, unread)
        with self._lock:
            self._run.note_wait(began_s, time.monotonic())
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
        await self._read_counters(bounds)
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
            read_counters=self._read_counters,
        )
        return AsyncTransactionIndex(run, self._calls.of_table(self._calls.table, self._values), name)
