"""Keeps tokens and keys from crossing the network unencrypted, unless the user has allowed that."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping

from flotta_runtime.security.loopback import is_loopback

from flotta.errors import InvalidArgumentError
from flotta.transport.targets import target_of

PLAINTEXT_VARIABLE = "FLOTTA_ALLOW_PLAINTEXT"
_TRUE = ("1", "true", "yes", "on", "t", "y")  # as the services read the same variable
URL_REMEDIES = "begin the URL with flottas://, or on a trusted network add ?allow_plaintext=true to it"
ARGUMENT_REMEDIES = f"pass tls=TlsFiles(ca_file=…), or on a trusted network set {PLAINTEXT_VARIABLE}=true"


class TrustedAddress(str):
    """The first address of a client whose caller has already decided that its token may be sent."""


def is_set(environ: Mapping[str, str], variable: str) -> bool:
    return environ.get(variable, "").strip().lower() in _TRUE


def hosts_of(addresses: Iterable[str]) -> list[str]:
    return [target_of(address).host for address in addresses]


def forbidden_host(hosts: Iterable[str], environ: Mapping[str, str] = os.environ) -> str | None:
    """The first of these hosts that must get no secret without TLS."""
    if is_set(environ, PLAINTEXT_VARIABLE):
        return None
    return next((host for host in hosts if not is_loopback(host)), None)


def require_loopback(secret: str, hosts: Iterable[str], remedies: str, environ: Mapping[str, str] = os.environ) -> None:
    """For a secret that would be sent without TLS. `secret` is its name, for the message."""
    if (remote := forbidden_host(hosts, environ)) is not None:
        raise InvalidArgumentError(f"{secret} would be sent to {remote} without TLS; {remedies}")
