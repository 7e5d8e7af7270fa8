"""Compares the digests of a shard's replicas, for `flotta check` and for the background check. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from flotta_proto.flotta.storage_pb2 import ReplicaDigest


def difference_between(digests: Mapping[str, ReplicaDigest]) -> str:
    """The replicas' difference; empty if they have none. `digests`: by node. Only those at the same log position are
    compared."""
    rows = defaultdict[int, set[tuple[bytes, int, int]]](set)
    indexes = defaultdict[int, set[bytes]](set)
    for digest in digests.values():
        rows[digest.applied_index].add((digest.sha256, digest.keys, digest.epoch))
        indexes[digest.applied_index].add(digest.indexes_sha256)
    for position, contents in rows.items():
        if len(contents) > 1:
            return f"replicas that have applied the log up to {position} hold different rows"
    for node_id, digest in digests.items():
        if digest.wrong_index:
            return f"the {digest.wrong_index} of the replica on {node_id} does not match its rows"
    if any(len(contents) > 1 for contents in indexes.values()):
        return "replicas at the same log position hold different request ids or index entries"
    return ""


def outliers(digests: Mapping[str, ReplicaDigest]) -> list[str]:
    """The nodes whose replicas differ from a majority; none if there is no majority. All digests must be of the same
    log position."""
    nodes = defaultdict[tuple[bytes, bytes, int], set[str]](set)
    for node_id, digest in digests.items():
        nodes[digest.sha256, digest.indexes_sha256, digest.epoch].add(node_id)
    largest = max(nodes.values(), key=len)
    if len(largest) * 2 <= len(digests):
        return []
    return sorted(digests.keys() - largest)
