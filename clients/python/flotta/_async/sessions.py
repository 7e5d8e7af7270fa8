"""Sessions: reads from any replica that still see what the session has written and read."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Generic, Literal, Self, overload

from flotta_proto.kvdb.gateway_pb2 import GetRequest

from flotta._async.calls import AsyncCalls
from flotta._async.indexes.class_checks import check_class, is_check_due
from flotta._async.observed_methods import many_rows, observed, one_row
from flotta._async.outside_checks import check_gets
from flotta._core import arguments
from flotta._core.error_fields import raise_failures
from flotta._core.messages import answer_to, get_request, put_request, version_of
from flotta._core.requests.retries import nothing_written
from flotta._core.tracing import add_trace
from flotta._observers.registry import is_observed
from flotta._observers.running_calls import note_keys
from flotta.errors import FlottaError, UnavailableError, VersionMismatchError
from flotta.models import AnyRequest, Consistency, Data, Delete, Duration, Entry, Get, Instant, Put, V
from flotta.transport.pipeline import CALL_BYTES_MAX

_DATA_TYPES = (bytes, str, bytearray, memoryview)  # `isinstance` takes several times as long for the union `Data`


class AsyncKeyCalls(Generic[V]):
    """The calls for keys that tables and sessions have in common."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls

    def __repr__(self) -> str:
        values = "" if self._calls.values is None else f" of {self._calls.values.name}"
        return f"<{type(self).__name__} {self._calls.table!r}{values} at {self._calls.connections.addresses}>"

    @overload
    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        head_only: Literal[False] = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[V] | None: ...

    @overload
    async def get(
        self: AsyncKeyCalls[bytes],
        key: Data,
        *,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        head_only: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[bytes] | None: ...

    @overload
    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        head_only: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[V | None] | None: ...

    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        head_only: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[Any] | None:
        """Return the entry for `key`, or None if the key does not exist.

        `consistency`: a STRONG read sees every write acknowledged before it. An EVENTUAL read can be served by any
        replica and may be stale; `max_staleness_ms` bounds the staleness (None means no bound). With `head_only`, the
        entry's value is empty.
        """
        request = get_request(key, consistency, max_staleness_ms, head_only)
        await check_gets("get", self._calls, (request.key,), consistency, timeout_ms)
        if is_observed():
            return await self._observed_get(key, request, timeout_ms)
        return await self._calls.get(request, timeout_ms)

    @observed("get", rows=one_row, checks_itself=True)
    async def _observed_get(self, key: Data, request: GetRequest, timeout_ms: Duration | None) -> Entry[Any] | None:
        """Send a get that observers see. `get` itself has no decorator, whose cost would show in so cheap a call."""
        add_trace(request)
        return await self._calls.get(request, timeout_ms)

    @overload
    async def put(
        self,
        key: Data,
        value: V,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_version: int | None = None,
        if_absent: bool = False,
        request_id: str = "",
        timeout_ms: Duration | None = None,
    ) -> int: ...

    @overload
    async def put(
        self: AsyncKeyCalls[bytes],
        key: Data,
        value: Data,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_version: int | None = None,
        if_absent: bool = False,
        request_id: str = "",
        timeout_ms: Duration | None = None,
    ) -> int: ...

    @observed("put", rows=one_row)
    async def put(
        self,
        key: Data,
        value: V | Data,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        if_version: int | None = None,
        if_absent: bool = False,
        request_id: str = "",
        timeout_ms: Duration | None = None,
    ) -> int:
        """Store `value` under `key` and return the new version.

        It replaces the whole row, also with `if_version`. To change a row and keep the stored fields that the table's
        type does not know, use a table's `update`.

        The key expires after `ttl_ms`, at `expire_at`, or with `persist` never. With `keep_expiry`, an existing key
        keeps its expiry time. Pass at most one of these. Otherwise the table's default TTL applies, if it has one. An
        `expire_at` that has passed raises PreconditionFailedError with the reason EXPIRY_PASSED.

        With `if_absent`, the write raises AlreadyExistsError if the key exists. With `if_version`, it raises
        VersionMismatchError unless the key has that version; 0 means that the key must not exist.

        `request_id` is your own idempotency key. If another process sends the same write with the same id within ten
        minutes, it gets the same result and the write is applied only once.
        """
        calls = self._calls
        data = value if calls.values is None else calls.values.encode(key, value)
        if calls.values is not None and is_check_due(calls):
            timeout_ms = await check_class(calls, timeout_ms)
        if isinstance(data, _DATA_TYPES) and len(data) > CALL_BYTES_MAX:
            data = arguments.value(data)
            calls, timeout_ms = await calls.admit_upload(len(data), timeout_ms)
        if request_id:
            request_id = calls.connections.scope_request_id(request_id)
        expiry = calls.expiry(ttl_ms, expire_at, keep_expiry, persist)
        request = put_request(key, data, expiry, if_version, if_absent, request_id, calls.ids)
        response = await calls.send(request, request_id, timeout_ms)
        if if_version == 0:
            response = answer_to(Put(key, data, if_version=0, if_absent=if_absent), response)
        return version_of(response) or 0

    @observed("delete", rows=one_row)
    async def delete(
        self, key: Data, *, if_version: int | None = None, request_id: str = "", timeout_ms: Duration | None = None
    ) -> int | None:
        """Delete `key`. Returns the version of the deletion, or None if the key did not exist. `if_version` is as in
        `put`; None sets no condition."""
        return await self._calls.delete(Delete(key, if_version, request_id), timeout_ms)

    @observed("get_many", rows=many_rows, checks_itself=True)
    async def get_many(
        self,
        keys: Iterable[Data],
        *,
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> list[Entry[V] | None]:
        """Return the entry, or None, for each key, in the order given. The keys are not read atomically. They are sent
        in batches of 1,000, and `timeout_ms` applies to each batch. `consistency` and `max_staleness_ms` are as in
        `get`, but the default is STRONG in a session too."""
        names = arguments.keys(keys)
        note_keys(names)
        await check_gets("get_many", self._calls, names, consistency, timeout_ms)
        return await self._calls.get_many(names, lambda: timeout_ms, consistency, max_staleness_ms=max_staleness_ms)

    @observed("delete_many", rows=int)
    async def delete_many(self, keys: Iterable[Data], *, timeout_ms: Duration | None = None) -> int:
        """Delete any number of keys, in batches. Returns how many existed. This is not atomic: after an error, some
        keys may have been deleted. `timeout_ms` applies to each step."""
        from flotta._async.commits import bulk_deletes

        names = arguments.keys(keys)
        note_keys(names)
        return await bulk_deletes.delete_many(self._calls, names, timeout_ms)

    @observed("pop", rows=one_row)
    async def pop(self, key: Data, *, timeout_ms: Duration | None = None) -> Entry[V] | None:
        """Delete `key` and return its entry, or None if it does not exist. If several callers race, exactly one gets
        the entry. A value that cannot be decoded is not deleted."""
        attempts = self._calls.attempts(timeout_ms)
        calls = self._calls
        while not attempts.is_over():
            with nothing_written():
                entry = await calls.get(get_request(key), attempts.left_s() * 1000)
            if entry is None:
                return None
            calls = calls.continued()
            with suppress(VersionMismatchError):
                if await calls.delete(Delete(key, entry.version), attempts.left_s() * 1000) is not None:
                    return entry
        raise UnavailableError("nothing was done: other clients kept changing the key until the timeout")

    @overload
    async def batch(
        self,
        operations: Iterable[AnyRequest],
        *,
        return_errors: Literal[False] = False,
        timeout_ms: Duration | None = None,
    ) -> list[Entry[V] | int | None]: ...

    @overload
    async def batch(
        self, operations: Iterable[AnyRequest], *, return_errors: bool, timeout_ms: Duration | None = None
    ) -> list[Entry[V] | int | FlottaError | None]: ...

    @observed("batch", rows=many_rows)
    async def batch(
        self, operations: Iterable[AnyRequest], *, return_errors: bool = False, timeout_ms: Duration | None = None
    ) -> list[Any]:
        """Send many requests at once. Returns one result per request, in the order given.

        Each result is what `get`, `put` or `delete` would return. A batch is not atomic: each request succeeds or fails
        independently, and other clients may see some of its writes before the rest.

        If any request fails, the call raises BatchError, which has all results. With `return_errors`, it returns them,
        with the error of each failed request in its place. An error that affects the whole batch is always raised.

        Requests for the same key run in order. If one has an unknown outcome or fails with a retryable error, later
        requests for that key are not started, so it is safe to retry all unfinished requests in the same order. For
        example, in `[Put("a", "1"), Delete("a")]`, the delete is skipped if the put fails with UnavailableError, but
        runs if the put fails with VersionMismatchError. Requests for different keys may run in any order.

        By default a gateway accepts 1000 requests and 16.5 MiB per batch. A larger batch raises InvalidArgumentError or
        PayloadTooLargeError and has no effect. The response holds about 17 MiB of values; a `Get` whose value does not
        fit fails with PayloadTooLargeError.
        """
        operations = arguments.several(operations)
        arguments.flag("return_errors", return_errors)
        note_keys(getattr(operation, "key", None) for operation in operations)
        if is_check_due(self._calls) and any(isinstance(operation, Put) for operation in operations):
            timeout_ms = await check_class(self._calls, timeout_ms)
        results = await self._calls.batch(operations, timeout_ms)
        if not return_errors:
            raise_failures("operations", results, lambda position: not isinstance(operations[position], Get))
        return results


class AsyncSession(AsyncKeyCalls[V]):
    """A session with read-your-writes and monotonic reads, returned by `AsyncClient.session`.

    `get` is EVENTUAL by default, so any replica can serve it, but the result is never older than what the session has
    already written to or read from that shard. In a batch, a `Get` is STRONG by default and also sees the batch's
    earlier writes to its key. The session shares its client's connections and is closed with the client.

    It makes one STRONG read in a shard that it has not used yet, after a write with an unknown outcome, and after the
    number of shards has changed. Sessions are cheap enough to keep one per user. They do not support scans.
    """

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """The client stays open."""

    @overload
    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency = Consistency.EVENTUAL,
        max_staleness_ms: Duration | None = None,
        head_only: Literal[False] = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[V] | None: ...

    @overload
    async def get(
        self: AsyncSession[bytes],
        key: Data,
        *,
        consistency: Consistency = Consistency.EVENTUAL,
        max_staleness_ms: Duration | None = None,
        head_only: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[bytes] | None: ...

    @overload
    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency = Consistency.EVENTUAL,
        max_staleness_ms: Duration | None = None,
        head_only: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[V | None] | None: ...

    async def get(
        self,
        key: Data,
        *,
        consistency: Consistency = Consistency.EVENTUAL,
        max_staleness_ms: Duration | None = None,
        head_only: bool = False,
        timeout_ms: Duration | None = None,
    ) -> Entry[Any] | None:
        """Read a key, as `AsyncClient.get` does. The read is STRONG if the session has neither read from nor written to
        that shard yet."""
        request = get_request(key, consistency, max_staleness_ms, head_only)
        await check_gets("get", self._calls, (request.key,), consistency, timeout_ms)
        if is_observed():
            return await self._observed_get(key, request, timeout_ms)
        return await self._calls.get(request, timeout_ms)
