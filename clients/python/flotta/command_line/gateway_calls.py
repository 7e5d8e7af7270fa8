"""Lets commands send their own messages to gateways."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from flotta._core.arguments import tls_of, token_of
from flotta._core.request_ids import WriteIds
from flotta._sync.calls import Calls
from flotta._sync.connections import Connections
from flotta._sync.gateways import Gateways
from flotta.command_line.support import duration_ms, explained, find, gateway_hint


@contextmanager
def gateway_calls(
    gateway: str | None, timeout: str, unknown_hint: str, condition_hint: str, ids: WriteIds | None = None
) -> Iterator[Calls]:
    """Errors end the command with an explanation. `ids` makes writes exactly-once."""
    where = find(gateway=gateway)
    timeout_ms = duration_ms(timeout, "--timeout")
    with explained(gateway_hint(where), unknown_hint, condition_hint):
        tls = tls_of(where.tls)
        token = token_of(where.token)
        calls = Calls(Connections(lambda: Gateways(where.gateway, tls, token), where.gateway), timeout_ms, ids)
        try:
            yield calls
        finally:
            calls.connections.close()
