"""What is needed to connect as a client does."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from flotta_runtime.tls.process_tls import Tls

from flotta._core.arguments import Token


@dataclass(frozen=True, repr=False)  # a repr would show the token
class GatewayAccess:
    addresses: Sequence[str]
    tls: Tls | None
    token: Token
