"""A table's methods that write many rows."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Literal, overload

from flotta_cluster.requests.omitted import OMITTED

from flotta._async.observed_methods import observed
from flotta._async.sessions import AsyncKeyCalls
from flotta._core.arguments import callback, flag
from flotta._core.key_ranges import checked_deletion, checked_rewrite
from flotta._core.messages import scan_request
from flotta._observers.running_calls import note_keys, note_rows
from flotta.errors import InvalidArgumentError
from flotta.models import Data, Duration, Instant, V
from flotta.rewrite_progress import RewriteProgress

if TYPE_CHECKING:
    pass


class AsyncBulkCalls(AsyncKeyCalls[V]):
    """The bulk writes of a table."""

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
        self: AsyncBulkCalls[bytes],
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

        `atomic=False` takes any number of values. Each shard gets its own in one commit, or above 10,000 values or
        16 MiB in several. After an error, other commits may have been applied. It locks nothing, so calls with common
        keys do not queue. `timeout_ms` then applies to each step.
        """
        from flotta._async.commits import bulk_puts

        if isinstance(entries, Mapping):
            note_keys(entries)
        times, shared_time = (expire_at, None) if isinstance(expire_at, Mapping) else (None, expire_at)
        expiry = self._calls.expiry(ttl_ms, shared_time, keep_expiry, persist)
        await bulk_puts.put_many(self._calls, entries, expiry, times, if_absent, atomic, timeout_ms)
        note_rows(len(entries))

    @overload
    async def rewrite(
        self: AsyncBulkCalls[bytes],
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

    @overload
    async def delete_range(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        count: Literal[True] = True,
        everything: bool = False,
        on_progress: Callable[[int], object] | None = None,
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
        on_progress: Callable[[int], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> int | None:
        """Delete the keys that start with `prefix` and lie in [start, end). Returns the number deleted.

        The range is given as for `scan`, and needs a prefix or both bounds. With `everything`, it may have one bound or
        none, and may reach other tags. The rows of queues are deleted only with `everything` and no bounds.

        In a single-shard table, up to 10,000 keys and 64 MiB are deleted atomically; recently expired keys count toward
        this limit. Larger ranges are deleted in steps, and keys written concurrently may survive. With `count=False`,
        any number of keys is deleted atomically per shard, within milliseconds, and None is returned; during a split or
        merge, or for a large part of a table with indexes, this also takes several steps. After an error, some keys may
        have been deleted: retry the call. `timeout_ms` applies to each step. `on_progress` gets the number deleted so
        far after each step, and cannot go with `count=False`.
        """
        from flotta._async.commits import range_deletes

        keys = checked_deletion(prefix, start, end, everything=everything)
        if on_progress is not None:
            callback("on_progress", on_progress, "that takes the number of deleted keys")
            if not count:
                raise InvalidArgumentError("on_progress cannot be combined with count=False, which counts no keys")
        if not count:
            await range_deletes.clear_range(self._calls, keys, timeout_ms)
            return None
        return await range_deletes.delete_range(self._calls, keys, timeout_ms, on_progress)
