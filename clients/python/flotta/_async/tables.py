"""The key operations of one table. A client has the same methods for the table `default`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.omitted import OMITTED

from flotta._async.calls import AsyncCalls
from flotta._async.handles import name_of_index
from flotta._async.observed_methods import observed, on_named_index, one_row
from flotta._async.ranges.bound_checks import checking_bounds
from flotta._async.ranges.range_counts import count_range
from flotta._async.ranges.typed_scans import filtered
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.sessions import AsyncKeyCalls, AsyncSession
from flotta._core.arguments import callback, data, flag, one_key
from flotta._core.error_fields import in_steps, raise_failures
from flotta._core.expiry import NEVER, touched_expiry, updated_expiry
from flotta._core.key_ranges import checked_deletion, checked_limit, checked_prefix, checked_range, checked_rewrite
from flotta._core.messages import page_token, scan_request, sizes
from flotta._core.paging.queue_filter import queue_filter_for
from flotta._observers.running_calls import note_keys, note_rows
from flotta.errors import DecodeError, NoIndexError
from flotta.models import Call, Consistency, Data, Duration, IndexField, IndexInfo, Instant, V
from flotta.rewrite_progress import RewriteProgress

if TYPE_CHECKING:
    from flotta._async.commits.conditional import AsyncConditional
    from flotta._async.indexes.indexes import AsyncIndex
    from flotta._async.snapshots import AsyncSnapshot
    from flotta._async.transactions.transaction import AsyncTransaction
    from flotta._async.watches.live import AsyncLive
    from flotta._async.watches.watches import AsyncWatch

R = TypeVar("R")


class AsyncTable(AsyncKeyCalls[V]):
    """A table, returned by `AsyncClient.table`. It shares its client's connections and is closed with the client.
    `name` is its name."""

    @cached_property  # unlike a property, it lets a program's subclass assign a `name` of its own
    def name(self) -> str:
        return self._calls.table or DEFAULT_TABLE

    def session(self) -> AsyncSession[V]:
        """Start a session. Its reads can be served by any replica, yet reflect everything the session has written or
        read."""
        return AsyncSession(self._calls.in_session())

    @overload
    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: Literal[False] = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V]: ...

    @overload
    def scan(
        self: AsyncTable[bytes],
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[bytes]: ...

    @overload
    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V | None]: ...

    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        offset: int | None = 0,
        keys_only: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        page_size: int | None = 0,
        token: bytes | str | None = None,
        on_decode_error: Callable[[DecodeError], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[Any]:
        """Scan the entries whose keys start with `prefix` and lie in [start, end), in key order. Omit an argument to
        set no such bound: an empty one raises InvalidArgumentError. So does a bound that does not start with `prefix`,
        one of another type than the rows' keys, and an only bound whose tag `prefix` lacks.

        `reverse` scans in descending order. `limit` caps the number of entries, and is at least 1. `keys_only` omits
        the values. `offset` skips so many entries first; its cost grows with it, and it cannot go with `token`.

        Entries are fetched in pages as you iterate. `page_size` is the maximum number of entries per page; 0 lets the
        gateway decide. Within a page, each shard is read at a single point in time; different shards and pages are read
        at different times. Pass a page's `token` or `token_text` to resume after that page. The last page's token is
        empty, and raises InvalidArgumentError. `timeout_ms` applies to each page.

        A value that does not fit the table's type raises DecodeError. That fails the whole page. With
        `on_decode_error`, the scan passes the error to that function instead, and skips the row, which does not count
        toward `limit`. A table with a type leaves out the rows of its queues.
        """
        limit, page_size = sizes(limit, page_size)
        keys = checked_range(prefix, start, end)
        request = scan_request(*keys, reverse=reverse, consistency=consistency, max_staleness_ms=max_staleness_ms)
        if keys_only:
            request.keys_only = True
        if resumed_at := page_token(token):
            request.page_token = resumed_at
        pager = checking_bounds(AsyncPager(self._calls, timeout_ms), keys)
        pager = filtered(pager, queue_filter_for(request, self._calls.values))
        return AsyncScan(pager.observed_as("scan"), request, limit, page_size, on_decode_error, offset)

    @observed("count", rows=int)
    async def count(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        limit: int | None = None,
        everything: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> int:
        """The number of keys in a range, which is given as for `scan`, up to `limit`. `timeout_ms` applies to each
        page.

        The rows of queues count only with `everything` and no bounds. `everything` also lets an only bound that has a
        tag reach other tags.
        """
        keys = checked_range(prefix, start, end, everything=everything)
        request = scan_request(*keys, consistency=consistency, max_staleness_ms=max_staleness_ms)
        pager = AsyncPager(self._calls, timeout_ms)
        return await count_range(pager, request, checked_limit(limit), everything=everything)

    def index(self, name: str | IndexInfo | AsyncIndex[Any]) -> AsyncIndex[V]:
        """Return a secondary index of the table, without checking that it exists."""
        from flotta._async.indexes.indexes import AsyncIndex  # most programs have none

        return AsyncIndex(self._calls, name_of_index(self._calls, name))

    @observed("create_index", on_named_index)
    async def create_index(
        self,
        name: str | IndexInfo | AsyncIndex[Any],
        fields: Sequence[str | IndexField],
        *,
        unique: bool = False,
        strict: bool | None = None,
        exist_ok: bool = False,
        wait: bool = True,
        on_progress: Callable[[IndexInfo], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncIndex[V]:
        """Create a secondary index over one to four fields of the table's JSON values. The table keeps serving.

        A field is a path such as `address.city`, or `$created`, `$updated` or `$tag`. If the table's type does not
        declare it, pass an `IndexField`.

        With `unique`, a write that repeats another row's values raises DuplicateError; nulls are exempt. The table must
        have one shard, or the index must begin with `$tag`.

        A new index is strict: the cluster refuses a row that does not fit it, from any client, and the build fails if
        one exists. Both raise InvalidArgumentError. With `strict=False`, such rows are accepted, and queries skip them.

        Raises AlreadyExistsError if the name is taken, unless `exist_ok` is set and the definition is the same. Then an
        index that is not strict takes the given `strict` in place. Without `strict`, one from release 0.10.0 or earlier
        becomes strict if all rows fit it. With `wait`, the call ends with `AsyncIndex.wait`, which gets `on_progress`
        and `timeout_ms`.

        If a validator, an alias or a default factory can supply an indexed field, the call first scans the table, also
        with `exist_ok`. It raises InvalidArgumentError for a row that the class reads differently than it is stored:
        run `rewrite`. It also refuses to index a number or a time as text.

        Pass an `IndexField` with the stored type if a serializer stores another type. You also need one if a field such
        as `address.city` has one default when `address` is missing, and another when only `city` is.
        """
        index = self.index(name)
        attempts = self._calls.attempts(timeout_ms)
        if on_progress is not None:
            callback("on_progress", on_progress, "that takes an IndexInfo")
        await index._create(fields, unique, strict, flag("exist_ok", exist_ok), attempts)
        if wait:
            with in_steps():  # the index exists, and its build continues
                await index._finish_creation(on_progress, timeout_ms and attempts.left_s() * 1000)
        return index

    @observed("indexes")
    async def indexes(self, *, timeout_ms: Duration | None = None) -> list[IndexInfo]:
        """List the table's secondary indexes, ordered by name."""
        from flotta._async.indexes.indexes import list_indexes

        return await list_indexes(self._calls, timeout_ms)

    @observed("drop_index", on_named_index)
    async def drop_index(
        self, name: str | IndexInfo | AsyncIndex[Any], *, missing_ok: bool = False, timeout_ms: Duration | None = None
    ) -> None:
        """Drop an index, or cancel its build. Raises NoIndexError if it does not exist, unless `missing_ok` is set."""
        try:
            await self.index(name)._drop(self._calls.attempts(timeout_ms))
        except NoIndexError:
            if not missing_ok:
                raise

    def snapshot(self, *, strict: bool = True, timeout_ms: Duration | None = None) -> AsyncSnapshot[V]:
        """Take a point-in-time snapshot of the table. Use it as `async with table.snapshot() as view`, and read from
        `view`.

        Later writes are not visible in it. A snapshot expires after a day, after a minute without a read, or when a
        storage node that holds part of it stops. Reads then raise PreconditionFailedError, or UnavailableError until
        that node is back.

        All shards show the same instant, for which their writes pause briefly. `strict=False` avoids that pause, and
        shows each shard at its own instant. So does a snapshot of a mirror or a kept table: see `is_strict`.
        """
        from flotta._async.snapshots import AsyncSnapshot

        return AsyncSnapshot(self._calls, timeout_ms, strict=strict)

    def watch(
        self,
        prefix: Data = OMITTED,
        *,
        after: bytes | None = None,
        present: bool = False,
        timeout_ms: Duration | None = None,
    ) -> AsyncWatch[V]:
        """Watch the keys that start with `prefix` for changes. Use it as `async with table.watch() as changes`, and
        iterate over `changes`.

        The watch delivers every change made after you enter it. To resume an earlier watch instead, pass its `token` as
        `after`. With `present`, which cannot be combined with `after`, the watch first delivers the existing rows with
        revision 0, followed by an empty change; `has_all_rows` is True from then on. If the connection drops before
        that, the watch delivers a change that clears the prefix, and then all rows again.

        Each change is delivered once, in order within its shard. If the connection drops, the watch waits indefinitely
        for a gateway and resumes where it left off. `timeout_ms` applies only to entering the watch.

        The watch and its tokens continue when shards split. Raises CompactedError, on entry or during
        iteration, if the cluster no longer has all the changes or shards have merged.
        """
        from flotta._async.watches.watches import AsyncWatch  # most programs have none
        from flotta._core.watches.watch_progress import WatchProgress

        begins = checked_prefix(prefix)
        token = after if after is None else data("after", after)
        progress = WatchProgress(self._calls.table, begins, after=token, present=flag("present", present))
        return AsyncWatch(self._calls, progress, timeout_ms)

    async def live(
        self, prefix: Data = OMITTED, *, max_staleness_ms: Duration | None = None, timeout_ms: Duration | None = None
    ) -> AsyncLive[bytes, V]:
        """Return a read-only dict of the keys that start with `prefix`, kept in sync with the table. The call waits
        until all rows are loaded, and raises UnavailableError if that takes longer than `timeout_ms` (default: 30
        seconds).

        Reads are served from local memory and usually lag other clients' writes by a few milliseconds. Create one copy
        and reuse it: it stays open until you close it or the client.

        In an outage, the copy serves its last state. With `max_staleness_ms`, which is 100 or more, a read includes
        every write and expiry that is older than that, or raises UnavailableError.
        """
        from flotta._async.watches import live

        copy = live.AsyncLive[bytes, V](self._calls, checked_prefix(prefix), live.AS_BYTES, max_staleness_ms)
        return await copy._start(timeout_ms)

    @observed("transact")
    async def transact(
        self,
        function: Callable[[AsyncTransaction[V]], Awaitable[R]],
        *,
        request_id: str = "",
        timeout_ms: Duration | None = None,
    ) -> R:
        """Run `function` in an optimistic transaction and commit its writes atomically. Returns the function's result.

        If anything the function read changes before the commit, nothing is written and the function is retried until
        the timeout, so it should have no side effects outside the transaction. If it raises an exception, nothing is
        written, and its reads are validated in the same way before the exception propagates. A TimeoutError, a
        cancellation or an exception from a signal handler propagates immediately.

        The function reaches data only through its argument `t`, which several tasks or threads may use until it
        returns. A read or write through a table, index or queue raises InvalidArgumentError: see `outside_transaction`.

        Keys may be in any shards, and `t.table` reaches other tables.

        `request_id` is your own idempotency key. For ten minutes after a call with it has committed, further calls on
        this table with the same id write nothing, and return the first result, which must be a Python literal.

        A retry still runs the function. It returns the first result even if the function has changed or now raises,
        unless the cluster refuses the commit, as for a read-only table. A call that did not commit leaves the id
        unused. The id needs the permission to write this table.

        The literal has up to 64 KiB: None, numbers, strings, bytes, and tuples, lists, sets and dicts of these.
        Anything else raises InvalidArgumentError before the commit. If the function calls `t.commit()`, a retry raises
        AlreadyExistsError.
        """
        from flotta._async.transactions import transact  # most programs have none

        if request_id:
            request_id = self._calls.connections.scope_request_id(request_id)
        return await transact.transact(self._calls, function, timeout_ms, request_id)

    @overload
    async def update(
        self: AsyncTable[bytes],
        key: Data,
        function: Callable[[bytes], Data],
        *,
        default: bytes,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        persist: bool = False,
        timeout_ms: Duration | None = None,
    ) -> bytes: ...

    @overload
    async def update(
        self: AsyncTable[bytes],
        key: Data,
        function: Callable[[bytes], Data],
        *,
        default: bytes | None = None,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        persist: bool = False,
        timeout_ms: Duration | None = None,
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
        timeout_ms: Duration | None = None,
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
        timeout_ms: Duration | None = None,
    ) -> V | None: ...

    @observed("update", rows=one_row)
    async def update(
        self,
        key: Data,
        function: Callable[[Any], Any],
        *,
        default: Any = None,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        persist: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Any:
        """Atomically replace the value of `key` with `function(value)`. Returns the new value.

        `function` must be a plain (not async) function. It is called again if the key is changed concurrently. If the
        key does not exist, the function receives a copy of `default`; without a default, nothing is written and None is
        returned. The key keeps its expiry time, unless `ttl_ms` or `expire_at` sets another, or `persist` removes it.
        A new key expires as in `put`.

        Stored JSON fields that the table's type does not know are kept, also in nested objects, and a field that
        `function` leaves alone keeps its stored text. Where that is impossible, InvalidArgumentError is raised.
        """
        from flotta._async.transactions import transact

        expiry = updated_expiry(ttl_ms, expire_at, persist, self._calls.connections.omitted_expiry)
        updated: V | None = await transact.update(self._calls, key, function, default, expiry, timeout_ms)
        return updated

    @overload
    async def rewrite(
        self: AsyncTable[bytes],
        function: Callable[[bytes], Data],
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        dry_run: bool = False,
        rate: int | None = None,
        on_progress: Callable[[RewriteProgress], object] | None = None,
        on_error: Callable[[bytes, Exception], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> RewriteProgress: ...

    @overload
    async def rewrite(
        self,
        function: Callable[[V], V],
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        dry_run: bool = False,
        rate: int | None = None,
        on_progress: Callable[[RewriteProgress], object] | None = None,
        on_error: Callable[[bytes, Exception], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> RewriteProgress: ...

    @observed("rewrite")
    async def rewrite(
        self,
        function: Callable[[Any], Any],
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        dry_run: bool = False,
        rate: int | None = None,
        on_progress: Callable[[RewriteProgress], object] | None = None,
        on_error: Callable[[bytes, Exception], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> RewriteProgress:
        """Like `update`, for every key that starts with `prefix` and lies in [start, end). No concurrent write is lost.
        Unchanged rows are not written, and the rows of queues are skipped.

        `function` must be idempotent, because it can be given its own result. With `dry_run`, nothing is written.
        `rate` limits the rows read per second; None means no limit. `on_progress` is called after each page, and
        `timeout_ms` applies to each request.

        A row fails if it cannot be decoded, `function` raises, or the new value is refused. The call continues, and
        raises RewriteError at the end, unless `on_error` takes each key and error. After any other error, some rows may
        have been written: call it again, or pass the last progress's `next_key` as `start`.
        """
        from flotta._async.rewrites import AsyncRewrite

        rewrite = AsyncRewrite(self._calls, function, on_error, timeout_ms)
        request = scan_request(*checked_rewrite(prefix, start, end))
        return await rewrite.run(request, flag("dry_run", dry_run), rate, on_progress)

    def conditional(self) -> AsyncConditional[V]:
        """Build a conditional commit, which needs no prior read:
        `table.conditional().if_exists("n").increment("n").commit()`."""
        from flotta._async.commits.conditional import AsyncConditional

        return AsyncConditional(self._calls)

    @observed("call")
    async def call(self, function: str, *arguments: Any, key: Data = b"", timeout_ms: Duration | None = None) -> Any:
        """Run a function registered on the storage nodes, next to the data, and return its result.

        The function may run several times, but only one run's writes are applied, as if it had run in isolation.
        `function` is `name` or `name@version`. Arguments and results can be None, bool, int, str, bytes, and lists and
        dicts of these. `key` selects the shard to run on, and is optional for a single-shard table. If the function
        raises an exception, nothing is written and this call raises PreconditionFailedError.

        Keys and values in the function are bytes, without TTLs. It should use only its argument `txn`, and never block.
        A node runs four calls at a time. It cannot interrupt one that hangs in native code: it logs that, and further
        calls wait.
        """
        from flotta._async.commits import transactions

        return await transactions.invoke(self._calls, Call(function, *arguments, key=key), timeout_ms)

    @observed("call_many")
    async def call_many(
        self, calls: Iterable[Call], *, return_errors: bool = False, timeout_ms: Duration | None = None
    ) -> list[Any]:
        """Make many calls in one request, which is cheaper for the cluster. Returns, in order, what `call` would return
        for each.

        Each call succeeds or fails independently. If any fails, this raises BatchError, which has all results. With
        `return_errors`, it returns them, with the error of each failed call in its place. An error that affects all the
        calls is always raised, such as UnavailableError when no gateway responds.

        By default a gateway accepts 1000 calls and 16.5 MiB per request.
        """
        from flotta._async.commits import transactions

        flag("return_errors", return_errors)
        results = await transactions.invoke_many(self._calls, calls, timeout_ms)
        if not return_errors:
            raise_failures("calls", results, lambda _: True)
        return results

    @overload
    async def put_many(
        self,
        entries: Mapping[Any, V],
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | Mapping[Any, Instant | None] | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_absent: bool = False,
        atomic: bool = True,
        timeout_ms: Duration | None = None,
    ) -> None: ...

    @overload
    async def put_many(
        self: AsyncTable[bytes],
        entries: Mapping[Any, Data],
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | Mapping[Any, Instant | None] | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_absent: bool = False,
        atomic: bool = True,
        timeout_ms: Duration | None = None,
    ) -> None: ...

    @observed("put_many")
    async def put_many(
        self,
        entries: Mapping[Any, V | Data],  # keys are Data; `Mapping[Data, …]` would refuse a dict whose keys are all str
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | Mapping[Any, Instant | None] | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_absent: bool = False,
        atomic: bool = True,
        timeout_ms: Duration | None = None,
    ) -> None:
        """Store many values atomically. With `if_absent`, raises AlreadyExistsError instead if any of the keys exists.

        The keys expire as in `put`. `expire_at` may also map each key to its own time, or to None if the other
        arguments apply to that key.

        A call is limited to 16 MiB and 10,000 values (5,000 with `if_absent`). Across shards, the limits are 4 MiB and
        64 shards. Above those, or where transactions across shards are not available, such as on a mirror, the call
        raises InvalidArgumentError and writes nothing.

        `atomic=False` writes each shard separately, without the limits across shards: after an error, the values for
        other shards may have been stored. It locks nothing, so calls with common keys do not queue. `timeout_ms`
        then applies to each step of 16 shards.
        """
        from flotta._async.commits import bulk_puts

        if isinstance(entries, Mapping):
            note_keys(entries)
        times, shared_time = (expire_at, None) if isinstance(expire_at, Mapping) else (None, expire_at)
        expiry = self._calls.expiry(ttl_ms, shared_time, keep_expiry, persist)
        await bulk_puts.put_many(self._calls, entries, expiry, times, if_absent, atomic, timeout_ms)
        note_rows(len(entries))

    @observed("increment", rows=one_row)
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
        timeout_ms: Duration | None = None,
    ) -> int:
        """Add `by` to the integer stored under `key` and return the new value. A missing key counts as 0.

        The value is stored as text, such as `b"42"`. Raises PreconditionFailedError if it is not an integer. If this
        call creates the key, it expires as in `put`. If the sum would be below `min` or above
        `max`, the call raises BoundError and changes nothing.

        Unless the table's type is `bytes`, `str` or `int`, the call works like `update`, and raises
        InvalidArgumentError if the sum does not fit the type.
        """
        from flotta._core.transactions.counters import add_step

        step = add_step(one_key(key), by, min, max, self._calls.expiry(ttl_ms, expire_at, persist=persist))
        if (values := self._calls.values) is not None and not values.holds_any_sum:
            from flotta._async.transactions import transact

            return await transact.increment(self._calls, step, timeout_ms)
        from flotta._async.commits import transactions

        return await transactions.increment(self._calls, step, timeout_ms)

    @observed("touch", rows=int)
    async def touch(
        self,
        key: Data,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        timeout_ms: Duration | None = None,
    ) -> bool:
        """Set `key` to expire `ttl_ms` from now, or at `expire_at`. Returns False if the key does not exist."""
        from flotta._async.commits import transactions

        return await transactions.touch(self._calls, key, touched_expiry(ttl_ms, expire_at), timeout_ms)

    @observed("persist", rows=int)
    async def persist(self, key: Data, *, timeout_ms: Duration | None = None) -> bool:
        """Remove the TTL of `key`, so that it never expires. Returns False if the key does not exist."""
        from flotta._async.commits import transactions

        return await transactions.touch(self._calls, key, NEVER, timeout_ms)

    @overload
    async def delete_range(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        count: Literal[True] = True,
        everything: bool = False,
        timeout_ms: Duration | None = None,
    ) -> int: ...

    @overload
    async def delete_range(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        count: Literal[False],
        everything: bool = False,
        timeout_ms: Duration | None = None,
    ) -> None: ...

    @overload
    async def delete_range(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        count: bool,
        everything: bool = False,
        timeout_ms: Duration | None = None,
    ) -> int | None: ...

    @observed("delete_range", rows=lambda count: count)
    async def delete_range(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        count: bool = True,
        everything: bool = False,
        timeout_ms: Duration | None = None,
    ) -> int | None:
        """Delete the keys that start with `prefix` and lie in [start, end). Returns the number deleted.

        The range is given as for `scan`, and needs a prefix or both bounds. With `everything`, it may have one bound or
        none, and may reach other tags. The rows of queues are deleted only with `everything` and no bounds.

        In a single-shard table, up to 10,000 keys and 64 MiB are deleted atomically; recently expired keys count toward
        this limit. Larger ranges are deleted in steps, and keys written concurrently may survive. With `count=False`,
        any number of keys is deleted atomically per shard, within milliseconds, and None is returned; during a split or
        merge, or for a large part of a table with indexes, this also takes several steps. After an error, some keys may
        have been deleted: retry the call. `timeout_ms` applies to each step.
        """
        from flotta._async.commits import range_deletes

        keys = checked_deletion(prefix, start, end, everything=everything)
        if not count:
            await range_deletes.clear_range(self._calls, keys, timeout_ms)
            return None
        return await range_deletes.delete_range(self._calls, keys, timeout_ms)


def calls_of_table(table: AsyncTable[V]) -> AsyncCalls:
    """A function, because the class's members are public API."""
    return table._calls
