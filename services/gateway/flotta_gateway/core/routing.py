"""Which node an attempt goes to, for the requests that Python handles. The native router sends simple requests by the
same rule. If this gateway has a `mirror_source`, writes to mirrors go there instead (`dispatch/forwarding.py`).

If the map of this gateway is old, the attempt goes to a node that no longer has the shard, or no longer leads it. If
that node cannot serve the request, it refuses with SHARD_MOVED or NOT_LEADER, and names the right node if it can. The
gateway then retries the request: `flotta_cluster.retry` decides where and when. Meanwhile it fetches the newest
map. The client only waits longer.

Reads that asked for EVENTUAL consistency may go to any replica; their first attempt prefers the gateway's zone. Scans
of a snapshot go to the node that keeps it. Every other request goes to the leader. While no leader is known, or after
the known one has failed, it goes to another replica.

A replica that does not lead answers STRONG gets and scans, too. It first asks the leader for a read barrier, so the
answer is as new as the leader's. It refuses writes with NOT_LEADER, and can name the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from flotta_cluster.shard_map import Route, ShardMap
from flotta_native import RequestRules
from flotta_proto.flotta.storage_pb2 import GET, SCAN, SCAN_EXTENDED, SCAN_INDEX, Operation
from flotta_proto.kvdb.coordinator_pb2 import DEAD, SUSPECT
from flotta_proto.kvdb.gateway_pb2 import READ_MODE_UNSPECIFIED, STRONG


def any_replica_may_serve(request: Operation) -> bool:
    """EVENTUAL reads may go anywhere. Reading one's own writes needs the leader, unless the request names the revision
    that the session has seen."""
    if request.kind not in (GET, SCAN, SCAN_INDEX, SCAN_EXTENDED):
        return False
    *_, any_replica = RequestRules.demand(request.consistency, request.read_mode, 0, request.session_revision)
    return any_replica


def make_strong(request: Operation) -> None:
    """Make any read a STRONG one. Its answer keeps every weaker promise as well."""
    request.consistency = STRONG
    request.read_mode = READ_MODE_UNSPECIFIED
    request.session_revision = 0


def nearest_replicas(route: Route, local: Collection[str]) -> tuple[str, ...]:
    """The replicas with a `local` address, or all replicas if there are none."""
    return tuple(address for address in route.replicas if address in local) or route.replicas


def first_address(route: Route, any_replica: bool, spread: int) -> str:
    """Where the first attempt goes; empty if the map names no node. `spread` deals reads out over the replicas."""
    if any_replica and route.replicas:
        return route.replicas[spread % len(route.replicas)]
    return route.leader or (route.replicas[0] if route.replicas else "")


def least_busy(replicas: tuple[str, ...], spread: int, work: Callable[[str], tuple[bool, int]]) -> str:
    """The replica with the least `work`: (cannot be reached, open requests). `spread` decides between equals."""
    start = spread % len(replicas)
    return min((*replicas[start:], *replicas[:start]), key=work)


def next_address(route: Route, any_replica: bool, spread: int, tried: Collection[str]) -> str:
    """Where an attempt goes: the first choice, or if that was tried, a node that was not. Once all were tried, it is
    the first choice again.

    `tried` has only the nodes that were asked since the last pause. A pause follows each attempt that got no reply in
    time. So a leader that hangs is asked again, until the map names another one."""
    if not tried and not any_replica and route.leader:
        return route.leader
    first = first_address(route, any_replica, spread)
    if first not in tried:
        return first
    return next((address for address in route.candidates() if address not in tried), first)


def shards_without_quorum(current: ShardMap) -> set[str]:
    """The ids of the shards that have lost their majority, but not all nodes. The others accept requests, and cannot
    serve them."""
    down = {node_id for node_id, node in current.nodes.items() if node.status in (SUSPECT, DEAD)}
    shards = current.shards.items() if down else ()
    return {
        shard_id
        for shard_id, shard in shards
        if len(shard.replicas) / 2 <= len(down.intersection(shard.replicas)) < len(shard.replicas)
    }
