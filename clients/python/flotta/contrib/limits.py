"""Storage for the rate limiters of `limits`. Importing this module registers the URL schemes.

Fixed and sliding windows are counters, which never conflict. A hit of a moving window reads its row, and replaces it if
it is unchanged. Otherwise, or if it also has a page to store, it runs a transaction. Those queue in a burst, so writes
get a long timeout. The read has the short one: it detects an outage, and keeps refused hits out of the queue. Every row
has a TTL.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping

from limits import storage
from limits.aio import storage as aio
from limits.storage.base import TimestampedSlidingWindow

import flotta
from flotta._core.arguments import as_ttl
from flotta.contrib._moving_window import PAGES, MovingWindow
from flotta.contrib._tables import fit_key, refuse_tenant_options, shared_table, warn_of_unknown_options

TIMEOUT_MS = 500  # a limiter is on the path of every request
LONG_TIMEOUT_MS = 10_000  # for work that takes long on a healthy cluster
COUNTERS = "limits:count:"
HITS = "limits:hits:"
Row = flotta.Entry[bytes] | None


def _check_options(options: Mapping[str, object]) -> None:
    refuse_tenant_options("the storage options", options)
    warn_of_unknown_options("the storage options", options, "wrap_exceptions")


def _counter_key(key: str) -> bytes:
    return fit_key(f"{COUNTERS}{key}")


def _hits_key(key: str) -> bytes:
    return fit_key(f"{HITS}{key}")


def _window_keys(key: str, expiry: int, now: float) -> list[bytes]:
    """The counters of the previous and the current window."""
    return [_counter_key(name) for name in TimestampedSlidingWindow.sliding_window_keys(key, expiry, now)]


def _count(row: Row) -> int:
    return int(row.value) if row else 0


def _expiry(row: Row) -> float:
    return row.expire_time_ms / 1000 if row else time.time()


def _read_window(
    rows: flotta.Table[bytes] | flotta.Transaction[bytes], name: bytes, expiry: int
) -> tuple[MovingWindow, int]:
    """A moving window, and the version of its row."""
    row = rows.get(name)
    window = MovingWindow(name, row.value if row else b"", expiry, time.time())
    while window.needs_page:
        start, end = window.page_range()
        window.open_page(next(iter(rows.scan(start=start, end=end, limit=1)), None))
    return window, row.version if row else 0


async def _aread_window(
    rows: flotta.AsyncTable[bytes] | flotta.AsyncTransaction[bytes], name: bytes, expiry: int
) -> tuple[MovingWindow, int]:
    row = await rows.get(name)
    window = MovingWindow(name, row.value if row else b"", expiry, time.time())
    while window.needs_page:
        start, end = window.page_range()
        if isinstance(rows, flotta.AsyncTable):
            window.open_page(await rows.scan(start=start, end=end, limit=1).first())
        else:
            window.open_page(next(iter(await rows.scan(start=start, end=end, limit=1)), None))
    return window, row.version if row else 0


def _put_hit(
    t: flotta.Transaction[bytes] | flotta.AsyncTransaction[bytes],
    name: bytes,
    window: MovingWindow,
    amount: int,
    expiry: int,
) -> None:
    if page := window.add(amount):
        t.put(page.key, page.value, ttl_ms=as_ttl(page.ttl_ms))
    t.put(name, window.row(), ttl_ms=as_ttl(expiry * 1000))


def _sliding_window(rows: list[Row], expiry: int, now: float) -> tuple[int, float, int, float]:
    previous, current = map(_count, rows)
    left_s = expiry - now % expiry
    return previous, left_s if previous else 0.0, current, left_s + expiry


def _allowance(rows: list[Row], limit: int, expiry: int, now: float) -> int:
    """What the current window may count, beside the weighted count of the previous one."""
    previous, left_s, _, _ = _sliding_window(rows, expiry, now)
    return limit - math.floor(previous * left_s / expiry)


class Storage(
    storage.Storage, storage.MovingWindowSupport, storage.SlidingWindowCounterSupport, TimestampedSlidingWindow
):
    """Keeps the windows in the table that the URL names: `storage_from_string("flotta://host:7000/limits")`."""

    STORAGE_SCHEME = ["flotta", "flottas"]  # noqa: RUF012
    base_exceptions = flotta.FlottaError

    def __init__(self, uri: str, wrap_exceptions: bool = False, **options: object) -> None:
        super().__init__(uri, wrap_exceptions)
        _check_options(options)
        table = shared_table(uri, timeout_ms=TIMEOUT_MS)
        self._run = table.run
        self._long_ms = max(table.timeout_ms, LONG_TIMEOUT_MS)

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return self._run(lambda table: table.increment(_counter_key(key), amount, ttl_ms=as_ttl(expiry * 1000)))

    def get(self, key: str) -> int:
        return _count(self._run(lambda table: table.get(_counter_key(key))))

    def get_expiry(self, key: str) -> float:
        return _expiry(self._run(lambda table: table.get(_counter_key(key))))

    def check(self) -> bool:
        try:
            self._run(lambda table: table.get(COUNTERS))
        except flotta.FlottaError:
            return False
        return True

    def reset(self) -> int | None:
        def delete(table: flotta.Table[bytes]) -> int:
            count = 0
            for prefix in (COUNTERS, HITS):
                count += table.count(prefix, timeout_ms=self._long_ms)
                table.delete_range(prefix, count=False, timeout_ms=self._long_ms)
            table.delete_range(PAGES, count=False, timeout_ms=self._long_ms)
            return count

        return self._run(delete)

    def clear(self, key: str) -> None:
        self._run(lambda table: table.delete_many([_counter_key(key), _hits_key(key)]))

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        name = _hits_key(key)
        ttl_ms = as_ttl(expiry * 1000)

        def acquire(table: flotta.Table[bytes]) -> bool:
            window, version = _read_window(table, name, expiry)
            if window.cost() + amount > limit:
                return False
            if window.add(amount) is None:
                update = table.conditional().if_version(name, version).put(name, window.row(), ttl_ms=ttl_ms)
                if update.commit(timeout_ms=self._long_ms).succeeded:
                    return True
            return table.transact(acquire_in_turn, timeout_ms=self._long_ms)

        def acquire_in_turn(t: flotta.Transaction[bytes]) -> bool:
            window, _ = _read_window(t, name, expiry)
            if window.cost() + amount > limit:
                return False
            _put_hit(t, name, window, amount, expiry)
            return True

        return self._run(acquire)

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        window, _ = self._run(lambda table: _read_window(table, _hits_key(key), expiry))
        return window.first_hit_s(), window.cost()

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        keys = _window_keys(key, expiry, now := time.time())
        rows = self._run(lambda table: table.get_many(keys))
        allowance = _allowance(rows, limit, expiry, now)
        if _count(rows[1]) + amount > allowance:
            return False
        if self._run(lambda table: table.increment(keys[1], amount, ttl_ms=as_ttl(expiry * 2000))) <= allowance:
            return True
        # Others took the rest meanwhile, and a refused hit must not weigh on the next window.
        self._run(lambda table: table.conditional().if_exists(keys[1]).increment(keys[1], -amount).commit())
        return False

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        keys = _window_keys(key, expiry, now := time.time())
        return _sliding_window(self._run(lambda table: table.get_many(keys)), expiry, now)

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        self._run(lambda table: table.delete_many(_window_keys(key, expiry, time.time())))


class AsyncStorage(aio.Storage, aio.MovingWindowSupport, aio.SlidingWindowCounterSupport, TimestampedSlidingWindow):
    """The asyncio form of `Storage`, with the same rows: `storage_from_string("async+flotta://host:7000/limits")`."""

    STORAGE_SCHEME = ["async+flotta", "async+flottas"]  # noqa: RUF012
    base_exceptions = flotta.FlottaError

    def __init__(self, uri: str, wrap_exceptions: bool = False, **options: object) -> None:
        super().__init__(uri, wrap_exceptions)
        _check_options(options)
        table = shared_table(uri.removeprefix("async+"), timeout_ms=TIMEOUT_MS)
        self._run = table.arun
        self._long_ms = max(table.timeout_ms, LONG_TIMEOUT_MS)

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return await self._run(lambda table: table.increment(_counter_key(key), amount, ttl_ms=as_ttl(expiry * 1000)))

    async def get(self, key: str) -> int:
        return _count(await self._run(lambda table: table.get(_counter_key(key))))

    async def get_expiry(self, key: str) -> float:
        return _expiry(await self._run(lambda table: table.get(_counter_key(key))))

    async def check(self) -> bool:
        try:
            await self._run(lambda table: table.get(COUNTERS))
        except flotta.FlottaError:
            return False
        return True

    async def reset(self) -> int | None:
        async def delete(table: flotta.AsyncTable[bytes]) -> int:
            count = 0
            for prefix in (COUNTERS, HITS):
                count += await table.count(prefix, timeout_ms=self._long_ms)
                await table.delete_range(prefix, count=False, timeout_ms=self._long_ms)
            await table.delete_range(PAGES, count=False, timeout_ms=self._long_ms)
            return count

        return await self._run(delete)

    async def clear(self, key: str) -> None:
        await self._run(lambda table: table.delete_many([_counter_key(key), _hits_key(key)]))

    async def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        name = _hits_key(key)
        ttl_ms = as_ttl(expiry * 1000)

        async def acquire(table: flotta.AsyncTable[bytes]) -> bool:
            window, version = await _aread_window(table, name, expiry)
            if window.cost() + amount > limit:
                return False
            if window.add(amount) is None:
                update = table.conditional().if_version(name, version).put(name, window.row(), ttl_ms=ttl_ms)
                if (await update.commit(timeout_ms=self._long_ms)).succeeded:
                    return True
            return await table.transact(acquire_in_turn, timeout_ms=self._long_ms)

        async def acquire_in_turn(t: flotta.AsyncTransaction[bytes]) -> bool:
            window, _ = await _aread_window(t, name, expiry)
            if window.cost() + amount > limit:
                return False
            _put_hit(t, name, window, amount, expiry)
            return True

        return await self._run(acquire)

    async def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        window, _ = await self._run(lambda table: _aread_window(table, _hits_key(key), expiry))
        return window.first_hit_s(), window.cost()

    async def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        keys = _window_keys(key, expiry, now := time.time())
        rows = await self._run(lambda table: table.get_many(keys))
        allowance = _allowance(rows, limit, expiry, now)
        if _count(rows[1]) + amount > allowance:
            return False
        if await self._run(lambda table: table.increment(keys[1], amount, ttl_ms=as_ttl(expiry * 2000))) <= allowance:
            return True
        await self._run(lambda table: table.conditional().if_exists(keys[1]).increment(keys[1], -amount).commit())
        return False

    async def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        keys = _window_keys(key, expiry, now := time.time())
        return _sliding_window(await self._run(lambda table: table.get_many(keys)), expiry, now)

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        await self._run(lambda table: table.delete_many(_window_keys(key, expiry, time.time())))
