"""The client: its connections, and the management of tables. Requests about keys are in `tables`.

By default each put, delete and transaction carries a request id, so it is never done twice, however often it is sent;
`flotta._core.retries` has the rules. With `idempotent_writes=False`, a write has an id only if the caller passes one.
A write without an id is never sent again once it may have been done.

Invariant: a call waits for the cluster no longer than its timeout, which applies to each page of a scan or count.
`next` of a watch has a rule of its own.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from flotta_runtime.tls.process_tls import TlsFiles

from flotta._async.calls import AsyncCalls
from flotta._async.connections import AsyncConnections
from flotta._async.gateways import AsyncGateways
from flotta._async.tables import AsyncTable
from flotta._core import arguments
from flotta._core.addresses import COORDINATOR_PORT, GATEWAY_PORT, AddressError, parse
from flotta._core.arguments import Token, secret, tls_of, token_of
from flotta._core.request_ids import WriteIds
from flotta.errors import InvalidArgumentError
from flotta.local_cluster import Named, named_in
from flotta.models import Duration, TableInfo
from flotta.urls import URL_VARIABLE, Url, client_url, is_url
from flotta.values import Codec, values_of

if TYPE_CHECKING:
    from flotta._async.client_locks import AsyncClientLocks, AsyncLockBlock


class _Unnamed(str):
    """A default address, which the environment may replace."""


class _NoGateway(str):
    """The address in a smart client, which shows no token of a credential."""


class _Unset(int):
    """A default timeout, which a URL may replace."""


T = TypeVar("T")
_TIMEOUT_MS = _Unset(5_000)
_GATEWAY = _Unnamed("localhost:7000")
_COORDINATOR = _Unnamed("localhost:9001")
TABLE_TIMEOUT_MS = 30_000  # the shards of a new table have to elect their leaders first


class AsyncClient(AsyncTable[bytes]):
    """A connection to a cluster through its gateways. `smart` makes one that needs no gateway.

    Use it as `async with AsyncClient("host:7000") as client`.

    An address is `host` or `host:port`. With several addresses, the client talks to one gateway, and fails over to the
    next when that one does not answer. The first may also be a URL, over which other arguments win:
    `flottas://TOKEN@a:7000,b:7000?ca=ca.pem&timeout_ms=500`. Without an address, the client uses the first that is set
    of FLOTTA_URL, FLOTTA_GATEWAY, and the cluster that `flotta dev` runs in the directory FLOTTA_DATA; otherwise
    localhost:7000.

    `timeout_ms` is the longest time of a call that has no timeout of its own.

    `idempotent_writes`: writes carry an id by which the cluster recognises them. So a write whose answer was lost can
    be sent again, and is done once. With False, such a write raises OutcomeUnknownError, unless it has a `request_id`
    of yours.

    `tls` makes the client speak TLS: `TlsFiles(ca_file=…)`, with `cert_file` and `key_file` if the gateways require a
    certificate. When the files are replaced, new connections use the new ones.

    `token` is the token of a credential, or a function that returns it, for tokens that expire. Without it, the client
    uses FLOTTA_TOKEN, or the file that FLOTTA_TOKEN_FILE names. Calls that the credential does not allow raise
    PermissionDeniedError.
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
        gateways, found = _addresses(url.hosts or address, more, "gateway", GATEWAY_PORT, variable)
        found, token = url.tls or found, url.token if token is None else token
        timeout_ms = url.timeout_ms or timeout_ms if isinstance(timeout_ms, _Unset) else timeout_ms
        files = tls_of(found if tls is None else tls)
        shown = token_of("" if isinstance(address, _NoGateway) else token)
        ids = WriteIds() if idempotent_writes else None
        connections = AsyncConnections(partial(AsyncGateways, gateways, files, shown), gateways)
        super().__init__(AsyncCalls(connections, timeout_ms, ids))

    @classmethod
    def smart(
        cls,
        coordinator: str = _COORDINATOR,
        *more: str,
        internal_token: str,
        timeout_ms: Duration = 5_000,
        idempotent_writes: bool = True,
        tls: TlsFiles | None = None,
    ) -> Self:
        """A client that needs no gateway. It follows the shard map of the coordinators, and sends each request to the
        leader of its shard, or an EVENTUAL read to any replica.

        It is a part of the cluster: it must reach all nodes, and know the internal token. It has `get`, `put`,
        `delete`, `batch` and `session`, also for each `table`. All other requests need a gateway, also those that
        manage tables. Without an address it uses FLOTTA_COORDINATORS, the cluster in FLOTTA_DATA, or localhost:9001.
        """
        from flotta._async.leaders import AsyncLeaders  # most programs have a gateway

        made = cls(_NoGateway("localhost"))
        coordinators, found = _addresses(coordinator, more, "coordinators", COORDINATOR_PORT)
        token, files = secret("internal_token", internal_token), tls_of(found if tls is None else tls)
        connections = AsyncConnections(partial(AsyncLeaders, coordinators, token, files), coordinators)
        made._calls = AsyncCalls(connections, timeout_ms, WriteIds() if idempotent_writes else None)
        return made

    async def __aenter__(self) -> Self:
        self._calls.connections.reopen()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections of this event loop or process. Calls that wait on them fail, and later calls raise
        UnavailableError until the client is entered again. Other event loops or processes keep their connections.
        Locks that this event loop or process holds are released first."""
        if self._locks is not None:
            await self._locks._release_all()
        await self._calls.connections.close()

    async def ping(self) -> bool:
        """Return True once a gateway says that it serves; for a smart client, once there is a shard map.
        UnavailableError if none is reached or serves, or OutcomeUnknownError if one does not answer in time."""
        await self._calls.cluster.ping(self._calls.attempts(None))
        return True

    def __repr__(self) -> str:
        return f"<{type(self).__name__} at {self._calls.connections.addresses}>"

    @overload
    def table(self, name: str) -> AsyncTable[bytes]: ...

    @overload
    def table(self, name: str, values: type[T]) -> AsyncTable[T]: ...

    @overload
    def table(self, name: str, values: Codec[T]) -> AsyncTable[T]: ...

    @overload
    def table(self, name: str, values: Any) -> AsyncTable[Any]: ...

    def table(self, name: str, values: Any = bytes) -> AsyncTable[Any]:
        """The table called `name`, with the same calls for its keys. Nothing is sent yet. If there is no such table,
        those calls raise NoTableError.

        `values` is the type of its values, or a `Codec`. `str` is stored as UTF-8, and all other types as
        JSON: dataclasses, pydantic models, `int`, `dict`, `list[Order]`. A stored value that does not fit raises
        DecodeError.
        """
        return AsyncTable(self._calls.of_table(arguments.table(name), values_of(values)))

    def lock(
        self,
        name: str,
        *,
        timeout_ms: Duration | None = None,
        ttl_ms: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLockBlock:
        """Hold a lock for a block: `async with client.lock("nightly-report") as held`.

        LockTimeoutError if it is not available within `timeout_ms`; None waits without a limit, 0 not at all. The lock
        is renewed during the block. If the program stops renewing it, others get it after 10 s, or after `ttl_ms` if
        that is less. `on_lost` is called once, without arguments, if the client finds that others may have the lock.
        The end of the block raises LockLostError if the lock was lost. Locks are not reentrant.
        """
        from flotta._async.client_locks import AsyncClientLocks  # most programs take no locks

        locks = self._locks or vars(self).setdefault("_locks", AsyncClientLocks(self._calls))  # threads may race here
        return locks.block(name, timeout_ms, ttl_ms, on_lost)

    async def create_table(
        self,
        name: str,
        *,
        shards: int = 1,
        replicas: int | None = None,
        tags: bool = False,
        exist_ok: bool = False,
        timeout_ms: Duration = TABLE_TIMEOUT_MS,
    ) -> TableInfo:
        """Create a table, and return once it can be used. AlreadyExistsError if there is one with that name.

        `replicas` is the number of copies of each shard. None: the setting of the coordinators, by default 3, and 1
        under `flotta dev`. With fewer nodes there are fewer copies until nodes are added; `replicas_now` of the answer
        tells how many.

        `tags`: the part of a key between the first `{` and the next `}` decides its shard. Example: `{ann}:name` and
        `{ann}:age` are always in the same shard, so one transaction can change both. This cannot be changed later.

        `exist_ok`: return the table if it exists, which needs only the permission to read it. Its shards and
        replicas may differ from those given; if it lacks the `tags` that are asked for, AlreadyExistsError.
        """
        from flotta._async import table_admin  # most programs manage no tables

        if arguments.flag("exist_ok", exist_ok):
            return await table_admin.ensure(self._calls, name, shards, replicas, tags, timeout_ms)
        made = await table_admin.create(self._calls, name, shards, replicas, tags, timeout_ms)
        return table_admin.info_of(made.table)

    async def set_table_options(
        self,
        name: str,
        *,
        read_only: bool | None = None,
        value_bytes_max: int | None = None,
        timeout_ms: Duration = TABLE_TIMEOUT_MS,
    ) -> TableInfo:
        """Change options of a table, and return once every live node enforces them. Options that are None stay as they
        are.

        `read_only`: writes raise PreconditionFailedError; rows still expire. `value_bytes_max`: larger values raise
        PayloadTooLargeError; 0 removes the limit of the table, and that of the cluster remains. NoTableError if there
        is no such table.
        """
        from flotta._async import table_admin

        done = await table_admin.set_options(self._calls, name, read_only, value_bytes_max, timeout_ms)
        return table_admin.info_of(done.table)

    async def drop_table(self, name: str, *, timeout_ms: Duration = TABLE_TIMEOUT_MS) -> None:
        """Delete a table with all its rows. Returns once its name is free; nodes delete the rows afterwards.
        NoTableError if there is no such table."""
        from flotta._async import table_admin

        await table_admin.drop(self._calls, name, timeout_ms)

    async def tables(self, *, timeout_ms: Duration | None = None) -> list[TableInfo]:
        """The tables that the client may read, ordered by name."""
        from flotta._async import table_admin

        return [table_admin.info_of(one) for one in await table_admin.listed(self._calls, timeout_ms)]


def _url_in(address: str) -> tuple[Url, str]:
    """The URL that was given, or without an address that of the environment; and the variable that it is from."""
    variable = URL_VARIABLE if isinstance(address, _Unnamed) and os.environ.get(URL_VARIABLE, "").strip() else ""
    if not variable and not is_url(address):
        return Url(), ""
    try:
        return client_url(os.environ[variable] if variable else address), variable
    except InvalidArgumentError as error:
        raise InvalidArgumentError(f"{variable}: {error}" if variable else str(error)) from None


def _addresses(
    first: str, more: Sequence[str], kind: str, port: int, variable: str = ""
) -> tuple[tuple[str, ...], TlsFiles | None]:
    """The addresses to use, and the TLS files that a local cluster has written down for them."""
    named = named_in(os.environ, kind) if isinstance(first, _Unnamed) else Named(variable)
    try:
        return tuple(address for one in (named.addresses or first, *more) for address in parse(one, port)), named.tls
    except AddressError as error:
        raise InvalidArgumentError(f"{named.variable}: {error}" if named.variable else str(error)) from error
