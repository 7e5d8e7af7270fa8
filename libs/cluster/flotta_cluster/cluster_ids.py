"""Keeps requests from reaching another cluster, and finds lists of addresses that mix two clusters.

Two clusters may have the same internal token, and an operator may enter an address of the wrong one. So processes and
command lines that know their cluster send its id to coordinators and nodes, and those of another cluster refuse the
request. Only a few methods, such as those that identify the cluster, answer any caller
(`method_access.CLUSTER_UNCHECKED`). A request without an id is accepted: processes that do not know their cluster send
none.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

CLUSTER_KEY = "x-flotta-cluster"
GRACE_S = 15.0

ClusterMetadata = tuple[tuple[str, str], ...]


def cluster_metadata(cluster_id: str) -> ClusterMetadata:
    """The metadata that names the caller's cluster; empty while the caller knows none."""
    return ((CLUSTER_KEY, cluster_id),) if cluster_id else ()


def wrong_cluster_reason(metadata: Iterable[tuple[str, str | bytes]] | None, name: str, cluster_id: str) -> str:
    """Why the process `name` refuses a request that was sent for another cluster; empty if it takes the request."""
    for key, value in metadata or ():
        if key == CLUSTER_KEY and cluster_id and value != cluster_id:
            reported = value if isinstance(value, str) else value.decode("ascii", "replace")
            return f"{name} belongs to cluster {cluster_id}, and the request is for cluster {reported[:100]}"
    return ""


def intended_cluster(reported: Mapping[str, str], own: str = "") -> str:
    """The cluster that a list of addresses is meant for. `reported` has the cluster id that each address answered. The
    process's own cluster counts if it is among them, else the most frequent one. Empty if no address reported an id."""
    ids = Counter(cluster_id for cluster_id in reported.values() if cluster_id)
    return own if own in ids else next((cluster_id for cluster_id, _ in ids.most_common(1)), "")


def mixed_clusters_reason(reported: Mapping[str, str], own: str = "", what: str = "coordinators") -> str:
    """Names the first address that belongs to another cluster than the `intended_cluster`; empty if there is none."""
    intended = intended_cluster(reported, own)
    for address, foreign in reported.items():
        if foreign not in ("", intended):
            return f"{address} belongs to cluster {foreign}, the other {what} to cluster {intended}: correct the list"
    return ""


class ClusterChoice:
    """Chooses the cluster that a process without one joins, by the answers of the addresses in its list.

    The choice is made as soon as more than half of the addresses have named the cluster or are named as its
    members. Otherwise the silent addresses may just be starting, so the choice waits `grace_s` after the first answer.
    """

    def __init__(self, addresses: Sequence[str], grace_s: float = GRACE_S) -> None:
        self._addresses = addresses
        self._grace_s = grace_s
        self._first_s: float | None = None

    def choose(self, reported: Mapping[str, str], named: Collection[str], asked_s: float, now_s: float) -> str:
        """The cluster's id, or empty while it is too early to choose. All ids in `reported` are equal. `named`: the
        members of that cluster, according to those that answered. `asked_s`: when they were asked."""
        if not reported:
            return ""
        if self._first_s is None:
            self._first_s = asked_s
        known = sum(address in reported or address in named for address in self._addresses)
        enough = 2 * known > len(self._addresses) or now_s - self._first_s >= self._grace_s
        return next(iter(reported.values())) if enough else ""
