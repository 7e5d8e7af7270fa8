"""Detects that a network partition separates this gateway from storage nodes which other gateways may reach. Pure.

A node counts only while the map says that it is ALIVE: if the coordinators miss it too, another gateway would not help.
A gateway that is cut off from the coordinators as well keeps its last map, so its nodes keep counting.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import replace
from typing import Final

from flotta_cluster.errors import KvCode
from flotta_cluster.hashing import table_of
from flotta_cluster.health.health_call import CUT_OFF, CUT_OFF_CODE, ISOLATED_CODE, PARTIAL_CODE
from flotta_cluster.retry import Failure, Fate
from flotta_cluster.shard_map import Route, ShardMap
from flotta_cluster.text_format import name_some
from flotta_proto.kvdb.coordinator_pb2 import ALIVE

CHECK_MS: Final = 200
SILENT_MS: Final = 400  # by then, most shards of a silent node have new leaders if it is really gone
LASTING_MS: Final = 5_000  # by then, a node that is really gone is SUSPECT


class PartitionDetector:
    """Detects that a network partition separates this gateway from storage nodes."""

    def __init__(self) -> None:
        self.report = ""  # why clients with slow calls should try another gateway; empty: they should not
        self._code = ""  # the same for programs
        self._since_ms: dict[str, float] = {}
        self._lasting: set[str] = set()
        self._lost: set[str] = set()  # addresses: those in `_lasting`, and the silent ones
        self._lost_tables: set[str] = set()  # while isolated: those without a reachable majority of any shard
        self._has_coordinators = True  # they have answered since the last node was lost

    def update(self, unreachable: Mapping[str, bool], current: ShardMap, now_ms: float, asked_ms: float) -> None:
        """Call this every `CHECK_MS`. `unreachable`: whether each such node is silent, by address. `asked_ms`: when the
        last request for the map was sent that a coordinator has answered."""
        nodes = current.nodes.items() if unreachable else ()
        alive = {node.address: node_id for node_id, node in nodes if node.status == ALIVE}
        self._since_ms = {address: self._since_ms.get(address, now_ms) for address in unreachable if address in alive}
        ages_ms = {address: now_ms - since_ms for address, since_ms in self._since_ms.items()}
        self._lasting = {address for address, age_ms in ages_ms.items() if age_ms >= LASTING_MS}
        silent = {address for address, age_ms in ages_ms.items() if unreachable[address] and age_ms >= SILENT_MS}
        self._lost = self._lasting | silent
        lost = {alive[address] for address in self._lost}
        is_cut_off = lost and any(
            shard.leader in lost or _lacks_majority(shard.replicas, lost) for shard in current.shards.values()
        )
        self._lost_tables = set()
        self._has_coordinators = all(asked_ms >= self._since_ms[address] - CHECK_MS for address in self._lost)
        if 2 * len(lost) > len(alive):
            self._lost_tables = _tables_without_majority(current, lost)
            self._code = ISOLATED_CODE
            self.report = "it cannot reach most storage nodes"
        elif is_cut_off:
            self._code = PARTIAL_CODE
            self.report = f"it cannot reach {len(lost)} of the storage nodes"
        else:
            self._code = ""
            self.report = ""

    def trailers(self) -> dict[str, str]:
        """The trailers for health checks. Their values are empty while the gateway is not cut off."""
        return {CUT_OFF: self.report, CUT_OFF_CODE: self._code}

    def unreached(self, addresses: Iterable[str]) -> list[str]:
        """The given nodes that another gateway may reach, but this one does not."""
        return [address for address in addresses if address in self._since_ms]

    def is_isolated_from(self, table_id: str) -> bool:
        """Whether this gateway reaches neither most nodes, nor most replicas of any shard of the table."""
        return table_id in self._lost_tables

    def explain(self, failure: Failure, route: Route | None, *, is_watch: bool) -> Failure | None:
        """The final answer, if a lasting partition is why a request has found no leader.

        Clients send no health checks for a watch, so an isolated gateway ends it without waiting. But if the nodes are
        really gone, no gateway would accept the watch again. So it stays while any shard of its table is reachable, or
        the coordinators answer, which will soon know.
        """
        if route is None:
            return None
        is_urgent = is_watch and not self._has_coordinators and self.is_isolated_from(table_of(route.shard_id))
        unreachable = self._lost if is_urgent else self._lasting
        lost = unreachable.intersection(route.replicas)
        if not lost:
            return None
        found_no_leader = failure.fate is Fate.NOT_SENT or failure.code in (KvCode.NOT_LEADER, KvCode.TIMEOUT)
        if not found_no_leader or not (route.leader in lost or _lacks_majority(route.replicas, lost)):
            return None
        text = (
            f"this gateway cannot reach the leader of {route.shard_id}, because it is cut off from "
            f"{name_some(sorted(lost))}: use another gateway, and see `flotta status`"
        )
        return replace(failure, code=KvCode.UNAVAILABLE, message=text, cut_off=True)


def _lacks_majority(replicas: Sequence[str], lost: Set[str]) -> bool:
    return 2 * sum(replica in lost for replica in replicas) >= len(replicas) > 0


def _tables_without_majority(current: ShardMap, lost: Set[str]) -> set[str]:
    """The ids of the tables of which each shard lacks a majority without the nodes with these ids."""
    tables = {table_of(shard_id) for shard_id in current.shards}
    for shard_id, shard in current.shards.items():
        if not _lacks_majority(shard.replicas, lost):
            tables.discard(table_of(shard_id))
    return tables
