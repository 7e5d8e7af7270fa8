"""Decides who may read `/metrics`, which names tables, queues and credentials.

The token is a setting rather than a credential, so that storage nodes can check it, and scrapes work without a quorum.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

_WRONG_TOKEN: Final = "/metrics needs the header `Authorization: Bearer TOKEN`, with the cluster's metrics token"
_NO_TOKEN: Final = (
    "other hosts can reach /metrics, and this service has no token for it: set metrics_token_file, and send that "
    "token as `Authorization: Bearer TOKEN`, or set allow_anonymous to let everyone read the metrics"
)


@dataclass(frozen=True, slots=True)
class MetricsAccess:
    """With a `token`, a scrape must present it. Without one, all scrapes are served if `is_open`, and else none."""

    token: str | None = field(default=None, repr=False)
    is_open: bool = False

    def refusal(self, headers: Iterable[tuple[bytes, bytes]]) -> str:
        """Why a request with these ASGI headers is refused; empty if it is not."""
        if self.token is None:
            return "" if self.is_open else _NO_TOKEN
        presented = next((value for name, value in headers if name.lower() == b"authorization"), b"")
        scheme, _, given = presented.partition(b" ")
        is_valid = scheme.lower() == b"bearer" and hmac.compare_digest(given.strip(), self.token.encode())
        return "" if is_valid else _WRONG_TOKEN


OPEN_METRICS: Final = MetricsAccess(is_open=True)
