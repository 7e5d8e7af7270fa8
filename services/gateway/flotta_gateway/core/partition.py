"""Detects that a network partition separates this gateway from storage nodes which other gateways may reach. Pure.

A node counts only while the map says that it is ALIVE: if the coordinators miss it too, another gateway would not help.
A gateway that is cut off from the coordinators as well keeps its last map, so its nodes keep counting.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from flotta_cluster.errors import KvCode
from flotta_cluster.health.health_call import CUT_OFF, CUT_OFF_CODE, ISOLATED_CODE, PARTIAL_CODE
from flotta_cluster.older_peers import ISOLATED
from flotta_cluster.retry import Failure, Fate
from flotta_cluster.shard_map import Route, ShardMap
from flotta_cluster.text_format import name_some
from flotta_proto.kvdb.coordinator_pb2 import ALIVE

CHECK_MS: Final = 200
SILENT_MS: Final = 400  # by then, most shards of a silent node have new leaders if it is really gone
LASTING_MS: Final = 5_000  # by then, a node that is really gone is SUSPECT


class PartitionDetector:
    def __init__(self) -> None:
        self.report = ""  # why clients with slow calls should try another gateway; empty: they should not
        self._code = ""  # the same for programs
        self._since_ms: dict[str, float] = {}
        self._lasting: set[str] = set()

    def update(self, unreachable: Mapping[str, bool], current: ShardMap, now_ms: float) -> None:
        """Call this every `CHECK_MS`. `unreachable`: whether each such node is silent, by address."""
        nodes = current.nodes.items() if unreachable else ()
        alive = {node.address: node_id for node_id, node in nodes if node.status == ALIVE}
        self._since_ms = {address: self._since_ms.get(address, now_ms) for address in unreachable if address in alive}
        ages_ms = {address: now_ms - since_ms for address, since_ms in self._since_ms.items()}
        self._lasting = {address for address, age_ms in ages_ms.items() if age_ms >= LASTING_MS}
        silent = {address for address, age_ms in ages_ms.items() if unreachable[address] and age_ms >= SILENT_MS}
        lost = {alive[address] for address in self._lasting | silent}
        is_cut_off = lost and any(
            shard.leader in lost or 2 * len(lost.intersection(shard.replicas)) >= len(shard.replicas) > 0
            for shard in current.shards.values()
        )
        if 2 * len(lost) > len(alive):
            self._code = ISOLATED_CODE
            self.report = ISOLATED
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

    def explain(self, failure: Failure, route: Route | None) -> Failure | None:
        """The final answer, if a lasting partition is why a request has found no leader."""
        if route is None or not (lost := self._lasting.intersection(route.replicas)):
            return None
        found_no_leader = failure.fate is Fate.NOT_SENT or failure.code in (KvCode.NOT_LEADER, KvCode.TIMEOUT)
        if not found_no_leader or (route.leader not in lost and 2 * len(lost) < len(route.replicas)):
            return None
        text = (
            f"this gateway cannot reach the leader of {route.shard_id}, because it is cut off from "
            f"{name_some(sorted(lost))}: use another gateway, and see `flotta status`"
        )
        return replace(failure, code=KvCode.UNAVAILABLE, message=text, cut_off=True)
