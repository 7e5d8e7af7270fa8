"""How a gateway identifies lock holders, and what it reveals about them."""

from __future__ import annotations

from typing import Any

import pytest
from flotta_gateway.faces.primatomic.lock_clients import SESSION, LockClients, public_name

DIGITS = "0123456789abcdef"


class Call:
    """A call from a client's address, over a transport that cannot distinguish connections."""

    def __init__(self, session: str = "") -> None:
        self._session = session

    def invocation_metadata(self) -> list[tuple[str, Any]]:
        return [(SESSION, self._session)] if self._session else []

    def peer(self) -> str:
        return "ipv4:10.0.0.7:4711"


def test_public_address_cannot_be_used_as_a_session() -> None:
    clients = LockClients(need_session=False)
    found = clients.client_of(Call(), "billing").session
    assert found == clients.client_of(Call(), "billing").session
    assert public_name(found) == "billing at ipv4:10.0.0.7:4711"
    assert clients.client_of(Call("/ipv4:10.0.0.7:4711"), "billing").session != found


@pytest.mark.parametrize(
    ("session", "shown"),
    [
        (f"oidc:ann:{DIGITS}/web-3:4711", "oidc:ann at web-3:4711"),
        (f"oidc:ann:{DIGITS}", "oidc:ann"),
        ("billing:worker:8812:secret", "billing"),
    ],
)
def test_public_name_handles_colons_in_credentials_and_sessions(session: str, shown: str) -> None:
    assert public_name(session) == shown
