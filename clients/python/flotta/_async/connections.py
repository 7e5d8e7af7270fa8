"""The connections of a client, kept apart for each event loop (AsyncClient) or process (Client).

An event loop or process is the *owner* of the connections that were made in it. Only the owner uses or closes them.
Those of a closed event loop are discarded when another one opens its own. A pickled client has no connections.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Self, TypeAlias, TypeVar

from flotta_runtime.tls.process_tls import Tls

from flotta._async.channels import CLOSED
from flotta._async.gateways import AsyncGateways
from flotta._async.primitives import current_owner, is_gone, run_all
from flotta._core.arguments import Token
from flotta._core.expiry import NEVER, TABLE_DEFAULT
from flotta._core.fixtures import connection_factory
from flotta._core.gateway_access import AddressPair, GatewayAccess
from flotta.errors import UnavailableError

Cluster: TypeAlias = AsyncGateways
T = TypeVar("T")
_COPIES_MAX = 2
_copies: dict[bytes, tuple[Callable[[], object], dict[object, Cluster]]] = {}  # the newest, by identity


class AsyncConnections:
    """A client's connections: one set for each event loop or process that uses it.

    `make` makes the connections for an owner that has none yet. `is_implicit`: the program gave no address, so a
    `connection_factory` may redirect the client.
    """

    _access: tuple[Sequence[str], Tls | None, Token] = ((), None, "")
    omitted_expiry = TABLE_DEFAULT  # of a write that names none
    is_of_adapter = False  # then its calls are not the program's, which has no way to make them through a transaction

    def __init__(self, make: Callable[[], Cluster], addresses: Sequence[str] = (), is_implicit: bool = False) -> None:
        self._is_implicit = is_implicit
        self._redirects: dict[str, Self] = {}  # by URL
        self._make = make
        self.addresses = ",".join(addresses)  # to show them
        self._identity = os.urandom(16)  # shared by its copies
        self._by_owner: dict[object, Cluster] = {}
        self.is_same_cluster: dict[AddressPair, bool] = {}  # what the gateways of two clients have answered
        self._closed = False
        self.on_close: list[Callable[[], object]] = []

    @classmethod
    def to_gateways(cls, access: GatewayAccess, is_implicit: bool = False) -> Self:
        make = partial(AsyncGateways, access.addresses, access.tls, access.token)
        connections = cls(make, access.addresses, is_implicit)
        connections._access = (access.addresses, access.tls, access.token)
        return connections

    @property
    def is_implicit(self) -> bool:
        return self._is_implicit

    def serve_adapter(self, is_refused_in_transactions: bool) -> None:
        """Make these a framework adapter's connections. A framework that sets no timeout means "never"."""
        self.is_of_adapter = not is_refused_in_transactions
        self.omitted_expiry = NEVER

    def gateway_access(self) -> GatewayAccess:
        return GatewayAccess(*self._select()._access)

    def server_address(self) -> str:
        """The gateway that the current owner uses. It makes no connections."""
        selected = self._select()
        first, _, others = selected.addresses.partition(",")
        if others and (cluster := selected._by_owner.get(current_owner())) is not None:
            return cluster.address
        return first

    def is_closed(self) -> bool:
        """Whether the client is closed, and no owner is left with connections."""
        return self._closed and all(map(is_gone, self._select()._by_owner.copy()))

    def _select(self) -> Self:
        factory = connection_factory.installed
        return self if factory is None else factory.select(self)

    def __getstate__(self) -> dict[str, object]:
        return {**self.__dict__, "_by_owner": {}, "_redirects": {}, "on_close": [], "is_same_cluster": {}}

    def __setstate__(self, state: dict[str, object]) -> None:
        """A process pool unpickles the client for each task, so a copy inherits the connections of a dead twin."""
        self.__dict__.update(state)
        twin, by_owner = _copies.pop(self._identity, (None, {}))
        if twin is not None and twin() is None:
            self._by_owner = by_owner
        _copies[self._identity] = (weakref.ref(self), self._by_owner)
        for oldest in list(_copies)[:-_COPIES_MAX]:
            _copies.pop(oldest, None)

    def here(self) -> Cluster:
        """The connections of the current owner, made if it has none. After `close` none are made: UnavailableError."""
        factory = connection_factory.installed
        if factory is not None and (selected := factory.connect(self)) is not self:
            return selected.here()
        owner = current_owner()
        cluster = self._by_owner.get(owner)
        if cluster is None:
            if self._closed:
                raise UnavailableError(CLOSED)
            for other in [other for other in self._by_owner.copy() if is_gone(other)]:
                if (abandoned := self._by_owner.pop(other, None)) is not None:
                    abandoned.close_sockets()  # a closed loop is in a reference cycle, which may be collected late
            cluster = self._by_owner.setdefault(owner, self._make())
        return cluster

    def redirect(self, url: str, make_access: Callable[[], GatewayAccess]) -> Self:
        """Connections to another server, which are closed together with these."""
        if url not in self._redirects:
            self._redirects.setdefault(url, self.to_gateways(make_access()))
        self._redirects[url]._closed = self._closed
        return self._redirects[url]

    def scope_request_id(self, request_id: str) -> str:
        """The id to send for one that the program has chosen."""
        factory = connection_factory.installed
        return request_id if factory is None else factory.scope_request_id(self, request_id)

    def scope_operations(self, operations: Sequence[T]) -> Sequence[T]:
        """The operations, with `scope_request_id` applied to each write."""
        factory = connection_factory.installed
        return operations if factory is None else [factory.scope_operation(self, item) for item in operations]

    def reopen(self) -> None:
        """Let a closed client be entered again."""
        self._closed = False

    async def close(self) -> None:
        """Close the connections of the current owner, and make no new ones. Other owners keep using theirs."""
        self._closed = True
        while self.on_close:
            self.on_close.pop()()
        for redirect in list(self._redirects.values()):
            await redirect.close()
        if (cluster := self._by_owner.get(current_owner())) is not None:
            try:
                await run_all([consumer.close for consumer in list(cluster.job_queues.consumers.values())])
            finally:
                self._by_owner.pop(current_owner(), None)
                await cluster.close()
