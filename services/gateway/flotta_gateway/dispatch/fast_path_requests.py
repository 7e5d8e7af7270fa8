"""Keeps the router of the native transport up to date, which answers most simple requests there without Python. Simple
requests are gets, puts and deletes of single keys, batches of these, pages of scans, transactions in one shard,
and simple transactions across shards.

At each change of the map, the router gets the new routes of the tables that clients may name. `storage_link.py`
notifies it which links are up. Of a shard's replicas it gets only the nearest; if it has no link to them, Python
takes the read and tries the others. It gets no leader for a shard without a quorum, so that Python parks its requests.

While credentials are enforced, the router caches a permission when a request was allowed here. It clears the cache when
this gateway learns of changed credentials, for example of a revoked token. It also drops each permission after a
second, or when its token expires. The next request is then checked here again. With a permission, the router gets the
quota of its credential, and charges it. It leaves to Python each request that the quota refuses.
"""

from __future__ import annotations

from collections.abc import Callable

from flotta_cluster.hashing import DEFAULT_TABLE, has_tags, table_of
from flotta_cluster.permissions import Right
from flotta_cluster.shard_map import Route, ShardMap, TableRoutes
from flotta_native import FastPathRouter
from flotta_proto.kvdb.coordinator_pb2 import DEAD, SUSPECT
from flotta_runtime.monitoring.metrics import LATENCY_BUCKETS_S
from flotta_runtime.security.credentials import KnownCredential

from flotta_gateway.core.routing import nearest_replicas, shards_without_quorum
from flotta_gateway.core.shared_commits import has_unique_index
from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.dispatch.permissions import Permissions, permission_of
from flotta_gateway.settings import GatewaySettings

_Indexes = dict[str, tuple[int, bytes]]


def open_router(settings: GatewaySettings) -> FastPathRouter:
    return FastPathRouter(
        calls_max=settings.requests_max,
        bytes_max=settings.request_bytes_max,
        link_calls_max=settings.node_operations_max,
        link_bytes_max=settings.node_bytes_max,
        value_bytes_max=settings.value_bytes_max,
        items_max=settings.batch_items_max,
        batch_bytes_max=settings.batch_bytes_max,
        attempt_ms=settings.attempt_ms,
        default_ms=settings.deadline_default_ms,
        longest_ms=settings.deadline_max_ms,
        time_bounds_s=LATENCY_BUCKETS_S,
        has_spans=settings.otlp_endpoint is not None,
        tenant_rate=settings.tenant_rate_max,
        principal_rate=settings.principal_rate_max,
    )


class FastPathRequests:
    """Keeps the native router, which answers simple requests without Python, supplied with the map and permissions."""

    def __init__(self, router: FastPathRouter, permissions: Permissions) -> None:
        self.router = router
        self._permissions = permissions
        # What the router has, by table.
        self._routes: dict[str, tuple[tuple[Route | None, ...], str | None, frozenset[str], _Indexes, bool]] = {}
        self._nodes_down: set[str] = set()
        self._without_quorum: set[str] = set()
        self.now_us: Callable[[], int | None] = lambda: None  # the simulator's time; None: the router's own clock

    def map_changed(self, shard_map: ShardMap, local_nodes: frozenset[str] = frozenset()) -> None:
        tables: dict[str, TableRoutes] = {DEFAULT_TABLE: shard_map}
        # Names with a slash belong to namespaces and unfinished restores. Clients cannot use them.
        tables.update((name, table) for name, table in shard_map.others.items() if "/" not in name)
        for name in self._routes.keys() - tables.keys():
            del self._routes[name]
            self.router.drop_table(name)
        self._mark_suspects(shard_map)
        without_quorum = shards_without_quorum(shard_map)
        changed_tables = set(map(table_of, without_quorum ^ self._without_quorum))
        self._without_quorum = without_quorum
        self.router.set_map_version(shard_map.version)
        for name, table in tables.items():
            newest = (table.routes, _writable_id(table), local_nodes, _indexes(table), has_unique_index(table))
            if self._routes.get(name) != newest or table.table_id in changed_tables:
                self._routes[name] = newest
                self._set_routes(name, table, shard_map, local_nodes)
        self.permissions_changed()  # the map says, too, whether anonymous clients may write a table

    def permissions_changed(self) -> None:
        """Clear the router's cached permissions, and set whether access is unrestricted."""
        self.router.allow_all(self._permissions.is_open)

    def allow(self, call: GatewayCall, table_id: str, now_ms: float) -> None:
        """Record in the router that this call was allowed, unless its token is only for some services."""
        presented = call.presented
        credentials = self._permissions.credentials
        if isinstance(presented, KnownCredential) or (holder := credentials.holder(presented)).services is not None:
            return
        quota = self._permissions.quota(holder, table_id)
        self.router.allow(
            presented,
            call.table,
            writes=permission_of(call) is not Right.READ,
            quota=None if quota is None else (quota, now_ms),
            valid_ms=credentials.valid_ms(presented),
            now_us=self.now_us(),
        )

    def _mark_suspects(self, shard_map: ShardMap) -> None:
        """Suspect the shards that have just lost their leader or their majority, until they answer again."""
        down = {node_id for node_id, node in shard_map.nodes.items() if node.status in (SUSPECT, DEAD)}
        if down - self._nodes_down:
            for shard in shard_map.shards.values():
                if shard.leader in down or 2 * len(down.intersection(shard.replicas)) >= len(shard.replicas):
                    self.router.set_suspect(shard.detail.group_id, True)
        self._nodes_down = down

    def _set_routes(self, name: str, table: TableRoutes, shard_map: ShardMap, local_nodes: frozenset[str]) -> None:
        places: dict[str, int] = {}
        routes: list[tuple[bytes, str, tuple[str, ...], int, int]] = []
        for route in table.routes:
            if route is not None and route.shard_id not in places:
                places[route.shard_id] = len(routes)
                group = shard_map.shards[route.shard_id].detail.group_id
                replicas = nearest_replicas(route, local_nodes)
                leader = "" if route.shard_id in self._without_quorum else route.leader
                routes.append((route.request_head, leader, replicas, route.shard_count, group))
        by_residue = [None if route is None else places[route.shard_id] for route in table.routes]
        is_mirror = any(route is not None and route.source for route in table.routes)
        self.router.set_table(
            name,
            has_tags(table.table_id),
            routes,
            by_residue,
            is_mirror=is_mirror,
            writable_id=_writable_id(table),
            indexes=_indexes(table),
            has_unique_index=has_unique_index(table),
        )


def _indexes(table: TableRoutes) -> _Indexes:
    ready = [] if table.options is None else [index for index in table.options.indexes if index.ready]
    return {index.name: (index.id, index.SerializeToString()) for index in ready}


def _writable_id(table: TableRoutes) -> str | None:
    options = table.options
    is_refused = options is not None and (options.HasField("mirror") or options.restoring or options.read_only)
    return None if is_refused else table.table_id
