"""Commands about credentials and sessions of the console."""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core.commands import ClusterCommand
from flotta_coordinator.core.state import SignOuts


@dataclass(frozen=True, slots=True)
class CreateCredential(ClusterCommand):
    """Create a credential. `by` names the operator, here and below."""

    name: str
    digest: str  # the token's digest; empty: there is no token
    by: str


@dataclass(frozen=True, slots=True)
class DropCredential(ClusterCommand):
    """Drop a credential, with its tokens and grants."""

    name: str
    by: str


@dataclass(frozen=True, slots=True)
class RotateCredential(ClusterCommand):
    """Add a token; the earlier ones stay valid for `keep_ms`."""

    name: str
    digest: str
    keep_ms: int
    by: str


@dataclass(frozen=True, slots=True)
class BindCertificate(ClusterCommand):
    """Give the credential to clients whose certificates have this identity."""

    name: str
    identity: str
    by: str


@dataclass(frozen=True, slots=True)
class UnbindCertificate(ClusterCommand):
    """Undo a `BindCertificate`."""

    name: str
    identity: str
    by: str


@dataclass(frozen=True, slots=True)
class SetGrant(ClusterCommand):
    """Set one permission of a credential. The fields are those of `credentials.Grant`."""

    name: str
    scope: str
    right: int
    rate: int
    bytes: int
    keys: int
    by: str


@dataclass(frozen=True, slots=True)
class SetSignOuts(ClusterCommand):
    """Replace the record of console sessions that have ended."""

    sign_outs: SignOuts
