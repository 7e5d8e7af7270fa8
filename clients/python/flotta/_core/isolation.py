"""The connection factory by which the pytest fixtures isolate a test. Child processes inherit it through variables."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache
from typing import Protocol, Self, TypeVar, cast

from flotta_cluster.requests.request_limits import REQUEST_ID_BYTES_MAX

from flotta._core import arguments, cluster_guard
from flotta._core.addresses import GATEWAY_PORT, parse
from flotta._core.gateway_access import GatewayAccess
from flotta._core.request_ids import TIMED
from flotta.models import Delete, Put
from flotta.urls import client_url, parse_url

URL_VARIABLE = "_FLOTTA_TEST_URL"
SALT_VARIABLE = "_FLOTTA_TEST_SALT"


class ClientConnections(Protocol):
    """Those of a blocking or an asyncio client."""

    addresses: str

    @property
    def is_implicit(self) -> bool: ...

    def redirect(self, url: str, make_access: Callable[[], GatewayAccess]) -> Self: ...


C = TypeVar("C", bound=ClientConnections)
T = TypeVar("T")


@dataclass(frozen=True)
class IsolatingFactory:
    url: str = ""  # the server for all clients that have no explicit address; empty outside a test
    salt: str = ""  # differs for each test that starts with an empty server

    @classmethod
    def from_environment(cls) -> Self:
        return cls(os.environ.get(URL_VARIABLE, ""), os.environ.get(SALT_VARIABLE, ""))

    def select(self, own: C) -> C:
        """The connections that a client uses in this test."""
        if self.url and own.is_implicit and own.addresses != addresses_in(self.url):
            return own.redirect(self.url, self._make_access)
        return own

    def connect(self, own: C) -> C:
        """Like `select`, before a call. Raises InvalidArgumentError if the test may not call that cluster."""
        selected = self.select(own)
        cluster_guard.check(selected.addresses.split(","))
        return selected

    def scope_request_id(self, own: ClientConnections, request_id: str) -> str:
        """An id that no earlier test has used: `default` cannot be dropped, so it remembers theirs. Invalid ids stay
        so."""
        if not self._is_emptied(own):
            return request_id
        data = arguments.text("request_id", request_id).encode()
        if not 0 < len(data) <= REQUEST_ID_BYTES_MAX or TIMED.match(request_id):
            return request_id
        return self.salt + hashlib.sha256(data).hexdigest()

    def scope_operation(self, own: ClientConnections, operation: T) -> T:
        if isinstance(operation, Put | Delete) and self._is_emptied(own):
            return cast("T", replace(operation, request_id=self.scope_request_id(own, operation.request_id)))
        return operation

    def _is_emptied(self, own: ClientConnections) -> bool:
        """Whether the client's requests go to a server that a fixture has emptied."""
        return bool(self.salt) and (own.is_implicit or own.addresses == addresses_in(self.url))

    def _make_access(self) -> GatewayAccess:
        server = client_url(self.url)
        addresses = addresses_in(self.url).split(",")
        return GatewayAccess(addresses, arguments.tls_of(server.tls), arguments.token_of(server.token))


@cache
def addresses_in(server_url: str) -> str:
    return ",".join(parse(parse_url(server_url).hosts, GATEWAY_PORT))
