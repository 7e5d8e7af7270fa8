"""The bearer tokens of Armada's clients: one to create, delete and list tables, the other to back up and restore them.
An empty token admits all callers, until the cluster has credentials. Neither token protects reads and writes of keys:
only credentials do.

Once the cluster has credentials, each of the two tokens is one of them, and valid for the methods of its service and of
those in `SHOWN_TO_ALL`. Any other credential with the necessary permission is accepted as well.
"""

from __future__ import annotations

import hmac
from typing import Any, Final

from flotta_cluster.errors import Unauthenticated
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_runtime.security.client_certificates import is_certificate
from flotta_runtime.security.credentials import KnownCredential, authorization_of
from pydantic import SecretStr

from flotta_gateway.dispatch.permissions import Permissions
from flotta_gateway.settings import GatewaySettings

SERVICES: Final = {
    "regatta_tables_token": "regatta.v1.Tables",
    "regatta_maintenance_token": "maintenance.v1.Maintenance",
}
SHOWN_TO_ALL: Final = ("regatta.v1.Cluster", "regatta.v1.Metrics")
"""Armada's command line sends its token with each request, also to these services."""


def holders(settings: GatewaySettings) -> dict[str, KnownCredential]:
    """The permissions that the two tokens give once the cluster has credentials."""
    by_token: dict[str, KnownCredential] = {}
    permissions = {ALL_TABLES: Right.ADMIN, CLUSTER: Right.READ}
    for name, service in SERVICES.items():
        token = getattr(settings, name)
        if token is not None and (text := token.get_secret_value()):
            both = by_token[text].services or () if text in by_token else ()
            by_token[text] = KnownCredential(name, permissions, services=frozenset((service, *both, *SHOWN_TO_ALL)))
    return by_token


def check_token(context: Any, setting: SecretStr | None, permissions: Permissions) -> None:
    """Raise Unauthenticated for a wrong token. Call this before looking at the request."""
    expected = setting.get_secret_value() if setting is not None else ""
    if not expected or (
        permissions.are_enforced and permissions.caller().name != ANONYMOUS and not permissions.sends_gateway_token()
    ):
        return  # the permissions of a credential are checked later
    text = authorization_of(context.invocation_metadata()) or ""
    scheme, space, token = text.partition(" ")
    if text and not space and not is_certificate(text):
        raise Unauthenticated("Bad authorization string")
    if scheme.lower() != "bearer":
        raise Unauthenticated("Request unauthenticated with bearer")
    if not hmac.compare_digest(token.encode(), expected.encode()):
        raise Unauthenticated("Invalid token")
