"""Finds running processes that cannot connect to each other, from their reports to the leading coordinator.

A failure counts only while its target is known to run, so a dead host has no broken links. A direction is that of the
connection, not of the lost packets: TCP fails both ways when packets vanish in one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from flotta_cluster.health.findings import LINK_BROKEN, ClusterFinding
from flotta_cluster.text_format import name_some

BROKEN_AFTER_MS: Final = 10_000  # longer than others need to notice that a process has died or returned
RUNNING_MS: Final = 3_000  # how long a node's heartbeat shows that it runs, and the coordinators that it reaches
REPORT_TTL_MS: Final = 12_000  # gateways and coordinators report every 5 s
FINDINGS_MAX: Final = 20


class LinkEnd(NamedTuple):
    name: str
    address: str

    @property
    def host(self) -> str:
        return self.address.rpartition(":")[0]


class BrokenLinks:
    def __init__(self) -> None:
        self._running: dict[str, tuple[int, LinkEnd]] = {}  # by address: when it was last seen
        self._failures: dict[LinkEnd, tuple[int, dict[str, int]]] = {}  # the last report, and since when each fails

    def saw_running(self, processes: Iterable[LinkEnd], now_ms: int) -> None:
        self._running.update((process.address, (now_ms, process)) for process in processes)

    def report(self, source: LinkEnd, unreachable: Iterable[str], now_ms: int) -> None:
        """Replace the addresses to which `source` cannot connect."""
        _, before = self._failures.pop(source, (0, {}))
        if since := {address: before.get(address, now_ms) for address in unreachable if self._runs(address, now_ms)}:
            self._failures[source] = now_ms, since

    def expire(self, now_ms: int) -> None:
        self._running = {address: seen for address, seen in self._running.items() if self._runs(address, now_ms)}
        self._failures = {source: last for source, last in self._failures.items() if now_ms - last[0] < REPORT_TTL_MS}

    def findings(self, now_ms: int) -> list[ClusterFinding]:
        """One for each pair of hosts."""
        self.expire(now_ms)
        pairs = defaultdict[frozenset[str], dict[LinkEnd, list[LinkEnd]]](dict)
        for source, (reported_ms, since) in sorted(self._failures.items()):
            for address in sorted(since.keys() & self._running.keys()):
                if reported_ms - since[address] >= BROKEN_AFTER_MS:
                    _, target = self._running[address]
                    pairs[frozenset((source.host, target.host))].setdefault(source, []).append(target)
        return [_describe(links) for links in list(pairs.values())[:FINDINGS_MAX]]

    def _runs(self, address: str, now_ms: int) -> bool:
        return address in self._running and now_ms - self._running[address][0] < RUNNING_MS


def _describe(links: Mapping[LinkEnd, list[LinkEnd]]) -> ClusterFinding:
    (start, end), *reverse = sorted({(source.host, targets[0].host) for source, targets in links.items()})
    where = f"in both directions between {start} and {end}" if reverse else f"from {start} to {end}"
    sources = defaultdict[str, list[str]](list)
    for source, targets in links.items():
        sources[name_some([f"{target.name} ({target.address})" for target in targets])].append(source.name)
    failures = "; ".join(f"{name_some(names)} cannot reach {targets}" for targets, names in sources.items())
    advice = "these processes are running, so check the firewalls, routes, MTUs and TLS settings of both sides"
    return ClusterFinding(LINK_BROKEN, "", f"connections fail {where}: {failures}; {advice}")
