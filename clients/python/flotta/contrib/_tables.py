"""The table that an adapter's URL names: shared clients, creation on demand, and keys of any length.

Invariants: nothing is sent before the first call, and no message or repr contains the token.
"""

from __future__ import annotations

import copy
import hashlib
import warnings
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import cache, cached_property
from typing import Any, TypeVar

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX

import flotta
from flotta import AlreadyExistsError, FlottaWarning, InvalidArgumentError, NoTableError, WarningCode, split_url
from flotta._core.transactions.outside_calls import refuse_in_transaction, transaction_to_join
from flotta.urls import parse_url

R = TypeVar("R")
CREATE_TIMEOUT_MS = 10_000  # a new table has to elect its leaders, which an adapter's short timeout does not allow for
TTL_S_MAX = 4 * 10**9  # 126 years, which is within the limit of a TTL
KEPT_KEY_BYTES = KEY_BYTES_MAX - 65  # of a key that `fit_key` shortens; 0xff and a SHA-256 in hex follow
_TENANT_OPTIONS = ("db", "DB", "key_prefix")
OUTAGE_ERRORS = (flotta.UnavailableError, flotta.OutcomeUnknownError, flotta.RateLimitedError)


class SharedTable:
    """The table that an adapter's URL names, with its clients.

    Get one from `shared_table`. Threads, event loops and forked processes may share it.

    In a transaction's function, its calls take effect at once. With `refused_as`, they are refused under that name.
    They ignore the table's default TTL.
    """

    def __init__(self, url: str, timeout_ms: int, refused_as: str = "") -> None:
        self._refused_as = refused_as
        self._url, self.name = split_url(url)
        if not self.name:
            raise InvalidArgumentError("the URL has no path; it must name a table, as in flotta://localhost:7000/name")
        self.timeout_ms = parse_url(url).timeout_ms or timeout_ms
        self.client = flotta.Client(self._url, timeout_ms=self.timeout_ms)
        self.client._calls.connections.serve_adapter(bool(refused_as))
        self.table = self.client.table(self.name)

    @cached_property
    def async_client(self) -> flotta.AsyncClient:
        client = flotta.AsyncClient(self._url, timeout_ms=self.timeout_ms)
        client._calls.connections.serve_adapter(bool(self._refused_as))
        return client

    def sibling(self, name: str) -> SharedTable:
        """Another table that uses the same client."""
        other = copy.copy(self)
        other.name = name
        other.table = self.client.table(name)
        return other

    def run(self, call: Callable[[flotta.Table[bytes]], R]) -> R:
        """Return `call(table)`. If the table is missing, create it and run `call` again.

        Trying first costs no request while the table exists, needs no permission to create it, and survives a drop.
        """
        if self._refused_as:
            refuse_in_transaction(self._refused_as)
        try:
            return call(self.table)
        except NoTableError:
            with suppress(AlreadyExistsError):  # someone has just created it without tags, which only queues need
                self.client.create_table(self.name, tags=True, exist_ok=True, timeout_ms=CREATE_TIMEOUT_MS)
        self.table.get("ready", timeout_ms=CREATE_TIMEOUT_MS)  # another process may still be creating it
        return call(self.table)

    async def arun(self, call: Callable[[flotta.AsyncTable[bytes]], Awaitable[R]]) -> R:
        """Call a function with the table, and create the table if it is missing. The asyncio form of `run`."""
        if self._refused_as:
            refuse_in_transaction(self._refused_as)
        table = self.async_client.table(self.name)
        try:
            return await call(table)
        except NoTableError:
            with suppress(AlreadyExistsError):
                await self.async_client.create_table(self.name, tags=True, exist_ok=True, timeout_ms=CREATE_TIMEOUT_MS)
        await table.get("ready", timeout_ms=CREATE_TIMEOUT_MS)
        return await call(table)

    def running_transaction(self) -> object | None:
        """The caller's transaction, if there is one. Raises InvalidArgumentError if it may be in another cluster."""
        return transaction_to_join(self.client._calls.connections)

    def enqueue(self, transaction: object | None, queue_name: str, attempts_max: int, body: str, **options: Any) -> str:
        """Add a job to a queue of this table: when `transaction` commits, or at once if that is None."""
        if transaction is None:
            return str(self.client.queue(queue_name, table=self.name, attempts_max=attempts_max).put(body, **options))
        if isinstance(transaction, flotta.Transaction):
            queue = self.client.queue(queue_name, table=self.name, attempts_max=attempts_max)
            return transaction.enqueue(queue, body, any_client=True, **options)
        if isinstance(transaction, flotta.AsyncTransaction):
            async_queue = self.async_client.queue(queue_name, table=self.name, attempts_max=attempts_max)
            return transaction.enqueue(async_queue, body, any_client=True, **options)
        raise InvalidArgumentError("transaction must be the argument that `transact` passes to its function")

    def __repr__(self) -> str:
        return f"<table {self.name!r} of {self.client!r}>"


@cache
def shared_table(url: str, *, timeout_ms: int = 5_000, refused_as: str = "") -> SharedTable:
    """One object for each URL, since frameworks make an adapter for each thread or request.

    `timeout_ms` applies unless the URL has its own. A table that has to be created gets one shard and tags,
    so that it can also hold queues, whichever adapter comes first.
    """
    return SharedTable(url, timeout_ms, refused_as)


def warn_of_unknown_options(setting: str, names: Iterable[str], *known: str) -> None:
    """Settings often remain from another backend. Their values may be passwords, so only names are shown."""
    if unknown := sorted(set(names) - set(known)):
        message = f"Flotta ignores {', '.join(unknown)} in {setting}; it supports {', '.join(known)}"
        warnings.warn(FlottaWarning(message, code=WarningCode.IGNORED_OPTION), stacklevel=3)


def refuse_tenant_options(setting: str, options: Mapping[str, object], names: Iterable[str] = _TENANT_OPTIONS) -> None:
    """Reject options that keep applications apart on another backend. Ignoring one would mix their data."""
    for name in names:
        if options.get(name):
            raise InvalidArgumentError(
                f"{name} in {setting} is not supported; remove it, and give each application its own table in the URL"
            )


def fit_key(key: str | bytes, bytes_max: int = KEY_BYTES_MAX) -> bytes:
    """The key as at most `bytes_max` bytes.

    A longer key keeps its beginning, so that scans by prefix find it, and ends with its hash.
    """
    data = key.encode(errors="surrogatepass") if isinstance(key, str) else key
    if len(data) <= bytes_max:
        return data
    suffix = b"\xff" + hashlib.sha256(data).hexdigest().encode()  # no text has 0xff, so no short key equals the result
    return data[: bytes_max - len(suffix)] + suffix


def is_shortened(key: bytes) -> bool:
    """Whether `fit_key` has shortened the text that `key` came from."""
    return b"\xff" in key
