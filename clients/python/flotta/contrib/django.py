"""A cache backend and a session engine for Django. docs/how-to/frameworks/django-cache.md has the settings.

Integers are stored as digits, so that the cluster can add to them. All other values are pickled, as Django's cache API
requires.
"""

from __future__ import annotations

import copy
import logging
import math
import pickle
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from itertools import islice
from typing import Any, NamedTuple, TypeVar

from asgiref.sync import sync_to_async
from django.contrib.sessions.backends import cache as cache_sessions
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

from flotta import AlreadyExistsError, FlottaError, InvalidArgumentError, PreconditionFailedError, Table, Transaction
from flotta._core.arguments import as_ttl
from flotta.contrib._chunks import KEYS_PER_WRITE, chunk_rows
from flotta.contrib._django_keys import CacheRows, key_in_trailer, key_trailer
from flotta.contrib._django_lock import CacheLock
from flotta.contrib._globs import Glob
from flotta.contrib._tables import (
    KEPT_KEY_BYTES,
    OUTAGE_ERRORS,
    TTL_S_MAX,
    fit_key,
    is_shortened,
    refuse_tenant_options,
    shared_table,
    warn_of_unknown_options,
)

__all__ = ["Cache", "SessionStore"]

logger = logging.getLogger(__name__)
R = TypeVar("R")
TIMEOUT_MS = 500
LOCK_TIMEOUT_MS = 10_000  # outlasts a failover; a call that gives up can leave a lock without an owner
_INT64 = range(-(2**63), 2**63)


class Cache(BaseCache):  # type: ignore[misc]  # Django has no type hints
    """A Django cache backend that stores its entries in a table.

    `LOCATION` is a URL whose path is the table. `close` does nothing, since all threads share one client.
    """

    def __init__(self, location: str | list[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        urls = [location] if isinstance(location, str) else location
        if len(urls) != 1:
            raise InvalidArgumentError("LOCATION must be one URL; list gateways in it: flotta://a:7000,b:7000/cache")
        options = params.get("OPTIONS", {})
        refuse_tenant_options("the cache's OPTIONS", options)
        warn_of_unknown_options("the cache's OPTIONS", options, "IGNORE_EXCEPTIONS")
        self._ignores_outages = bool(options.get("IGNORE_EXCEPTIONS"))
        self._table = shared_table(urls[0], timeout_ms=TIMEOUT_MS)
        self._lock_table = shared_table(urls[0], timeout_ms=LOCK_TIMEOUT_MS)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self._key(key, version)
        entry = self._run(lambda table: table.get(name))
        return default if entry is None else _decode(entry.value)

    def has_key(self, key: Any, version: int | None = None) -> bool:
        name = self._key(key, version)
        return self._run(lambda table: table.get(name, head_only=True)) is not None

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        if (ttl_ms := self._ttl_ms(timeout)) is None:
            self.delete(key, version)
        else:
            name = self._key(key, version)
            data = self._encode(key, version, value)
            self._run(lambda table: table.put(name, data, ttl_ms=as_ttl(ttl_ms)))

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl_ms := self._ttl_ms(timeout)) is None:
            return not self.has_key(key, version)
        name = self._key(key, version)
        data = self._encode(key, version, value)
        try:
            return self._run(lambda table: table.put(name, data, ttl_ms=as_ttl(ttl_ms), if_absent=True)) is not None
        except AlreadyExistsError:
            return False

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl_ms := self._ttl_ms(timeout)) is None:
            return self.delete(key, version)
        name = self._key(key, version)
        if (ttl := as_ttl(ttl_ms)) is None:
            return bool(self._run(lambda table: table.persist(name)))
        return bool(self._run(lambda table: table.touch(name, ttl_ms=ttl)))

    def delete(self, key: Any, version: int | None = None) -> bool:
        name = self._key(key, version)
        return self._run(lambda table: table.delete(name)) is not None

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Atomic, and keeps the TTL."""
        name = self._key(key, version)

        def add(table: Table[bytes]) -> Any:
            if _is_int64(delta):
                # A pickle fails the condition. After a lost reply, an error would leave the outcome unknown.
                with suppress(PreconditionFailedError):  # the sum exceeds 64 bits
                    outcome = table.conditional().if_value(name, pickle.PROTO, "<").increment(name, delta).commit()
                    if outcome.succeeded:
                        return outcome.results[0]
            if (data := table.update(name, lambda old: self._encode(key, version, _decode(old) + delta))) is None:
                raise ValueError(f"Key '{key}' not found")
            return _decode(data)

        return self._run(add)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = {key: self._key(key, version) for key in keys}
        entries = self._run(lambda table: table.get_many(names.values())) or [None] * len(names)
        return {key: _decode(entry.value) for key, entry in zip(names, entries, strict=True) if entry is not None}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        if (ttl_ms := self._ttl_ms(timeout)) is None:
            self.delete_many(data, version)
            return []
        rows = [(self._key(key, version), self._encode(key, version, value)) for key, value in data.items()]
        stored = 0

        def store(table: Table[bytes]) -> None:
            nonlocal stored
            for chunk in chunk_rows(rows[stored:]):
                # Workers that refill the same keys would queue for each other's locks, and time out.
                table.put_many(dict(chunk), ttl_ms=as_ttl(ttl_ms), atomic=False)
                stored += len(chunk)

        self._run(store)
        return list(data)[stored:]

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        names = [self._key(key, version) for key in keys]
        self._run(lambda table: table.delete_many(names))

    def clear(self) -> None:
        """Deletes the keys with this cache's prefix, in every version, and no other rows."""
        self._run(CacheRows(self.make_key).delete)

    # The additions of django-redis.

    def ttl(self, key: Any, version: int | None = None) -> int | None:
        """The seconds until the key expires: 0 if it is missing, and None if it never expires."""
        name = self._key(key, version)
        entry = self._run(lambda table: table.get(name, head_only=True))
        if entry is None:
            return 0
        if not entry.expire_time_ms:
            return None
        return max(0, round(entry.expire_time_ms / 1000 - time.time()))

    def expire(self, key: Any, timeout: Any, version: int | None = None) -> bool:
        """Like `touch`, but also takes a timedelta."""
        if isinstance(timeout, timedelta):
            timeout = timeout.total_seconds()
        return self.touch(key, timeout, version)

    def persist(self, key: Any, version: int | None = None) -> bool:
        """Remove the key's TTL. Returns whether it had one."""
        name = self._key(key, version)

        def remove_ttl(t: Transaction[bytes]) -> bool:
            entry = t.get(name)
            if entry is None or not entry.expire_time_ms:
                return False
            t.put(name, entry.value)
            return True

        return bool(self._run(lambda table: table.transact(remove_ttl)))

    def keys(self, search: str, version: int | None = None) -> list[str]:
        """The keys that match a Redis glob pattern."""
        glob = Glob(search.encode(errors="surrogatepass"))
        head = self._key_head(version, self.key_prefix)
        names = self._run(lambda table: [match.full_key for match in _scan_matches(table, head, glob)]) or []
        if any(map(is_shortened, names)):
            raise InvalidArgumentError(
                f"keys cannot list {search!r}: it may match a key over {KEY_BYTES_MAX} bytes that an earlier release "
                "stored without its end; remove such keys with delete_pattern"
            )
        return [name.removeprefix(head).decode(errors="surrogatepass") for name in names]

    def delete_pattern(
        self, pattern: str, version: int | None = None, prefix: str | None = None, itersize: int | None = None
    ) -> int:
        """Delete the keys that match a Redis glob pattern, and return their number. `itersize` is ignored."""
        glob = Glob(pattern.encode(errors="surrogatepass"))
        head = self._key_head(version, self.key_prefix if prefix is None else prefix)

        def delete(table: Table[bytes]) -> int:
            names = (match.row_key for match in _scan_matches(table, head, glob))
            deleted = 0
            while chunk := list(islice(names, KEYS_PER_WRITE)):
                deleted += table.delete_many(chunk)
            return deleted

        return self._run(delete) or 0

    def lock(
        self,
        key: Any,
        version: int | None = None,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
    ) -> CacheLock:
        """A lock that expires `timeout` seconds after it is acquired. IGNORE_EXCEPTIONS does not apply."""
        return CacheLock(
            self._lock_table,
            self._key(key, version),
            key_trailer(self.make_key(key, version)),
            timeout=timeout,
            sleep=sleep,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
            thread_local=thread_local,
        )

    # Django 5's own versions of these make a request for each key, and its `aincr` is not atomic.

    async def aincr(self, *arguments: Any, **options: Any) -> Any:
        return await sync_to_async(self.incr)(*arguments, **options)

    async def aget_many(self, *arguments: Any, **options: Any) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(*arguments, **options)

    async def aset_many(self, *arguments: Any, **options: Any) -> list[Any]:
        return await sync_to_async(self.set_many)(*arguments, **options)

    async def adelete_many(self, *arguments: Any, **options: Any) -> None:
        await sync_to_async(self.delete_many)(*arguments, **options)

    def _run(self, call: Callable[[Table[bytes]], R]) -> R | None:
        """None in an outage that IGNORE_EXCEPTIONS covers."""
        try:
            return self._table.run(call)
        except OUTAGE_ERRORS as error:
            if not self._ignores_outages:
                raise
            logger.warning("the cache table %s is unavailable: %s", self._table.name, error)
            return None

    def _replace(self, key: str, value: Any, timeout: float) -> bool:
        """Set the key only if it exists, atomically."""
        if (ttl_ms := self._ttl_ms(timeout)) is None:
            return self.delete(key)
        name = self._key(key, None)
        data = self._encode(key, None, value)
        replace = self._table.table.conditional().if_exists(name).put(name, data, ttl_ms=as_ttl(ttl_ms))
        return self._table.run(lambda _: replace.commit()).succeeded

    def _key(self, key: Any, version: int | None) -> bytes:
        return fit_key(self.make_and_validate_key(key, version))

    def _encode(self, key: Any, version: int | None, value: Any) -> bytes:
        trailer = key_trailer(self.make_key(key, version))
        if _is_int64(value) and not trailer:
            return b"%d" % value
        return pickle.dumps(value, pickle.HIGHEST_PROTOCOL) + trailer

    def _key_head(self, version: int | None, prefix: str) -> bytes:
        """What KEY_FUNCTION puts before each key. Without it, a pattern would match the rows of other adapters."""
        sample = "Sample key"
        name: str = self.key_func(sample, prefix, self.version if version is None else version)
        if name == sample or not name.endswith(sample):
            raise InvalidArgumentError("patterns need a KEY_FUNCTION that returns a prefix followed by the key")
        return name.removesuffix(sample).encode()

    def _ttl_ms(self, timeout: Any) -> int | None:
        """The TTL for `as_ttl`, so 0 means never. None if the value expires at once, which Django writes as 0."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if seconds is None:
            return 0
        return math.ceil(min(seconds, TTL_S_MAX) * 1000) if seconds > 0 else None


class SessionStore(cache_sessions.SessionStore):  # type: ignore[misc]
    """Django's cache sessions, except that a save cannot undo a concurrent logout, and an outage fails the request.

    Django's engine takes any error for a missing session and deletes the cookie, so a failover would log users out.
    """

    _cache: Any

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        if isinstance(self._cache, Cache) and self._cache._ignores_outages:  # a logout must not fail silently
            self._cache = copy.copy(self._cache)
            self._cache._ignores_outages = False

    def save(self, must_create: bool = False) -> None:
        if must_create or self.session_key is None or not isinstance(self._cache, Cache):
            super().save(must_create)
        elif not self._cache._replace(self.cache_key, self._get_session(), self.get_expiry_age()):
            raise UpdateError

    async def asave(self, must_create: bool = False) -> None:
        await sync_to_async(self.save)(must_create)

    def load(self) -> Any:
        try:
            session = self._cache.get(self.cache_key)
        except FlottaError:
            raise
        except Exception:  # such as a pickle of a class that no longer exists
            session = None
        if session is None:
            self._session_key = None
        return session or {}

    async def aload(self) -> Any:
        return await sync_to_async(self.load)()


class _Match(NamedTuple):
    """A row that matches a pattern."""

    row_key: bytes
    full_key: bytes  # the row's key, if the row does not record it


def _scan_matches(table: Table[bytes], head: bytes, glob: Glob) -> Iterator[_Match]:
    """The rows whose key matches after `head`. If a key has lost its end, its beginning decides."""
    prefix = head + glob.prefix
    for entry in table.scan(prefix[:KEPT_KEY_BYTES], keys_only=True):
        full_key = entry.key
        if is_shortened(entry.key):
            if (row := table.get(entry.key)) is None:
                continue
            full_key = key_in_trailer(row.value) or entry.key
        if is_shortened(full_key) or (full_key.startswith(head) and glob.matches(full_key.removeprefix(head))):
            yield _Match(entry.key, full_key)


def _is_int64(value: object) -> bool:
    return type(value) is int and value in _INT64


def _decode(data: bytes) -> Any:
    return pickle.loads(data) if data.startswith(pickle.PROTO) else int(data)
