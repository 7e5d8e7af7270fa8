"""Decides who may call which gRPC method, and checks the internal token. `credentials.py` checks the credentials of
users.

Invariants:
- `RULES` lists the methods that do not need the internal token. All other methods of these services need it. The
  methods of a gateway's face all have the rule of the face.
- A service without a rule prevents the server from starting.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Final

from flotta_cluster import cluster_ids

from flotta_runtime.security.credentials import PRESENTED, Credentials, authorization_of

TOKEN_HEADER = "x-kvdb-internal-token"
CHECKS_CREDENTIALS: Final = ("x-flotta-checks", "credentials")
"""Metadata of a process that checks its callers' credentials itself before it sends a request."""
BAD_TOKEN_TEXT = "Missing or invalid internal gRPC token"


class AllowedCaller(Enum):
    """Who may call a method."""

    ANYBODY = "anybody"
    HOLDER = "callers whose credential, or anonymous, has a permission"
    CLUSTER = "processes with the internal token"


AccessRules = Mapping[str, Mapping[str, AllowedCaller]]
"""Service → method → who may call it. Methods that are not named are for `CLUSTER`."""


def open_to_all(*methods: str) -> Mapping[str, AllowedCaller]:
    """Anybody may call these methods."""
    return dict.fromkeys(methods, AllowedCaller.ANYBODY)


class OpenService(dict[str, AllowedCaller]):
    """The rule of a service whose methods are all open to the same callers."""

    def __init__(self, callers: AllowedCaller = AllowedCaller.ANYBODY) -> None:
        super().__init__()
        self._callers = callers

    def get(self, method: str, default: object = None) -> AllowedCaller:
        return self._callers


RULES: Final[AccessRules] = {
    # KvDB's processes follow the map and send heartbeats without a token. In a closed cluster, the coordinators' open
    # methods check their callers themselves: see `CoordinatorMember.require_reader`.
    "kvdb.coordinator.Coordinator": open_to_all(
        "GetShardMap", "WatchShardMap", "ResolveShard", "GetNode", "ListNodes", "GetCoordinatorLeader", "Heartbeat"
    ),
    # Probes send no token, because the address may not be that of a node.
    "kvdb.kvstore.KVService": open_to_all("Ping"),
    "kvdb.raft.RaftService": {},
    "kvdb.replication.ReplicationService": {},
    "flotta.cluster.v1.Cluster": open_to_all("ListNotes"),
    "flotta.cluster.v1.Operator": {},
    "flotta.cluster.v1.Roster": {},
    "flotta.cluster.v1.RosterChanges": {},
    "flotta.cluster.v1.Machines": {},
    "flotta.cluster.v1.Upgrades": {},
    "flotta.cluster.v1.Gateways": open_to_all("List"),
    "flotta.figures.v1.Figures": {},
    "flotta.sizes.v1.Sizes": {},
    "flotta.tables.v1.Tables": {},
    "flotta.indexes.v1.Indexes": {},
    "flotta.access.v1.Access": {},
    "flotta.tables.v1.StagedTables": {},
    "flotta.tables.v1.Namespaces": {},
    "flotta.mirror.v1.Mirrors": {},
    "flotta.raft.v1.RaftTransport": {},
    "flotta.database.v1.Database": {},
    "flotta.storage.v1.Shards": {},
    "flotta.storage.v1.Backups": {},
    "flotta.selfcheck.v1.SelfCheck": {},
    # Probes and tools such as grpcurl.
    "grpc.health.v1.Health": open_to_all("Check", "List", "Watch"),
    "grpc.reflection.v1.ServerReflection": open_to_all("ServerReflectionInfo"),
    "grpc.reflection.v1alpha.ServerReflection": open_to_all("ServerReflectionInfo"),
}


CLUSTER_UNCHECKED: Final = (
    "/grpc.",
    "/flotta.raft.v1.RaftTransport/",
    "/flotta.cluster.v1.Cluster/NodeHello",
    "/flotta.cluster.v1.Cluster/CoordinatorStatus",
    "/kvdb.coordinator.Coordinator/GetCoordinatorLeader",
)
"""Prefixes of methods that answer processes of every cluster, because they report the cluster or compare clusters
themselves."""

OwnClusterId = Callable[[], tuple[str, str]]
"""Returns the name of the process and the id of its cluster, which is empty while it is in none."""


class Access:
    """The access control of a gRPC server.

    It decides by the rules, the internal tokens, and the cluster that the caller names. Several tokens are valid while
    the token is being changed. Empty tokens are refused, so no server runs without one.
    """

    __slots__ = ("_belongs", "_credentials", "_expected", "_rules")

    def __init__(
        self,
        *tokens: str,
        rules: AccessRules = RULES,
        credentials: Credentials | None = None,
        belongs: OwnClusterId | None = None,
    ) -> None:
        if not tokens or not all(token.strip() for token in tokens):
            raise ValueError("the internal token must not be empty")
        self._expected = tuple(token.encode("utf-8") for token in tokens)
        self._rules = rules
        self._credentials = credentials
        self._belongs = belongs

    def caller_of(self, method: str) -> AllowedCaller:
        """Who may call `method` ("/package.Service/Method"). Raises ValueError if its service has no rule."""
        _, service, name = method.split("/")
        rule = self._rules.get(service)
        if rule is None:
            raise ValueError(
                f"{method} has no rule about who may call it: "
                f"add {service} to flotta_runtime.security.method_access.RULES"
            )
        return rule.get(name, AllowedCaller.CLUSTER)

    def compares_clusters(self, method: str) -> bool:
        """Whether calls of `method` for another cluster are refused. Turn services take them all the same."""
        return self._belongs is not None and not method.startswith(CLUSTER_UNCHECKED)

    def misdirected(self, metadata: Iterable[tuple[str, str | bytes]] | None) -> str:
        """Why a call or link is meant for another cluster; empty if it is not."""
        return cluster_ids.wrong_cluster_reason(metadata, *self._belongs()) if self._belongs is not None else ""

    async def let_in(self, method: str, metadata: Iterable[tuple[str, str | bytes]] | None) -> None:
        """For methods that need a permission. Raises Unauthenticated or PermissionDenied for callers without any, and
        Unavailable for a token that cannot be checked now. Sets `PRESENTED` to what the caller showed. A process
        without `credentials` accepts all, and its methods check callers themselves."""
        presented = authorization_of(metadata)
        PRESENTED.set(presented)
        credentials = self._credentials
        if credentials is None:
            return
        (await credentials.soon(presented)).require_any(method.split("/")[1])

    def matches(self, presented: str | bytes | None) -> bool:
        """Whether this is a valid internal token. The time taken does not depend on its content."""
        given = presented.encode("utf-8") if isinstance(presented, str) else (presented or b"")
        matches = [hmac.compare_digest(given, token) for token in self._expected]  # all, in constant time
        return any(matches)

    def accepts(self, metadata: Iterable[tuple[str, str | bytes]] | None) -> bool:
        """Whether the metadata of a call has a valid internal token."""
        for name, value in metadata or ():
            if name == TOKEN_HEADER:
                return self.matches(value)
        return False


def token_metadata(token: str | None) -> tuple[tuple[str, str], ...]:
    return ((TOKEN_HEADER, token),) if token else ()
