"""A client's connection settings, for opening another client like it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from flotta_runtime.tls.process_tls import Tls

from flotta._core.arguments import Token

AddressPair = tuple[frozenset[str], frozenset[str]]
"""The gateways of two clients."""


@dataclass(frozen=True, repr=False)  # a repr would show the token
class GatewayAccess:
    """The addresses, TLS settings and token with which a client connects to its gateways."""

    addresses: Sequence[str]
    tls: Tls | None
    token: Token
