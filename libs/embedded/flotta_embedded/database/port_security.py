"""Protects a node's port: its token, where it needs TLS, and who may call the program's own services."""

from __future__ import annotations

import os
import secrets
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flotta_runtime.config.addresses import split_address
from flotta_runtime.config.secret_settings import for_metadata
from flotta_runtime.config.texts import trimmed
from flotta_runtime.errors import StartupError
from flotta_runtime.rpc.server import GrpcService
from flotta_runtime.security.loopback import is_loopback
from flotta_runtime.security.method_access import RULES, AccessRules, OpenService
from flotta_runtime.security.secret_files import read_or_make
from flotta_runtime.tls.tls_files import TlsFiles

from flotta_embedded.errors import CannotStart

TOKEN_FILE: Final = "flotta/embedded-token"


@dataclass(frozen=True, slots=True)
class PortSecurity:
    """The arguments of a node that protect its traffic."""

    token: str
    has_tls: bool
    insecure: bool

    @classmethod
    def of(cls, token: str | None, tls: TlsFiles | None, insecure: bool) -> PortSecurity:
        """From the arguments as a program passes them. The token loses the line end that its file may have."""
        if not isinstance(token, str | None):
            raise TypeError(f"token is of type {type(token).__name__}; it must be a str")
        if not isinstance(tls, TlsFiles | None):
            raise TypeError(f"tls is of type {type(tls).__name__}; it must be a flotta.TlsFiles")
        # The certificate encrypts the port, and the CA encrypts the connections to other nodes.
        has_tls = tls is not None and tls.cert_file is not None and tls.ca_file is not None
        return cls(for_metadata(trimmed(token or ""), "token"), has_tls, insecure)

    def check(self, addresses: Iterable[str]) -> None:
        """ValueError if the node must not bind or call one of these addresses. Empty ones are ignored."""
        far = [address for address in addresses if address and not is_loopback(split_address(address)[0])]
        if far and not self.token:
            raise ValueError(f"token is missing: {far[0]} is beyond loopback, so all nodes need a shared secret")
        if far and not self.has_tls and self.insecure is not True:
            raise ValueError(
                f"{far[0]} is beyond loopback, where others could read the token and the data: "
                "pass `tls=flotta.TlsFiles(cert_file=…, key_file=…, ca_file=…)`, "
                "or `insecure=True` on a network that you trust"
            )

    def node_token(self, *, has_port: bool) -> str:
        """The given token, or else the one that this user's nodes on this machine share. CannotStart if its file is
        unusable."""
        if self.token or not has_port:
            return self.token or secrets.token_hex(16)
        try:
            path = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state", TOKEN_FILE)
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            return read_or_make(path)
        except (OSError, RuntimeError, StartupError) as error:  # RuntimeError: the user has no home directory
            raise CannotStart(f"this user's token file is unusable: {error}. Or pass `token` to all nodes") from error


def access_rules(services: Sequence[GrpcService], open_services: Collection[str]) -> AccessRules:
    """The rules of a port with these services of the program. ValueError if `open_services` names another one."""
    names = [name for _, _, name in services]
    if isinstance(open_services, str) or not set(open_services) <= set(names):
        raise ValueError(f"open_services is {open_services!r}; it must be a list of names from `services`: {names}")
    return {**RULES, **{name: OpenService() if name in open_services else {} for name in names}}
