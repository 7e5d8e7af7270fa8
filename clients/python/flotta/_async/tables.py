"""The key operations of one table. A client has the same methods for the table `default`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypeVar, overload

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.requests.omitted import OMITTED

from flotta._async.calls import AsyncCalls
from flotta._async.observed_methods import observed, one_row
from flotta._async.sessions import AsyncSession
from flotta._async.table_methods.bulk import AsyncBulkCalls
from flotta._async.table_methods.indexes import AsyncIndexCalls
from flotta._async.table_methods.ranges import AsyncRangeCalls
from flotta._core.arguments import data, flag, one_key
from flotta._core.error_fields import raise_failures
from flotta._core.expiry import NEVER, touched_expiry, updated_expiry
from flotta._core.key_ranges import checked_prefix
from flotta.models import Call, Data, Duration, Instant, V

if TYPE_CHECKING:
    from flotta._async.commits.conditional import AsyncConditional
    from flotta._async.snapshots import AsyncSnapshot
    from flotta._async.transactions.transaction import AsyncTransaction
    from flotta._async.watches.live import AsyncLive
    from flotta._async.watches.watches import AsyncWatch

R = TypeVar("R")


class AsyncTable(AsyncBulkCalls[V], AsyncIndexCalls[V], AsyncRangeCalls[V]):
    """A table, returned by `AsyncClient.table`. It shares its client's connections and is closed with the client.
    `name` is its name."""

    @cached_property  # unlike a property, it lets a program's subclass assign a `name` of its own
    def name(self) -> str:
        return self._calls.table or DEFAULT_TABLE

    def session(self) -> AsyncSession[V]:
        """Start a session. Its reads can be served by any replica, yet reflect everything the session has written or
        read."""
        return AsyncSession(self._calls.in_session())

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


def calls_of_table(table: AsyncTable[V]) -> AsyncCalls:
    """A function, because the class's members are public API."""
    return table._calls
