"""The calls for the keys of one table. A client has the same calls for the table `default`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from flotta._async.scans import AsyncPager, AsyncScan
from flotta._async.sessions import AsyncKeyCalls, AsyncSession
from flotta._core.arguments import data, flag
from flotta._core.messages import scan_request, sizes
from flotta.models import Call, Consistency, Data, Duration, V

if TYPE_CHECKING:
    from flotta._async.conditional import AsyncConditional
    from flotta._async.live import AsyncLive
    from flotta._async.snapshots import AsyncSnapshot
    from flotta._async.transact import AsyncTransaction
    from flotta._async.watches import AsyncWatch

R = TypeVar("R")


class AsyncTable(AsyncKeyCalls[V]):
    """A table, as `AsyncClient.table` returns it. It uses the connections of its client, and ends with it."""

    def session(self) -> AsyncSession[V]:
        """A session: its reads may be answered by any replica, and still see everything that the session has written
        and read."""
        return AsyncSession(self._calls.in_session())

    def scan(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        reverse: bool = False,
        limit: int = 0,
        keys_only: bool = False,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration = 0,
        page_size: int = 0,
        token: bytes = b"",
        timeout_ms: Duration | None = None,
    ) -> AsyncScan[V]:
        """The entries whose keys begin with `prefix` and lie in [start, end), in key order.

        `reverse`: the greatest key first. `limit`: at most this many entries; 0: all. `keys_only`: entries without
        their values.

        Entries are fetched in pages while you iterate. `page_size` is the most entries of a page; 0: the gateway
        decides. Within a page, each shard is read at one moment; different shards and pages are read at different
        moments. `token` of a page continues after that page. `timeout_ms` applies to each page.
        """
        limit, page_size = sizes(limit, page_size)
        request = scan_request(
            prefix, start, end, reverse=reverse, consistency=consistency, max_staleness_ms=max_staleness_ms
        )
        request.keys_only, request.page_token = bool(keys_only), data("token", token)
        return AsyncScan(AsyncPager(self._calls, timeout_ms), request, limit, page_size)

    async def count(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration = 0,
        timeout_ms: Duration | None = None,
    ) -> int:
        """The number of keys that `scan` would return for the same range. `timeout_ms` applies to each page."""
        request = scan_request(prefix, start, end, consistency=consistency, max_staleness_ms=max_staleness_ms)
        request.count_only = True
        return await AsyncPager(self._calls, timeout_ms).count(request)

    def snapshot(self, *, timeout_ms: Duration | None = None) -> AsyncSnapshot[V]:
        """The table at one point in time. Use it as `async with table.snapshot() as view`, and read from `view`.

        Later writes do not show in it. A snapshot ends after an hour, after a minute without a read, and when a storage
        node stops that keeps a part of it. Then reads raise PreconditionFailedError, or UnavailableError until that
        node runs again. If the table has several shards, each is seen at a moment of its own while you enter the
        snapshot.
        """
        from flotta._async.snapshots import AsyncSnapshot

        return AsyncSnapshot(self._calls, timeout_ms)

    def watch(
        self,
        prefix: Data = b"",
        *,
        after: bytes | None = None,
        present: bool = False,
        timeout_ms: Duration | None = None,
    ) -> AsyncWatch[V]:
        """The changes of the keys that begin with `prefix`, as they happen. Use it as `async with table.watch() as
        changes`, and iterate over `changes`.

        The watch tells everything that changes after you have entered it. `after`: it tells everything since the
        `token` of an earlier watch. `present`, only without `after`: it first tells the rows that are there, with
        revision 0, and then a change without rows. From then on `has_all_rows` is True. If the connection is lost
        before, a change clears the prefix, and they all come anew.

        Each change is told once, and those of a shard in their order. If the connection is lost, the watch waits until
        a gateway answers, for as long as it takes, and goes on there. `timeout_ms` limits only the time to enter it.

        CompactedError, also in the loop, if the cluster no longer knows all changes, or if the number of shards has
        changed.
        """
        from flotta._async.watches import AsyncWatch  # most programs have none
        from flotta._core.watch_progress import WatchProgress

        begins, token = data("prefix", prefix), after if after is None else data("after", after)
        progress = WatchProgress(self._calls.table, begins, after=token, present=flag("present", present))
        return AsyncWatch(self._calls, progress, timeout_ms)

    async def live(self, prefix: Data = b"", *, timeout_ms: Duration | None = None) -> AsyncLive[bytes, V]:
        """A read-only dict of the keys that begin with `prefix`, which follows the table. It has all rows from
        the start; UnavailableError if that takes longer than `timeout_ms`, by default 30 seconds.

        Reads come from the memory of the program, usually some milliseconds after a write elsewhere. Make one copy and
        keep it: it ends with `close`, or with the client.
        """
        from flotta._async import live

        return await live.AsyncLive[bytes, V](self._calls, data("prefix", prefix), live.AS_BYTES)._start(timeout_ms)

    async def transact(
        self, function: Callable[[AsyncTransaction[V]], Awaitable[R]], *, timeout_ms: Duration | None = None
    ) -> R:
        """Run `function` with a transaction, and commit its writes atomically. Returns its result.

        If anything that the function has read changes before the commit, nothing is written and the function runs
        again, while there is time. So it should have no effects except through its transaction. If it raises an error,
        nothing is written, and its reads are checked in the same way before the error reaches the caller. A
        TimeoutError, a cancellation and an exception of a signal handler reach the caller at once.

        Several tasks or threads may use the transaction until the function returns.

        All keys must be in one shard. A table with one shard has all keys in it.
        """
        from flotta._async import transact  # most programs have none

        return await transact.transact(self._calls, function, timeout_ms)

    async def update(
        self,
        key: Data,
        function: Callable[[V], V | Data],
        *,
        default: V | None = None,
        ttl_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> V | None:
        """Replace the value of `key` by what `function` returns for it, atomically. Returns the new value.

        `function` is an ordinary function, and runs again if others change the key meanwhile. If there is no such key,
        it gets a copy of `default`; without one nothing is written, and None is returned. The key keeps its TTL, within
        a few milliseconds, unless `ttl_ms` gives it another.
        """
        from flotta._async import updates

        updated: V | None = await updates.update(self._calls, key, function, default, ttl_ms, timeout_ms)
        return updated

    def conditional(self) -> AsyncConditional[V]:
        """A builder for a commit with conditions, which needs no read before it:
        `table.conditional().if_exists("n").increment("n").commit()`."""
        from flotta._async.conditional import AsyncConditional

        return AsyncConditional(self._calls)

    async def call(self, function: str, *arguments: Any, key: Data = b"", timeout_ms: Duration | None = None) -> Any:
        """Run a function that is registered on the storage nodes, next to the data. Returns its result.

        The function may run several times. The writes of one run count, as if it had run alone. `function` is `name` or
        `name@version`. Arguments and results are None, bool, int, str, bytes, and lists and dicts of these. `key` is
        any key of the shard where the function runs; a table with one shard needs none. If the function raises an
        error, nothing is written, and PreconditionFailedError is raised here.
        """
        from flotta._async import functions

        return await functions.invoke(self._calls, Call(function, *arguments, key=key), timeout_ms)

    async def call_many(self, calls: Iterable[Call], *, timeout_ms: Duration | None = None) -> list[Any]:
        """Make many calls at once, which costs the cluster less. Returns for each what `call` would return, or the
        error that it would raise, in their order. An error that concerns all calls is raised, such as UnavailableError
        while no gateway answers.

        A gateway accepts 1000 calls and 16.5 MiB by default.
        """
        from flotta._async import functions

        return await functions.invoke_many(self._calls, calls, timeout_ms)

    async def put_many(
        self,
        entries: Mapping[Any, V | Data],  # keys are Data; `Mapping[Data, …]` would refuse a dict whose keys are all str
        *,
        ttl_ms: Duration = 0,
        if_absent: bool = False,
        timeout_ms: Duration | None = None,
    ) -> None:
        """Store many values atomically. `if_absent`: write only if none of the keys exists, else AlreadyExistsError.

        In a table with several shards, this is true of each shard alone. They are written in parallel, and after an
        error the values of other shards may be stored. One call takes 16 MiB and 10,000 values, or 5,000 with
        `if_absent`.
        """
        from flotta._async import transactions

        await transactions.put_many(self._calls, entries, ttl_ms, if_absent, timeout_ms)

    async def increment(
        self, key: Data, by: int = 1, *, ttl_ms: Duration = 0, timeout_ms: Duration | None = None
    ) -> int:
        """Add `by` to the whole number under `key`, and return the sum. A missing key counts as 0.

        The value is text, such as `b"42"`. PreconditionFailedError if it is no whole number. `ttl_ms`: a key that this
        call creates expires after this time; 0: never.
        """
        from flotta._async import transactions

        return await transactions.increment(self._calls, key, by, ttl_ms, timeout_ms)

    async def touch(self, key: Data, *, ttl_ms: Duration, timeout_ms: Duration | None = None) -> bool:
        """Let `key` expire `ttl_ms` from now; 0: never. Returns False if there is no such key."""
        from flotta._async import transactions

        return await transactions.touch(self._calls, key, ttl_ms, timeout_ms)

    @overload
    async def delete_range(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        count: Literal[True] = True,
        timeout_ms: Duration | None = None,
    ) -> int: ...

    @overload
    async def delete_range(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        count: Literal[False],
        timeout_ms: Duration | None = None,
    ) -> None: ...

    @overload
    async def delete_range(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        count: bool,
        timeout_ms: Duration | None = None,
    ) -> int | None: ...

    async def delete_range(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        count: bool = True,
        timeout_ms: Duration | None = None,
    ) -> int | None:
        """Delete the keys that begin with `prefix` and lie in [start, end). Returns their number.

        Up to 10,000 keys with 64 MiB in a table with one shard are deleted at one moment; keys that have just expired
        count, too. More are deleted in steps, and keys that are written meanwhile may remain. With `count=False`, any
        number of keys is deleted at one moment of each shard, within milliseconds, and None is returned; while shards
        split or merge, this takes steps, too. After an error some keys may be deleted: call this again.
        """
        from flotta._async import transactions

        if not count:
            await transactions.clear_range(self._calls, prefix, start, end, timeout_ms)
            return None
        return await transactions.delete_range(self._calls, prefix, start, end, timeout_ms)
