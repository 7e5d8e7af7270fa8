"""Sessions: reads from any replica that still see what the session has written and read."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Generic, Self

from flotta._async.calls import AsyncCalls
from flotta._core import arguments
from flotta._core.messages import get_request
from flotta._core.retries import nothing_written
from flotta.errors import FlottaError, UnavailableError, VersionMismatchError
from flotta.models import AnyRequest, Consistency, Data, Delete, Duration, Entry, Get, Put, V


class AsyncKeyCalls(Generic[V]):
    """The calls for keys that tables and sessions have in common."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls

    def __repr__(self) -> str:
        values = "" if self._calls.values is None else f" of {self._calls.values.name}"
        return f"<{type(self).__name__} {self._calls.table!r}{values} at {self._calls.connections.addresses}>"

    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration = 0,
        head_only: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[V] | None:
        """The entry under `key`, or None if there is none.

        `consistency`: a STRONG read sees every write that was acknowledged before it. An EVENTUAL read may be answered
        by any replica, and may be old; `max_staleness_ms` limits how old (0: no limit). `head_only`: the entry has an
        empty value.
        """
        return await self._calls.get(get_request(key, consistency, max_staleness_ms, head_only), timeout_ms)

    async def put(
        self,
        key: Data,
        value: V | Data,
        *,
        ttl_ms: Duration = 0,
        if_version: int | None = None,
        if_absent: bool = False,
        request_id: str = "",
        timeout_ms: Duration | None = None,
    ) -> int:
        """Store `value` under `key`. Returns the new version.

        `ttl_ms`: the key expires after this time; 0: never. `if_absent`: write only if the key does not exist, else
        AlreadyExistsError. `if_version`: write only if the key has this version, else VersionMismatchError; 0 stands
        for a key that does not exist.

        `request_id`: an id of your own for this write. Another process that sends the same write with the same id
        within ten minutes gets the same answer, and the write is done once.
        """
        data = value if self._calls.values is None else self._calls.encode(key, value)
        request = Put(key, data, ttl_ms, if_version, if_absent, request_id)
        return await self._calls.write(request, timeout_ms) or 0

    async def delete(
        self, key: Data, *, if_version: int | None = None, request_id: str = "", timeout_ms: Duration | None = None
    ) -> int | None:
        """Delete `key`. Returns the version of the deletion, or None if there was no such key."""
        return await self._calls.write(Delete(key, if_version, request_id), timeout_ms)

    async def get_many(
        self, keys: Iterable[Data], *, consistency: Consistency = Consistency.STRONG, timeout_ms: Duration | None = None
    ) -> list[Entry[V] | None]:
        """The entry or None for each key, in their order. The keys are not read at one moment. They are sent in batches
        of 1,000, and `timeout_ms` applies to each batch."""
        return await self._calls.each([Get(key, consistency) for key in arguments.keys(keys)], lambda: timeout_ms)

    async def delete_many(self, keys: Iterable[Data], *, timeout_ms: Duration | None = None) -> int:
        """Delete any number of keys, in batches as `get_many` reads them. Returns how many existed. It is not atomic:
        after an error some may be deleted."""
        versions = await self._calls.each([Delete(key) for key in arguments.keys(keys)], lambda: timeout_ms)
        return sum(version is not None for version in versions)

    async def pop(self, key: Data, *, timeout_ms: Duration | None = None) -> Entry[V] | None:
        """Delete `key` and return its entry, or None if there is none. Of several callers exactly one gets it. A value
        that cannot be decoded is not deleted."""
        attempts = self._calls.attempts(timeout_ms)
        while not attempts.is_over():
            with nothing_written():
                entry = await self._calls.get(get_request(key), attempts.left_s() * 1000)
            if entry is None:
                return None
            with suppress(VersionMismatchError):
                if await self._calls.write(Delete(key, entry.version), attempts.left_s() * 1000) is not None:
                    return entry
        raise UnavailableError("nothing was done: others changed the key until the time was up")

    async def batch(
        self, operations: Iterable[AnyRequest], *, timeout_ms: Duration | None = None
    ) -> list[Entry[V] | int | FlottaError | None]:
        """Carry out many requests at once. Returns a result for each, in their order.

        A result is what `get`, `put` or `delete` would return, or the error that it would raise. Each request succeeds
        or fails alone, and others may see some of the writes before the rest.

        Requests about the same key are carried out in their order. If the outcome of one is unknown, or it could still
        succeed when it is sent again, the later ones about that key are not begun. So you can send all unfinished
        requests again in the same order. Example: `[Put("a", "1"), Delete("a")]`. If the put raises UnavailableError,
        the key is not deleted either. If it raises VersionMismatchError, the deletion goes on. Requests about different
        keys have no order.

        A gateway accepts 1000 requests and 16.5 MiB by default. More raises InvalidArgumentError or
        PayloadTooLargeError, and nothing is done. The response has room for about 17 MiB of values: a `Get` whose value
        does not fit has PayloadTooLargeError as its result.
        """
        return await self._calls.batch(operations, timeout_ms)


class AsyncSession(AsyncKeyCalls[V]):
    """A session, as `AsyncClient.session` returns it.

    Its `get` is EVENTUAL by default, so any replica may answer it. An answer is never older than what the session has
    already written to or read from that shard. In a batch, a `Get` is STRONG by default, and also sees the writes of
    its key that come before it. The session uses the connections of its client, and ends with it.
    """

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """The client stays open."""

    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency = Consistency.EVENTUAL,
        max_staleness_ms: Duration = 0,
        head_only: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[V] | None:
        """Read a key, as `AsyncClient.get` does. The read is STRONG if the session has neither read nor written in that
        shard yet."""
        return await self._calls.get(get_request(key, consistency, max_staleness_ms, head_only), timeout_ms)
