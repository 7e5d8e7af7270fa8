"""Decides who may read `/metrics`, which names tables, queues and credentials.

The token is a setting rather than a credential, so that storage nodes can check it, and scrapes work without a quorum.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from typing import Final

REFUSAL: Final = "/metrics needs the header `Authorization: Bearer TOKEN`, with the cluster's metrics token"


def may_scrape(token: str | None, headers: Iterable[tuple[bytes, bytes]]) -> bool:
    """Whether a request with these ASGI headers has the metrics token. None: the process has none, and serves all."""
    if token is None:
        return True
    presented = next((value for name, value in headers if name.lower() == b"authorization"), b"")
    scheme, _, given = presented.partition(b" ")
    return scheme.lower() == b"bearer" and hmac.compare_digest(given.strip(), token.encode())
