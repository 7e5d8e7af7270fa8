"""A cachelib backend, which serves Flask-Caching and Flask-Session. docs/how-to/frameworks/flask.md has the settings.

A row's key is `cachelib/<quoted key_prefix>:<key>`. Integers are stored as digits, so that the cluster can add to them.
"""

from __future__ import annotations

import math
import pickle
from collections.abc import Callable
from datetime import timedelta
from typing import Any
from urllib.parse import quote

from cachelib import BaseCache
from cachelib.serializers import RedisSerializer

from flotta import AlreadyExistsError, Entry, Table
from flotta._core.arguments import as_ttl
from flotta.contrib._chunks import chunk_rows
from flotta.contrib._flask_sessions import find_session, note_read
from flotta.contrib._tables import TTL_S_MAX, fit_key, shared_table

__all__ = ["FlottaCache"]


class _Serializer(RedisSerializer):
    """The serialiser of cached values. Older releases of cachelib pickle integers too. All of them read digits."""

    def dumps(self, value: Any, protocol: int = pickle.HIGHEST_PROTOCOL) -> bytes:
        if type(value) is int:
            return str(value).encode()
        return super().dumps(value, protocol)


class FlottaCache(BaseCache):
    """A cachelib backend that stores its entries in a table.

    The path of `url` names the table. Caches with different values of `key_prefix` share no keys.

    As with cachelib's Redis backend, `key_prefix` can be a function, which is called for each key.
    cachelib's `ignore_delete_many_errors` has no effect: a failed call always raises a FlottaError.
    """

    serializer: RedisSerializer = _Serializer()

    def __init__(
        self,
        url: str,
        default_timeout: int | timedelta = 300,
        key_prefix: str | Callable[[], str] | None = "",
        ignore_delete_many_errors: bool = True,
    ) -> None:
        super().__init__(_seconds(default_timeout))
        self._table = shared_table(url)
        self.key_prefix = key_prefix or ""

    def get(self, key: str) -> Any:
        entry = self._table.run(lambda table: table.get(self._key(key)))
        if entry is not None:
            note_read(self, key, entry)
        return self._decode(entry)

    def get_many(self, *keys: str) -> list[Any]:
        names = [self._key(key) for key in keys]
        return [self._decode(entry) for entry in self._table.run(lambda table: table.get_many(names))]

    def has(self, key: str) -> bool:
        return self._table.run(lambda table: table.get(self._key(key), head_only=True)) is not None

    def set(self, key: str, value: Any, timeout: int | timedelta | None = None) -> bool:
        data = self.serializer.dumps(value)
        if session := find_session(self, key):
            return self._table.run(lambda table: session.save(table, data, self._ttl_ms(timeout), self.serializer))
        self._table.run(lambda table: table.put(self._key(key), data, ttl_ms=self._ttl_ms(timeout)))
        return True

    def add(self, key: str, value: Any, timeout: int | timedelta | None = None) -> bool:
        data = self.serializer.dumps(value)
        try:
            self._table.run(lambda table: table.put(self._key(key), data, ttl_ms=self._ttl_ms(timeout), if_absent=True))
        except AlreadyExistsError:
            return False
        return True

    def set_many(self, mapping: dict[str, Any], timeout: int | timedelta | None = None) -> list[Any]:
        rows = [(self._key(key), self.serializer.dumps(value)) for key, value in mapping.items()]

        def store(table: Table[bytes]) -> None:
            for chunk in chunk_rows(rows):
                table.put_many(dict(chunk), ttl_ms=self._ttl_ms(timeout), atomic=False)

        self._table.run(store)
        return list(mapping)

    def delete(self, key: str) -> bool:
        return self._table.run(lambda table: table.delete(self._key(key))) is not None

    def delete_many(self, *keys: str) -> list[Any]:
        """Returns all keys, because cachelib counts a missing key as deleted."""
        names = [self._key(key) for key in keys]
        self._table.run(lambda table: table.delete_many(names))
        return list(keys)

    def clear(self) -> bool:
        self._table.run(lambda table: table.delete_range(self._row_prefix(), count=False))
        return True

    def inc(self, key: str, delta: int = 1) -> int:
        """Atomic, and keeps the TTL. A key that it creates never expires, as in Redis."""
        return self._table.run(lambda table: table.increment(self._key(key), delta))

    def dec(self, key: str, delta: int = 1) -> int:
        return self.inc(key, -delta)

    def _row_prefix(self) -> str:
        prefix = self.key_prefix() if callable(self.key_prefix) else self.key_prefix
        return f"cachelib/{quote(prefix)}:"

    def _key(self, key: str) -> bytes:
        return fit_key(f"{self._row_prefix()}{key}")

    def _decode(self, entry: Entry[bytes] | None) -> Any:
        return None if entry is None else self.serializer.loads(entry.value)

    def _ttl_ms(self, timeout: int | timedelta | None) -> float | timedelta | None:
        seconds = self.default_timeout if timeout is None else _seconds(timeout)
        if seconds == -1:  # like 0, it means "never" to cachelib's Redis backend
            return None
        return as_ttl(min(seconds, TTL_S_MAX) * 1000)


def _seconds(timeout: float | timedelta) -> int:
    """Rounds up, because 0 means "never". cachelib converts timeouts only since 0.17."""
    if isinstance(timeout, timedelta):
        timeout = timeout.total_seconds()
    return math.ceil(timeout)
