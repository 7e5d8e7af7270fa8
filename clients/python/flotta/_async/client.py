"""The client: its connections, and table management. Key requests are in `tables`.

By default each put, delete and transaction carries a request id, so it is applied at most once, despite retries;
`flotta._core.requests.retries` has the rules. With `idempotent_writes=False`, a write has an id only if the caller
passes one. A write without an id is never retried once it may have been applied.

Invariant: a call waits for the cluster no longer than its timeout, which applies to each page of a scan or count.
`next` of a watch has a rule of its own.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NoReturn, Self, TypeVar, overload

from flotta_runtime.tls.process_tls import TlsFiles

from flotta._async.calls import AsyncCalls
from flotta._async.connections import AsyncConnections
from flotta._async.handles import TableOrName, name_of_table
from flotta._async.observed_methods import many_rows, observed, on_cluster, on_named_table
from flotta._async.outside_checks import check_gets
from flotta._async.table_gets import T1, T2, T3, T4, T5, T6, checked_gets, get_all
from flotta._async.tables import AsyncTable
from flotta._core import arguments, plaintext
from flotta._core.addresses import GATEWAY_PORT, AddressError, parse
from flotta._core.arguments import Token, tls_of, token_of
from flotta._core.gateway_access import GatewayAccess
from flotta._core.request_ids import WriteIds
from flotta._core.requests.deadlines import Deadline
from flotta._core.values import values_of
from flotta._observers.running_calls import note_keys
from flotta.errors import InvalidArgumentError, NoTableError
from flotta.local_cluster import Named, named_in
from flotta.models import Codec, Consistency, Data, Duration, Entry, QueueStats, TableInfo
from flotta.urls import URL_VARIABLE, Url, client_url, is_url

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from flotta._async.client_locks import AsyncClientLocks, AsyncLockBlock
    from flotta._async.queues.queues import AsyncQueue
    from flotta._async.snapshots import AsyncSnapshot


class _Unnamed(str):
    """The type of a default address, by which the client knows that the environment may replace it."""


class _RemovedSmart:
    """Says what to write instead of `Client.smart`."""

    def __get__(self, instance: object, owner: type) -> NoReturn:
        raise AttributeError(
            f'{owner.__name__}.smart was removed: connect through a gateway with {owner.__name__}("host:7000"), and '
            "pass a credential's token as token instead of internal_token"
        )


class _Unset(int):
    """The type of the default timeout, by which the client knows that a URL may replace it."""


T = TypeVar("T")
_TIMEOUT_MS = _Unset(5_000)
_GATEWAY = _Unnamed("localhost:7000")
TABLE_TIMEOUT_MS = 30_000  # the shards of a new table have to elect their leaders first


class AsyncClient(AsyncTable[bytes]):
    """A client that connects to a cluster through its gateways.

    Use it as `async with AsyncClient("host:7000") as client`.

    An address is `host` or `host:port`. Given several addresses, the client uses one gateway and fails over to the next
    if it stops responding. The first argument may also be a URL, such as
    `flottas://TOKEN@a:7000,b:7000?ca=ca.pem&timeout_ms=500`; the other arguments override it. Without an address, the
    client tries FLOTTA_URL, FLOTTA_GATEWAY, and the `flotta dev` cluster in the directory FLOTTA_DATA, in that order.
    If none is set, it uses localhost:7000.

    `timeout_ms` is the default timeout for calls.

    With `idempotent_writes`, each write carries an id that the cluster uses for deduplication, so a write whose
    response was lost is retried and applied only once. If False, such a write raises OutcomeUnknownError unless you
    gave it a `request_id`.

    `tls` enables TLS: pass `TlsFiles(ca_file=…)`, and add `cert_file` and `key_file` if the gateways require a client
    certificate. When the files are replaced, new connections use the new ones.

    `token` is a credential's token or, for tokens that expire, a function that returns one. It defaults to
    FLOTTA_TOKEN, or to the contents of the file named by FLOTTA_TOKEN_FILE. Calls that the credential does not permit
    raise PermissionDeniedError. A token for another host needs TLS, unless the URL has `allow_plaintext=true` or
    FLOTTA_ALLOW_PLAINTEXT is true.
    """

    _locks: AsyncClientLocks | None = None  # until the first `lock`

    def __init__(
        self,
        address: str = _GATEWAY,
        *more: str,
        timeout_ms: Duration = _TIMEOUT_MS,
        idempotent_writes: bool = True,
        tls: TlsFiles | None = None,
        token: Token | None = None,
    ) -> None:
        url, variable = _url_in(address)
        gateways, default_tls = _addresses(url.hosts or address, more, variable)
        default_tls, token = url.tls or default_tls, url.token if token is None else token
        timeout_ms = url.timeout_ms or timeout_ms if isinstance(timeout_ms, _Unset) else timeout_ms
        files = tls_of(default_tls if tls is None else tls)
        shown = token_of(token)
        is_trusted = url.allow_plaintext or isinstance(address, plaintext.TrustedAddress)
        if shown and files is None and not is_trusted:
            plaintext.require_loopback("the token", plaintext.hosts_of(gateways), plaintext.URL_REMEDIES)
        ids = WriteIds() if idempotent_writes else None
        connections = AsyncConnections.to_gateways(GatewayAccess(gateways, files, shown), address is _GATEWAY)
        super().__init__(AsyncCalls(connections, timeout_ms, ids))

    if not TYPE_CHECKING:  # so that a type checker reports the call
        smart = _RemovedSmart()

    async def __aenter__(self) -> Self:
        self._calls.connections.reopen()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Release the locks and jobs of this event loop or process, then close its connections. Pending calls fail, and
        later calls raise UnavailableError until the client is entered again. Other event loops or processes keep their
        connections. It takes at most the client's timeout; what is not released by then expires."""
        with Deadline(self._calls.timeout_ms):
            if self._locks is not None:
                with Deadline(self._calls.timeout_ms / 2):  # their shard may be down, and jobs need the rest
                    await self._locks._release_all()
            await self._calls.connections.close()

    @observed("ping", on_cluster)
    async def ping(self) -> bool:
        """Return True once a gateway reports that it is serving. Raises UnavailableError if no gateway is reachable
        and serving, or OutcomeUnknownError if one does not respond in time."""
        await self._calls.cluster.ping(self._calls.attempts(None))
        return True

    def __repr__(self) -> str:
        return f"<{type(self).__name__} at {self._calls.connections.addresses}>"

    @overload
    def table(self, name: TableOrName) -> AsyncTable[bytes]: ...

    @overload
    def table(self, name: TableOrName, values: type[T], *, by_alias: bool = False) -> AsyncTable[T]: ...

    @overload
    def table(self, name: TableOrName, values: Codec[T], *, by_alias: bool = False) -> AsyncTable[T]: ...

    @overload
    def table(self, name: TableOrName, values: TypeForm[T], *, by_alias: bool = False) -> AsyncTable[T]: ...

    @overload
    def table(self, name: TableOrName, values: Any, *, by_alias: bool = False) -> AsyncTable[Any]: ...

    def table(self, name: TableOrName, values: Any = bytes, *, by_alias: bool = False) -> AsyncTable[Any]:
        """Return a handle for the table called `name`, with the same key/value methods as the client. This sends no
        request; if the table does not exist, the handle's methods raise NoTableError.

        `values` is the type of the table's values, or a `Codec`. `str` is stored as UTF-8 and all other types as JSON:
        dataclasses, pydantic models, `int`, `dict`, `list[Order]`. Reading a stored value that does not match the type
        raises DecodeError.

        Fields are stored under their attribute names, or with `by_alias` under their pydantic aliases. A write raises
        InvalidArgumentError if the class stores an indexed field under another name, and so does a query.
        """
        name = name_of_table(self._calls, name)
        return AsyncTable(self._calls.of_table(arguments.table_name(name), values_of(values, by_alias)))

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTable[T1], Data],
        get2: tuple[AsyncTable[T2], Data],
        /,
        *,
        consistency: Consistency = ...,
        max_staleness_ms: Duration | None = ...,
        timeout_ms: Duration | None = ...,
    ) -> tuple[Entry[T1] | None, Entry[T2] | None]: ...

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTable[T1], Data],
        get2: tuple[AsyncTable[T2], Data],
        get3: tuple[AsyncTable[T3], Data],
        /,
        *,
        consistency: Consistency = ...,
        max_staleness_ms: Duration | None = ...,
        timeout_ms: Duration | None = ...,
    ) -> tuple[Entry[T1] | None, Entry[T2] | None, Entry[T3] | None]: ...

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTable[T1], Data],
        get2: tuple[AsyncTable[T2], Data],
        get3: tuple[AsyncTable[T3], Data],
        get4: tuple[AsyncTable[T4], Data],
        /,
        *,
        consistency: Consistency = ...,
        max_staleness_ms: Duration | None = ...,
        timeout_ms: Duration | None = ...,
    ) -> tuple[Entry[T1] | None, Entry[T2] | None, Entry[T3] | None, Entry[T4] | None]: ...

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTable[T1], Data],
        get2: tuple[AsyncTable[T2], Data],
        get3: tuple[AsyncTable[T3], Data],
        get4: tuple[AsyncTable[T4], Data],
        get5: tuple[AsyncTable[T5], Data],
        /,
        *,
        consistency: Consistency = ...,
        max_staleness_ms: Duration | None = ...,
        timeout_ms: Duration | None = ...,
    ) -> tuple[Entry[T1] | None, Entry[T2] | None, Entry[T3] | None, Entry[T4] | None, Entry[T5] | None]: ...

    @overload
    async def get_all(
        self,
        get1: tuple[AsyncTable[T1], Data],
        get2: tuple[AsyncTable[T2], Data],
        get3: tuple[AsyncTable[T3], Data],
        get4: tuple[AsyncTable[T4], Data],
        get5: tuple[AsyncTable[T5], Data],
        get6: tuple[AsyncTable[T6], Data],
        /,
        *,
        consistency: Consistency = ...,
        max_staleness_ms: Duration | None = ...,
        timeout_ms: Duration | None = ...,
    ) -> tuple[
        Entry[T1] | None, Entry[T2] | None, Entry[T3] | None, Entry[T4] | None, Entry[T5] | None, Entry[T6] | None
    ]: ...

    @overload
    async def get_all(
        self,
        *gets: tuple[TableOrName, Data],
        consistency: Consistency = ...,
        max_staleness_ms: Duration | None = ...,
        timeout_ms: Duration | None = ...,
    ) -> tuple[Entry[Any] | None, ...]: ...

    @observed("get_all", on_cluster, rows=many_rows, checks_itself=True)
    async def get_all(
        self,
        *gets: tuple[TableOrName, Data],
        consistency: Consistency = Consistency.STRONG,
        max_staleness_ms: Duration | None = None,
        timeout_ms: Duration | None = None,
    ) -> tuple[Entry[Any] | None, ...]:
        """Read keys of any tables in one round trip. Each argument is a table and a key:
        `user, order = await client.get_all((users, "ann"), (orders, "7"))`. Returns the entry, or None, for each, with
        the type of its table. If a get fails, its error is raised.

        The keys are not read atomically; for that, use `get_all` in a transaction. `consistency` and
        `max_staleness_ms` are as in `get`, and each get is permitted and counted like a single one. Beyond 1,000 keys
        or 17 MiB of values, the call reads one table after the other, all within `timeout_ms`. Type checkers infer the
        entries' types for two to six gets.
        """
        wanted = checked_gets(self._calls, gets)
        note_keys(get.key for get in wanted)
        for get in wanted:
            await check_gets("get_all", get.calls, (get.key,), consistency, timeout_ms)
        return tuple(await get_all(wanted, self._calls.attempts(timeout_ms), consistency, max_staleness_ms))

    @overload
    def queue(
        self,
        name: str,
        *,
        table: TableOrName = ...,
        attempts_max: int | None = ...,
        backoff_ms: Duration | None = ...,
        backoff_ms_max: Duration | None = ...,
    ) -> AsyncQueue[bytes]: ...

    @overload
    def queue(
        self,
        name: str,
        values: type[T] | Codec[T],
        *,
        table: TableOrName = ...,
        attempts_max: int | None = ...,
        backoff_ms: Duration | None = ...,
        backoff_ms_max: Duration | None = ...,
        by_alias: bool = ...,
    ) -> AsyncQueue[T]: ...

    @overload
    def queue(
        self,
        name: str,
        values: TypeForm[T],
        *,
        table: TableOrName = ...,
        attempts_max: int | None = ...,
        backoff_ms: Duration | None = ...,
        backoff_ms_max: Duration | None = ...,
        by_alias: bool = ...,
    ) -> AsyncQueue[T]: ...

    @overload
    def queue(
        self,
        name: str,
        values: Any,
        *,
        table: TableOrName = ...,
        attempts_max: int | None = ...,
        backoff_ms: Duration | None = ...,
        backoff_ms_max: Duration | None = ...,
        by_alias: bool = ...,
    ) -> AsyncQueue[Any]: ...

    def queue(
        self,
        name: str,
        values: Any = bytes,
        *,
        table: TableOrName = "queues",
        attempts_max: int | None = None,
        backoff_ms: Duration | None = None,
        backoff_ms_max: Duration | None = None,
        by_alias: bool = False,
    ) -> AsyncQueue[Any]:
        """Return a handle for the durable queue called `name`. This sends no request; the first producer or consumer
        creates `table`. `values` is the type of the jobs; it and `by_alias` are as in `table`.

        Jobs added through this handle are dead after `attempts_max` attempts. Its consumers retry a failed job after
        about `backoff_ms` (1 s), which doubles with each attempt up to `backoff_ms_max` (10 minutes). By default a job
        has 25 attempts, which last about two hours.
        """
        from flotta._async.queues.queues import AsyncQueue
        from flotta._core.queues.queue_spec import QueueSpec

        table = name_of_table(self._calls, table)
        calls = self._calls.of_table(arguments.name("table", table))
        return AsyncQueue(calls, QueueSpec(name, values, attempts_max, backoff_ms, backoff_ms_max, by_alias))

    @observed("list_queues", on_cluster)
    async def list_queues(
        self, *, table: TableOrName = "queues", timeout_ms: Duration | None = None
    ) -> list[QueueStats]:
        """Return the statistics of each queue with jobs, consumers, limits or schedules, by name. A missing table has
        none.
        `timeout_ms` applies to each page, and a queue that takes longer to count is `partial`."""
        from flotta._async.queues.queue_stats import read_queue_stats

        table = name_of_table(self._calls, table)
        return await read_queue_stats(self._calls.of_table(arguments.name("table", table)), "", timeout_ms)

    def snapshot(
        self, *tables: TableOrName, strict: bool = True, timeout_ms: Duration | None = None
    ) -> AsyncSnapshot[bytes]:
        """Like `AsyncTable.snapshot`, for up to 64 tables together; by default, for the table `default`. They all
        show the same instant. The view reads the first table, and `view.table(name)` any of them."""
        from flotta._async.snapshots import AsyncSnapshot

        names = [arguments.table_name(name_of_table(self._calls, name)) for name in tables]
        return AsyncSnapshot(self._calls.of_table(names[0]) if names else self._calls, timeout_ms, names, strict=strict)

    def lock(
        self,
        name: str,
        *,
        timeout_ms: Duration | None = None,
        ttl_ms: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLockBlock:
        """Hold a lock for the duration of a block: `async with client.lock("nightly-report") as held`.

        Raises LockTimeoutError if the lock is not acquired within `timeout_ms`; None waits indefinitely, and 0 does not
        wait. The lock is renewed while the block runs. If renewals stop, it expires after 10 s, or after `ttl_ms` if
        that is shorter. `on_lost` is called once, with no arguments, if the client detects that another client may hold
        the lock. Leaving the block raises LockLostError if the lock was lost. Locks are not reentrant.

        If the block raises after a loss, its exception gets a note instead. The blocking client calls `on_lost` from
        another thread. If Ctrl-C or a time limit interrupts the release, it completes in the background, or the lock
        expires within 13 s. The cluster's answer may take a second longer than `timeout_ms`; with 0, it may take the
        client's timeout.
        """
        from flotta._async.client_locks import AsyncClientLocks  # most programs take no locks

        locks = self._locks or vars(self).setdefault("_locks", AsyncClientLocks(self._calls))  # threads may race here
        return locks.block(name, timeout_ms, ttl_ms, on_lost)

    @observed("create_table", on_named_table)
    async def create_table(
        self,
        name: TableOrName,
        *,
        shards: int = 1,
        replicas: int | None = None,
        tags: bool = False,
        grow: bool = False,
        leader_zone: str | None = None,
        default_ttl_ms: Duration | None = None,
        exist_ok: bool = False,
        timeout_ms: Duration = TABLE_TIMEOUT_MS,
    ) -> TableInfo:
        """Create a table and wait until it is ready. Raises AlreadyExistsError if the name is taken.

        `replicas` is the replication factor of each shard. None uses the coordinators' setting, which defaults to 3 (1
        under `flotta dev`). If the cluster has too few nodes, shards have fewer replicas until nodes are added; see
        `replicas_now` in the result.

        `tags` enables hash tags: the part of a key between the first `{` and the next `}` determines its shard. For
        example, `{ann}:name` and `{ann}:age` are always in the same shard, so one transaction can change both. This
        option cannot be changed later.

        With `grow`, the table splits by itself when its shards get large or busy. It starts with 3 shards
        instead of 1, so a conditional commit covers only one key or tag, and `delete_range` is not atomic.

        For `leader_zone` and `default_ttl_ms`, see `set_table_options`.

        With `exist_ok`, an existing table is returned, which requires only read permission on it. Its shard and replica
        counts and its options may differ from the arguments, because operators can change them.
        AlreadyExistsError is still raised if you ask for `tags` and the table does not have them.
        """
        from flotta._async import table_admin  # most programs manage no tables

        name = name_of_table(self._calls, name)
        options = {"grow": grow, "leader_zone": leader_zone, "default_ttl_ms": default_ttl_ms}
        if arguments.flag("exist_ok", exist_ok):
            return await table_admin.ensure(self._calls, name, shards, replicas, tags, timeout_ms, **options)
        made = await table_admin.create(self._calls, name, shards, replicas, tags, timeout_ms, **options)
        return table_admin.info_of(made.table)

    @observed("set_table_options", on_named_table)
    async def set_table_options(
        self,
        name: TableOrName,
        *,
        read_only: bool | None = None,
        value_bytes_max: int | None = None,
        grow: bool | None = None,
        leader_zone: str | None = None,
        default_ttl_ms: Duration | None = None,
        timeout_ms: Duration = TABLE_TIMEOUT_MS,
    ) -> TableInfo:
        """Change a table's options and wait until every live node enforces them. Options left as None are unchanged.

        With `read_only`, writes raise PreconditionFailedError; rows still expire. Values larger than `value_bytes_max`
        raise PayloadTooLargeError; 0 removes the table's limit, leaving only the cluster's. Raises NoTableError if the
        table does not exist.

        With `grow`, the table splits by itself when its shards get large or busy. A table with one shard
        loses that shard's guarantees at its first split: see `create_table`. Mirrors and namespaces cannot grow.

        With `leader_zone`, the table's leaders move to that zone in the background, and stay while it is healthy. An
        empty string clears the option. Raises PreconditionFailedError if no storage node is in the zone.

        `default_ttl_ms` is the TTL of the rows that are written without one from now on; 0 removes it. Existing rows
        keep their expiry times.
        """
        from flotta._async import table_admin

        name = name_of_table(self._calls, name)
        options = {"read_only": read_only, "value_bytes_max": value_bytes_max, "grow": grow, "leader_zone": leader_zone}
        done = await table_admin.set_options(self._calls, name, timeout_ms, default_ttl_ms=default_ttl_ms, **options)
        return table_admin.info_of(done.table)

    @observed("drop_table", on_named_table)
    async def drop_table(
        self, name: TableOrName, *, missing_ok: bool = False, timeout_ms: Duration = TABLE_TIMEOUT_MS
    ) -> None:
        """Delete a table and all its rows. Returns once the name can be reused; nodes delete the rows in the
        background. Raises NoTableError if the table does not exist, unless `missing_ok` is set."""
        from flotta._async import table_admin

        arguments.flag("missing_ok", missing_ok)
        try:
            await table_admin.drop(self._calls, name_of_table(self._calls, name), timeout_ms)
        except NoTableError:
            if not missing_ok:
                raise

    @observed("tables", on_cluster)
    async def tables(self, *, timeout_ms: Duration | None = None) -> list[TableInfo]:
        """List the tables that the client may read, sorted by name."""
        from flotta._async import table_admin

        return [table_admin.info_of(table) for table in await table_admin.listed(self._calls, timeout_ms)]


def _url_in(address: str) -> tuple[Url, str]:
    """The URL that was given, or without an address that of the environment; and the variable that it is from."""
    variable = URL_VARIABLE if isinstance(address, _Unnamed) and os.environ.get(URL_VARIABLE, "").strip() else ""
    if not variable and not is_url(address):
        return Url(), ""
    try:
        return client_url(os.environ[variable] if variable else address), variable
    except InvalidArgumentError as error:
        raise InvalidArgumentError(f"{variable}: {error}" if variable else str(error)) from None


def _addresses(first: str, more: Sequence[str], variable: str) -> tuple[tuple[str, ...], TlsFiles | None]:
    """The addresses to use, and the TLS files that a local cluster has written down for them."""
    named = named_in(os.environ, "gateway") if isinstance(first, _Unnamed) else Named(variable)
    texts = (named.addresses or first, *more)
    try:
        return tuple(address for text in texts for address in parse(text, GATEWAY_PORT)), named.tls
    except AddressError as error:
        raise InvalidArgumentError(f"{named.variable}: {error}" if named.variable else str(error)) from error
