"""Decides which callers without the internal token may read the shard map and the status notes.

These name tables, queues, credentials and clients, so they need `read` on the cluster. The decision needs no quorum.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.errors import PermissionDenied, ServiceError, Unauthenticated
from flotta_cluster.features import Feature
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right

from flotta_coordinator.core.credentials import Credential
from flotta_coordinator.core.state import ClusterState
from flotta_coordinator.core.upgrades.upgrade_transitions import level_in_use

_NEEDED: Final = "the shard map and the status need a token that has read on the cluster, or the internal token"


def is_public(state: ClusterState) -> bool:
    """The implicit permission of `anonymous` on the cluster counts only while it may read all tables. Admin services
    and smart clients of 0.10.0 send no token."""
    anonymous = state.credentials.get(ANONYMOUS)
    if anonymous is None or level_in_use(state) < Feature.PRIVATE_MAP.level:
        return True
    implicit = min(anonymous.permission_on(CLUSTER), anonymous.permission_on(ALL_TABLES))
    return max(anonymous.granted_on(CLUSTER), implicit) >= Right.READ


def holder_of(state: ClusterState, digest: str | None, identity: str, now_ms: int) -> Credential | None:
    """The credential of the token with this digest or, without a token, of the certificate with this identity."""
    credentials = state.credentials.values()
    if digest is not None:
        return next((known for known in credentials if known.has_token(digest, now_ms)), None)
    return next((known for known in credentials if identity in known.certificates), None) if identity else None


def refusal_of(state: ClusterState, digest: str | None, now_ms: int, identity: str = "") -> ServiceError | None:
    """The error for a caller with these arguments of `holder_of`; None if it may read."""
    if is_public(state):
        return None
    holder = holder_of(state, digest, identity, now_ms)
    if holder is None and digest is None:
        return Unauthenticated(_NEEDED)
    if holder is None:
        return Unauthenticated(f"the token is unknown, has expired, or is a signed one; {_NEEDED}")
    if holder.permission_on(CLUSTER) < Right.READ:
        return PermissionDenied(f"credential {holder.name} lacks read on the cluster")
    return None
