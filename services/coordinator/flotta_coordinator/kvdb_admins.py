"""Decides who may make the changes that KvDB's administrators ask of a coordinator, besides the cluster's processes.

- A credential with `admin` on the cluster may make them all, as it could through the admin API.
- KvDB's development identity is a header that anyone can send. It allows only the two calls of KvDB's bootstrap script,
  and only where any caller may drop every table anyway.
"""

from __future__ import annotations

from typing import Final

from flotta_cluster.errors import PermissionDenied, Unauthenticated
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right
from flotta_runtime.security.credentials import Metadata
from flotta_runtime.security.method_access import RULES, AccessRules, open_to_all

from flotta_coordinator.core.credentials import Credential
from flotta_coordinator.core.state import ClusterState

_SERVICE: Final = "kvdb.coordinator.Coordinator"
_BOOTSTRAP_METHODS: Final = ("RegisterNode", "InitShards")
_METHODS: Final = (*_BOOTSTRAP_METHODS, "SetNodeStatus", "SetShardReplicas", "SetShardLeader")
_DEVELOPMENT_HEADER: Final = "x-kvdb-development-identity"

ADMIN_PATHS: Final = frozenset(f"/{_SERVICE}/{method}" for method in _METHODS)
COORDINATOR_RULES: Final[AccessRules] = {**RULES, _SERVICE: {**RULES[_SERVICE], **open_to_all(*_METHODS)}}
"""The server lets all calls of `ADMIN_PATHS` through, because `at_leader` checks them."""


def claims_bootstrap(path: str, metadata: Metadata | None) -> bool:
    """Whether this is a call of the bootstrap script, with the development identity of an administrator."""
    is_claimed = any(name == _DEVELOPMENT_HEADER and value[:6] == "admin/" for name, value in metadata or ())
    return is_claimed and path.rpartition("/")[2] in _BOOTSTRAP_METHODS


def is_open(state: ClusterState) -> bool:
    """Whether `anonymous` has `admin` on every table."""
    anonymous = state.credentials.get(ANONYMOUS)
    if anonymous is None:
        return True
    return all(anonymous.permission_on(scope) == Right.ADMIN for scope in (ALL_TABLES, *state.tables))


def author_of_admin(holder: Credential | None) -> str:
    """The caller's name for the log of decisions. Raises an error unless it has `admin` on the cluster."""
    if holder is None:
        raise Unauthenticated("this needs the token or certificate of a credential that has admin on the cluster")
    if holder.permission_on(CLUSTER) < Right.ADMIN:
        raise PermissionDenied(f"credential {holder.name} lacks admin on the cluster")
    return f"credential {holder.name}"
