"""Addresses that storage nodes report, and whether the nodes answer there.

Only the leading coordinator has this, and rebuilds it when its leadership begins. The address in a heartbeat is
optional. A node that sends none is never in doubt, and its heartbeats do not change its recorded address.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from flotta_coordinator.core.state import Node

LOOK_AGAIN_MS: Final = 15_000  # pause between two probes of a node that answers
RETRY_MS: Final = 1_000  # the same if it does not answer, or if its recorded address is another
GRACE_MS: Final = 3_000  # an address that fails for longer is in doubt; the node may be about to open its port
BUSY_MS: Final = 30_000  # the same if the node answered there before, and nothing does now: it may be overloaded
SILENT_MS: Final = 10_000  # an address that was reported longer ago is forgotten
NO_RESPONSE: Final = "nothing responds there"
_WILDCARDS: Final = ("0.0.0.0", "[::]")


class ClaimedAddress(NamedTuple):
    """The address, zone and machine that a node reports."""

    address: str
    zone: str
    machine: str = ""

    def is_of(self, node: Node) -> bool:
        """Does the node's record have the same?"""
        reported = (self.address, self.zone or node.zone, self.machine or node.machine)
        return (node.address, node.zone, node.machine) == reported


class PingAnswer(NamedTuple):
    """The node that answers at an address; empty fields: something that does not say which node it is."""

    node_id: str
    store_id: str


@dataclass(slots=True)
class _Report:
    """The address that a node has reported, and what probes have found there."""

    place: ClaimedAddress | None
    heard_ms: int
    asked_ms: int | None = None
    found: bool = False  # the node itself answered there at least once
    problem: str = ""  # the reason why the last probe failed
    failing_ms: int = 0  # since when there is a problem

    @property
    def is_busy(self) -> bool:
        """Did the node answer there before, and is silent now? Then it is overloaded, or cut off for a while."""
        return self.found and self.problem == NO_RESPONSE


class NodeAddresses:
    """The addresses that storage nodes report, and whether the nodes answer there."""

    def __init__(self) -> None:
        self._reports: dict[str, _Report] = {}

    def heard(self, node_id: str, place: ClaimedAddress | None, now_ms: int) -> bool:
        """Take a heartbeat. `place` None: it carried no address. Returns whether there is a new address to probe."""
        seen = self._reports.get(node_id)
        if seen is not None and seen.place == place:
            seen.heard_ms = now_ms
            return False
        self._reports[node_id] = _Report(place, now_ms)
        return place is not None

    def due(self, nodes: Mapping[str, Node], now_ms: int) -> list[tuple[str, ClaimedAddress]]:
        """Addresses to probe now, those first whose last probe is oldest. Nodes that did not answer, or whose record
        has another address, are probed more often."""
        self._reports = {node_id: seen for node_id, seen in self._reports.items() if now_ms - seen.heard_ms < SILENT_MS}
        waiting = []
        for node_id, seen in self._reports.items():
            node = nodes.get(node_id)
            if seen.place is None or node is None:
                continue
            pause_ms = RETRY_MS if seen.problem or not seen.place.is_of(node) else LOOK_AGAIN_MS
            if seen.asked_ms is None or now_ms - seen.asked_ms >= pause_ms:
                waiting.append((seen.asked_ms or 0, node_id, seen.place))
        return [(node_id, place) for _, node_id, place in sorted(waiting)]

    def probed(self, node_id: str, place: ClaimedAddress, problem: str, now_ms: int) -> None:
        """Take the result of a probe. An empty `problem`: the node itself answered."""
        seen = self._reports.get(node_id)
        if seen is None or seen.place != place:
            return  # it reports another address by now
        if problem and not seen.problem:
            seen.failing_ms = now_ms
        seen.asked_ms, seen.problem, seen.found = now_ms, problem, seen.found or not problem

    def found(self, node_id: str) -> bool:
        """May the node get its first replicas? If it reports an address, it must have answered there before."""
        seen = self._reports.get(node_id)
        return seen is None or seen.place is None or seen.found

    def doubt(self, node_id: str, now_ms: int) -> str:
        """Why the node gets no replicas, and what an operator can do; empty if its address is not in doubt (yet)."""
        seen = self._reports.get(node_id)
        if seen is None or seen.place is None or not seen.problem:
            return ""
        if now_ms - seen.failing_ms < (BUSY_MS if seen.is_busy else GRACE_MS):
            return ""
        advice = "start it with an address that other processes can reach (--advertise HOST:PORT)"
        if seen.is_busy:
            advice = "it responded there before: check its load, and the network between it and the coordinators"
        return (
            f"{node_id} advertises {seen.place.address}, but {seen.problem}: it gets no replicas and "
            f"leads no shards; {advice}"
        )


def unusable(address: str) -> str:
    """Why an address can never lead to one machine; empty if it may."""
    host = address.rpartition(":")[0]
    return "that is a wildcard address" if host in _WILDCARDS else ""


def problem_of(node_id: str, store_id: str, who: PingAnswer | None) -> str:
    """Why the answer does not come from the expected node; empty if it does."""
    if who is None:
        return NO_RESPONSE
    if who == (node_id, store_id):
        return ""
    return f"{who.node_id or 'something else'} responds there"
